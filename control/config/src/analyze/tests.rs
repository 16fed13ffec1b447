//! Errors with their codes and levels.

use super::*;
use crate::testing::istio;

const WEB: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}, {name: grpc, port: 81}]}}\n";
const TO_WEB: &str = "route: [{destination: {host: web, port: {number: 80}}}]";

#[test]
fn each_error_has_istios_code_and_level() {
    let routes =
        |name, rest: &str| istio("VirtualService", name, &format!("hosts: [web], {}", rest.replace("TO", TO_WEB)));
    let gateway = |name, protocol, host| {
        istio("Gateway", name, &format!("servers: [{{port: {{number: 80, protocol: {protocol}}}, hosts: ['{host}']}}]"))
    };
    let sidecars = |spec| istio("Sidecar", "a", spec) + &istio("Sidecar", "b", spec);
    let after_api = |matches| {
        routes("a", &format!("http: [{{match: [{{uri: {{prefix: /api}}}}], TO}}, {{match: [{matches}], TO}}]"))
    };
    for (text, expected) in [
        (routes("a", "http: [{TO}]"), ""),
        (routes("a", "http: [{route: [{destination: {host: missing}}]}]"), "Error IST0101"),
        (routes("a", "http: [{route: [{destination: {host: web, subset: v1}}]}]"), "Error IST0101"),
        (routes("a", "gateways: [missing], http: [{TO}]"), "Error IST0101"),
        (routes("a", "htpp: []"), "Error IST0106"),
        (routes("a", "http: [{TO}]") + &routes("b", "http: [{TO}]"), "Error IST0109"),
        (sidecars("workloadSelector: {labels: {app: a}}, outboundTrafficPolicy: {}"), "Error IST0110"),
        (sidecars("outboundTrafficPolicy: {}"), "Error IST0111"),
        (
            gateway("g", "HTTP", "*") + &routes("a", "gateways: [g], http: [{route: [{destination: {host: web}}]}]"),
            "Error IST0112",
        ),
        (
            "---\n{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{port: 1}]}}".to_owned(),
            "Info IST0118",
        ),
        (routes("a", "http: [{TO}, {TO}]"), "Warning IST0130"),
        (after_api("{uri: {prefix: /api/v2}}"), "Warning IST0130"),
        (after_api("{uri: {exact: /api/v2}}, {uri: {prefix: /b}}"), "Info IST0131"),
        (after_api("{uri: {prefix: /}}"), ""),
        (gateway("g", "HTTP", "a.com") + &routes("a", "gateways: [g], http: [{TO}]"), "Warning IST0132"),
        ("---\n{apiVersion: apps/v1, kind: Deployment}".to_owned(), "Info IST0133"),
        (gateway("g", "HTTP", "*") + &gateway("h", "TCP", "*"), "Error IST0145"),
        (istio("DestinationRule", "a", "host: missing"), "Warning IST0174"),
    ] {
        let messages =
            analyze(vec![mesh::Source { name: "a.yaml".to_owned(), text: format!("{WEB}{text}") }], "default");
        let found: Vec<_> = messages.iter().map(|message| format!("{:?} {}", message.level, message.code)).collect();
        assert_eq!(found.join(", "), expected, "{text}{messages:?}");
        assert!(messages.iter().all(|message| message.diagnostic.line > 1), "{messages:?}");
    }
}

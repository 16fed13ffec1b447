//! Checks a destination rule by itself.

use std::time::Duration;

use super::{ClientTls, ClientTlsMode, ConnectionPool, DestinationRule, OutlierDetection, TrafficPolicy};
use crate::{
    model::GoDuration,
    validate::{Check, is_dns_name},
};

/// The largest values that Linux accepts for TCP keepalive.
const KEEPALIVE_PROBES_MAX: u32 = 127;
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

pub(super) fn destination_rule(check: &mut Check, rule: &DestinationRule) {
    check.host("spec.host", &rule.host);
    check.export_to("spec.exportTo", &rule.export_to);
    check_policy(check, "spec.trafficPolicy", rule.traffic_policy.as_ref());
    for (index, subset) in rule.subsets.iter().enumerate() {
        let field = format!("spec.subsets[{index}]");
        if !is_dns_name(&subset.name) {
            let message = format!("{:?} is not a valid subset name: use a-z, 0-9, '-' and '.'", subset.name);
            check.issue(format_args!("{field}.name"), message, "");
        }
        if rule.subsets[..index].iter().any(|earlier| earlier.name == subset.name) {
            check.issue(format_args!("{field}.name"), format!("subset {:?} is given twice", subset.name), "keep one");
        }
        check.labels(format_args!("{field}.labels"), &subset.labels);
        check_policy(check, &format!("{field}.trafficPolicy"), subset.traffic_policy.as_ref());
    }
}

fn check_policy(check: &mut Check, field: &str, policy: Option<&TrafficPolicy>) {
    let Some(policy) = policy else { return };
    let TrafficPolicy { load_balancer: _, connection_pool, outlier_detection, tls, port_level_settings } = policy;
    check_pool(check, field, connection_pool.as_ref());
    check_outliers(check, field, outlier_detection.as_ref());
    check_tls(check, field, tls.as_deref());
    for (index, port) in port_level_settings.iter().enumerate() {
        let field = format!("{field}.portLevelSettings[{index}]");
        match &port.port {
            Some(port) => check.port(format_args!("{field}.port.number"), port.number),
            None => check.issue(&field, "portLevelSettings need a port", ""),
        }
        check_pool(check, &field, port.connection_pool.as_ref());
        check_outliers(check, &field, port.outlier_detection.as_ref());
        check_tls(check, &field, port.tls.as_deref());
    }
}

/// Checks the `connectionPool` at `field`.
pub(crate) fn check_pool(check: &mut Check, field: &str, pool: Option<&ConnectionPool>) {
    let Some(ConnectionPool { tcp, http }) = pool else { return };
    if let Some(tcp) = tcp {
        check.span(format_args!("{field}.connectionPool.tcp.connectTimeout"), tcp.connect_timeout);
        if let Some(keepalive) = &tcp.tcp_keepalive {
            let field = format!("{field}.connectionPool.tcp.tcpKeepalive");
            if keepalive.probes > KEEPALIVE_PROBES_MAX {
                let message = format!("at most {KEEPALIVE_PROBES_MAX} probes are possible");
                check.issue(format_args!("{field}.probes"), message, "");
            }
            check_whole_seconds(check, &format!("{field}.time"), keepalive.time);
            check_whole_seconds(check, &format!("{field}.interval"), keepalive.interval);
        }
    }
    if let Some(http) = http {
        check.span(format_args!("{field}.connectionPool.http.idleTimeout"), http.idle_timeout);
    }
}

/// The kernel counts keep-alive times in seconds.
fn check_whole_seconds(check: &mut Check, field: &str, span: Option<GoDuration>) {
    check.span(field, span);
    if span.is_some_and(|span| span.0.subsec_nanos() != 0) {
        check.issue(field, "the duration must be whole seconds", "");
    } else if span.is_some_and(|span| span.0 > KEEPALIVE_MAX) {
        check.issue(field, format!("the duration must be at most {}s", KEEPALIVE_MAX.as_secs()), "");
    }
}

fn check_outliers(check: &mut Check, field: &str, outliers: Option<&OutlierDetection>) {
    let Some(outliers) = outliers else { return };
    let field = format!("{field}.outlierDetection");
    check.span(format_args!("{field}.interval"), outliers.interval);
    check.span(format_args!("{field}.baseEjectionTime"), outliers.base_ejection_time);
    let percentages =
        [("maxEjectionPercent", outliers.max_ejection_percent), ("minHealthPercent", outliers.min_health_percent)];
    for (name, percent) in percentages {
        if percent > 100 {
            check.issue(format_args!("{field}.{name}"), format!("{percent} is not a percentage: use 0 to 100"), "");
        }
    }
}

fn check_tls(check: &mut Check, field: &str, tls: Option<&ClientTls>) {
    let Some(tls) = tls else { return };
    let field = format!("{field}.tls");
    let is_web = matches!(tls.mode, ClientTlsMode::Simple | ClientTlsMode::Mutual);
    for (index, name) in tls.subject_alt_names.iter().enumerate() {
        let field = format!("{field}.subjectAltNames[{index}]");
        if !is_web {
            check.spiffe_id(field, name);
        } else if !is_dns_name(name) {
            check.issue(field, format!("{name:?} is not a DNS name"), "with SIMPLE and MUTUAL, use DNS names");
        }
    }
    if tls.mode == ClientTlsMode::Disable && (!tls.sni.is_empty() || !tls.subject_alt_names.is_empty()) {
        let message = "sni and subjectAltNames have no effect with mode DISABLE";
        check.issue(&field, message, "remove them, or use another mode");
    }
    if !is_web && (!tls.ca_certificates.is_empty() || tls.insecure_skip_verify) {
        let message = "caCertificates and insecureSkipVerify need the mode SIMPLE or MUTUAL";
        check.issue(&field, message, "remove them, or set the mode");
    }
    let identity = [&tls.client_certificate, &tls.private_key];
    let (needs, has) = (tls.mode == ClientTlsMode::Mutual, identity.map(|file| !file.is_empty()));
    if has != [needs; 2] {
        let message = "the mode MUTUAL needs clientCertificate and privateKey, and other modes cannot have them";
        check.issue(&field, message, "for a server that needs no client certificate, use SIMPLE");
    }
    for file in identity.into_iter().chain([&tls.ca_certificates]).filter(|file| !file.is_empty()) {
        if !file.starts_with('/') {
            check.issue(&field, format!("{file:?} is not a path"), "use the absolute path of a PEM file");
        }
    }
    if is_web && !tls.sni.is_empty() && !is_dns_name(&tls.sni) {
        check.issue(format_args!("{field}.sni"), format!("{:?} is not a DNS name", tls.sni), "");
    }
}

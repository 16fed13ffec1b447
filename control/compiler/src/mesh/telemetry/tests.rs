use resources::kinds::telemetry::{Metric, Side};

use super::telemetry_of;
use crate::testing::{errors, labels, mesh, warnings};

const BACKENDS: &str = "apiVersion: meshstore.io/v1\nkind: TelemetryBackend\nmetadata: {name: otel}\nspec: {otlp: {endpoint: 'http://otel:4317'}}\n---\n\
    apiVersion: meshstore.io/v1\nkind: TelemetryBackend\nmetadata: {name: disk}\nspec: {file: {path: logs.json}, signals: [logs]}\n---\n\
    apiVersion: meshstore.io/v1\nkind: TelemetryBackend\nmetadata: {name: prom}\nspec: {prometheusRemoteWrite: {url: 'http://prom/write'}}\n";

fn telemetry(name: &str, namespace: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: telemetry.istio.io/v1\nkind: Telemetry\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

#[test]
fn errors_are_found_when_applied() {
    for (spec, fields) in [
        (
            "tracing: [{providers: [{name: otel}], randomSamplingPercentage: 10, useRequestIdForTraceSampling: true}]",
            vec![],
        ),
        (
            "accessLogging: [{providers: [{name: envoy}, {name: disk}], filter: {expression: 'response.code >= 400'}}]",
            vec![],
        ),
        (
            "metrics: [{providers: [{name: prometheus}], overrides: [{tagOverrides: {path: {value: request.url_path}}}]}]",
            vec![],
        ),
        ("tracing: [{randomSamplingPercentage: 101}]", vec!["spec.tracing[0].randomSamplingPercentage"]),
        ("tracing: [{customTags: {x: {}}}]", vec!["spec.tracing[0].customTags.x"]),
        (
            "accessLogging: [{filter: {expression: 'response.code >='}}]",
            vec!["spec.accessLogging[0].filter.expression"],
        ),
        (
            "metrics: [{overrides: [{tagOverrides: {a-b: {operation: REMOVE, value: x}}}]}]",
            vec![
                "spec.metrics[0].overrides[0].tagOverrides.a-b",
                "spec.metrics[0].overrides[0].tagOverrides.a-b.value",
            ],
        ),
    ] {
        let found = errors(&mesh(BACKENDS), &telemetry("a", "default", spec));
        assert_eq!(found.into_iter().map(|diagnostic| diagnostic.field).collect::<Vec<_>>(), fields, "{spec}");
    }
    let wrong_signal = warnings(&mesh(BACKENDS), &telemetry("a", "default", "tracing: [{providers: [{name: disk}]}]"));
    assert_eq!(wrong_signal[0].field, "spec.tracing[0].providers[0].name");
    let found = warnings(&mesh(BACKENDS), &telemetry("a", "default", "tracing: [{providers: [{name: otl}]}]"));
    assert_eq!(found[0].suggestion, "did you mean \"otel\"?");
    let second = telemetry("a", "default", "tracing: [{}]") + &telemetry("b", "default", "tracing: [{}]");
    assert_eq!(warnings(&mesh(BACKENDS), &second)[0].field, "spec.selector");
    let warned = warnings(&mesh(""), &telemetry("a", "default", "tracing: [{}]"));
    assert!(warned[0].message.contains("no backend accepts traces"), "{warned:?}");
    let backends = ["one", "two"].map(|name| {
        let spec = format!("spec: {{file: {{path: {name}.json}}}}");
        format!("---\napiVersion: meshstore.io/v1\nkind: TelemetryBackend\nmetadata: {{name: {name}}}\n{spec}\n")
    });
    let overrides = "metrics: [{providers: [{name: one}], overrides: [{disabled: true}]}]";
    let warned = warnings(&mesh(&backends.concat()), &telemetry("a", "default", overrides));
    assert_eq!(warned[0].field, "spec.metrics[0].providers");
}

#[test]
fn narrower_resources_replace_what_they_set() {
    let text = [
        telemetry(
            "mesh",
            "istio-system",
            "tracing: [{randomSamplingPercentage: 5, customTags: {a: {literal: {value: x}}}}]",
        ),
        telemetry("own", "b", "tracing: [{providers: [{name: otel}], match: {mode: CLIENT}}]"),
        telemetry(
            "one",
            "b",
            "selector: {matchLabels: {app: x}}, tracing: [{randomSamplingPercentage: 0}, {disableSpanReporting: true, match: {mode: SERVER}}]",
        ),
    ];
    let snapshot = mesh(&(BACKENDS.to_owned() + &text.concat()));
    let traces = |namespace: &str, app: &str, side| {
        let traces = telemetry_of(&snapshot, namespace, &labels(&[("app", app)])).traces(side)?;
        Some((traces.providers.join(","), traces.sampling, traces.custom_tags.len()))
    };
    let expected = |providers: &str, sampling| Some((providers.to_owned(), sampling, 1));
    assert_eq!(traces("a", "x", Side::Client), expected("", 5.0));
    assert_eq!(traces("b", "y", Side::Client), expected("otel", 5.0));
    assert_eq!(traces("b", "y", Side::Server), expected("", 5.0));
    assert_eq!(traces("b", "x", Side::Client), expected("otel", 0.0));
    assert_eq!(traces("b", "x", Side::Server), None);
    assert!(telemetry_of(&mesh(BACKENDS), "a", &labels(&[])).traces(Side::Client).is_none());
}

#[test]
fn the_narrowest_resource_with_providers_selects_the_log_providers() {
    let text = [
        telemetry(
            "mesh",
            "istio-system",
            "accessLogging: [{providers: [{name: envoy}]}, {providers: [{name: disk}], filter: {expression: 'response.code == 0'}}]",
        ),
        telemetry("own", "b", "accessLogging: [{providers: [{name: disk}], match: {mode: SERVER}}]"),
        telemetry("own", "c", "accessLogging: [{disabled: true, match: {mode: CLIENT}}]"),
    ];
    let snapshot = mesh(&(BACKENDS.to_owned() + &text.concat()));
    let logs = |namespace: &str, side| {
        let logs = telemetry_of(&snapshot, namespace, &labels(&[])).logs(side, &["disk".to_owned()]).into_iter();
        logs.map(|(name, filter)| format!("{name}{}", filter.map_or("", |_| " filtered"))).collect::<Vec<_>>().join(",")
    };
    assert_eq!(logs("a", Side::Client), "disk filtered,envoy");
    assert_eq!((logs("b", Side::Client), logs("b", Side::Server)), ("disk filtered".to_owned(), "disk".to_owned()));
    // As in Istio, an entry without providers is for those of the entry before it.
    assert_eq!(
        (logs("c", Side::Client), logs("c", Side::Server)),
        ("envoy".to_owned(), "disk filtered,envoy".to_owned())
    );
}

#[test]
fn metrics_are_overridden_individually() {
    let spec = "metrics: [{overrides: [{disabled: true}, {match: {metric: REQUEST_COUNT}, disabled: false, \
        tagOverrides: {path: {value: request.url_path}, version: {operation: REMOVE}}}, {match: {mode: SERVER}, disabled: false}]}]";
    let snapshot = mesh(&telemetry("mesh", "istio-system", spec));
    let applied = telemetry_of(&snapshot, "a", &labels(&[]));
    let client = applied.overrides(Side::Client);
    let server = applied.overrides(Side::Server);
    assert_eq!((client.len(), server.len()), (10, 1));
    let count = &client[&Metric::RequestCount];
    assert!(!count.disabled && client[&Metric::TcpSentBytes].disabled);
    assert_eq!(count.tags.get("path"), Some(&Some("request.url_path".to_owned())));
    assert_eq!(count.tags.get("version"), Some(&None));
}

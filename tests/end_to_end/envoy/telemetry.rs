//! An Envoy reports like our proxy: its traffic shows in the graph, and its spans and logs reach a backend.

use std::fs;

use harness::{Mesh, eventually};
use serde_json::Value;

use super::{Envoy, Protocol, SERVICE_ACCOUNT, as_jason, get};

/// All kinds of settings, and every function that an expression may use.
const RESOURCES: &str = "
apiVersion: meshstore.io/v1
kind: TelemetryBackend
metadata: {name: disk}
spec: {file: {path: all.json}, signals: [traces, logs]}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh, namespace: istio-system}
spec:
  tracing:
  - randomSamplingPercentage: 100
    useRequestIdForTraceSampling: false
    customTags:
      user: {header: {name: end-user, defaultValue: anonymous}}
      home: {environment: {name: HOME, defaultValue: none}}
      region: {literal: {value: eu}}
      path: {formatter: {value: '%REQ(:PATH)%'}}
  accessLogging:
  - providers: [{name: disk}]
    filter:
      expression: >-
        request.headers['end-user'] == 'jason' && response.code >= 200 && (!has(request.headers.none) || string(1) == '1')
        && 'ab'.contains('a') && 'ab'.startsWith('a') && 'ab'.endsWith('b') && 'ab'.matches('a.') && size('a') == 1
        && int('1') == 1 && uint(1) == uint(1) && double(1) > 0.0 && bytes('a') == bytes('a')
        && request.duration < duration('90s') && request.time > timestamp('2020-01-01T00:00:00Z')
  - providers: [{name: envoy}]
    match: {mode: SERVER}
  metrics:
  - overrides:
    - tagOverrides: {request_route: {value: xds.route_name}}
";

#[tokio::test(flavor = "multi_thread")]
async fn an_envoys_traffic_spans_and_logs_arrive() {
    let mut mesh = Mesh::start(&["bookinfo-ratings", SERVICE_ACCOUNT]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let _ratings = mesh.start_pod("ratings", "bookinfo-ratings").await;
    mesh.apply_text("telemetry.yaml", RESOURCES).await;
    let envoy = Envoy::start(&mut mesh, Protocol::Delta).await;

    let file = mesh.path("data/telemetry/all.json");
    eventually("a span and a log of Envoy", || async {
        get(envoy.outbound, "ratings:9080", "/ratings/1").await?;
        as_jason(envoy.outbound, "ratings:9080", "/ratings/0").await.filter(|status| *status == 200)?;
        let messages: Vec<Value> =
            fs::read_to_string(&file).ok()?.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let texts: Vec<_> = messages.iter().map(Value::to_string).collect();
        let has = |kind: &str, parts: &[&str]| {
            texts.iter().any(|text| text.contains(kind) && parts.iter().all(|part| text.contains(part)))
        };
        let spans = has(
            "resourceSpans",
            &["\"reviews.default\"", "\"GET ratings:9080\"", "\"jason\"", "\"eu\"", "istio.canonical_service"],
        );
        (spans && has("resourceLogs", &["/ratings/0"])).then_some(())
    })
    .await;
    let logs = fs::read_to_string(&file).unwrap();
    let logs = logs.lines().filter(|line| line.contains("resourceLogs"));
    assert_eq!(logs.filter(|line| line.contains("/ratings/1")).count(), 0, "only jason's requests are logged");

    // The sidecar of ratings knows the caller's service account, but only Envoy's access log shows its app.
    eventually("the edge from Envoy's app", || async {
        let graph: Value = serde_json::from_str(&mesh.mesh(&["graph", "-o", "json"]).await.ok()?).ok()?;
        let mut edges = graph["edges"].as_array()?.iter();
        edges
            .any(|edge| edge["from"] == "reviews" && edge["to"].as_str().is_some_and(|to| to.starts_with("ratings")))
            .then_some(())
    })
    .await;
    let routes = mesh.mesh(&["proxy-config", "envoy", "routes"]).await.unwrap();
    assert!(routes.contains("outbound|9080||ratings.default.svc.cluster.local"), "{routes}");
    assert_eq!(envoy.rejected_updates().await, Vec::<String>::new());
}

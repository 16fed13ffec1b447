//! SLOs.

use harness::{Mesh, eventually};
use serde_json::Value;

use super::{two_services, wait_for_ratings};
use crate::envoy::get;

const SLO: &str = "
apiVersion: meshstore.io/v1
kind: Objective
metadata: {name: ratings, namespace: default}
spec:
  service: ratings
  availability: {target: 99}
  window: 7d
";

/// A route to a subset without endpoints. An injected abort would be a reply of the mesh, which no SLO counts.
const FAILING_ROUTE: &str = "
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ratings, namespace: default}
spec:
  host: ratings
  subsets: [{name: absent, labels: {version: absent}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: ratings, namespace: default}
spec:
  hosts: [ratings]
  http:
  - route: [{destination: {host: ratings, subset: absent}}]
";

#[tokio::test(flavor = "multi_thread")]
async fn failing_requests_burn_the_error_budget_and_the_history_is_deleted_with_its_slo() {
    let (mut mesh, details) = two_services().await;
    mesh.apply_text("objective.yaml", SLO).await;
    let healthy = eventually("requests in the SLO", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        slo(&mesh).await.filter(|slo| slo["requests"].as_u64() > Some(0))
    })
    .await;
    assert_eq!((&healthy["state"], &healthy["observedPercent"]), (&"ok".into(), &100.0.into()), "{healthy}");

    mesh.apply_text("route.yaml", FAILING_ROUTE).await;
    wait_for_ratings(details, 503).await;
    eventually("the fast burn", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        (slo(&mesh).await?["state"] == "fast burn").then_some(())
    })
    .await;

    mesh.restart_server().await;
    eventually("the SLO after a restart", || slo(&mesh)).await;

    let store = client::Client::connect(&client::Config::new([mesh.client_address().to_string()])).unwrap();
    let keys = || async { store.get(client::Get::prefix("/mesh/objectives/")).await.unwrap().count };
    eventually("the stored state", || async { (keys().await > 0).then_some(()) }).await;
    mesh.mesh(&["delete", "objective", "ratings"]).await.unwrap();
    eventually("the history is deleted", || async { (keys().await == 0).then_some(()) }).await;
}

async fn slo(mesh: &Mesh) -> Option<Value> {
    let all: Value = serde_json::from_str(&mesh.mesh(&["slo", "-o", "json"]).await.ok()?).ok()?;
    all["objectives"].get(0).cloned()
}

//! SLOs, and a rollout that is bound to one.

use harness::{Mesh, eventually};
use serde_json::Value;

use super::{two_services, wait_for_ratings};
use crate::envoy::get;

/// Aborts this percentage of the requests to ratings.
fn route(aborted_percent: u32) -> String {
    format!(
        "apiVersion: networking.istio.io/v1\n\
         kind: VirtualService\n\
         metadata: {{name: ratings, namespace: default}}\n\
         spec:\n\
         \x20 hosts: [ratings]\n\
         \x20 http:\n\
         \x20 - fault: {{abort: {{httpStatus: 500, percentage: {{value: {aborted_percent}}}}}}}\n\
         \x20   route: [{{destination: {{host: ratings}}}}]\n"
    )
}

const SLO: &str = "
apiVersion: meshstore.io/v1
kind: Objective
metadata: {name: ratings, namespace: default}
spec:
  service: ratings
  availability: {target: 99}
  window: 7d
  rollback: {virtualService: ratings}
";

#[tokio::test(flavor = "multi_thread")]
async fn each_rollout_that_burns_the_error_budget_is_rolled_back() {
    let (mut mesh, details) = two_services().await;
    mesh.apply_text("route.yaml", &route(0)).await;
    mesh.apply_text("objective.yaml", SLO).await;
    let healthy = eventually("requests in the SLO", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        slo(&mesh).await.filter(|slo| slo["requests"].as_u64() > Some(0))
    })
    .await;
    assert_eq!((&healthy["state"], &healthy["observedPercent"]), (&"ok".into(), &100.0.into()), "{healthy}");

    mesh.apply_text("route.yaml", &route(100)).await;
    wait_for_ratings(details, 500).await;
    let burned = eventually("the rollback", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        let slo = slo(&mesh).await?;
        slo["rollback"].as_str()?.contains("was rolled back").then_some(slo)
    })
    .await;
    assert_eq!(burned["state"], "fast burn", "{burned}");
    wait_for_ratings(details, 200).await;

    // The SLO is still in its fast burn.
    mesh.apply_text("route.yaml", &route(100)).await;
    eventually("the second rollback", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        (slo(&mesh).await?["rollback"] != burned["rollback"]).then_some(())
    })
    .await;
    wait_for_ratings(details, 200).await;

    mesh.restart_server().await;
    let after = eventually("the SLO after a restart", || slo(&mesh)).await;
    assert!(after["rollback"].as_str().unwrap().contains("was rolled back"), "{after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_is_applied_with_its_slo_is_rolled_back() {
    let (mesh, details) = two_services().await;
    mesh.apply_text("route.yaml", &route(0)).await;
    mesh.apply_text("rollout.yaml", &format!("{}---{SLO}", route(100))).await;
    eventually("the rollback", || async {
        get(details, "ratings:9080", "/ratings/0").await?;
        slo(&mesh).await?["rollback"].as_str()?.contains("was rolled back").then_some(())
    })
    .await;
    wait_for_ratings(details, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_is_deleted_with_its_slo() {
    let (mesh, _) = two_services().await;
    let store = client::Client::connect(&client::Config::new([mesh.client_address().to_string()])).unwrap();
    let keys = || async { store.get(client::Get::prefix("/mesh/objectives/")).await.unwrap().count };
    mesh.apply_text("objective.yaml", &SLO.replace("  rollback: {virtualService: ratings}\n", "")).await;
    eventually("the stored state", || async { (keys().await > 0).then_some(()) }).await;
    mesh.mesh(&["delete", "objective", "ratings"]).await.unwrap();
    eventually("the history is deleted", || async { (keys().await == 0).then_some(()) }).await;
}

async fn slo(mesh: &Mesh) -> Option<Value> {
    let all: Value = serde_json::from_str(&mesh.mesh(&["objectives", "-o", "json"]).await.ok()?).ok()?;
    all.get(0).cloned()
}

//! Telemetry of the mesh: taps, and the backends that members send traces, logs, metrics and alerts to.

mod alerts;
mod cluster;
mod collector;
mod health;
mod prometheus;
mod slos;
mod tap;

use std::net::SocketAddr;

use harness::{Mesh, eventually};

use crate::envoy::get;

/// A resource that members send telemetry to.
fn backend(name: &str, spec: &str) -> String {
    format!("apiVersion: meshstore.io/v1\nkind: TelemetryBackend\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n---\n")
}

/// What the proxies of the whole mesh report.
fn telemetry(spec: &str) -> String {
    format!(
        "apiVersion: telemetry.istio.io/v1\nkind: Telemetry\nmetadata: {{name: mesh, namespace: istio-system}}\nspec: {{{spec}}}\n---\n"
    )
}

/// A mesh with details and ratings, and the outbound listener of details. It has called ratings.
pub(crate) async fn two_services() -> (Mesh, SocketAddr) {
    let mut mesh = Mesh::start(&["bookinfo-ratings", "bookinfo-details"]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let _ratings = mesh.start_pod("ratings", "bookinfo-ratings").await;
    let details = mesh.start_pod("details", "bookinfo-details").await.outbound;
    wait_for_ratings(details, 200).await;
    (mesh, details)
}

/// Waits until ratings responds to details with this status.
async fn wait_for_ratings(details: SocketAddr, status: u16) {
    eventually("a response of ratings", || async {
        (get(details, "ratings:9080", "/ratings/0").await?.0 == status).then_some(())
    })
    .await;
}

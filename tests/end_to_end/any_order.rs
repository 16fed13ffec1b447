//! Resources that are applied and deleted one at a time, as Helm and Argo CD send them, under real traffic.

use harness::{Mesh, eventually};

use crate::envoy::get;

const ROUTE: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: ratings}, \
    spec: {hosts: [ratings], http: [{route: [{destination: {host: ratings, subset: v1}}]}]}}";
const SUBSETS: &str = "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: ratings}, \
    spec: {host: ratings, subsets: [{name: v1, labels: {version: v1}}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_subset_fail_only_while_it_is_missing() {
    let mut mesh = Mesh::start(&["bookinfo-ratings", "bookinfo-details"]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let _ratings = mesh.start_pod("ratings", "bookinfo-ratings").await;
    let details = mesh.start_pod("details", "bookinfo-details").await;
    let wait_for_status = async |expected: u16| {
        eventually(&format!("status {expected}"), || async {
            get(details.outbound, "ratings:9080", "/ratings/0").await.filter(|(status, _)| *status == expected)
        })
        .await;
    };
    wait_for_status(200).await;

    mesh.apply_text("route.yaml", ROUTE).await;
    wait_for_status(503).await;
    mesh.apply_text("subsets.yaml", SUBSETS).await;
    wait_for_status(200).await;

    let rejection = mesh.mesh(&["delete", "destinationrule", "ratings", "--strict"]).await.unwrap_err();
    assert!(rejection.contains("v1"), "{rejection}");
    mesh.mesh(&["delete", "destinationrule", "ratings"]).await.unwrap();
    wait_for_status(503).await;
    mesh.mesh(&["delete", "virtualservice", "ratings"]).await.unwrap();
    wait_for_status(200).await;
}

//! An Envoy enforces neither rate limits nor API products. It denies what they protect, and nothing else.

use harness::eventually;

use super::{Gateways, limit, send, statuses};
use crate::envoy::envoy_binary;

const PRODUCT: &str = "---
{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {name: shop},
 spec: {hosts: [api.test], operations: [{path: '/v1/**'}, {path: '/docs/**', anonymous: true}]}}
";

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_denies_what_limits_and_products_protect() {
    let mut gateways = Gateways::start_with(Some(&envoy_binary())).await;
    let exemption = "rules: [{to: [{operation: {hosts: [strict], paths: [/free]}}], cost: 0},
                             {to: [{operation: {hosts: [strict]}}]}]";
    let resources = [
        limit("strict", &format!("requests: 100, per: hour, {exemption}")),
        limit("route", "requests: 100, per: hour, routes: [search]"),
        limit("lenient", "requests: 1, per: hour, scope: Global, failOpen: true"),
        limit("dry", "requests: 1, per: hour, dryRun: true"),
        PRODUCT.to_owned(),
    ];
    gateways.apply(&resources.concat()).await;
    let Gateways { mesh, first: built_in, second: envoy, .. } = &gateways;
    for line in ["GET strict/", "GET route/search", "GET api.test/v1/orders", "GET API.test.:80/docs/..%2fv1"] {
        assert_eq!(send(*envoy, line, &[]).await.status, 403, "{line}");
    }
    for line in ["GET other/", "GET strict/free", "GET route/", "GET api.test/docs/a", "GET lenient/", "GET dry/"] {
        assert_eq!(statuses(*envoy, line, &[]).await, [200; 3], "{line}");
    }
    assert_eq!(send(*built_in, "GET strict/", &[]).await.status, 200);
    let seen = send(*envoy, "GET other/", &[("x-api-client", "forged"), ("x_api_product", "forged")]).await.body;
    assert!(!seen.contains("forged"), "{seen}");

    let printed = async |command| String::from_utf8(mesh.mesh_output(&[command]).await.stdout).unwrap();
    let problems = [
        "requests that depend on RateLimit default/strict fail",
        "requests that depend on ApiProduct default/shop fail",
        "RateLimit default/lenient is ignored",
        "RateLimit default/dry is ignored",
    ];
    let has_problems = || async {
        let status = printed("status").await;
        problems.iter().all(|problem| status.contains(problem)).then_some(())
    };
    eventually("the status names the resources", has_problems).await;
    let analysis = printed("analyze").await;
    for (code, resource) in [
        ("Error [IST9005]", "RateLimit default/strict"),
        ("Error [IST9005]", "ApiProduct default/shop"),
        ("Warning [IST9006]", "RateLimit default/lenient"),
    ] {
        assert!(analysis.lines().any(|line| line.starts_with(code) && line.contains(resource)), "{analysis}");
    }
}

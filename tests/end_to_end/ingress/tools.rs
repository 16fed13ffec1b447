//! What the commands and the dashboard say about Ingresses.

use harness::eventually;

use super::{ingresses, serve};

#[tokio::test(flavor = "multi_thread")]
async fn explain_plan_and_the_dashboard_name_the_ingress() {
    let gateway = serve("shop.test/ v1: {}").await;
    let print = async |args: &[&str]| String::from_utf8(gateway.mesh.mesh_output(args).await.stdout).unwrap();
    let explained = print(&["explain", "outside", &format!("shop.test:{}", gateway.address().port()), "GET /"]).await;
    assert!(explained.contains("Ingress default/shop-test-v1"), "{explained}");

    let page = crate::envoy::get(gateway.mesh.client_address(), "localhost", "/v1/mesh/services/default/v1").await;
    assert!(page.as_ref().is_some_and(|(_, json)| json.contains("shop-test-v1")), "{page:?}");

    let change = gateway.file(&[&ingresses("shop.test/cart v2: {enable-modsecurity: true}")]);
    eventually("the plan finds the calls that the new Ingress breaks", || async {
        gateway.expect("GET shop.test/cart => 200").await;
        let plan = print(&["plan", "-f", &change]).await;
        plan.lines()
            .any(|line| line.contains("503") && line.contains("Ingress default/shop-test-cart-v2"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn analyze_gives_each_ingress_of_a_directory_its_verdict() {
    let dir = tempfile::tempdir().unwrap();
    let table = "
        same.test/ web: {rewrite-target: /, auth-type: basic, auth-secret: users}
        differs.test/ web: {custom-http-errors: 404}
        grpc.test/ webrpc: {backend-protocol: GRPC}
        rest.test/ webrpc: {}
        closed.test/ web: {configuration-snippet: deny all;}";
    std::fs::write(dir.path().join("ingresses.yaml"), ingresses(table)).unwrap();
    let output = harness::commands::output(
        tokio::process::Command::new(harness::meshstore()).args(["mesh", "analyze"]).arg(dir.path()),
    )
    .await;
    let text = String::from_utf8(output.stdout).unwrap();
    for (name, code) in [("same", "IST9001"), ("differs", "IST9002"), ("rest", "IST9002"), ("closed", "IST9003")] {
        let verdicts: Vec<_> =
            text.lines().filter(|line| line.contains(&format!("(Ingress default/{name}-"))).collect();
        assert!(matches!(verdicts[..], [only] if only.contains(code)), "{text}");
    }
    assert!(!output.status.success());
}

//! No caller looks like 127.0.0.1, and a port on loopback is published only on request.

use super::{AS_SERVICE, expect_unpublished, get, host_and_external_client, start_sidecar};

#[tokio::test(flavor = "multi_thread")]
async fn an_application_under_run_sees_no_local_caller_and_keeps_its_loopback_ports() {
    let Some([mut host, outside]) = host_and_external_client().await else { return };
    host.serve("open", "--port 8001 -- python3 peer.py 0.0.0.0 8001").await;
    outside.expect(&get("http://10.0.0.1:8001/"), "10.0.0.2").await;
    host.serve("published", "--port 8002 --publish-loopback -- python3 peer.py 127.0.0.1 8002").await;
    outside.expect(&get("http://10.0.0.1:8002/"), "10.0.0.2").await;

    host.start(
        "private",
        "meshstore run --service private --port 8003 --health http:/ -- python3 peer.py 127.0.0.1 8003",
    );
    expect_unpublished(&host, "private", 8003).await;
    assert_eq!(outside.run(&get("http://10.0.0.1:8003/")).await.unwrap(), "closed\n");

    host.serve("shared", "--capture proxy-variables --port 8004 -- python3 peer.py 0.0.0.0 8004").await;
    host.expect("meshstore run --service shop -- curl --silent http://shared:8004/", "10.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_captured_service_sees_no_local_caller_and_keeps_its_loopback_ports() {
    let Some([mut host, outside]) = host_and_external_client().await else { return };
    host.start("open-app", &format!("{AS_SERVICE} python3 peer.py 0.0.0.0 8001"));
    host.start("private-app", &format!("{AS_SERVICE} python3 peer.py 127.0.0.1 8002"));
    start_sidecar(&mut host, "open", "--capture 8001").await;
    outside.expect(&get("http://10.0.0.1:8001/"), "10.0.0.1").await;

    start_sidecar(&mut host, "private", "--capture 8002").await;
    expect_unpublished(&host, "private", 8002).await;
    for url in ["http://10.0.0.1:8002/", "http://10.0.0.1:18002/"] {
        assert_eq!(outside.run(&get(url)).await.unwrap(), "closed\n", "{url}");
    }
    host.terminate("private").await;
    start_sidecar(&mut host, "private", "--capture 8002 --publish-loopback").await;
    outside.expect(&get("http://10.0.0.1:8002/"), "10.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inbound_port_is_reached_from_127_0_0_6_also_by_envoy() {
    let Some([mut host, outside]) = host_and_external_client().await else { return };
    host.start("app", "python3 peer.py 127.0.0.1 8001");
    let envoy = format!("--envoy {}/.cache/meshstore/bin/envoy", std::env::var("HOME").unwrap());
    for (name, port, flags) in [("own", 9001, ""), ("envoy", 9002, &envoy)] {
        start_sidecar(&mut host, name, &format!("--inbound http=10.0.0.1:{port}:8001 {flags}")).await;
        outside.expect(&get(&format!("http://10.0.0.1:{port}/")), "127.0.0.6").await;
    }
}

//! How load balancing changes over time: health checks and outlier detection.

use std::sync::atomic::Ordering::SeqCst;

use proto::envoy::config::{
    cluster::v3::{Cluster, OutlierDetection, cluster::CommonLbConfig},
    core::v3::{
        HealthCheck,
        health_check::{HealthChecker, HttpHealthCheck},
    },
    endpoint::v3::{ClusterLoadAssignment, LocalityLbEndpoints},
    route::v3::RouteAction,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    app::{App, full, get, local},
    mesh::eventually,
    resources::{assignment, bool_true, cluster, forward, millis, number, on_prefix, route_to, table},
    routing::Fixture,
};

/// `far` has the lower priority.
fn failover(near: &App, far: &App) -> ClusterLoadAssignment {
    let mut both = assignment("c", &[near.address]);
    both.endpoints.push(LocalityLbEndpoints { priority: 1, ..assignment("c", &[far.address]).endpoints.remove(0) });
    both
}

async fn chosen(fixture: &Fixture) -> String {
    get(local(fixture.port), "/", &[]).await.unwrap().app().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_follow_the_health_checks_from_the_first_one_on() {
    let (near, status) = App::with_health("near", 503).await;
    let far = App::echo("far").await;
    let http = HttpHealthCheck { host: "app".to_owned(), path: "/health".to_owned(), ..Default::default() };
    let check = HealthCheck {
        interval: millis(20),
        timeout: millis(20_000),
        healthy_threshold: number(2),
        health_checker: Some(HealthChecker::HttpHealthCheck(http)),
        ..Default::default()
    };
    let never_panics = CommonLbConfig {
        healthy_panic_threshold: Some(proto::envoy::r#type::v3::Percent { value: 0.0 }),
        ..Default::default()
    };
    let checked = Cluster { health_checks: vec![check], common_lb_config: Some(never_panics), ..cluster("c") };
    let fixture = Fixture::of_cluster(&checked, &failover(&near, &far)).await;
    assert_eq!(chosen(&fixture).await, "far");
    for (health, expected) in [(200, "near"), (503, "far")] {
        status.store(health, SeqCst);
        eventually(expected, async || chosen(&fixture).await == expected).await;
    }

    fixture.mesh.state.put("c", &assignment("c", &[far.address]));
    eventually("a removed endpoint is not checked", async || {
        let before = (near.hits(), far.hits());
        eventually("the other one is", async || far.hits() > before.1 + 5).await;
        near.hits() == before.0
    })
    .await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_or_broken_upload_ejects_no_endpoint() {
    let near = App::echo("near").await;
    let far = App::echo("far").await;
    let outlier_detection =
        OutlierDetection { consecutive_5xx: number(1), always_eject_one_host: bool_true(), ..Default::default() };
    let ejecting = Cluster { outlier_detection: Some(outlier_detection), ..cluster("c") };
    let fixture = Fixture::of_cluster(&ejecting, &failover(&near, &far)).await;
    let short_timeout = on_prefix("/upload", RouteAction { timeout: millis(100), ..forward("c") });
    fixture
        .mesh
        .state
        .put("routes", &table("routes", vec![short_timeout, on_prefix("/a", forward("a")), route_to("c")]));
    eventually("the routes are active", async || get(local(fixture.port), "/a", &[]).await.unwrap().app() == "a").await;
    for (request, status) in [
        ("POST /upload HTTP/1.1\r\nhost: app\r\ncontent-length: 9\r\n\r\nhalf", b"HTTP/1.1 504"),
        ("POST / HTTP/1.1\r\nhost: app\r\ntransfer-encoding: chunked\r\n\r\nno chunk\r\n", b"HTTP/1.1 400"),
    ] {
        let mut client = TcpStream::connect(local(fixture.port)).await.unwrap();
        let mut line = [0; 12];
        client.write_all(request.as_bytes()).await.unwrap();
        client.read_exact(&mut line).await.unwrap();
        assert_eq!((&line, &*chosen(&fixture).await), (status, "near"), "{request}");
    }
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_sidecar_cannot_report_its_workload_as_closed() {
    let echoing = App::start(|_, _| {
        let response = http::Response::builder().header("x-app", "near").header("x-meshstore-workload-closed", "1");
        Box::pin(async move { response.body(full("near")).unwrap() })
    })
    .await;
    let far = App::echo("far").await;
    let fixture = Fixture::of_cluster(&cluster("c"), &failover(&echoing, &far)).await;
    for _ in 0..10 {
        assert_eq!(chosen(&fixture).await, "near");
    }
    fixture.proxy.stop().await;
}

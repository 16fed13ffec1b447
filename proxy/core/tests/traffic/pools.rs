//! Connection pool settings and circuit breaking.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use futures_util::future::join_all;
use http::Response;
use proto::envoy::{
    config::{
        cluster::v3::{CircuitBreakers, Cluster, circuit_breakers::Thresholds},
        core::v3::{Http2ProtocolOptions, HttpProtocolOptions as CommonOptions, Metadata},
        route::v3::RouteAction,
    },
    extensions::{
        filters::network::tcp_proxy::v3::TcpProxy,
        upstreams::http::v3::{
            HttpProtocolOptions,
            http_protocol_options::{
                ExplicitHttpConfig, UpstreamProtocolOptions, explicit_http_config::ProtocolConfig,
            },
        },
    },
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{Duration, sleep, timeout},
};

use crate::{
    app::{App, free_port, full, get, local},
    mesh::eventually,
    resources::{
        any, assignment, cluster, forward, h2_cluster, http_cluster, mesh_assignment, mesh_cluster, millis, number,
        on_prefix, table, tcp_listener,
    },
    routing::Fixture,
};

/// The workers of the fixture's proxy. Each may always open one connection.
const WORKERS: usize = 2;

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_drains_at_its_max_connection_duration() {
    let app = App::echo("c").await;
    let common = CommonOptions { max_connection_duration: millis(50), ..Default::default() };
    let options = HttpProtocolOptions { common_http_protocol_options: Some(common), ..Default::default() };
    let fixture = Fixture::of_cluster(&http_cluster("c", &options), &assignment("c", &[app.address])).await;
    eventually("connections are replaced", async || {
        assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().status, 200);
        app.accepted.load(SeqCst) > 2 * WORKERS
    })
    .await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_a_free_stream() {
    let http2 = Http2ProtocolOptions { max_concurrent_streams: number(1), ..Default::default() };
    assert_one_request_for_each_worker(http2, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_http2_connections_count_against_max_connections() {
    let common = CommonOptions { max_requests_per_connection: number(1), ..Default::default() };
    assert_one_request_for_each_worker(Http2ProtocolOptions::default(), Some(common)).await;
}

/// With these options and `max_connections: 1`, each worker sends one request at a time.
async fn assert_one_request_for_each_worker(http2: Http2ProtocolOptions, common: Option<CommonOptions>) {
    let slots = Arc::new(Semaphore::new(WORKERS));
    let app = App::start(move |_, _| {
        let slot = slots.clone().try_acquire_owned();
        Box::pin(async move {
            sleep(Duration::from_millis(20)).await;
            Response::builder().status(if slot.is_ok() { 200 } else { 429 }).body(full("c")).unwrap()
        })
    })
    .await;
    let explicit = ExplicitHttpConfig { protocol_config: Some(ProtocolConfig::Http2ProtocolOptions(http2)) };
    let options = HttpProtocolOptions {
        common_http_protocol_options: common,
        upstream_protocol_options: Some(UpstreamProtocolOptions::ExplicitHttpConfig(explicit)),
        ..Default::default()
    };
    let thresholds = vec![Thresholds { max_connections: number(1), ..Default::default() }];
    let limited = Cluster {
        circuit_breakers: Some(CircuitBreakers { thresholds, ..Default::default() }),
        ..http_cluster("c", &options)
    };
    let fixture = Fixture::of_cluster(&limited, &assignment("c", &[app.address])).await;
    let responses =
        timeout(Duration::from_secs(20), join_all((0..8).map(|_| get(local(fixture.port), "/", &[])))).await;
    assert_eq!(responses.unwrap().into_iter().map(|response| response.unwrap().status).collect::<Vec<_>>(), [200; 8]);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_connections_close_at_the_idle_timeout_or_max_connection_duration() {
    for settings in [
        TcpProxy { idle_timeout: millis(50), ..Default::default() },
        TcpProxy { idle_timeout: millis(0), max_downstream_connection_duration: millis(50), ..Default::default() },
    ] {
        let app = App::echo("c").await;
        let port = free_port();
        let typed_filter_metadata = [("meshstore.tcp_proxy".to_owned(), any(&settings))].into();
        let limited =
            Cluster { metadata: Some(Metadata { typed_filter_metadata, ..Default::default() }), ..cluster("c") };
        let fixture = Fixture::of_cluster(&limited, &assignment("c", &[app.address])).await;
        fixture.mesh.state.put("tcp", &tcp_listener("tcp", port, &[("c", 1)]));
        eventually("the listener forwards", async || get(local(port), "/", &[]).await.is_ok()).await;
        let mut silent = TcpStream::connect(local(port)).await.unwrap();
        assert!(timeout(Duration::from_secs(20), silent.read_u8()).await.expect("closed in time").is_err());
        fixture.proxy.stop().await;
    }
}

/// A proxy whose only endpoint speaks HTTP/2 over TLS and never completes a handshake, and the number of connection
/// attempts.
async fn with_unresponsive_endpoint(connect_timeout_ms: i64) -> (Fixture, Arc<AtomicUsize>) {
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let endpoints = mesh_assignment("c", &[listener.local_addr().unwrap()]);
    let attempts = Arc::<AtomicUsize>::default();
    let counted = attempts.clone();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok(accepted) = listener.accept().await {
            open.push(accepted);
            counted.store(open.len(), SeqCst);
        }
    });
    let base = Cluster { connect_timeout: millis(connect_timeout_ms), ..h2_cluster("c") };
    let cluster = mesh_cluster("c", &["spiffe://cluster.local/ns/default/sa/c"], base, &["h2"]);
    (Fixture::of_cluster(&cluster, &endpoints).await, attempts)
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_requests_share_a_connection_attempt_and_its_failure() {
    const REQUESTS: usize = 20;
    let (fixture, attempts) = with_unresponsive_endpoint(1_000).await;
    for response in join_all((0..REQUESTS).map(|_| get(local(fixture.port), "/", &[]))).await {
        assert!(response.unwrap().body.ends_with("connection timeout"));
    }
    // On a busy machine, some requests arrive after the first attempt has failed.
    let shared = attempts.load(SeqCst);
    assert!(shared <= 3 * WORKERS, "{shared} attempts for {REQUESTS} requests");
    assert_eq!(get(local(fixture.port), "/", &[]).await.unwrap().status, 503);
    assert!(attempts.load(SeqCst) > shared, "a later request makes a new attempt");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http2_connection_attempt_outlives_the_request_that_began_it() {
    let (fixture, attempts) = with_unresponsive_endpoint(60_000).await;
    let short_timeout = RouteAction { timeout: millis(50), ..forward("c") };
    let routes = vec![on_prefix("/short", short_timeout)];
    fixture.mesh.state.put("routes", &table("routes", routes));
    let status = async || {
        timeout(Duration::from_secs(1), get(local(fixture.port), "/short", &[]))
            .await
            .map(|response| response.unwrap().status)
    };
    eventually("requests time out", async || status().await == Ok(504)).await;
    for _ in 0..5 * WORKERS {
        assert_eq!(get(local(fixture.port), "/short", &[]).await.unwrap().status, 504);
    }
    assert!(attempts.load(SeqCst) <= WORKERS, "{attempts:?} attempts");
    fixture.proxy.stop().await;
}

//! The streams of an HTTP/2 client between two sidecars, on their way to a server of HTTP/1.1.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use http::{Request, Response};
use proto::envoy::{
    config::cluster::v3::{CircuitBreakers, circuit_breakers::Thresholds},
    extensions::upstreams::http::v3::{HttpProtocolOptions, http_protocol_options::UpstreamProtocolOptions},
};
use tempfile::tempdir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Barrier,
};

use crate::{
    app::{App, free_port, full, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{
        Mode, assignment, cluster, http_cluster, http_listener, inbound_listener, manager, mesh_assignment,
        mesh_cluster, number, route_to, table,
    },
    routing::Fixture,
};

const STREAMS: usize = 4;

async fn connect(port: u16) -> SendRequest<Bytes> {
    let (sender, connection) = h2::client::handshake(TcpStream::connect(local(port)).await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    sender.ready().await.unwrap()
}

/// Relays connections to a port, and counts them.
async fn counting_relay(port: u16) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            counter.fetch_add(1, SeqCst);
            tokio::spawn(
                async move { copy_bidirectional(&mut client, &mut TcpStream::connect(local(port)).await?).await },
            );
        }
    });
    (address, count)
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_share_a_connection_unless_connections_are_limited_and_the_server_gets_http1() {
    for (connections_max, expected) in [(u32::MAX, 1), (100, STREAMS)] {
        let all_arrived = Arc::new(Barrier::new(STREAMS));
        let app = App::start(move |request, _| {
            let all_arrived = all_arrived.clone();
            Box::pin(async move {
                all_arrived.wait().await;
                Response::builder().header("x-version", format!("{:?}", request.version())).body(full("")).unwrap()
            })
        })
        .await;
        let mesh = Mesh::start();
        let dir = tempdir().unwrap();
        let (outbound, inbound) = (free_port(), free_port());
        let (relay, connections) = counting_relay(inbound).await;
        // The server's sidecar does not know the port's protocol, so it would forward ordinary HTTP/2 as it is.
        let as_received = Some(UpstreamProtocolOptions::UseDownstreamProtocolConfig(<_>::default()));
        let options = HttpProtocolOptions { upstream_protocol_options: as_received, ..Default::default() };
        mesh.state.put_for("server", "local", &http_cluster("local", &options));
        mesh.state.put_for("server", "local", &assignment("local", &[app.address]));
        mesh.state.put_for("server", "inbound", &inbound_listener("inbound", inbound, "in", Mode::Strict));
        mesh.state.put_for("server", "in", &table("in", vec![route_to("local")]));
        let limits = Thresholds {
            max_connections: number(connections_max),
            max_pending_requests: number(u32::MAX),
            ..Default::default()
        };
        let mut remote = cluster("remote");
        remote.circuit_breakers = Some(CircuitBreakers { thresholds: vec![limits], ..Default::default() });
        let remote = mesh_cluster("remote", &["spiffe://cluster.local/ns/default/sa/server"], remote, &["http/1.1"]);
        mesh.state.put_for("client", "remote", &remote);
        mesh.state.put_for("client", "remote", &mesh_assignment("remote", &[relay]));
        mesh.state.put_for("client", "out", &table("out", vec![route_to("remote")]));
        mesh.state.put_for("client", "outbound", &http_listener("outbound", outbound, &manager("out")));
        let server = Proxy::ready(mesh.config("server", &dir)).await;
        let client = Proxy::ready(mesh.config("client", &dir)).await;

        let mut sender = connect(outbound).await;
        let get = |_| sender.send_request(Request::get("http://app/").body(()).unwrap(), true).unwrap().0;
        for response in join_all((0..STREAMS).map(get)).await {
            assert_eq!(response.unwrap().headers()["x-version"], "HTTP/1.1");
        }
        assert_eq!(connections.load(SeqCst), expected);
        drop(sender);
        client.stop().await;
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_upload_is_not_a_failure_of_the_endpoint() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let mut sender = connect(fixture.port).await;
    let (_response, mut upload) = sender.send_request(Request::post("http://app/").body(()).unwrap(), false).unwrap();
    upload.send_data(Bytes::from_static(b"part"), false).unwrap();
    eventually("the endpoint has the request", async || fixture.a.hits() == 1).await;
    upload.send_reset(h2::Reason::CANCEL);
    eventually("the request is counted", async || fixture.proxy.metrics().await.contains("istio_requests_total{"))
        .await;
    let metrics = fixture.proxy.metrics().await;
    assert!(metrics.contains("response_flags=\"DC\"") && !metrics.contains("response_code=\"503\""), "{metrics}");
}

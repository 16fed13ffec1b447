//! A proxy that stops loses no request, and waits no longer than its clients need.

use std::time::Duration;

use proto::envoy::config::{core::v3::Metadata, listener::v3::Listener};
use proxy::Limits;
use tempfile::{TempDir, tempdir};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use types::names::DRAIN_TIME_METADATA;

use crate::{
    app::{App, free_port, local},
    mesh::{Mesh, Proxy, eventually},
    protected::{TEST_TIMEOUT, read_until_closed, receive},
    resources::{assignment, cluster, http_listener, manager, route_to, strings, table},
};

const REQUEST: &[u8] = b"HEAD / HTTP/1.1\r\nhost: a\r\n\r\n";
/// The client preface, with an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const LONG: Duration = Duration::from_hours(1);

/// A proxy with one HTTP listener, whose control plane sends a drain time of an hour.
struct Fixture {
    mesh: Mesh,
    proxy: Proxy,
    port: u16,
    _app: App,
    _dir: TempDir,
}

impl Fixture {
    async fn start(drain_idle_timeout: Duration) -> Self {
        let mesh = Mesh::start();
        let dir = tempdir().unwrap();
        let port = free_port();
        let app = App::echo("a").await;
        mesh.state.put("a", &cluster("a"));
        mesh.state.put("a", &assignment("a", &[app.address]));
        mesh.state.put("http", &listener("http", port, "1h"));
        mesh.state.put("routes", &table("routes", vec![route_to("a")]));
        let mut config = mesh.config("client", &dir);
        config.limits = Limits { drain_timeout: None, drain_idle_timeout, ..config.limits };
        Self { proxy: Proxy::ready(config).await, mesh, port, _app: app, _dir: dir }
    }

    /// A connection that has had one request.
    async fn kept_connection(&self) -> TcpStream {
        let mut stream = TcpStream::connect(local(self.port)).await.unwrap();
        stream.write_all(REQUEST).await.unwrap();
        receive(&mut stream, "\r\n\r\n").await.unwrap();
        stream
    }
}

fn listener(name: &str, port: u16, drain_time: &str) -> Listener {
    let filter_metadata = [(DRAIN_TIME_METADATA.to_owned(), strings(&[(DRAIN_TIME_METADATA, drain_time)]))].into();
    let metadata = Some(Metadata { filter_metadata, ..Metadata::default() });
    Listener { metadata, ..http_listener(name, port, &manager("routes")) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_gets_a_last_response() {
    let fixture = Fixture::start(LONG).await;
    let port = fixture.port;
    let connections = [fixture.kept_connection().await, TcpStream::connect(local(port)).await.unwrap()];
    let last_requests = async {
        eventually("the port is closed", async || TcpStream::connect(local(port)).await.is_err()).await;
        for mut stream in connections {
            stream.write_all(REQUEST).await.unwrap();
            let response = read_until_closed(&mut stream).await.to_ascii_lowercase();
            assert!(response.starts_with("http/1.1 200") && response.contains("connection: close"), "{response}");
        }
    };
    let (stopped, ()) = tokio::join!(timeout(TEST_TIMEOUT, fixture.proxy.stop()), last_requests);
    stopped.expect("the proxy exits after its last connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_clients_do_not_use_up_the_drain_time() {
    let fixture = Fixture::start(Duration::from_millis(50)).await;
    let _without_request = TcpStream::connect(local(fixture.port)).await.unwrap();
    let mut ignores_goaway = TcpStream::connect(local(fixture.port)).await.unwrap();
    ignores_goaway.write_all(HTTP2_PREFACE).await.unwrap();
    let _kept = fixture.kept_connection().await;
    timeout(TEST_TIMEOUT, fixture.proxy.stop()).await.expect("the proxy exits");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_proxy_follows_the_drain_time_of_the_control_plane() {
    let fixture = Fixture::start(LONG).await;
    let _kept = fixture.kept_connection().await;
    let later = free_port();
    fixture.mesh.state.put("http", &listener("http", fixture.port, "50ms"));
    fixture.mesh.state.put("later", &listener("later", later, "50ms"));
    eventually("the change is applied", async || TcpStream::connect(local(later)).await.is_ok()).await;
    timeout(TEST_TIMEOUT, fixture.proxy.stop()).await.expect("the proxy exits before the default drain time");
}

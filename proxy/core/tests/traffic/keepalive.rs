//! The HTTP/2 keepalive of a client or a server covers its peer behind both sidecars.

use std::{future::poll_fn, net::SocketAddr, pin::pin, time::Duration};

use bytes::Bytes;
use h2::{Ping, PingPong, SendStream};
use http::Response;
use tempfile::{TempDir, tempdir};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    app::{free_port, local},
    mesh::{Mesh, Proxy},
    protected::{H2Client, TEST_TIMEOUT, streaming_app},
    resources::{
        Mode, assignment, h2_cluster, http_listener, inbound_listener, manager, mesh_assignment, mesh_cluster,
        route_to, table,
    },
};

const SERVER: &str = "spiffe://cluster.local/ns/default/sa/server";
/// The cluster of the server's own port.
const WORKLOAD: &str = "inbound|80||";
/// An application's timeout for a ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Forwards one connection to `server`, except while it is `stopped`, as by SIGSTOP.
async fn stoppable(server: SocketAddr, mut stopped: watch::Receiver<bool>) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut downstream = listener.accept().await.unwrap().0;
        let mut upstream = TcpStream::connect(server).await.unwrap();
        let mut forwarded = pin!(copy_bidirectional(&mut downstream, &mut upstream));
        loop {
            let is_running = !*stopped.borrow_and_update();
            tokio::select! {
                _ = &mut forwarded, if is_running => return,
                Ok(()) = stopped.changed() => {}
                else => return,
            }
        }
    });
    (address, AbortOnDropHandle::new(task))
}

/// The sidecars of a client and of the server at `address`, and the address that the client calls.
async fn sidecars(mesh: &Mesh, dir: &TempDir, address: SocketAddr) -> ([Proxy; 2], SocketAddr) {
    let outbound = free_port();
    let inbound = free_port();
    mesh.state.put_for("server", WORKLOAD, &h2_cluster(WORKLOAD));
    mesh.state.put_for("server", WORKLOAD, &assignment(WORKLOAD, &[address]));
    mesh.state.put_for("server", "inbound", &inbound_listener("inbound", inbound, "in", Mode::Strict));
    mesh.state.put_for("server", "in", &table("in", vec![route_to(WORKLOAD)]));
    mesh.state.put_for("client", "remote", &mesh_cluster("remote", &[SERVER], h2_cluster("remote"), &["h2"]));
    mesh.state.put_for("client", "remote", &mesh_assignment("remote", &[local(inbound)]));
    mesh.state.put_for("client", "out", &table("out", vec![route_to("remote")]));
    mesh.state.put_for("client", "outbound", &http_listener("outbound", outbound, &manager("out")));
    let server = Proxy::ready(mesh.config("server", dir)).await;
    let client = Proxy::ready(mesh.config("client", dir)).await;
    ([server, client], local(outbound))
}

/// Stops the peer until a ping has timed out. Only the sender of that ping would close the connection, so it is acknowledged afterwards.
async fn assert_detects(pings: &mut PingPong, stop: &watch::Sender<bool>) {
    stop.send_replace(true);
    let detected = async {
        while let Ok(pong) = timeout(KEEPALIVE_TIMEOUT, pings.ping(Ping::opaque())).await {
            pong.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(TEST_TIMEOUT, detected).await.expect("a ping times out");
    stop.send_replace(false);
    timeout(TEST_TIMEOUT, poll_fn(|cx| pings.poll_pong(cx))).await.expect("the acknowledgement").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ping_is_not_acknowledged_while_the_server_is_stopped() {
    let (mesh, dir) = (Mesh::start(), tempdir().unwrap());
    let app = streaming_app().await;
    let (stop, stopped) = watch::channel(false);
    let (address, _link) = stoppable(app.address, stopped).await;
    let (_sidecars, outbound) = sidecars(&mesh, &dir, address).await;
    let mut client = H2Client::new(Box::new(TcpStream::connect(outbound).await.unwrap())).await;
    let mut call = client.call("/").await;
    call.assert_echoes().await;

    assert_detects(&mut client.pings, &stop).await;
    call.assert_echoes().await;
}

/// Begins the response to the first request of a connection, and hands it over with the connection's pings.
async fn serve_one_call(socket: TcpStream, accepted: mpsc::UnboundedSender<(PingPong, SendStream<Bytes>)>) {
    let mut connection = h2::server::handshake(socket).await.unwrap();
    let (_request, mut respond) = connection.accept().await.unwrap().unwrap();
    let response = respond.send_response(Response::new(()), false).unwrap();
    accepted.send((connection.ping_pong().unwrap(), response)).unwrap();
    assert!(!matches!(connection.accept().await, Some(Ok(_))), "two clients share a connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_servers_ping_is_not_acknowledged_while_its_client_is_stopped() {
    let (mesh, dir) = (Mesh::start(), tempdir().unwrap());
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let (_sidecars, outbound) = sidecars(&mesh, &dir, listener.local_addr().unwrap()).await;
    let (accepted, mut opened) = mpsc::unbounded_channel();
    let _server = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            connections.spawn(serve_one_call(listener.accept().await.unwrap().0, accepted.clone()));
        }
    }));
    let (stop, stopped) = watch::channel(false);
    let (address, _link) = stoppable(outbound, stopped).await;
    let client = H2Client::new(Box::new(TcpStream::connect(address).await.unwrap())).await;
    let mut call = client.call("/").await;
    let (mut pings, mut response) = opened.recv().await.unwrap();
    // Another process of the same workload has its own connection, and does not hide the first one.
    let other_client = H2Client::new(Box::new(TcpStream::connect(outbound).await.unwrap())).await;
    let _other_call = other_client.call("/").await;
    let (mut other_pings, _other_response) = opened.recv().await.unwrap();

    assert_detects(&mut pings, &stop).await;
    timeout(TEST_TIMEOUT, other_pings.ping(Ping::opaque())).await.expect("the acknowledgement").unwrap();
    response.send_data("still open".into(), false).unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, call.response.data()).await.unwrap().unwrap().unwrap(), "still open");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connection_to_a_workload_closes_with_that_of_its_last_client() {
    let (mesh, dir) = (Mesh::start(), tempdir().unwrap());
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let ([_server_sidecar, client_sidecar], outbound) = sidecars(&mesh, &dir, listener.local_addr().unwrap()).await;
    let server = tokio::spawn(async move {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            respond.send_response(Response::new(()), true).unwrap();
        }
    });
    let client = H2Client::new(Box::new(TcpStream::connect(outbound).await.unwrap())).await;
    assert_eq!(client.status("GET", "/").await, 200);
    drop(client);
    client_sidecar.stop().await;
    timeout(TEST_TIMEOUT, server).await.expect("closed before the idle timeout").unwrap();
}

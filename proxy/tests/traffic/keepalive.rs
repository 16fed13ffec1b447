//! A client's HTTP/2 keepalive covers the server behind both sidecars.

use std::{future::poll_fn, net::SocketAddr, pin::pin, time::Duration};

use h2::Ping;
use tempfile::tempdir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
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
/// The client's timeout for a ping.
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

#[tokio::test(flavor = "multi_thread")]
async fn a_ping_is_not_acknowledged_while_the_server_is_stopped() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let app = streaming_app().await;
    let (stop, stopped) = watch::channel(false);
    let (address, _link) = stoppable(app.address, stopped).await;
    let outbound = free_port();
    let inbound = free_port();
    mesh.state.put_for("server", "local", &h2_cluster("local"));
    mesh.state.put_for("server", "local", &assignment("local", &[address]));
    mesh.state.put_for("server", "inbound", &inbound_listener("inbound", inbound, "in", Mode::Strict));
    mesh.state.put_for("server", "in", &table("in", vec![route_to("local")]));
    mesh.state.put_for("client", "remote", &mesh_cluster("remote", &[SERVER], h2_cluster("remote"), &["h2"]));
    mesh.state.put_for("client", "remote", &mesh_assignment("remote", &[local(inbound)]));
    mesh.state.put_for("client", "out", &table("out", vec![route_to("remote")]));
    mesh.state.put_for("client", "outbound", &http_listener("outbound", outbound, &manager("out")));
    let _server_sidecar = Proxy::ready(mesh.config("server", &dir)).await;
    let _client_sidecar = Proxy::ready(mesh.config("client", &dir)).await;
    let mut client = H2Client::new(Box::new(TcpStream::connect(local(outbound)).await.unwrap())).await;
    let mut call = client.call("/").await;
    call.assert_echoes().await;

    stop.send_replace(true);
    let detected = async {
        while let Ok(pong) = timeout(KEEPALIVE_TIMEOUT, client.pings.ping(Ping::opaque())).await {
            pong.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(TEST_TIMEOUT, detected).await.expect("a ping times out");

    // Only the client's own timeout closes the connection.
    stop.send_replace(false);
    timeout(TEST_TIMEOUT, poll_fn(|cx| client.pings.poll_pong(cx))).await.expect("the acknowledgement").unwrap();
    call.assert_echoes().await;
}

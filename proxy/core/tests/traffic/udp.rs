//! UDP listeners.

use std::time::Duration;

use proto::envoy::{
    config::{
        core::v3::{address::Address, socket_address::Protocol},
        rbac::v3::Rbac as Rules,
    },
    extensions::filters::network::rbac::v3::Rbac,
};
use tempfile::tempdir;
use tokio::{net::UdpSocket, time::timeout};

use crate::{
    app::{free_port, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{any, assignment, cluster, network_filter, tcp_listener},
};

/// Whether a datagram reaches the server, and its response reaches the client.
async fn is_echoed(client: &UdpSocket, server: &UdpSocket) -> bool {
    let round_trip = async {
        let mut buffer = [0; 4];
        client.send(b"ping").await.unwrap();
        let (_, gateway) = server.recv_from(&mut buffer).await.unwrap();
        server.send_to(b"pong", gateway).await.unwrap();
        client.recv(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"pong");
    };
    timeout(Duration::from_millis(300), round_trip).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_follows_its_endpoint_and_its_permission() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let port = free_port();
    let mut listener = tcp_listener("udp", port, &[("a", 1)]);
    if let Some(Address::SocketAddress(address)) = &mut listener.address.as_mut().unwrap().address {
        address.set_protocol(Protocol::Udp);
        "::".clone_into(&mut address.address);
    }
    let first = UdpSocket::bind(local(0)).await.unwrap();
    let second = UdpSocket::bind(local(0)).await.unwrap();
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[first.local_addr().unwrap()]));
    mesh.state.put("udp", &listener);
    mesh.state.put("tcp", &tcp_listener("tcp", port, &[("a", 1)]));
    let proxy = Proxy::ready(mesh.config("client", &dir)).await;

    // By itself, the kernel would respond from 127.0.0.1, and the connected client would drop that response.
    let client = UdpSocket::bind(local(0)).await.unwrap();
    client.connect(("127.0.0.2", port)).await.unwrap();
    eventually("the first endpoint", async || is_echoed(&client, &first).await).await;
    mesh.state.put("a", &assignment("a", &[second.local_addr().unwrap()]));
    eventually("the second endpoint", async || is_echoed(&client, &second).await).await;

    let allow_nothing = Rbac { rules: Some(Rules::default()), ..Rbac::default() };
    listener.filter_chains[0].filters.insert(0, network_filter("rbac", any(&allow_nothing)));
    mesh.state.put("udp", &listener);
    eventually("the denial", async || !is_echoed(&client, &second).await).await;
    proxy.stop().await;
}

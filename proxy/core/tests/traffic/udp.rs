//! UDP listeners.

use std::time::Duration;

use proto::envoy::{
    config::{
        core::v3::{address::Address, socket_address::Protocol},
        listener::v3::Listener,
        rbac::v3::Rbac as Rules,
    },
    extensions::filters::network::rbac::v3::Rbac,
};
use tempfile::tempdir;
use tokio::{net::UdpSocket, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    app::{free_port, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{any, assignment, cluster, network_filter, tcp_listener},
};

fn udp_listener(port: u16, clusters: &[(&str, u32)]) -> Listener {
    let mut listener = tcp_listener("udp", port, clusters);
    if let Some(Address::SocketAddress(address)) = &mut listener.address.as_mut().unwrap().address {
        address.set_protocol(Protocol::Udp);
        "::".clone_into(&mut address.address);
    }
    listener
}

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
    let mut listener = udp_listener(port, &[("a", 1)]);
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

/// The number of the server that responds to a client. The client asks again until one does.
async fn server_of(client: &UdpSocket) -> u8 {
    let mut number = [0];
    let mut attempts = 0..100;
    loop {
        assert!(attempts.next().is_some(), "no server responds");
        client.send(b"?").await.unwrap();
        if let Ok(Ok(_)) = timeout(Duration::from_millis(200), client.recv(&mut number)).await {
            return number[0];
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_keeps_its_endpoint_in_the_next_process_until_that_refuses_it() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let port = free_port();
    let mut addresses = Vec::new();
    let mut servers = Vec::new();
    for number in 0..4_u8 {
        let socket = UdpSocket::bind(local(0)).await.unwrap();
        addresses.push(socket.local_addr().unwrap());
        servers.push(AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((_, gateway)) = socket.recv_from(&mut [0]).await {
                socket.send_to(&[number], gateway).await.unwrap();
            }
        })));
    }
    for (name, endpoints) in ["a", "b"].into_iter().zip(addresses.chunks(2)) {
        mesh.state.put(name, &cluster(name));
        mesh.state.put(name, &assignment(name, endpoints));
    }
    mesh.state.put("udp", &udp_listener(port, &[("a", 1), ("b", 1)]));

    let first = Proxy::ready(mesh.config("client", &dir)).await;
    let mut clients = Vec::new();
    for _ in 0..16 {
        let client = UdpSocket::bind(local(0)).await.unwrap();
        client.connect(local(port)).await.unwrap();
        let server = server_of(&client).await;
        clients.push((client, server));
    }
    first.stop().await;
    let second = Proxy::ready(mesh.config("client", &dir)).await;
    for (client, server) in &clients {
        assert_eq!(server_of(client).await, *server);
    }

    let (client, server) = &clients[0];
    drop(servers.remove(usize::from(*server)));
    eventually("another endpoint", async || server_of(client).await != *server).await;
    second.stop().await;
}

//! On connections that clients share, one never resets or stalls the streams of another, or gets another's NTLM
//! session.

use std::{future::poll_fn, time::Duration};

use bytes::Bytes;
use proto::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    app::{App, free_port, get, local},
    mesh::eventually,
    protected::{H2Client, receive, streaming_app},
    resources::{assignment, bool_true, cluster, h2_cluster, http_listener, manager, route_to, table},
    routing::Fixture,
};

/// A client of a gateway, which reaches the application over HTTP/2 through a second listener.
async fn behind_gateway() -> (Fixture, H2Client) {
    let fixture = Fixture::with(vec![route_to("a")], streaming_app().await, App::echo("b").await).await;
    let state = &fixture.mesh.state;
    let port = free_port();
    state.put("next", &h2_cluster("next"));
    state.put("next", &assignment("next", &[local(fixture.port)]));
    state.put("edge", &table("edge", vec![route_to("next")]));
    let edge = HttpConnectionManager { use_remote_address: bool_true(), ..manager("edge") };
    state.put("edge", &http_listener("edge", port, &edge));
    eventually("the gateway serves", async || get(local(port), "/", &[]).await.is_ok_and(|r| r.status == 200)).await;
    let socket = TcpStream::connect(local(port)).await.unwrap();
    socket.set_nodelay(true).unwrap();
    (fixture, H2Client::new(Box::new(socket)).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_calls_reset_no_other_stream() {
    let (_fixture, client) = behind_gateway().await;
    let mut other = client.call("/").await;
    for round in 0..30 {
        let calls: Vec<_> = (0..60).map(|_| client.begin("POST", "/")).collect();
        sleep(Duration::from_millis(round % 10)).await;
        drop(calls);
        other.assert_echoes().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_small_messages_reset_no_other_stream() {
    let (_fixture, client) = behind_gateway().await;
    let mut other = client.call("/").await;
    let mut unread = Vec::new();
    for _ in 0..4 {
        unread.push(client.call("/small").await);
    }
    while unread.iter_mut().any(|call| call.response.flow_control().available_capacity() > 0) {
        other.assert_echoes().await;
    }
    for _ in 0..50 {
        sleep(Duration::from_millis(10)).await;
        other.assert_echoes().await;
    }
    // Several windows of a stream arrive unchanged, also those whose frames were coalesced.
    let response = &mut unread[0].response;
    let mut received = Vec::new();
    while received.len() < 300_000 {
        let data = response.data().await.unwrap().unwrap();
        response.flow_control().release_capacity(data.len()).unwrap();
        received.extend_from_slice(&data);
    }
    assert!(received.as_chunks::<8>().0.iter().all(|message| message == b"8 bytes."));
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_uploads_stall_no_other_stream() {
    static CHUNK: [u8; 16_384] = [0; 16_384];
    let (_fixture, client) = behind_gateway().await;
    let mut other = client.call("/").await;
    let fill = async |_| {
        let (response, mut upload) = client.begin("POST", "/hang");
        loop {
            upload.reserve_capacity(CHUNK.len());
            let Ok(window) = timeout(Duration::from_secs(1), poll_fn(|cx| upload.poll_capacity(cx))).await else {
                break;
            };
            upload.send_data(Bytes::from_static(&CHUNK[..window.unwrap().unwrap().min(CHUNK.len())]), false).unwrap();
        }
        (response, upload)
    };
    let _uploads = futures_util::future::join_all((0..30).map(fill)).await;
    other.assert_echoes().await;
}

/// The server has HTTP/2's default window for a connection, 64 KiB, and reads no request to `/hang`.
#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_an_application_does_not_read_stall_no_other_client() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let port = free_port();
    let state = &fixture.mesh.state;
    state.put("small", &h2_cluster("small"));
    state.put("small", &assignment("small", &[listener.local_addr().unwrap()]));
    state.put("edge", &table("edge", vec![route_to("small")]));
    let edge = HttpConnectionManager { use_remote_address: bool_true(), ..manager("edge") };
    state.put("edge", &http_listener("edge", port, &edge));
    let _server = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            connections.spawn(serve_with_small_window(listener.accept().await.unwrap().0));
        }
    }));
    eventually("the gateway serves", async || get(local(port), "/", &[]).await.is_ok_and(|r| r.status == 200)).await;
    let upload = async |path: &str| {
        let mut client = TcpStream::connect(local(port)).await.unwrap();
        let request = format!("POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: 65535\r\n\r\n{}", "a".repeat(65_535));
        client.write_all(request.as_bytes()).await.unwrap();
        assert!(receive(&mut client, "\r\n\r\n").await.unwrap().contains(" 200 "));
        client
    };
    // With several workers, each has its own pool.
    let mut unread = Vec::new();
    for _ in 0..16 {
        unread.push(upload("/hang").await);
    }
    upload("/").await;
}

async fn serve_with_small_window(socket: TcpStream) {
    let mut connection = h2::server::handshake(socket).await.unwrap();
    let mut streams = JoinSet::new();
    while let Some(Ok((request, mut responder))) = connection.accept().await {
        streams.spawn(async move {
            let hangs = request.uri().path() == "/hang";
            let mut body = request.into_body();
            while let Some(Ok(data)) = body.data().await {
                if !hangs {
                    body.flow_control().release_capacity(data.len()).unwrap();
                }
            }
            let _response = responder.send_response(http::Response::new(()), !hangs);
            std::future::pending::<()>().await;
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_with_ntlm_auth_serves_only_its_client() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let state = &fixture.mesh.state;
    state.put("intranet", &cluster("intranet"));
    state.put("intranet", &assignment("intranet", &[listener.local_addr().unwrap()]));
    state.put("routes", &table("routes", vec![route_to("intranet")]));
    let _server = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut socket, _) = listener.accept().await.unwrap();
            connections.spawn(async move {
                let mut user = "anonymous";
                while let Some(head) = receive(&mut socket, "\r\n\r\n").await {
                    user = if head.contains("NTLM alice") { "alice" } else { user };
                    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{user}!", user.len() + 1);
                    socket.write_all(response.as_bytes()).await.unwrap();
                }
            });
        }
    }));
    let anonymous = async || get(local(fixture.port), "/", &[]).await.unwrap().body;
    eventually("the server is used", async || anonymous().await == "anonymous!").await;
    let mut alice = TcpStream::connect(local(fixture.port)).await.unwrap();
    for login in ["authorization: NTLM alice\r\n", "", ""] {
        alice.write_all(format!("GET / HTTP/1.1\r\nhost: a\r\n{login}\r\n").as_bytes()).await.unwrap();
        assert!(receive(&mut alice, "!").await.unwrap().ends_with("alice!"));
        for _ in 0..10 {
            assert_eq!(anonymous().await, "anonymous!");
        }
    }
}

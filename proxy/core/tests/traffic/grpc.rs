//! gRPC status codes, deadlines, stream limits and flow control work as they do without a proxy.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Request, Response};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    app::{App, local},
    protected::{H2Client, TEST_TIMEOUT, streaming_app},
    resources::{assignment, h2_cluster, route_to},
    routing::Fixture,
};

pub(crate) async fn client_of(fixture: &Fixture) -> H2Client {
    let socket = TcpStream::connect(local(fixture.port)).await.unwrap();
    socket.set_nodelay(true).unwrap();
    H2Client::new(Box::new(socket)).await
}

/// A proxy in front of an HTTP/2 server at this address.
async fn in_front_of(address: std::net::SocketAddr) -> Fixture {
    Fixture::of_cluster(&h2_cluster("app"), &assignment("app", &[address])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_allows_more_than_a_hundred_concurrent_streams() {
    let app = streaming_app().await;
    let fixture = in_front_of(app.address).await;
    let client = client_of(&fixture).await;
    for mut call in join_all((0..300).map(|_| client.call("/"))).await {
        call.assert_echoes().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_stream_fails_with_unavailable() {
    let app = streaming_app().await;
    let fixture = in_front_of(app.address).await;
    let client = client_of(&fixture).await;
    let mut call = client.call("/").await;
    call.assert_echoes().await;
    drop(app);
    let trailers = timeout(TEST_TIMEOUT, call.response.trailers()).await.unwrap();
    assert_eq!(trailers.unwrap().unwrap()["grpc-status"], "14");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_fails_at_its_deadline() {
    let fixture = Fixture::with(vec![route_to("a")], streaming_app().await, App::echo("b").await).await;
    let headers = [("content-type", "application/grpc"), ("grpc-timeout", "50m")];
    let response = timeout(TEST_TIMEOUT, crate::app::get(local(fixture.port), "/hang", &headers)).await.unwrap();
    assert_eq!(response.unwrap().headers["grpc-status"], "4");
}

/// Serves HTTP/2 with `SETTINGS_MAX_CONCURRENT_STREAMS`. Each response has `chunks` chunks of 16 KiB, and begins after
/// a moment.
async fn server(streams_max: u32, chunks: usize) -> (std::net::SocketAddr, AbortOnDropHandle<()>) {
    static CHUNK: [u8; 16_384] = [0; 16_384];
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let respond = move |(_, mut respond): (Request<_>, h2::server::SendResponse<Bytes>)| async move {
        sleep(Duration::from_millis(20)).await;
        let mut body = respond.send_response(Response::new(()), false)?;
        (0..chunks).try_for_each(|_| body.send_data(Bytes::from_static(&CHUNK), false))?;
        body.send_data(Bytes::new(), true)
    };
    let serve = move |socket| async move {
        let mut connection = h2::server::Builder::new().max_concurrent_streams(streams_max).handshake(socket).await?;
        let mut streams = JoinSet::new();
        while let Some(accepted) = connection.accept().await {
            streams.spawn(respond(accepted?));
        }
        Ok::<_, h2::Error>(())
    };
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            connections.spawn(serve(listener.accept().await.unwrap().0));
        }
    });
    (address, AbortOnDropHandle::new(task))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_servers_max_concurrent_streams_fails_no_call() {
    let (address, _server) = server(4, 0).await;
    let fixture = in_front_of(address).await;
    let client = client_of(&fixture).await;
    assert_eq!(join_all((0..120).map(|_| client.status("GET", "/"))).await, [200; 120]);
}

/// Forwards connections to `server` in rounds: what the server has sent arrives once every 40 ms. Counts the rounds
/// that had data.
async fn slow_link(
    server: std::net::SocketAddr,
    rounds: Arc<AtomicU32>,
) -> (std::net::SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let forward = move |mut downstream: TcpStream, rounds: Arc<AtomicU32>| async move {
        let mut upstream = TcpStream::connect(server).await?;
        upstream.set_nodelay(true)?;
        downstream.set_nodelay(true)?;
        let (mut from_downstream, mut to_downstream) = downstream.split();
        let (mut from_upstream, mut to_upstream) = upstream.split();
        let back = async {
            let mut buffered = Vec::new();
            loop {
                let collect = async { while from_upstream.read_buf(&mut buffered).await.is_ok_and(|read| read > 0) {} };
                if timeout(Duration::from_millis(40), collect).await.is_ok() {
                    return Ok(());
                }
                rounds.fetch_add(u32::from(!buffered.is_empty()), Relaxed);
                to_downstream.write_all(&buffered).await?;
                buffered.clear();
            }
        };
        tokio::try_join!(tokio::io::copy(&mut from_downstream, &mut to_upstream), back).map(drop)
    };
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::<std::io::Result<()>>::new();
        loop {
            connections.spawn(forward(listener.accept().await.unwrap().0, rounds.clone()));
        }
    });
    (address, AbortOnDropHandle::new(task))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_window_grows_with_the_bandwidth_delay_product() {
    let (address, _server) = server(100, 1_024).await;
    let rounds = Arc::<AtomicU32>::default();
    let (address, _link) = slow_link(address, rounds.clone()).await;
    let fixture = in_front_of(address).await;
    let client = client_of(&fixture).await;
    let before = rounds.load(Relaxed);
    let mut body = client.begin("GET", "/").0.await.unwrap().into_body();
    let mut received = 0;
    while let Some(data) = timeout(TEST_TIMEOUT, body.data()).await.unwrap() {
        let length = data.unwrap().len();
        body.flow_control().release_capacity(length).unwrap();
        received += length;
    }
    assert_eq!(received, 16 << 20);
    let rounds = rounds.load(Relaxed) - before;
    assert!(rounds < 200, "{rounds} round trips; the initial window needs 256");
}

/// Reads at least this many bytes of a body.
async fn read(body: &mut h2::RecvStream, mut bytes: usize) {
    while bytes > 0 {
        let length = timeout(TEST_TIMEOUT, body.data()).await.expect("no stall").unwrap().unwrap().len();
        body.flow_control().release_capacity(length).unwrap();
        bytes = bytes.saturating_sub(length);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_streams_on_a_grown_window_stall_no_other() {
    let (address, _server) = server(100, 4_096).await;
    let (address, _link) = slow_link(address, Arc::default()).await;
    let fixture = in_front_of(address).await;
    let client = client_of(&fixture).await;
    let mut body = client.begin("GET", "/").0.await.unwrap().into_body();
    read(&mut body, 8 << 20).await;
    let mut unread = Vec::new();
    // The first batch fills the grown windows while the body is read, and the second the initial ones.
    for batch in [12, 86] {
        unread.extend(join_all((0..batch).map(|_| client.begin("GET", "/").0)).await.into_iter().map(Result::unwrap));
        read(&mut body, 10 << 20).await;
    }
    read(&mut client.begin("GET", "/").0.await.unwrap().into_body(), 1 << 20).await;
}

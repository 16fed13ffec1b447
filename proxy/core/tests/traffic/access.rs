//! Revoked access is closed, and what is still allowed is not interrupted.

use std::time::Duration;

use proptest::{
    collection::vec,
    prelude::*,
    sample::{select, subsequence},
    strategy::ValueTree,
    test_runner::TestRunner,
};
use proto::envoy::{
    config::{
        core::v3::{HttpUri, http_uri::HttpUpstreamType},
        listener::v3::Listener,
    },
    extensions::filters::http::ext_authz::v3::{ExtAuthz, HttpService, ext_authz::Services},
};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};

use crate::{
    app::{App, full, get, local},
    mesh::{Mesh, eventually},
    protected::{
        Call, H2Client, PLAIN, Policies, ProtectedWorkload, Socket, TEST_TIMEOUT, read_until_closed, receive, status,
        streaming_app,
    },
    resources::{self, assignment, cluster, forward, millis, on_prefix, route_to, table},
    routing::Fixture,
};

const CALLERS: [&str; 3] = ["shop", "blog", PLAIN];
const PATHS: [&str; 2] = ["/a", "/b"];

/// A byte stream that the workload echoes.
#[derive(Clone, Copy, Debug)]
enum StreamKind {
    Tcp,
    WebSocket(&'static str),
    Upload(&'static str),
}

impl StreamKind {
    async fn open(self, workload: &ProtectedWorkload, caller: &str) -> Socket {
        let (path, method, headers) = match self {
            Self::Tcp => return workload.connect(caller, &[]).await.unwrap(),
            Self::WebSocket(path) => (path, "GET", "connection: upgrade\r\nupgrade: websocket"),
            Self::Upload(path) => (path, "POST", "transfer-encoding: chunked"),
        };
        let mut socket = workload.connect(caller, &[b"http/1.1"]).await.unwrap();
        socket.write_all(format!("{method} {path} HTTP/1.1\r\nhost: a\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
        receive(&mut socket, "\r\n\r\n").await.unwrap();
        socket
    }
}

/// All that one caller has open.
struct Caller {
    name: &'static str,
    connections: Option<(Socket, H2Client)>,
    streams: Vec<(StreamKind, Option<Socket>)>,
    calls: [Option<Call>; 2],
}

impl Caller {
    fn new(name: &'static str) -> Self {
        let kinds = PATHS
            .into_iter()
            .flat_map(|path| [StreamKind::WebSocket(path), StreamKind::Upload(path)])
            .chain([StreamKind::Tcp]);
        Self { name, connections: None, streams: kinds.map(|kind| (kind, None)).collect(), calls: [None, None] }
    }

    /// What the policies deny is closed although the caller sends nothing. The rest works, and is opened if necessary.
    async fn check(&mut self, workload: &ProtectedWorkload, policies: &Policies) {
        let name = self.name;
        let may_connect = !(policies.is_strict && name == PLAIN);
        let allows = |path| may_connect && !policies.denied_requests.contains(&(name, path));
        for (kind, socket) in &mut self.streams {
            let is_allowed = match *kind {
                StreamKind::Tcp => may_connect && !policies.denied_tcp.contains(&name),
                StreamKind::WebSocket(path) | StreamKind::Upload(path) => allows(path),
            };
            match (socket.take(), is_allowed) {
                (None, false) => {}
                (Some(mut denied), false) => drop(read_until_closed(&mut denied).await),
                (open, true) => {
                    let mut open = if let Some(open) = open { open } else { kind.open(workload, name).await };
                    open.write_all(b"4\r\nping\r\n").await.unwrap();
                    assert!(receive(&mut open, "ping").await.is_some(), "{name} {kind:?} was interrupted");
                    *socket = Some(open);
                }
            }
        }
        if !may_connect {
            if let Some((mut http1, http2)) = self.connections.take() {
                read_until_closed(&mut http1).await;
                timeout(TEST_TIMEOUT, http2.task).await.expect("the connection closes").unwrap();
            }
            self.calls = [None, None];
            return;
        }
        if self.connections.is_none() {
            let http2 = H2Client::new(workload.connect(name, &[b"h2"]).await.unwrap()).await;
            self.connections = Some((workload.connect(name, &[b"http/1.1"]).await.unwrap(), http2));
        }
        let (http1, http2) = self.connections.as_mut().unwrap();
        for (path, call) in PATHS.into_iter().zip(&mut self.calls) {
            let expected = if allows(path) { 200 } else { 403 };
            assert_eq!(status(http1, path).await, Some(expected), "{name} {path}");
            assert_eq!(http2.status("GET", path).await, expected, "{name} {path}");
            match (call.take(), allows(path)) {
                (None, false) => {}
                (Some(mut denied), false) => denied.assert_denied().await,
                (None, true) => call.insert(http2.call(path).await).assert_echoes().await,
                (Some(open), true) => call.insert(open).assert_echoes().await,
            }
        }
    }
}

fn any_policies() -> impl Strategy<Value = Policies> {
    let denied_requests = vec((select(&CALLERS[..2]), select(&PATHS[..])), 0..4);
    (any::<bool>(), denied_requests, subsequence(&CALLERS[..2], 0..=2)).prop_map(
        |(is_strict, denied_requests, denied_tcp)| Policies { is_strict, denied_requests, denied_tcp, ext_authz: None },
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_that_is_open_gets_the_decision_of_the_current_policies() {
    let changes = vec(any_policies(), 40).new_tree(&mut TestRunner::default()).unwrap().current();
    let mut workload = ProtectedWorkload::start(Mesh::start()).await;
    let mut callers = CALLERS.map(Caller::new);
    for policies in changes {
        println!("{policies:?}");
        workload.apply(&policies).await;
        for caller in &mut callers {
            caller.check(&workload, &policies).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_request_is_aborted_before_its_response_and_without_being_read() {
    let mut workload = ProtectedWorkload::start(Mesh::start()).await;
    let client = H2Client::new(workload.connect("shop", &[b"h2"]).await.unwrap()).await;
    let mut unread = client.call("/small").await;
    let hits = workload.app.hits();
    let (waiting, _upload) = client.begin("POST", "/hang");
    eventually("the workload has the request", async || workload.app.hits() > hits).await;
    eventually("the flow-control window is exhausted", {
        let window = std::sync::Mutex::new(unread.response.flow_control().clone());
        async move || window.lock().unwrap().available_capacity() == 0
    })
    .await;
    workload
        .apply(&Policies { denied_requests: vec![("shop", "/hang"), ("shop", "/small")], ..Policies::default() })
        .await;
    assert_eq!(timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap().headers()["grpc-status"], "7");
    eventually("both requests have completed", async || {
        let metrics = workload.proxy.metrics().await;
        let denied =
            |line: &&str| line.starts_with("istio_requests_total") && line.contains("grpc_response_status=\"7\"");
        metrics.lines().filter(denied).map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum::<u32>()
            == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_new_external_authorizer_checks_an_open_stream() {
    let mut workload = ProtectedWorkload::start(Mesh::start()).await;
    let allowing = App::echo("allowing").await;
    let denying =
        App::start(|_, _| Box::pin(async { http::Response::builder().status(403).body(full("")).unwrap() })).await;
    for (name, app) in [("allowing", &allowing), ("denying", &denying)] {
        workload.mesh.state.put(name, &cluster(name));
        workload.mesh.state.put(name, &assignment(name, &[app.address]));
    }
    let with_ext_authz = |name: &str| {
        let http_upstream_type = Some(HttpUpstreamType::Cluster(name.to_owned()));
        let server_uri = Some(HttpUri { uri: format!("http://{name}"), timeout: millis(20_000), http_upstream_type });
        let services = Some(Services::HttpService(HttpService { server_uri, ..Default::default() }));
        Policies {
            ext_authz: Some(resources::any(&ExtAuthz { services, ..Default::default() })),
            ..Policies::default()
        }
    };
    // A route table applies when its clusters have their endpoints.
    let routes = vec![on_prefix("/yes", forward("allowing")), on_prefix("/no", forward("denying")), route_to("http")];
    workload.mesh.state.put("in", &table("in", routes));
    eventually("the clusters are active", async || get(local(workload.port), "/no", &[]).await.unwrap().status == 403)
        .await;
    let client = H2Client::new(workload.connect("shop", &[b"h2"]).await.unwrap()).await;
    let mut call = client.call("/a").await;
    workload.apply(&with_ext_authz("allowing")).await;
    call.assert_echoes().await;
    assert_eq!(allowing.hits(), 1);
    // From now on, a check would fail and reset the stream.
    drop(allowing);
    let mut policies = with_ext_authz("allowing");
    policies.denied_tcp.push("blog");
    workload.apply(&policies).await;
    call.assert_echoes().await;
    workload.apply(&with_ext_authz("denying")).await;
    call.assert_denied().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_closes_when_the_callers_certificate_expires() {
    let workload = ProtectedWorkload::start(Mesh::with_lifetime(Duration::from_secs(8))).await;
    let mut sockets = Vec::new();
    for kind in [StreamKind::Tcp, StreamKind::WebSocket("/a"), StreamKind::Upload("/a")] {
        sockets.push(kind.open(&workload, "expiring").await);
    }
    let client = H2Client::new(workload.connect("expiring", &[b"h2"]).await.unwrap()).await;
    let _call = client.call("/a").await;
    for socket in &mut sockets {
        read_until_closed(socket).await;
    }
    timeout(TEST_TIMEOUT, client.task).await.expect("the connection closes").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_connection_closes_at_the_drain_timeout() {
    let fixture = Fixture::with(vec![route_to("a")], streaming_app().await, App::echo("b").await).await;
    let client = H2Client::new(Box::new(TcpStream::connect(local(fixture.port)).await.unwrap())).await;
    let mut call = client.call("/a").await;
    call.assert_echoes().await;
    fixture.mesh.state.delete::<Listener>("http");
    timeout(TEST_TIMEOUT, client.task).await.expect("the connection closes").unwrap();
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_proxy_applies_new_policies() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    let mut denied = StreamKind::Tcp.open(&workload, "shop").await;
    let mut allowed = StreamKind::Tcp.open(&workload, "blog").await;
    assert_echoes(&mut denied).await;
    assert_echoes(&mut allowed).await;
    let denying = workload.listener(&Policies { denied_tcp: vec!["shop"], ..Policies::default() }, "/");
    let state = &workload.mesh.state;
    let port = workload.port;
    let deny = async {
        eventually("the port is closed", async || TcpStream::connect(local(port)).await.is_err()).await;
        state.put("inbound", &denying);
        read_until_closed(&mut denied).await;
        assert_echoes(&mut allowed).await;
        assert!(TcpStream::connect(local(port)).await.is_err(), "the update does not open the port again");
        drop(allowed);
    };
    tokio::join!(workload.proxy.stop(), deny);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_drains_for_a_hot_restart_applies_new_policies() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    let mut denied = StreamKind::Tcp.open(&workload, "shop").await;
    let mut allowed = StreamKind::Tcp.open(&workload, "blog").await;
    assert_echoes(&mut denied).await;
    assert_echoes(&mut allowed).await;
    workload.proxy.replaced.cancel();
    eventually("the admin port is handed over", async || TcpStream::connect(workload.proxy.admin).await.is_err()).await;
    let denying = workload.listener(&Policies { denied_tcp: vec!["shop"], ..Policies::default() }, "/");
    workload.mesh.state.put("inbound", &denying);
    read_until_closed(&mut denied).await;
    assert_echoes(&mut allowed).await;
    drop(allowed);
    workload.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connections_of_a_removed_listener_close_before_the_drain_timeout() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    let mut tcp = StreamKind::Tcp.open(&workload, "shop").await;
    assert_echoes(&mut tcp).await;
    let mut websocket = StreamKind::WebSocket("/a").open(&workload, "shop").await;
    workload.mesh.state.delete::<Listener>("inbound");
    read_until_closed(&mut tcp).await;
    read_until_closed(&mut websocket).await;
}

async fn assert_echoes(socket: &mut Socket) {
    socket.write_all(b"\0ping").await.unwrap();
    receive(socket, "ping").await.unwrap();
}

//! A workload with an undeclared port behind its sidecar, and callers that keep their connections open.

use std::{convert::Infallible, future::ready, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use proto::{
    envoy::{
        config::{
            listener::v3::Listener,
            rbac::v3::{Permission, Policy, Principal, Rbac, permission::Rule, principal, rbac::Action},
        },
        extensions::filters::{
            http::rbac::v3::Rbac as HttpRbac,
            network::{
                http_connection_manager::v3::{HttpFilter, http_filter::ConfigType},
                rbac::v3::Rbac as NetworkRbac,
            },
        },
        r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher, string_matcher::MatchPattern},
    },
    google::protobuf::Any,
};
use tempfile::{TempDir, tempdir};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    app::{App, free_port, full, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{
        Mode, any, assignment, cluster, inbound_manager, inbound_with, millis, network_filter, route_to, table,
        tcp_listener,
    },
};

/// The timeout of a test's waits.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The caller without a certificate.
pub(crate) const PLAIN: &str = "plain";

pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

pub(crate) type Socket = Box<dyn ByteStream>;

/// The policies of the workload.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub(crate) is_strict: bool,
    /// Callers, each with a path.
    pub(crate) denied_requests: Vec<(&'static str, &'static str)>,
    pub(crate) denied_tcp: Vec<&'static str>,
    /// The configuration of an `ext_authz` filter.
    pub(crate) ext_authz: Option<Any>,
}

pub(crate) struct ProtectedWorkload {
    pub(crate) mesh: Mesh,
    pub(crate) proxy: Proxy,
    pub(crate) port: u16,
    pub(crate) app: App,
    changes: usize,
    _tcp: AbortOnDropHandle<()>,
    _dir: TempDir,
}

impl ProtectedWorkload {
    /// Requests go to [`streaming_app`], and other connections to a server that echoes them.
    pub(crate) async fn start(mesh: Mesh) -> Self {
        let dir = tempdir().unwrap();
        let app = streaming_app().await;
        let listener = TcpListener::bind(local(0)).await.unwrap();
        for (name, address) in [("http", app.address), ("tcp", listener.local_addr().unwrap())] {
            mesh.state.put(name, &cluster(name));
            mesh.state.put(name, &assignment(name, &[address]));
        }
        mesh.state.put("in", &table("in", vec![route_to("http")]));
        let tcp = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                connections.spawn(echo_bytes(listener.accept().await.unwrap().0));
            }
        }));
        let mut config = mesh.config("server", &dir);
        // No connection may close merely because it has drained.
        config.limits.drain_timeout = Some(Duration::from_mins(10));
        config.limits.reconnect_timeout = Duration::from_mins(10);
        let proxy = Proxy::ready(config).await;
        let mut this = Self { mesh, proxy, port: free_port(), app, changes: 0, _tcp: tcp, _dir: dir };
        this.apply(&Policies::default()).await;
        this
    }

    /// The listener with these policies. It also denies the path `marker` to the caller `probe`.
    pub(crate) fn listener(&self, policies: &Policies, marker: &str) -> Listener {
        let requests = policies.denied_requests.iter().map(|(caller, path)| (*caller, Some(*path)));
        let rules = Some(denying(requests.chain([("probe", Some(marker))])));
        let mut manager = inbound_manager("in");
        let configs = [any(&HttpRbac { rules, ..Default::default() })].into_iter().chain(policies.ext_authz.clone());
        let filter = |config| HttpFilter { config_type: Some(ConfigType::TypedConfig(config)), ..Default::default() };
        manager.http_filters.splice(..0, configs.map(filter));
        let rules = Some(denying(policies.denied_tcp.iter().map(|caller| (*caller, None))));
        let mut tcp = tcp_listener("tcp", self.port, &[("tcp", 1)]).filter_chains.remove(0).filters;
        tcp.insert(0, network_filter("rbac", any(&NetworkRbac { rules, ..Default::default() })));

        let mode = if policies.is_strict { Mode::Strict } else { Mode::Permissive };
        let mut listener = inbound_with("inbound", self.port, vec![network_filter("http", any(&manager))], mode);
        for chain in &mut listener.filter_chains {
            let names = ["h2", "h2c", "http/1.1", "http/1.0"].map(str::to_owned);
            chain.filter_chain_match.get_or_insert_default().application_protocols = names.into();
        }
        listener.filter_chains.extend(inbound_with("inbound", self.port, tcp, mode).filter_chains);
        listener.continue_on_listener_filters_timeout = true;
        listener.listener_filters_timeout = millis(1_000);
        listener
    }

    /// Waits until new connections get the policies.
    pub(crate) async fn apply(&mut self, policies: &Policies) {
        self.changes += 1;
        let marker = format!("/change-{}", self.changes);
        self.mesh.state.put("inbound", &self.listener(policies, &marker));
        eventually("the policies apply", async || {
            let Some(mut socket) = self.connect("probe", &[b"http/1.1"]).await else { return false };
            // Only the RBAC filter has this text.
            let request = format!("GET {marker} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
            socket.write_all(request.as_bytes()).await.is_ok()
                && read_until_closed(&mut socket).await.ends_with("RBAC: access denied")
        })
        .await;
    }

    /// A connection of the service account `caller`.
    pub(crate) async fn connect(&self, caller: &str, alpn: &[&[u8]]) -> Option<Socket> {
        let tcp = TcpStream::connect(local(self.port)).await.ok()?;
        tcp.set_nodelay(true).ok()?;
        if caller == PLAIN {
            return Some(Box::new(tcp));
        }
        let credentials = self.mesh.state.credentials(&spiffe_id(caller));
        let connector = TlsConnector::from(tls::client_config(&credentials, tls::ExpectedPeer::OwnTrustDomain, alpn));
        Some(Box::new(connector.connect("server".try_into().unwrap(), tcp).await.ok()?))
    }
}

fn spiffe_id(caller: &str) -> String {
    format!("spiffe://cluster.local/ns/default/sa/{caller}")
}

/// Rules that deny callers, on one path or altogether.
fn denying<'a>(denied: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Rbac {
    let exactly =
        |text: &str| StringMatcher { match_pattern: Some(MatchPattern::Exact(text.to_owned())), ..Default::default() };
    let policy = |(caller, path): (&str, Option<&str>)| {
        let on_path = |path| Rule::UrlPath(PathMatcher { rule: Some(path_matcher::Rule::Path(exactly(path))) });
        let name = principal::Authenticated { principal_name: Some(exactly(&spiffe_id(caller))) };
        let policy = Policy {
            permissions: vec![Permission { rule: Some(path.map_or(Rule::Any(true), on_path)) }],
            principals: vec![Principal { identifier: Some(principal::Identifier::Authenticated(name)) }],
            ..Default::default()
        };
        (format!("{caller}{path:?}"), policy)
    };
    Rbac { action: Action::Deny.into(), policies: denied.map(policy).collect(), ..Default::default() }
}

async fn echo_bytes(socket: impl ByteStream) {
    let (mut reader, mut writer) = tokio::io::split(socket);
    let _ = tokio::io::copy(&mut reader, &mut writer).await;
}

/// Echoes tunnels and the bodies of POST requests as they arrive. `/hang` never reads or responds, and `/small` sends
/// small messages endlessly. Other requests get their `x-forwarded-client-cert` back.
pub(crate) async fn streaming_app() -> App {
    App::start(|mut request, _| {
        Box::pin(async move {
            let response = Response::builder();
            if request.headers().contains_key("upgrade") {
                let upgrade = hyper::upgrade::on(&mut request);
                tokio::spawn(async move { echo_bytes(TokioIo::new(upgrade.await.unwrap())).await });
                let response = response.status(101).header("connection", "upgrade").header("upgrade", "websocket");
                return response.body(full("")).unwrap();
            }
            let message = |data: Bytes| Ok::<_, Infallible>(Frame::data(data));
            let body = match request.uri().path() {
                "/hang" => std::future::pending().await,
                "/small" => BodyExt::boxed(StreamBody::new(stream::repeat(Bytes::from("8 bytes.")).map(message))),
                _ if request.method() == "POST" => {
                    let chunks = request.into_body().into_data_stream().scan((), |(), chunk| ready(chunk.ok()));
                    BodyExt::boxed(StreamBody::new(chunks.map(message)))
                }
                _ => full(format!("{:?}", request.headers().get("x-forwarded-client-cert"))),
            };
            response.header("content-type", "application/grpc").body(body).unwrap()
        })
    })
    .await
}

/// Reads until `wanted` has arrived. `None` if the connection closes first.
pub(crate) async fn receive(socket: &mut impl ByteStream, wanted: &str) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with(wanted) {
        text.push(timeout(TEST_TIMEOUT, socket.read_u8()).await.expect("a response or EOF").ok()?.into());
    }
    Some(text)
}

/// Waits until the proxy has closed the connection. Returns what has arrived until then.
pub(crate) async fn read_until_closed(socket: &mut impl ByteStream) -> String {
    let mut rest = Vec::new();
    let _ = timeout(TEST_TIMEOUT, socket.read_to_end(&mut rest)).await.expect("the connection closes");
    String::from_utf8_lossy(&rest).into_owned()
}

/// The status of a request over HTTP/1.1.
pub(crate) async fn status(socket: &mut Socket, path: &str) -> Option<u16> {
    socket.write_all(format!("HEAD {path} HTTP/1.1\r\nhost: a\r\n\r\n").as_bytes()).await.ok()?;
    receive(socket, "\r\n\r\n").await?[9..12].parse().ok()
}

/// An HTTP/2 connection.
pub(crate) struct H2Client {
    pub(crate) sender: SendRequest<Bytes>,
    pub(crate) task: AbortOnDropHandle<()>,
}

/// A bidirectional streaming gRPC call.
pub(crate) struct Call {
    pub(crate) request: SendStream<Bytes>,
    pub(crate) response: RecvStream,
}

impl H2Client {
    pub(crate) async fn new(socket: Socket) -> Self {
        let mut builder = h2::client::Builder::new();
        builder
            .initial_connection_window_size(1 << 30)
            .data_frame_budget(usize::MAX)
            .max_local_error_reset_streams(None);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        Self { sender, task: AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) })) }
    }

    /// Sends the head of a request.
    pub(crate) fn begin(&self, method: &str, path: &str) -> (h2::client::ResponseFuture, SendStream<Bytes>) {
        let request = Request::builder().method(method).uri(format!("http://a{path}"));
        let request = if method == "POST" { request.header("content-type", "application/grpc") } else { request };
        self.sender.clone().send_request(request.body(()).unwrap(), method != "POST").unwrap()
    }

    pub(crate) async fn status(&self, method: &str, path: &str) -> u16 {
        timeout(TEST_TIMEOUT, self.begin(method, path).0).await.unwrap().unwrap().status().as_u16()
    }

    pub(crate) async fn call(&self, path: &str) -> Call {
        let (response, request) = self.begin("POST", path);
        Call { request, response: timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_body() }
    }
}

impl Call {
    pub(crate) async fn assert_echoes(&mut self) {
        self.request.send_data(Bytes::from("ping"), false).unwrap();
        assert_eq!(timeout(TEST_TIMEOUT, self.response.data()).await.unwrap().unwrap().unwrap(), "ping");
    }

    pub(crate) async fn assert_denied(&mut self) {
        let trailers = timeout(TEST_TIMEOUT, self.response.trailers()).await.expect("the call completes");
        assert_eq!(trailers.unwrap().unwrap()["grpc-status"], "7");
    }
}

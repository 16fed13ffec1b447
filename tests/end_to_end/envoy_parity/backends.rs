//! The backends. They record the requests they receive, and do what the header `x-do` says.

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream;
use harness::free_port;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, server::WebPkiClientVerifier},
};

use super::{
    certificates,
    exchange::ID,
    outcome::{Expected, headers},
};

/// How long the record of a request may take to be as expected. Mirrored requests arrive after the response.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The backends that speak TLS, each with the certificate of its name.
const TLS_BACKENDS: [&str; 2] = ["secure", "revoked"];

/// One request, as a backend saw it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SeenRequest {
    pub(super) backend: &'static str,
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body_bytes: usize,
}

/// A header that describes the connection: with which client certificate, or through which tunnel.
type ConnectionInfo = Option<(&'static str, String)>;
type RequestLog = Arc<Mutex<HashMap<String, Vec<SeenRequest>>>>;

pub(super) struct Backends {
    addresses: Vec<(&'static str, SocketAddr)>,
    request_log: RequestLog,
}

impl Backends {
    pub(super) async fn start() -> Self {
        let request_log = RequestLog::default();
        let mut addresses = Vec::new();
        for name in ["v1", "v2", "v3"].into_iter().chain(TLS_BACKENDS) {
            let address = free_port();
            tokio::spawn(serve(name, TcpListener::bind(address).await.unwrap(), request_log.clone()));
            addresses.push((name, address));
        }
        Self { addresses, request_log }
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = (&'static str, u16)> {
        self.addresses.iter().map(|(name, address)| (*name, address.port()))
    }

    /// What all backends received for one request, in order of their names. Waits for expected mirrored requests.
    pub(super) async fn seen_requests(&self, id: &str, expected: &Expected) -> Vec<SeenRequest> {
        let sorted = || {
            let mut seen_requests = self.request_log.lock().unwrap().get(id).cloned().unwrap_or_default();
            seen_requests.sort();
            seen_requests
        };
        let complete = async {
            while !expected.is_complete(&sorted()) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        // A timeout is ignored here, because the later comparison reports which requests are missing.
        let _ = tokio::time::timeout(WAIT_MAX, complete).await;
        sorted()
    }
}

async fn serve(name: &'static str, listener: TcpListener, request_log: RequestLog) {
    while let Ok((stream, _)) = listener.accept().await {
        let request_log = request_log.clone();
        tokio::spawn(async move {
            if !TLS_BACKENDS.contains(&name) {
                handle_connection(name, stream, request_log, None).await;
            } else if let Ok(stream) = acceptor(name).accept(stream).await {
                let presented = stream.get_ref().1.peer_certificates();
                let client = presented.map(|chain| ("client", certificates::name_of(&chain[0]).to_owned()));
                handle_connection(name, stream, request_log, client).await;
            }
        });
    }
}

fn acceptor(name: &str) -> TlsAcceptor {
    let builder = ServerConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(certificates::roots().into(), tls::provider());
    let builder = builder.with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap());
    Arc::new(builder.with_cert_resolver(certificates::identity(name))).into()
}

async fn handle_connection(
    name: &'static str,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request_log: RequestLog,
    connection_info: ConnectionInfo,
) {
    let service = service_fn(move |request| respond(name, request, request_log.clone(), connection_info.clone()));
    // Errors are ignored, because a request's `x-do` header can make the connection fail on purpose.
    let _ =
        auto::Builder::new(TokioExecutor::new()).serve_connection_with_upgrades(TokioIo::new(stream), service).await;
}

/// Accepts CONNECT. Whatever the target, the tunnel connects to the backend itself.
fn tunnel(
    name: &'static str,
    request: Request<Incoming>,
    request_log: RequestLog,
) -> Response<BoxBody<Bytes, Infallible>> {
    let target = Some(("tunnel", request.uri().to_string()));
    tokio::spawn(async move {
        handle_connection(name, TokioIo::new(hyper::upgrade::on(request).await.unwrap()), request_log, target).await;
    });
    Response::default()
}

/// The backend's name, as a line or as the message of a gRPC call.
fn body_of(name: &str, is_grpc: bool) -> BoxBody<Bytes, Infallible> {
    if !is_grpc {
        return Full::from(format!("{name}\n")).boxed();
    }
    let message = [&[0, 0, 0, 0, u8::try_from(name.len()).unwrap()], name.as_bytes()].concat();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    StreamBody::new(stream::iter([Frame::data(message.into()), Frame::trailers(trailers)].map(Ok))).boxed()
}

async fn respond(
    name: &'static str,
    request: Request<Incoming>,
    request_log: RequestLog,
    connection_info: ConnectionInfo,
) -> Result<Response<BoxBody<Bytes, Infallible>>, String> {
    if request.method() == http::Method::CONNECT {
        return Ok(tunnel(name, request, request_log));
    }
    let (head, body) = request.into_parts();
    let id = head.headers.get(ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    let directives =
        head.headers.get("x-do").and_then(|directives| directives.to_str().ok()).unwrap_or_default().to_owned();
    let body_bytes = body.collect().await.map_or(0, |body| body.to_bytes().len());
    let path = head.uri.path_and_query().map_or_default(ToString::to_string);
    let mut seen = headers(&head.headers);
    let is_grpc = head.headers.get("content-type").is_some_and(|kind| kind == "application/grpc");
    // These requests are equivalent with and without `content-length`.
    if body_bytes == 0 || is_grpc {
        seen.remove("content-length");
    }
    if let Some(authority) = head.uri.authority() {
        seen.insert("host".to_owned(), authority.to_string());
    }
    let seen_requests = SeenRequest { backend: name, method: head.method.to_string(), path, headers: seen, body_bytes };
    let is_first = !request_log.lock().unwrap().contains_key(&id);
    request_log.lock().unwrap().entry(id).or_default().push(seen_requests);

    let content_type = if is_grpc { "application/grpc" } else { "text/plain" };
    let mut response = Response::builder().header("backend", name).header("content-type", content_type);
    let directives = directives.split(',').filter_map(|directive| directive.strip_suffix(name)?.strip_suffix('@'));
    for directive in directives.filter_map(|directive| {
        directive.strip_prefix("once-").map_or(Some(directive), |once| is_first.then_some(once))
    }) {
        if directive == "close" {
            return Err("closed by x-do".to_owned());
        } else if directive == "connection" {
            for (name, value) in connection_info.clone().into_iter().chain([("version", format!("{:?}", head.version))])
            {
                response = response.header(name, value);
            }
        } else if let Some(time) = directive.strip_suffix("ms") {
            tokio::time::sleep(Duration::from_millis(time.parse().unwrap())).await;
        } else if let Some((name, value)) = directive.split_once('=') {
            response = response.header(name, value);
        } else {
            response = response.status(directive.parse::<u16>().unwrap());
        }
    }
    // The messages SERVING and NOT_SERVING.
    let health = if name == "v2" { "\x08\x01" } else { "\x08\x02" };
    let text = if head.uri.path() == "/grpc.health.v1.Health/Check" { health } else { name };
    Ok(response.body(body_of(text, is_grpc)).unwrap())
}

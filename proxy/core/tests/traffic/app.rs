//! Applications behind the proxy, and clients.

use std::{
    convert::Infallible,
    fmt::Write,
    net::SocketAddr,
    sync::{
        Arc, LazyLock, Mutex,
        atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::{BodyExt, Collected, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

pub(crate) type Body = BoxBody<Bytes, Infallible>;

/// A free port that no other test uses, also none in another process.
pub(crate) fn free_port() -> u16 {
    static PORTS: LazyLock<Mutex<net::FreePorts>> = LazyLock::new(Mutex::default);
    PORTS.lock().unwrap().pick().unwrap().port()
}

pub(crate) fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// An HTTP/1.1 and HTTP/2 server.
pub(crate) struct App {
    pub(crate) address: SocketAddr,
    pub(crate) hits: Arc<AtomicUsize>,
    /// The connections that it has accepted.
    pub(crate) accepted: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Drop for App {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl App {
    /// Responds with its name, the request line and the headers.
    pub(crate) async fn echo(name: &'static str) -> Self {
        Self::echo_at(name, local(0)).await
    }

    /// As [`Self::echo`], at a given address.
    pub(crate) async fn echo_at(name: &'static str, address: SocketAddr) -> Self {
        Self::start_at(address, move |request, _| {
            Box::pin(async move {
                let mut text = format!("{name} {} {}\n", request.method(), request.uri().path_and_query().unwrap());
                for (name, value) in request.headers() {
                    writeln!(text, "{name}: {}", value.to_str().unwrap()).unwrap();
                }
                let body = request.into_body().collect().await.map_or_default(Collected::to_bytes);
                text.push_str(&String::from_utf8_lossy(&body));
                Response::builder().header("x-app", name).header("keep-alive", "timeout=5").body(full(text)).unwrap()
            })
        })
        .await
    }

    /// Responds with its name. For `/health`, the status is the number that is returned together with the application.
    pub(crate) async fn with_health(name: &'static str, status: u16) -> (Self, Arc<AtomicU16>) {
        let status = Arc::new(AtomicU16::new(status));
        let health = status.clone();
        let app = Self::start(move |request, _| {
            let status = if request.uri().path() == "/health" { health.load(SeqCst) } else { 200 };
            Box::pin(async move { Response::builder().status(status).body(full(name)).unwrap() })
        });
        (app.await, status)
    }

    /// `handler` gets the request and the number of earlier requests.
    pub(crate) async fn start(
        handler: impl Fn(Request<Incoming>, usize) -> BoxFuture<'static, Response<Body>> + Send + Sync + 'static,
    ) -> Self {
        Self::start_at(local(0), handler).await
    }

    async fn start_at(
        address: SocketAddr,
        handler: impl Fn(Request<Incoming>, usize) -> BoxFuture<'static, Response<Body>> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let hits = Arc::new(AtomicUsize::new(0));
        let counter = hits.clone();
        let handler = Arc::new(handler);
        let accepted = Arc::new(AtomicUsize::new(0));
        let accepting = accepted.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                accepting.fetch_add(1, SeqCst);
                let handler = handler.clone();
                let counter = counter.clone();
                connections.spawn(async move {
                    let service = service_fn(move |request| {
                        let response = handler(request, counter.fetch_add(1, SeqCst));
                        async move { Ok::<_, Infallible>(response.await) }
                    });
                    let builder = auto::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { address, hits, accepted, task }
    }

    pub(crate) fn hits(&self) -> usize {
        self.hits.load(SeqCst)
    }
}

pub(crate) fn full(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).boxed()
}

/// A response with its whole body.
#[derive(Debug)]
pub(crate) struct BufferedResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl BufferedResponse {
    /// The name of the application that responded.
    pub(crate) fn app(&self) -> &str {
        self.body.split(' ').next().unwrap_or_default()
    }

    pub(crate) fn has_line(&self, line: &str) -> bool {
        self.body.lines().any(|other| other == line)
    }
}

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

pub(crate) async fn get(
    address: SocketAddr,
    target: &str,
    headers: &[(&str, &str)],
) -> Result<BufferedResponse, Error> {
    send(address, Method::GET, target, headers, Bytes::new()).await
}

/// Sends one request over HTTP/1.1 on a new connection.
pub(crate) async fn send(
    address: SocketAddr,
    method: Method,
    target: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> Result<BufferedResponse, Error> {
    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let driver = tokio::spawn(connection);
    let mut request = Request::builder().method(method).uri(target);
    if !headers.iter().any(|(name, _)| *name == "host") {
        request = request.header("host", "app");
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = sender.send_request(request.body(Full::new(body))?).await?;
    let response = read(response).await;
    driver.abort();
    response
}

pub(crate) async fn read(response: Response<Incoming>) -> Result<BufferedResponse, Error> {
    let (parts, body) = response.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(BufferedResponse {
        status: parts.status.as_u16(),
        headers: parts.headers,
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

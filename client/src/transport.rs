//! Endpoints, failover between them, and retries.
//!
//! Owns: the connections, the preferred endpoint, and the login.
//!
//! - After a failure, all calls fail over to the next endpoint. Concurrent failures of an endpoint count once.
//! - A request with a rejected token was not processed, so it is retried once after a new login.
//! - Watches have their own connection, so that many events do not delay the responses of other calls.

use crate::{
    ClientError, Config,
    error::FailureKind,
    login::{self, Login, SentLogin},
};
use dial::Backoff;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use proto::etcdserverpb::auth_client::AuthClient;
use rustls::pki_types::ServerName;
use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response, Uri},
    service::Routes,
    transport::{Channel, Endpoint as Dialer},
};
use tower::Service;

/// The backoff between attempts to reach a member.
pub(crate) const RETRY: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));
/// HTTP/2 flow control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow control window of a connection. With the maximum, about two thousand streams can have unread data before
/// they block the others.
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;

/// Largest accepted message, as in etcd's client, because a range can have any size.
pub(crate) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// When a failed call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The call is retried after any failure. This suits reads and other idempotent calls.
    Always,
    /// The call is retried only if the request was not sent. This suits writes.
    IfUnsent,
}

/// Calls one method of a generated gRPC client through [`Transport::call`], and awaits the response.
macro_rules! rpc {
    ($client:expr, $retry:expr, $service:ident::$method:ident($request:expr)) => {{
        let request = $request;
        let attempt = |channel| {
            let mut service = $service::new(channel).max_decoding_message_size($crate::transport::MESSAGE_BYTES_MAX);
            let request = Clone::clone(&request);
            futures_util::FutureExt::boxed(async move { service.$method(request).await })
        };
        $client.transport.call($retry, &attempt).await
    }};
}
pub(crate) use rpc;

/// The endpoints of one cluster. Clones share them.
#[derive(Clone)]
pub(crate) struct Transport {
    shared: Arc<TransportInner>,
}

struct TransportInner {
    endpoints: Vec<Endpoint>,
    preferred: AtomicUsize,
    request_timeout: Duration,
    login: Option<Arc<Login>>,
}

struct Endpoint {
    name: String,
    calls: AuthChannel,
    watches: AuthChannel,
}

impl Transport {
    pub(crate) fn network(config: &Config) -> Result<Self, ClientError> {
        if config.endpoints.is_empty() {
            return Err(ClientError::Config("no endpoints given".to_owned()));
        }
        let login = config.user.clone().map(|user| Arc::new(Login::new(user)));
        let endpoint = |name: &String| Endpoint::network(name, config, login.as_ref());
        let endpoints = config.endpoints.iter().map(endpoint).collect::<Result<_, _>>()?;
        Ok(Self::new(endpoints, config.request_timeout, login))
    }

    /// Creates a transport whose channels come from `dial`, two for each endpoint.
    pub(crate) fn with_dialer(config: &Config, dial: impl Fn(&str) -> Channel) -> Result<Self, ClientError> {
        if config.endpoints.is_empty() {
            return Err(ClientError::Config("no endpoints given".to_owned()));
        }
        let login = config.user.clone().map(|user| Arc::new(Login::new(user)));
        let channel = |name: &str| AuthChannel { channel: InnerChannel::Network(dial(name)), login: login.clone() };
        let endpoint = |name: &String| Endpoint { name: name.clone(), calls: channel(name), watches: channel(name) };
        let endpoints = config.endpoints.iter().map(endpoint).collect();
        Ok(Self::new(endpoints, config.request_timeout, login))
    }

    pub(crate) fn in_process(routes: Routes) -> Self {
        let channel = AuthChannel { channel: InnerChannel::InProcess(routes), login: None };
        let endpoint = Endpoint { name: "in-process".to_owned(), calls: channel.clone(), watches: channel };
        Self::new(vec![endpoint], Config::default().request_timeout, None)
    }

    fn new(endpoints: Vec<Endpoint>, request_timeout: Duration, login: Option<Arc<Login>>) -> Self {
        Self { shared: Arc::new(TransportInner { endpoints, preferred: AtomicUsize::new(0), request_timeout, login }) }
    }

    /// Logs in through this endpoint, if there is a user and it is not logged in yet.
    pub(crate) async fn log_in(
        &self,
        preferred: &PreferredEndpoint<'_>,
        deadline: Instant,
    ) -> Result<Option<SentLogin>, Status> {
        let Some(login) = &self.shared.login else { return Ok(None) };
        let deadline = self.attempt_deadline(Retry::Always, deadline);
        let authenticate = |request| async move {
            AuthClient::new(AuthChannel { login: None, ..preferred.calls() }).authenticate(request).await
        };
        let used = timeout_at(deadline, login.ensure(authenticate)).await;
        used.unwrap_or_else(|_| Err(Status::unavailable("no response to a login"))).map(Some)
    }

    /// Whether the error `text` may be resolved by a new login. If so, the token is invalidated.
    pub(crate) fn needs_login(&self, used: Option<&SentLogin>, text: &str) -> bool {
        match (&self.shared.login, used) {
            (Some(login), Some(used)) if login::is_token_error(text) => {
                login.invalidate(used);
                true
            }
            _ => false,
        }
    }

    /// Timeout of a call.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.shared.request_timeout
    }

    /// The endpoint for the next call.
    pub(crate) fn preferred(&self) -> PreferredEndpoint<'_> {
        let index = self.shared.preferred.load(Ordering::Relaxed);
        PreferredEndpoint { shared: &self.shared, index, endpoint: &self.shared.endpoints[index] }
    }

    /// Makes a call, with failover and retries as `retry` allows.
    pub(crate) async fn call<'a, T>(
        &self,
        retry: Retry,
        attempt: &(dyn Fn(AuthChannel) -> BoxFuture<'a, Result<tonic::Response<T>, Status>> + Sync),
    ) -> Result<T, ClientError> {
        // This function is compiled for each type of response, so `Attempts` has all that does not depend on it.
        let mut attempts = Attempts::new(self, retry);
        loop {
            let (preferred, login) = attempts.logged_in_endpoint().await?;
            let started = Instant::now();
            let failure = match timeout_at(attempts.next_deadline(), attempt(preferred.calls())).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) if attempts.renews_login(login.as_ref(), &status) => continue,
                Ok(Err(status)) => preferred.failed(retry, &status),
                Err(_) => preferred.timed_out(retry, started.elapsed()),
            };
            attempts.back_off(failure?).await?;
        }
    }

    /// A read's per-try timeout is half of its remaining time, to leave some for another endpoint.
    fn attempt_deadline(&self, retry: Retry, deadline: Instant) -> Instant {
        let now = Instant::now();
        if retry == Retry::Always && self.shared.endpoints.len() > 1 {
            now + deadline.saturating_duration_since(now) / 2
        } else {
            deadline
        }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.shared.endpoints.iter().map(|endpoint| &endpoint.name)).finish()
    }
}

/// The state of one call between its attempts.
struct Attempts<'a> {
    transport: &'a Transport,
    retry: Retry,
    deadline: Instant,
    backoff: Backoff,
    failures: usize,
    has_renewed_login: bool,
}

impl<'a> Attempts<'a> {
    fn new(transport: &'a Transport, retry: Retry) -> Self {
        let deadline = Instant::now() + transport.request_timeout();
        Self { transport, retry, deadline, backoff: RETRY, failures: 0, has_renewed_login: false }
    }

    /// The endpoint for the next attempt, and the login that the attempt will send.
    async fn logged_in_endpoint(&mut self) -> Result<(PreferredEndpoint<'a>, Option<SentLogin>), ClientError> {
        loop {
            let preferred = self.transport.preferred();
            match self.transport.log_in(&preferred, self.deadline).await {
                Ok(login) => return Ok((preferred, login)),
                Err(status) => self.back_off(preferred.failed(Retry::Always, &status)?).await?,
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        self.transport.attempt_deadline(self.retry, self.deadline)
    }

    /// Whether the call is repeated with a new login. That happens at most once.
    fn renews_login(&mut self, used: Option<&SentLogin>, status: &Status) -> bool {
        let renews = !self.has_renewed_login && self.transport.needs_login(used, status.message());
        self.has_renewed_login |= renews;
        renews
    }

    /// Waits if each endpoint has now failed once more. Returns `error` if no time is left for another attempt.
    async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.failures += 1;
        let round_is_over = self.failures.is_multiple_of(self.transport.shared.endpoints.len());
        let next = Instant::now() + if round_is_over { self.backoff.next_delay() } else { Duration::ZERO };
        if next >= self.deadline {
            return Err(error);
        }
        sleep_until(next).await;
        Ok(())
    }
}

/// The endpoint that was preferred when an attempt began.
pub(crate) struct PreferredEndpoint<'a> {
    shared: &'a TransportInner,
    index: usize,
    endpoint: &'a Endpoint,
}

impl PreferredEndpoint<'_> {
    pub(crate) fn name(&self) -> &str {
        &self.endpoint.name
    }

    pub(crate) fn calls(&self) -> AuthChannel {
        self.endpoint.calls.clone()
    }

    pub(crate) fn watches(&self) -> AuthChannel {
        self.endpoint.watches.clone()
    }

    /// Fails over to the next endpoint, unless another call has done so already.
    pub(crate) fn fail_over(&self) {
        let next = (self.index + 1) % self.shared.endpoints.len();
        let moved =
            self.shared.preferred.compare_exchange(self.index, next, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if moved && next != self.index {
            tracing::debug!(from = %self.endpoint.name, to = %self.shared.endpoints[next].name, "failed over to another endpoint");
        }
    }

    /// Handles a failed attempt. `Err` fails the call. `Ok` allows a retry, and holds the error to return if there is
    /// no time for one.
    fn failed(&self, retry: Retry, status: &Status) -> Result<ClientError, ClientError> {
        let failure = FailureKind::of(status);
        if failure == FailureKind::Responded {
            return Err(ClientError::from_server(status));
        }
        self.fail_over();
        if failure == FailureKind::Lost && retry == Retry::IfUnsent {
            return Err(ClientError::uncertain(&self.endpoint.name, status));
        }
        Ok(ClientError::unavailable(&self.endpoint.name, status))
    }

    fn timed_out(&self, retry: Retry, waited: Duration) -> Result<ClientError, ClientError> {
        self.fail_over();
        let text = format!("{}: no response within {waited:.1?}", self.endpoint.name);
        match retry {
            Retry::Always => Ok(ClientError::Unavailable { text }),
            Retry::IfUnsent => Err(ClientError::Uncertain { text }),
        }
    }
}

impl Endpoint {
    fn network(name: &str, config: &Config, login: Option<&Arc<Login>>) -> Result<Self, ClientError> {
        let uri = parse_endpoint(name, config.tls.is_some())?;
        let tls = config.tls.clone().filter(|_| uri.scheme_str() == Some("https")).map(TlsConnector::from);
        let connect_timeout = config.connect_timeout;
        let connector = tower::service_fn(move |uri: Uri| open_connection(uri, tls.clone(), connect_timeout));
        let dialer = Dialer::from(uri)
            .http2_keep_alive_interval(config.keepalive_interval)
            .keep_alive_timeout(config.keepalive_timeout)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = || dialer.connect_with_connector_lazy(connector.clone());
        let connect = || AuthChannel { channel: InnerChannel::Network(channel()), login: login.cloned() };
        Ok(Self { name: name.to_owned(), calls: connect(), watches: connect() })
    }
}

/// Parses an endpoint. As in etcd's clients, its scheme decides about TLS. Without a scheme, it uses TLS if configured.
fn parse_endpoint(name: &str, tls: bool) -> Result<Uri, ClientError> {
    let malformed = || {
        ClientError::Config(format!("invalid endpoint {name:?}: use HOST:PORT, http://HOST:PORT or https://HOST:PORT"))
    };
    let scheme = if tls { "https" } else { "http" };
    let text = if name.contains("://") { name.to_owned() } else { format!("{scheme}://{name}") };
    let uri = Uri::try_from(text).map_err(|_| malformed())?;
    match (uri.scheme_str(), tls) {
        _ if uri.host().is_none_or(str::is_empty) || uri.path().len() > 1 || uri.query().is_some() => Err(malformed()),
        (Some("http"), _) | (Some("https"), true) => Ok(uri),
        (Some("https"), false) => {
            Err(ClientError::Config(format!("endpoint {name} needs TLS, which is not configured")))
        }
        _ => Err(malformed()),
    }
}

type Connection = TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

/// Connects within `limit`. tonic has a connect timeout too, but its error does not show that no request was sent.
async fn open_connection(uri: Uri, tls: Option<TlsConnector>, limit: Duration) -> Result<Connection, BoxError> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
    let connecting = async {
        let tcp = TcpStream::connect((host.as_str(), port)).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Either::Left(tcp)) };
        let name = ServerName::try_from(host)?;
        Ok::<_, BoxError>(Either::Right(Box::new(tls.connect(name, tcp).await?)))
    };
    let connected = timeout(limit, connecting).await.map_err(|_| format!("no connection within {limit:?}"))?;
    connected.map(TokioIo::new)
}

/// A channel to a server that adds the login token, for tonic's generated clients.
#[derive(Clone)]
pub(crate) struct AuthChannel {
    channel: InnerChannel,
    login: Option<Arc<Login>>,
}

#[derive(Clone)]
enum InnerChannel {
    Network(Channel),
    InProcess(Routes),
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl Service<Request<Body>> for AuthChannel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match &mut self.channel {
            InnerChannel::Network(channel) => channel.poll_ready(context).map_err(Into::into),
            InnerChannel::InProcess(routes) => {
                Service::<Request<Body>>::poll_ready(routes, context).map_err(Into::into)
            }
        }
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(login) = &self.login {
            login.add_token(request.headers_mut());
        }
        match &mut self.channel {
            InnerChannel::Network(channel) => Box::pin(channel.call(request).err_into()),
            InnerChannel::InProcess(routes) => Box::pin(routes.call(request).err_into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed() {
        let cases = [
            ("127.0.0.1:2379", false, Some("http://127.0.0.1:2379/")),
            ("127.0.0.1:2379", true, Some("https://127.0.0.1:2379/")),
            ("http://[::1]:2379", false, Some("http://[::1]:2379/")),
            ("https://store.example:2379/", true, Some("https://store.example:2379/")),
            ("http://127.0.0.1:2379", true, Some("http://127.0.0.1:2379/")),
            ("https://127.0.0.1:2379", false, None),
            ("unix:///run/store", false, None),
            ("http://127.0.0.1:2379/path", false, None),
            ("http://", false, None),
            ("", false, None),
            ("a b", false, None),
        ];
        for (name, tls, expected) in cases {
            let uri = parse_endpoint(name, tls).map(|uri| uri.to_string());
            assert_eq!(uri.as_deref().ok(), expected, "{name:?} tls={tls}");
            assert!(matches!(uri, Ok(_) | Err(ClientError::Config(_))));
        }
    }
}

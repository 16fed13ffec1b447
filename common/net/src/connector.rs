//! Outgoing connections for tonic and hyper clients.

use std::{
    error::Error,
    io,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::{
    client::{
        legacy::connect::{Connected, Connection},
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use tls::{
    Credentials, CredentialsError, ExpectedPeer, H2, Svid, UNKNOWN_CA, handshake_error, is_rejected_as_revoked,
    is_rejected_as_untrusted,
    web::{self, ServerVerification},
};
use tokio::{
    io::{AsyncRead, ReadBuf},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{Code, Status};
use tower::Service;

use crate::{address::AddressFilter, forward_proxy, forward_write, revocable::Revocable, stream::Stream};

/// Timeout of the TCP connection, with the DNS lookup, and again of the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the DNS lookup that checks a proxied host. A network with a forward proxy may drop such queries.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why there is no connection. No request was sent; it is safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum ConnectorError {
    /// The address has no usable host.
    #[error("{0} has no host to connect to")]
    Address(Uri),
    /// The connector's [`AddressFilter`] allows no address of the host.
    #[error("{0} is a local address, a cloud metadata service or in a refused range")]
    Forbidden(IpAddr),
    /// TCP failed.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// HOST:PORT.
        endpoint: String,
        /// The system's error.
        source: io::Error,
    },
    /// The forward proxy is unreachable, or refuses the tunnel.
    #[error("cannot connect to {endpoint} through the proxy of HTTPS_PROXY or HTTP_PROXY: {reason}")]
    Proxy {
        /// HOST:PORT of the server.
        endpoint: String,
        /// The root cause.
        reason: String,
    },
    /// TLS failed: we do not accept the server's certificate, or the server does not accept ours.
    #[error("TLS handshake with {endpoint} failed: {}", explain(source, *is_mesh))]
    Handshake {
        /// HOST:PORT.
        endpoint: String,
        /// Whether the server should have a certificate of a mesh, unlike an identity provider or a webhook.
        is_mesh: bool,
        /// The error of `rustls`.
        source: io::Error,
    },
    /// The server did not respond in time.
    #[error("{endpoint} did not respond within {CONNECT_TIMEOUT:?}")]
    Timeout {
        /// HOST:PORT.
        endpoint: String,
    },
}

/// Why a client with a [`Connector`] could not connect. `tonic` and hyper wrap the [`ConnectorError`], and do not print
/// it.
pub fn connect_error(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = Some(error);
    while let Some(error) = cause {
        text = error.to_string();
        if error.is::<ConnectorError>() {
            break;
        }
        cause = error.source();
    }
    text
}

/// Why a gRPC call failed, as a message: the server's message, or the cause on our side.
pub fn call_error(status: &Status) -> String {
    match (status.source(), status.message()) {
        (Some(cause), _) => connect_error(cause),
        (None, "") => match status.code() {
            Code::Cancelled => "the call was cancelled".to_owned(),
            Code::DeadlineExceeded => "the request timed out".to_owned(),
            Code::Unimplemented => "the server's release does not implement this call".to_owned(),
            Code::Unavailable => "the server is not available".to_owned(),
            _ => "the server gave no reason".to_owned(),
        },
        (None, message) => message.to_owned(),
    }
}

/// Adds a hint if a server of the mesh has an unknown CA; other errors need none.
fn explain(error: &io::Error, is_mesh: bool) -> String {
    match handshake_error(error) {
        Some(text) if is_mesh && text == UNKNOWN_CA => {
            format!("{text}. Does the server belong to another mesh or cluster, or is this the wrong CA file?")
        }
        Some(text) => text,
        None => error.to_string(),
    }
}

/// Connects to the host and port of a URI, for `tonic::transport::Endpoint::connect_with_connector`. The connector
/// decides whether to use TLS. The URI's scheme only gives the default port (443 for https).
#[derive(Clone)]
pub struct Connector {
    tls: Option<TlsConnector>,
    server_name: Option<&'static str>,
    /// Closes connections to servers whose certificates are revoked.
    credentials: Option<Credentials>,
    filter: AddressFilter,
    proxies: Option<Arc<Matcher>>,
    /// The socket of the first connection, if the caller has connected it.
    socket: Option<Arc<Mutex<Option<TcpStream>>>>,
}

impl Connector {
    /// Without TLS.
    pub fn plain() -> Self {
        Self {
            tls: None,
            server_name: None,
            credentials: None,
            filter: AddressFilter::Any,
            proxies: None,
            socket: None,
        }
    }

    /// With TLS. `config` decides which servers are accepted. The URI's host is sent as SNI.
    pub fn tls(config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(TlsConnector::from(config)), ..Self::plain() }
    }

    /// For gRPC servers inside the mesh. Connections are closed when the server's certificate is revoked, or its CA is
    /// removed.
    pub fn mesh(credentials: &Credentials, expect: ExpectedPeer) -> Self {
        Self { credentials: Some(credentials.clone()), ..Self::tls(tls::client_config(credentials, expect, H2)) }
    }

    /// For a server outside the mesh: plaintext for `http`, else TLS with the CAs of the system trust store.
    ///
    /// # Errors
    /// The machine has no usable CA certificates.
    pub fn for_url(url: &Uri, alpn: &[&[u8]]) -> Result<Self, CredentialsError> {
        if url.scheme_str() == Some("http") {
            return Ok(Self::plain());
        }
        web::client_config(&ServerVerification::System, None, alpn).map(Self::tls)
    }

    /// Sends this SNI in place of the URI's host.
    #[must_use]
    pub fn with_server_name(self, name: &'static str) -> Self {
        Self { server_name: Some(name), ..self }
    }

    /// Connects only to the addresses that `filter` allows.
    #[must_use]
    pub fn filtered(self, filter: AddressFilter) -> Self {
        Self { filter, ..self }
    }

    /// Makes its first connection over this socket, and dials only for later ones.
    #[must_use]
    pub fn with_socket(self, socket: TcpStream) -> Self {
        Self { socket: Some(Arc::new(Mutex::new(Some(socket)))), ..self }
    }

    /// Connects through the forward proxy that `proxies` selects.
    pub(crate) fn proxied(self, proxies: Arc<Matcher>) -> Self {
        Self { proxies: Some(proxies), ..self }
    }

    pub(crate) fn is_plaintext(&self) -> bool {
        self.tls.is_none()
    }

    /// A forward proxy may choose any address of a host, so the filter has to allow all.
    async fn check_proxied_host(&self, host: &str, port: u16, endpoint: &str) -> Result<(), ConnectorError> {
        if self.filter == AddressFilter::Any {
            return Ok(());
        }
        match timeout(PROXIED_LOOKUP_TIMEOUT, lookup_host((host, port)))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
        {
            Ok(mut found) => {
                let forbidden = found.find(|address| !self.filter.allows(*address));
                forbidden.map_or(Ok(()), |address| Err(ConnectorError::Forbidden(address.ip())))
            }
            // A name that only the proxy can resolve may be private.
            Err(source) if self.filter.is_public_only() => {
                Err(ConnectorError::Connect { endpoint: endpoint.to_owned(), source })
            }
            Err(_) => Ok(()),
        }
    }

    /// Only TLS is tunneled, since proxies commonly refuse `CONNECT` to port 80.
    async fn connect_proxy(&self, proxy: &Intercept, uri: &Uri, endpoint: &str) -> Result<TcpStream, ConnectorError> {
        let tunnel_to = self.tls.is_some().then(|| uri.clone());
        let connected = forward_proxy::connect(proxy, tunnel_to).await;
        connected
            .map_err(|error| ConnectorError::Proxy { endpoint: endpoint.to_owned(), reason: connect_error(&*error) })
    }

    /// The name is resolved once, which prevents DNS rebinding between the check and the connection.
    async fn connect_tcp(&self, host: &str, port: u16, endpoint: &str) -> Result<TcpStream, ConnectorError> {
        if let Some(socket) = self.socket.as_ref().and_then(|socket| socket.lock().take()) {
            return Ok(socket);
        }
        let failed = |source| ConnectorError::Connect { endpoint: endpoint.to_owned(), source };
        let found = lookup_host((host, port)).await.map_err(failed)?;
        let (allowed, forbidden): (Vec<_>, Vec<_>) = found.partition(|address| self.filter.allows(*address));
        if let Some(address) = forbidden.first().filter(|_| allowed.is_empty()) {
            return Err(ConnectorError::Forbidden(address.ip()));
        }
        let tcp = TcpStream::connect(&allowed[..]).await.map_err(failed)?;
        tcp.set_nodelay(true).map_err(failed)?;
        Ok(tcp)
    }

    async fn connect(self, uri: Uri) -> Result<TokioIo<ClientStream>, ConnectorError> {
        let host = host(&uri).ok_or_else(|| ConnectorError::Address(uri.clone()))?.to_owned();
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
        let endpoint = uri.authority().map_or_else(String::new, |authority| authority.as_str().to_owned());

        let timed_out = || ConnectorError::Timeout { endpoint: endpoint.clone() };
        let proxy = self.proxies.as_deref().and_then(|proxies| forward_proxy::select(proxies, &uri));
        let tcp = if let Some(proxy) = &proxy {
            self.check_proxied_host(&host, port, &endpoint).await?;
            timeout(CONNECT_TIMEOUT, self.connect_proxy(proxy, &uri, &endpoint)).await
        } else {
            timeout(CONNECT_TIMEOUT, self.connect_tcp(&host, port, &endpoint)).await
        };
        let tcp = tcp.map_err(|_| timed_out())??;
        let Some(tls) = self.tls else {
            return Ok(TokioIo::new(ClientStream {
                stream: Revocable::new(Stream::Left(tcp), None),
                own: None,
                is_proxied: proxy.is_some(),
            }));
        };
        let own = self.credentials.as_ref().and_then(Credentials::svid);
        let name = self.server_name.map_or(host, str::to_owned);
        let name = ServerName::try_from(name).map_err(|_| ConnectorError::Address(uri.clone()))?;
        let handshake = tls.connect(name, tcp);
        let stream = timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| timed_out())?;
        let is_mesh = self.credentials.is_some() || self.server_name.is_some();
        let stream =
            stream.map_err(|source| ConnectorError::Handshake { endpoint: endpoint.clone(), is_mesh, source })?;
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = self.credentials.as_ref().and_then(|credentials| credentials.watch_revocation(presented));
        // A server of another trust domain is not authoritative for our certificate.
        let server = tls::peer_id(presented).ok();
        let own = own.filter(|own| server.is_some_and(|server| server.trust_domain() == own.id().trust_domain()));
        let own = self.credentials.zip(own);
        Ok(TokioIo::new(ClientStream {
            stream: Revocable::new(Stream::Right(Box::new(stream)), peer),
            own,
            is_proxied: false,
        }))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ClientStream>;
    type Error = ConnectorError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectorError>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ConnectorError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// The URI's host, without the brackets of an IPv6 address.
fn host(uri: &Uri) -> Option<&str> {
    let host = uri.host()?;
    Some(host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host))
}

/// An outgoing connection.
#[derive(Debug)]
pub struct ClientStream {
    stream: Revocable<Stream<TlsStream<TcpStream>>>,
    /// Our credentials and the certificate that we presented, if the server is in the mesh. If it rejects that
    /// certificate, the credentials record this.
    own: Option<(Credentials, Svid)>,
    /// Whether a forward proxy reads the requests, which then need an absolute URI.
    is_proxied: bool,
}

impl Connection for ClientStream {
    fn connected(&self) -> Connected {
        match self.stream.get_ref() {
            Stream::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(b"h2") => Connected::new().negotiated_h2(),
            _ => Connected::new().proxy(self.is_proxied),
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        // In TLS 1.3, the client receives this alert only after its handshake.
        if let Poll::Ready(Err(error)) = &read
            && let Some((credentials, svid)) = self.own.take()
            && let Stream::Right(session) = self.stream.get_ref()
        {
            if is_rejected_as_revoked(error) {
                credentials.mark_revoked(&svid);
            } else if is_rejected_as_untrusted(error) {
                credentials.mark_untrusted(&svid, session.get_ref().1.peer_certificates().unwrap_or_default());
            }
        }
        read
    }
}

forward_write!(ClientStream, stream);

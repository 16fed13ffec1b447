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
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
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

use crate::{address::AddressFilter, forward_write, revocable::Revocable, stream::Stream};

/// Timeout of the TCP connection, with the DNS lookup, and again of the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why there is no connection. No request was sent; it is safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum ConnectorError {
    /// The address has no usable host.
    #[error("{0} has no host to connect to")]
    Address(Uri),
    /// The connector's [`AddressFilter`] allows no address of the host.
    #[error("{0} is a local address or a cloud metadata service")]
    Forbidden(IpAddr),
    /// TCP failed.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// HOST:PORT.
        endpoint: String,
        /// The system's error.
        source: io::Error,
    },
    /// TLS failed: we do not accept the server's certificate, or the server does not accept ours.
    #[error("TLS handshake with {endpoint} failed: {}", explain(source))]
    Handshake {
        /// HOST:PORT.
        endpoint: String,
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

/// Why a client with a [`Connector`] could not connect. `tonic` and hyper wrap the [`ConnectorError`], and do not print it.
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

/// Adds a hint to an unknown CA error; other errors need none.
fn explain(error: &io::Error) -> String {
    match handshake_error(error) {
        Some(text) if text == UNKNOWN_CA => {
            format!("{text}. Does the server belong to another mesh or cluster, or is this the wrong CA file?")
        }
        Some(text) => text,
        None => error.to_string(),
    }
}

/// Connects to the host and port of a URI, for `tonic::transport::Endpoint::connect_with_connector`. The connector decides
/// whether to use TLS. The URI's scheme only gives the default port (443 for https).
#[derive(Clone)]
pub struct Connector {
    tls: Option<TlsConnector>,
    /// Closes connections to servers whose certificates are revoked.
    credentials: Option<Credentials>,
    filter: AddressFilter,
}

impl Connector {
    /// Without TLS.
    pub fn plain() -> Self {
        Self { tls: None, credentials: None, filter: AddressFilter::Any }
    }

    /// With TLS. `config` decides which servers are accepted. The URI's host is sent as SNI.
    pub fn tls(config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(TlsConnector::from(config)), ..Self::plain() }
    }

    /// For gRPC servers inside the mesh. Connections are closed when the server's certificate is revoked, or its CA is removed.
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

    /// Connects only to the addresses that `filter` allows.
    #[must_use]
    pub fn filtered(self, filter: AddressFilter) -> Self {
        Self { filter, ..self }
    }

    /// The name is resolved once, which prevents DNS rebinding between the check and the connection.
    async fn connect_tcp(&self, host: &str, port: u16, endpoint: &str) -> Result<TcpStream, ConnectorError> {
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
        let tcp =
            timeout(CONNECT_TIMEOUT, self.connect_tcp(&host, port, &endpoint)).await.map_err(|_| timed_out())??;
        let Some(tls) = self.tls else {
            return Ok(TokioIo::new(ClientStream { stream: Revocable::new(Stream::Left(tcp), None), own: None }));
        };
        let own = self.credentials.as_ref().and_then(Credentials::svid);
        let name = ServerName::try_from(host).map_err(|_| ConnectorError::Address(uri.clone()))?;
        let handshake = tls.connect(name, tcp);
        let stream = timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| timed_out())?;
        let stream = stream.map_err(|source| ConnectorError::Handshake { endpoint: endpoint.clone(), source })?;
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = self.credentials.as_ref().and_then(|credentials| credentials.watch_revocation(presented));
        // A server of another trust domain is not authoritative for our certificate.
        let server = tls::peer_id(presented).ok();
        let own = own.filter(|own| server.is_some_and(|server| server.trust_domain() == own.id().trust_domain()));
        let own = self.credentials.zip(own);
        Ok(TokioIo::new(ClientStream { stream: Revocable::new(Stream::Right(Box::new(stream)), peer), own }))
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
    /// Towards a server of the mesh: where to record that it rejects our certificate, and that certificate.
    own: Option<(Credentials, Svid)>,
}

impl Connection for ClientStream {
    fn connected(&self) -> Connected {
        match self.stream.get_ref() {
            Stream::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(b"h2") => Connected::new().negotiated_h2(),
            _ => Connected::new(),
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

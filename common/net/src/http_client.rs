//! Single outgoing HTTP requests.
//!
//! - Redirects are not followed, and no connection outlives its request. The caller sets the deadline.

use std::{error::Error, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, StatusCode, header::PROXY_AUTHORIZATION};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::{
    client::{
        legacy,
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioExecutor,
};

use crate::{
    CountedBytes,
    connector::{Connector, ConnectorError, connect_error},
    forward_proxy,
};

/// Why an HTTP request failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// There is no connection, or no response.
    #[error("{}", connect_error(.0))]
    Request(#[from] legacy::Error),
    /// The response has another status than 200.
    #[error("status {0}")]
    Status(StatusCode),
    /// The body is too long, or truncated.
    #[error("cannot read the response: {0}")]
    Body(#[source] Box<dyn Error + Send + Sync>),
}

impl HttpError {
    /// Whether the connector's filter has rejected the host.
    pub fn is_forbidden_address(&self) -> bool {
        let Self::Request(error) = self else { return false };
        matches!(error.source().and_then(|cause| cause.downcast_ref()), Some(ConnectorError::Forbidden(_)))
    }
}

/// An HTTP client. It speaks HTTP/1.1, or HTTP/2 if TLS negotiates that.
#[derive(Clone, Debug)]
pub struct HttpClient {
    client: legacy::Client<Connector, Full<Bytes>>,
    /// The forward proxies that get their credentials in each request. With TLS, the server would get them instead.
    plaintext_proxies: Option<Arc<Matcher>>,
}

impl HttpClient {
    /// `connector` decides about TLS, whatever the scheme of a request says.
    pub fn new(connector: Connector) -> Self {
        let client = legacy::Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Self { client, plaintext_proxies: None }
    }

    /// A client for servers outside the mesh. It honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
    pub fn external(connector: Connector) -> Self {
        Self::proxied(connector, Arc::new(Matcher::from_env()))
    }

    fn proxied(connector: Connector, proxies: Arc<Matcher>) -> Self {
        let plaintext_proxies = connector.is_plaintext().then(|| proxies.clone());
        Self { plaintext_proxies, ..Self::new(connector.proxied(proxies)) }
    }

    /// Sends a request with an absolute URI, and waits for the response headers.
    ///
    /// # Errors
    /// [`HttpError::Request`].
    pub async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Incoming>, HttpError> {
        let proxy = self.plaintext_proxies.as_deref().and_then(|proxies| forward_proxy::select(proxies, request.uri()));
        if let Some(credentials) = proxy.as_ref().and_then(Intercept::basic_auth) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        Ok(self.client.request(request.map(Full::new)).await?)
    }

    /// Sends a request, and reads a response with status 200 and at most `bytes_max` bytes.
    ///
    /// # Errors
    /// Any [`HttpError`].
    pub async fn fetch(&self, request: Request<Bytes>, bytes_max: usize) -> Result<Bytes, HttpError> {
        let response = self.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(HttpError::Status(response.status()));
        }
        read_body(response, bytes_max).await
    }
}

/// Reads a body of at most `bytes_max` bytes.
///
/// # Errors
/// [`HttpError::Body`].
pub async fn read_body(response: Response<Incoming>, bytes_max: usize) -> Result<Bytes, HttpError> {
    let mut body = Limited::new(response.into_body(), bytes_max);
    let mut whole = CountedBytes::default();
    while let Some(frame) = body.frame().await {
        whole.extend(frame.map_err(HttpError::Body)?.data_ref().map_or(&[], |data| data));
    }
    Ok(whole.into())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::AddressFilter;

    /// Fetches at most four bytes from a server on loopback that sends `response`.
    async fn fetch(response: &'static str, filter: AddressFilter) -> Result<Bytes, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}/keys", listener.local_addr().unwrap()));
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);
            socket.write_all(response.as_bytes()).await.unwrap();
        });
        HttpClient::new(Connector::plain().filtered(filter)).fetch(request.body(Bytes::new()).unwrap(), 4).await
    }

    #[tokio::test]
    async fn only_a_short_successful_response_of_an_allowed_address_is_read() {
        let short = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nkeys";
        let long = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nkeys!";
        let redirect = "HTTP/1.1 302 Found\r\nlocation: /other\r\n\r\n";
        assert_eq!(fetch(short, AddressFilter::Any).await.unwrap(), "keys");
        assert!(matches!(fetch(long, AddressFilter::Any).await, Err(HttpError::Body(_))));
        assert!(matches!(fetch(redirect, AddressFilter::Any).await, Err(HttpError::Status(StatusCode::FOUND))));
        assert!(fetch(short, AddressFilter::RoutableRemote).await.unwrap_err().is_forbidden_address());
    }

    #[tokio::test]
    async fn a_forward_proxy_gets_its_credentials_and_no_forbidden_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxies = Matcher::builder().http(format!("http://a:b@{}", listener.local_addr().unwrap())).build_lossy();
        let client = HttpClient::proxied(Connector::plain().filtered(AddressFilter::Routable), Arc::new(proxies));
        let get = |url: &'static str| client.fetch(Request::get(url).body(Bytes::new()).unwrap(), 4);
        assert!(get("http://169.254.169.254/").await.unwrap_err().is_forbidden_address());
        let received = tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut head = [0; 1024];
            let length = socket.read(&mut head).await.unwrap();
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nkeys").await.unwrap();
            String::from_utf8_lossy(&head[..length]).into_owned()
        });
        assert_eq!(get("http://192.0.2.1/keys").await.unwrap(), "keys");
        let head = received.await.unwrap();
        assert!(head.starts_with("GET http://192.0.2.1/keys ") && head.contains("Basic YTpi"), "{head}");
    }
}

//! Single outgoing HTTP requests.
//!
//! - Redirects are not followed, and no connection outlives its request. The caller sets the deadline.

use std::error::Error;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::{client::legacy, rt::TokioExecutor};

use crate::connector::{Connector, ConnectorError, connect_error};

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
pub struct HttpClient(legacy::Client<Connector, Full<Bytes>>);

impl HttpClient {
    /// `connector` decides about TLS, whatever the scheme of a request says.
    pub fn new(connector: Connector) -> Self {
        Self(legacy::Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector))
    }

    /// Sends a request with an absolute URI, and waits for the response headers.
    ///
    /// # Errors
    /// [`HttpError::Request`].
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Incoming>, HttpError> {
        Ok(self.0.request(request.map(Full::new)).await?)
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
    Ok(Limited::new(response.into_body(), bytes_max).collect().await.map_err(HttpError::Body)?.to_bytes())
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
}

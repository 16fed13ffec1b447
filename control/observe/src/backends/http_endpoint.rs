//! A URL to which a backend's data is posted.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri};
use net::{Connector, HttpClient, read_body};

use super::{
    exporter::{ExportAck, ExportError, SettingsError},
    secrets::{sensitive_headers, url},
};

/// Maximum number of bytes that are read of an error response's body.
const ERROR_BYTES_MAX: usize = 4 << 10;

pub(super) struct HttpEndpoint {
    uri: Uri,
    headers: HeaderMap,
    client: HttpClient,
}

impl HttpEndpoint {
    /// `headers` are the HTTP headers that the user has configured, and `protocol` those that the protocol requires.
    pub(super) fn new(
        endpoint: &str,
        headers: &BTreeMap<String, String>,
        protocol: &[(&'static str, &'static str)],
    ) -> Result<Self, SettingsError> {
        let uri = url(endpoint)?;
        let connector = Connector::for_url(&uri, &[b"http/1.1"])?;
        let mut all = sensitive_headers(headers)?;
        for &(name, value) in protocol.iter().chain(&[("user-agent", concat!("meshstore/", env!("CARGO_PKG_VERSION")))])
        {
            all.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        Ok(Self { uri, headers: all, client: HttpClient::external(connector) })
    }

    pub(super) async fn post(&self, body: Bytes) -> Result<ExportAck, ExportError> {
        let mut request = Request::new(body);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        let response = self.client.send(request).await.map_err(|error| ExportError::Retryable(error.to_string()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(ExportAck::default());
        }
        let body = read_body(response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let text = format!("{status} {}", String::from_utf8_lossy(&body).trim()).trim_end().to_owned();
        Err(if is_retryable(status) { ExportError::Retryable(text) } else { ExportError::Permanent(text) })
    }
}

/// Wrong credentials can be fixed, and so can a wrong path; until then the batch stays queued.
fn is_retryable(status: StatusCode) -> bool {
    let temporary =
        [StatusCode::TOO_MANY_REQUESTS, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND];
    status.is_server_error() || temporary.contains(&status)
}

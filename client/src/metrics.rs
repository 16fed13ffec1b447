//! Reads a server's metrics from its client port.

use crate::{Client, ClientError};
use bytes::Bytes;
use hyper::Request;
use tokio::time::timeout;

/// Largest accepted response.
const METRICS_BYTES_MAX: usize = 64 << 20;

impl Client {
    /// The metrics of the first endpoint in Prometheus' text format.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if it cannot be reached or has no metrics, `Config` for an in-process
    /// client.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let source = self.transport.metrics_source();
        let (http, url) =
            source.ok_or_else(|| ClientError::Config("an in-process client has no metrics".to_owned()))?;
        let failed = |error: String| ClientError::Unavailable { text: format!("{url}: {error}") };
        let request = Request::get(url).body(Bytes::new()).map_err(|error| failed(error.to_string()))?;
        let limit = self.transport.request_timeout();
        let fetched = timeout(limit, http.fetch(request, METRICS_BYTES_MAX)).await;
        let fetched = fetched.map_err(|_| failed(format!("no response within {limit:?}")))?;
        let body = fetched.map_err(|error| failed(error.to_string()))?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

//! Calls from one app to another through the sidecar's outbound port or by DNS, with `Host: SERVICE:9080`.

use std::{net::SocketAddr, time::Duration};

use http::{HeaderMap, StatusCode};
use serde_json::Value;

use crate::http::{Call, Client, HttpError};

/// The port of every Bookinfo service.
const SERVICE_PORT: u16 = 9080;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    /// There was no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The name of the service has no address.
    #[error("cannot resolve {0}")]
    Unresolved(String),
    /// The response had another status than 200.
    #[error("status {0}")]
    Status(StatusCode),
    /// The response was not JSON.
    #[error("not JSON: {0}")]
    Json(#[from] serde_json::Error),
}

impl UpstreamError {
    /// The status for the app's own response: that of the other service, else 504 after a timeout, else 503.
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Status(status) => *status,
            Self::Http(HttpError::Timeout(_)) => StatusCode::GATEWAY_TIMEOUT,
            Self::Http(_) | Self::Unresolved(_) | Self::Json(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Calls other services through the sidecar.
#[derive(Clone, Debug)]
pub(super) struct Upstream {
    client: Client,
    outbound: Option<SocketAddr>,
}

impl Upstream {
    /// Creates a client that calls through `outbound`, the sidecar's outbound HTTP port. Without that port, calls go to
    /// the address of the service's name.
    pub(super) fn new(outbound: Option<SocketAddr>) -> Self {
        Self { client: Client::new(), outbound }
    }

    /// Gets JSON from `service`. Any status but 200 is an error.
    pub(super) async fn json(
        &self,
        service: &str,
        path: &str,
        headers: HeaderMap,
        timeout: Duration,
    ) -> Result<Value, UpstreamError> {
        let host = format!("{service}:{SERVICE_PORT}");
        let to = match self.outbound {
            Some(outbound) => outbound,
            None => resolve(&host, timeout).await.ok_or_else(|| UpstreamError::Unresolved(host.clone()))?,
        };
        let call = Call { to, host: &host, path, headers, timeout };
        let response = self.client.get(call).await?;
        if response.status != StatusCode::OK {
            return Err(UpstreamError::Status(response.status));
        }
        Ok(serde_json::from_slice(&response.body)?)
    }
}

async fn resolve(host: &str, timeout: Duration) -> Option<SocketAddr> {
    tokio::time::timeout(timeout, tokio::net::lookup_host(host)).await.ok()?.ok()?.next()
}

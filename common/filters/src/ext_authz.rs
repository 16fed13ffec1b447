//! External authorization (`ext_authz`): an authorization service allows or denies a request or connection.
//!
//! Owns: the format of check requests and the meaning of their responses, as Envoy defines both.
//! In:   the settings of Envoy's `ext_authz` filters, and the service's responses.
//! Out:  check requests, which the proxy sends to the service's cluster, and decisions.
//!
//! - Without a valid response the check fails closed, unless `failure_mode_allow` is set.
//! - In shadow mode (a dry run) the service is called, but its decision is not enforced.
//! - The responses to checks of requests may be cached, which Envoy cannot do: see `cache_policy` and `cache`.

mod attributes;
mod cache;
mod cache_policy;
mod check_result;
mod connections;
mod derived_headers;
mod grpc_service;
mod http_service;
mod requests;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use proto::envoy::config::core::v3::ApiVersion;

use super::protobuf::XdsError;

pub use attributes::BufferedBody;
pub use cache::{CacheEntries, CacheEntry, CacheKey, ResponseCache};
pub(crate) use cache_policy::CachePolicy;
pub use connections::ConnectionAuthorizer;
pub use requests::{Authorizer, apply_response_mutations};

/// The cluster of a service.
#[derive(Clone, Debug)]
pub struct AuthzCluster {
    /// The name of the xDS cluster.
    pub name: Arc<str>,
    /// The timeout of a check request. `None` means no timeout.
    pub timeout: Option<Duration>,
}

/// The response of an authorization service.
#[derive(Clone, Debug, Default)]
pub struct AuthzResponse {
    /// The response's status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its trailers, with the status of a gRPC call.
    pub trailers: HeaderMap,
    /// Its whole body.
    pub body: Bytes,
}

/// Why there is no decision.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AuthzError {
    /// The service cannot be reached, or did not decide.
    #[error("{0}")]
    Unavailable(String),
    /// The response has mutations that cannot be applied.
    #[error("the authorization response is invalid: {0}")]
    Invalid(#[from] XdsError),
}

fn api_version(version: i32) -> Result<(), XdsError> {
    match ApiVersion::try_from(version) {
        Ok(ApiVersion::Auto | ApiVersion::V3) => Ok(()),
        other => Err(XdsError::Unsupported(format!("transport_api_version {other:?}"))),
    }
}

#[cfg(test)]
mod tests;

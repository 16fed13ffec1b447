//! The network filter's side of external authorization: checks a connection.

use std::mem;

use bytes::Bytes;
use http::Request;
use proto::envoy::extensions::filters::network::ext_authz::v3::ExtAuthz;

use super::{
    AuthzCluster, AuthzError, AuthzResponse, api_version, attributes,
    check_result::CheckResult,
    grpc_service::{self, GrpcService},
};
use crate::{
    ConnectionInfo,
    protobuf::{ErrorContext, XdsError, reject_unread_fields},
};

/// An external authorization service for connections.
#[derive(Debug)]
pub struct ConnectionAuthorizer {
    /// The service's cluster.
    pub cluster: AuthzCluster,
    service: GrpcService,
    failure_mode_allow: bool,
    is_dry_run: bool,
    /// What it was compiled from.
    settings: Box<ExtAuthz>,
}

impl PartialEq for ConnectionAuthorizer {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl ConnectionAuthorizer {
    /// Parses the settings of the filter, without `filter_enabled_metadata`.
    pub(crate) fn compile(mut wire: ExtAuthz) -> Result<Self, XdsError> {
        let settings = Box::new(wire.clone());
        api_version(mem::take(&mut wire.transport_api_version))?;
        let service = wire.grpc_service.take().ok_or(XdsError::Missing("grpc_service"))?;
        let (service, target) = GrpcService::compile(service).within(|| "grpc_service".to_owned())?;
        let failure_mode_allow = mem::take(&mut wire.failure_mode_allow);
        let is_dry_run = mem::take(&mut wire.shadow_mode);
        let authorizer = Self { cluster: target, service, failure_mode_allow, is_dry_run, settings };
        // The name of Envoy's statistics, which this proxy does not have.
        wire.stat_prefix.clear();
        reject_unread_fields(&wire)?;
        Ok(authorizer)
    }

    /// The check request for a connection. `local_id` is the proxy's SPIFFE ID.
    pub fn check_request(&self, connection: &ConnectionInfo, local_id: &str) -> Request<Bytes> {
        let mut attributes = attributes::of_connection(connection, local_id);
        if let (Some(destination), Some(name)) = (&mut attributes.destination, &connection.server_name) {
            destination.service = name.to_string();
        }
        self.service.check_request(attributes, self.cluster.timeout)
    }

    /// Whether a connection may continue after the service's response.
    pub fn allows(&self, response: Result<AuthzResponse, AuthzError>) -> bool {
        let is_allowed = match response.and_then(|response| grpc_service::check_result(&response)) {
            Ok(result) => matches!(result, CheckResult::Allowed(_)),
            Err(error) => {
                tracing::debug!(cluster = %self.cluster.name, %error, "external authorization of a connection failed");
                self.failure_mode_allow
            }
        };
        is_allowed || self.is_dry_run
    }
}

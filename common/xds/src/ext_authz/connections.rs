//! Decisions about connections.

use std::mem;

use bytes::Bytes;
use http::Request;
use proto::envoy::extensions::filters::network::ext_authz::v3::ExtAuthz;

use super::{
    AskedCluster, Failed, Reply,
    answer::Answer,
    api_version, attributes,
    grpc_service::{self, GrpcService},
};
use crate::{
    ConnectionInfo,
    wire::{Invalid, Within, reject_unread_fields},
};

/// A service that decides about connections.
#[derive(Debug)]
pub struct ConnectionAuthorizer {
    /// The service's cluster.
    pub asks: AskedCluster,
    service: GrpcService,
    admits_on_failure: bool,
    is_trial: bool,
}

impl ConnectionAuthorizer {
    /// Reads the settings of the filter, without the condition on which it is active.
    pub(crate) fn compile(mut wire: ExtAuthz) -> Result<Self, Invalid> {
        api_version(mem::take(&mut wire.transport_api_version))?;
        let service = wire.grpc_service.take().ok_or(Invalid::Missing("grpc_service"))?;
        let (service, target) = GrpcService::compile(service).within(|| "grpc_service".to_owned())?;
        let admits_on_failure = mem::take(&mut wire.failure_mode_allow);
        let authorizer = Self { asks: target, service, admits_on_failure, is_trial: mem::take(&mut wire.shadow_mode) };
        // The name of Envoy's statistics, which this proxy does not have.
        wire.stat_prefix.clear();
        reject_unread_fields(&wire)?;
        Ok(authorizer)
    }

    /// The question about a connection. `own`: the proxy's SPIFFE ID.
    pub fn question(&self, connection: &ConnectionInfo, own: &str) -> Request<Bytes> {
        let mut attributes = attributes::of_connection(connection, own);
        if let (Some(destination), Some(name)) = (&mut attributes.destination, &connection.server_name) {
            destination.service = name.to_string();
        }
        self.service.question(attributes, self.asks.timeout)
    }

    /// Whether a connection may go on after the service's reply.
    pub fn admits(&self, reply: Result<Reply, Failed>) -> bool {
        let admitted = match reply.and_then(|reply| grpc_service::answer(&reply)) {
            Ok(answer) => matches!(answer, Answer::Allowed(_)),
            Err(error) => {
                tracing::debug!(cluster = %self.asks.name, %error, "no decision about a connection");
                self.admits_on_failure
            }
        };
        admitted || self.is_trial
    }
}

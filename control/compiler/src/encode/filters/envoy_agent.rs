//! Lets an Envoy's agent check the user of a local client, which Envoy does not know, by an `ext_authz` filter.

use proto::{
    envoy::{
        config::core::v3::{ApiVersion, GrpcService},
        extensions::filters::network::ext_authz::v3::ExtAuthz,
    },
    google::protobuf::Duration,
};

use super::{NamedFilter, ext_authz};
use crate::encode::wire::envoy_grpc;

/// A connection whose check takes longer is closed.
const CHECK_TIMEOUT: Duration = Duration { seconds: 10, nanos: 0 };

/// The network filter that lets `cluster` check each connection.
pub(in crate::encode) fn check_local_user(cluster: &str) -> NamedFilter {
    let service = GrpcService { timeout: Some(CHECK_TIMEOUT), ..envoy_grpc(cluster, "") };
    let config = ExtAuthz {
        stat_prefix: "agent".to_owned(),
        transport_api_version: ApiVersion::V3.into(),
        grpc_service: Some(service),
        ..ExtAuthz::default()
    };
    NamedFilter::new(ext_authz::NETWORK, &config)
}

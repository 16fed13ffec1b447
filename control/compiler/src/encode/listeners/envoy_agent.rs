//! Lets an Envoy's agent check the user of a local client, which Envoy does not know, by an `ext_authz` filter.

use std::net::IpAddr;

use proto::{
    envoy::{
        config::{
            core::v3::{
                ApiVersion, GrpcService, TrafficDirection,
                address::Address,
                grpc_service::{EnvoyGrpc, TargetSpecifier},
            },
            listener::v3::{Filter, Listener},
        },
        extensions::filters::network::ext_authz::v3::ExtAuthz,
    },
    google::protobuf::Duration,
};

use crate::{
    NodeType,
    encode::{
        filters::{ext_authz, network_filter},
        resource::EncodedResource,
        wire::{any, edit},
    },
};

/// A connection whose check takes longer is closed.
const CHECK_TIMEOUT: Duration = Duration { seconds: 10, nanos: 0 };

/// Adds a check by `cluster` to a sidecar's outbound listeners on loopback.
pub fn with_network_ext_authz(cluster: &str, node_type: NodeType, resource: &EncodedResource) -> EncodedResource {
    let mut body = resource.body.clone();
    edit(&mut body, |listener: &mut Listener| {
        if node_type == NodeType::Sidecar && is_local_outbound(listener) {
            for chain in listener.filter_chains.iter_mut().chain(&mut listener.default_filter_chain) {
                chain.filters.insert(0, check(cluster));
            }
        }
    });
    EncodedResource { name: resource.name.clone(), version: resource.version, body }
}

fn is_local_outbound(listener: &Listener) -> bool {
    let Some(Address::SocketAddress(socket)) = listener.address.as_ref().and_then(|one| one.address.as_ref()) else {
        return false;
    };
    listener.traffic_direction == i32::from(TrafficDirection::Outbound)
        && socket.address.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

fn check(cluster: &str) -> Filter {
    let target = EnvoyGrpc { cluster_name: cluster.to_owned(), ..EnvoyGrpc::default() };
    let service = GrpcService {
        target_specifier: Some(TargetSpecifier::EnvoyGrpc(target)),
        timeout: Some(CHECK_TIMEOUT),
        ..GrpcService::default()
    };
    let config = ExtAuthz {
        stat_prefix: "agent".to_owned(),
        transport_api_version: ApiVersion::V3.into(),
        grpc_service: Some(service),
        ..ExtAuthz::default()
    };
    network_filter(ext_authz::NETWORK, any(&config))
}

//! The PROXY protocol, which carries the client's address at the start of a connection from a proxy to a server.

use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        core::v3::{ProxyProtocolConfig, proxy_protocol_config::Version},
    },
    extensions::transport_sockets::proxy_protocol::v3::ProxyProtocolUpstreamTransport,
};
use resources::kinds::destination_rule::ProxyProtocolVersion;

use super::{tls, wire::transport_socket};

/// Makes a cluster send the header. Endpoints with auto mTLS get none, since their sidecars expect none.
pub(crate) fn send(cluster: &mut Cluster, version: ProxyProtocolVersion) {
    let version = if version == ProxyProtocolVersion::V1 { Version::V1 } else { Version::V2 };
    let outer = ProxyProtocolUpstreamTransport {
        config: Some(ProxyProtocolConfig { version: version.into(), ..Default::default() }),
        transport_socket: Some(cluster.transport_socket.take().unwrap_or_else(tls::plain)),
        ..Default::default()
    };
    cluster.transport_socket = Some(transport_socket("envoy.transport_sockets.upstream_proxy_protocol", &outer));
    // Remove the catch-all transport socket match, so that endpoints without auto mTLS use the cluster's own socket,
    // which sends the header.
    cluster.transport_socket_matches.retain(|one| one.r#match.as_ref().is_some_and(|labels| !labels.fields.is_empty()));
}

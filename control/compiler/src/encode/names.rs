//! Names of generated resources. They are the same as in Istio, because its tools and dashboards expect them.

use model::{Destination, Endpoints, Listener};
use resources::Id;
use types::{
    names::{ClusterName, PASSTHROUGH_CLUSTER, UDP_LISTENER_SUFFIX, VERSION_SUBSET_PREFIX},
    sidecar_protocol::MESH_SNI_PREFIX,
};

use crate::mesh::{Port, Read, record_read};

/// The name of an outbound cluster, such as `outbound|9080|v1|reviews.default.svc.cluster.local`.
///
/// Whatever names the cluster depends on its host, so this counts as a read of the host.
pub(crate) fn outbound_cluster(port: u16, subset: &str, host: &str) -> String {
    record_read(|| Read::Host(host.to_owned()));
    ClusterName::Outbound { port, subset, host }.to_string()
}

/// The cluster of a destination.
pub(crate) fn cluster_of(Destination { source, host, port, endpoints }: &Destination) -> String {
    match endpoints {
        Endpoints::All => outbound_cluster(*port, "", host),
        Endpoints::Subset(name) => outbound_cluster(*port, name, host),
        Endpoints::Version(version) => outbound_cluster(*port, &format!("{VERSION_SUBSET_PREFIX}{version}"), host),
        // This subset name cannot collide with a subset of a `DestinationRule`, which has no dot.
        Endpoints::Udp => ClusterName::Outbound { port: *port, subset: "protocol.udp", host }.to_string(),
        Endpoints::Dns { has_tls, limits } => {
            // The dots keep these subset names apart from those of a `DestinationRule`. The address limits differ
            // between tenants, so each tenant's namespace has its own cluster.
            let mut subset = vec!["auth-url", if *has_tls { "https" } else { "http" }];
            subset.extend(limits.as_ref().and(source.resource.as_ref()).map(|resource| resource.namespace.as_str()));
            ClusterName::Outbound { port: *port, subset: &subset.join("."), host }.to_string()
        }
        Endpoints::Passthrough => PASSTHROUGH_CLUSTER.to_owned(),
        Endpoints::Cluster(name) => name.clone(),
    }
}

/// The SNI of a cluster: `outbound_.9080_.v1_.reviews.default.svc.cluster.local`
pub(crate) fn server_name(port: &Port, subset: &str, host: &str) -> String {
    format!("{MESH_SNI_PREFIX}{}_.{subset}_.{host}", port.number)
}

/// The name of the cluster for a port of the workload, such as `inbound|9080||`.
pub(crate) fn inbound_cluster(port: u16) -> String {
    ClusterName::Inbound(port).to_string()
}

/// The name of a gateway's route table for plain HTTP, such as `http.8080`.
pub(crate) fn gateway_routes(bind: &str, port: u16) -> String {
    if bind.is_empty() { format!("http.{port}") } else { format!("http.{port}.{bind}") }
}

/// The name of a listener, such as `0.0.0.0_8080`.
pub(crate) fn listener(Listener { address, is_udp, .. }: &Listener) -> String {
    format!("{}_{}{}", address.ip(), address.port(), if *is_udp { UDP_LISTENER_SUFFIX } else { "" })
}

/// The name of a secret of the Gateway API, such as `default/shop`. The secret may be in another namespace than the
/// proxy.
pub(crate) fn secret(id: &Id) -> String {
    format!("{}/{}", id.namespace, id.name)
}

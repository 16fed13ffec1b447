//! The east-west gateways of this cluster, and the addresses at which peers reach them.
//!
//! - On a host, each gateway registers its own address.
//! - On Kubernetes, the gateways are the pods behind one Service of the chart. Its annotations have their settings, so
//!   adding the gateways restarts no server. They also forward the peering streams to the servers, so one load balancer
//!   is enough.

use std::net::{Ipv4Addr, SocketAddr};

use proto::federation::Gateway;
use resources::{
    Id, Kind, ROOT_NAMESPACE, Resource,
    kinds::{service::Service, workload_entry::WorkloadEntry},
};
use types::TrustDomain;

use super::{Host, Mesh, Snapshot};
use crate::proxy::Proxy;

/// The namespace of east-west gateways on hosts.
pub const GATEWAY_NAMESPACE: &str = ROOT_NAMESPACE;
/// The service account of all east-west gateways. On Kubernetes, their Service has this name, too.
pub const GATEWAY_SERVICE_ACCOUNT: &str = "east-west-gateway";
/// The name under which a gateway on a host registers its port.
pub const GATEWAY_PORT_NAME: &str = "east-west";

/// The namespace of the chart's gateways. The chart cannot own `istio-system`, and no proxy gets a certificate in
/// `meshstore-system`.
pub const POD_NAMESPACE: &str = "meshstore-east-west";
/// The port of the chart's gateways, and of their load balancer. Source: Istio.
pub const POD_PORT: u16 = 15_443;
/// The annotation with the advertised `HOST:PORT`s, separated by commas. If the chart sets none, the syncer takes the
/// load balancer's.
pub const ADDRESSES_ANNOTATION: &str = "meshstore.io/advertised-addresses";
/// The annotation with the chart's value `clusterName`.
pub const CLUSTER_NAME_ANNOTATION: &str = "meshstore.io/cluster-name";
/// The annotation with the servers' Service, as `NAMESPACE/NAME:PORT`.
pub const SERVERS_ANNOTATION: &str = "meshstore.io/servers";

/// What to do about a cluster without an address for its peers.
pub const NO_GATEWAY_HINT: &str = "on Kubernetes, install with eastWestGateway.enabled=true, and wait until the load balancer in the namespace \
    meshstore-east-west has an address; elsewhere, start 'meshstore proxy gateway --east-west'";

/// The name of the Service of the chart's gateways.
pub fn service_id() -> Id {
    Id::new(Kind::Service, POD_NAMESPACE, GATEWAY_SERVICE_ACCOUNT)
}

/// The Service of the chart's gateways, if they are installed.
pub fn service(snapshot: &Snapshot) -> Option<&Resource> {
    Some(&snapshot.get(&service_id())?.resource).filter(|service| service.is_from_kubernetes())
}

fn annotation<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    Some(service(snapshot)?.annotations.get(name)?.as_str()).filter(|value| !value.is_empty())
}

/// Where peers reach the chart's gateways, as `HOST:PORT`.
pub fn load_balancer_addresses(snapshot: &Snapshot) -> Vec<String> {
    let list = annotation(snapshot, ADDRESSES_ANNOTATION).unwrap_or_default();
    list.split_terminator(',').map(str::to_owned).collect()
}

/// The name that this cluster suggests to its peers. Its own instances have it in their clusterset names.
pub fn cluster_name(snapshot: &Snapshot, trust_domain: &TrustDomain) -> String {
    annotation(snapshot, CLUSTER_NAME_ANNOTATION)
        .map_or_else(|| default_cluster_name(trust_domain.as_str()), str::to_owned)
}

/// The first label of a trust domain, as a DNS label.
fn default_cluster_name(trust_domain: &str) -> String {
    trust_domain.split('.').next().unwrap_or_default().replace('_', "-")
}

/// The Service to which the chart's gateways forward the peering streams, and its address.
pub(crate) fn servers(mesh: &Mesh) -> Option<(&Host, SocketAddr)> {
    let (service, port) = annotation(&mesh.snapshot, SERVERS_ANNOTATION)?.split_once(':')?;
    let (namespace, name) = service.split_once('/')?;
    let host = mesh.registry.first(&mesh.snapshot.domain.fqdn(name, namespace))?;
    Some((host, SocketAddr::new(host.stored.spec::<Service>()?.cluster_ip.parse().ok()?, port.parse().ok()?)))
}

/// Where a proxy listens for peers. `None` unless it has the identity of an east-west gateway.
pub(crate) fn listen_address(proxy: &Proxy) -> Option<SocketAddr> {
    match (proxy.namespace.as_str(), proxy.service_account.as_str()) {
        (POD_NAMESPACE, GATEWAY_SERVICE_ACCOUNT) if proxy.pod.is_some() => {
            Some((Ipv4Addr::UNSPECIFIED, POD_PORT).into())
        }
        (GATEWAY_NAMESPACE, GATEWAY_SERVICE_ACCOUNT) => {
            let inbound = proxy.inbound.iter().find(|inbound| inbound.name == GATEWAY_PORT_NAME)?;
            Some((inbound.bind, inbound.port).into())
        }
        _ => None,
    }
}

/// The gateways that this cluster advertises: the chart's load balancer, and those that have registered.
pub fn advertised(snapshot: &Snapshot) -> Vec<Gateway> {
    let workloads =
        snapshot.all_in::<WorkloadEntry>(GATEWAY_NAMESPACE).filter_map(|stored| stored.spec::<WorkloadEntry>());
    let gateway = |workload: &WorkloadEntry| {
        let port = u16::try_from(*workload.ports.get(GATEWAY_PORT_NAME)?).ok()?;
        Some(Gateway { address: host_port(&workload.address, port), locality: locality(workload), unreachable: false })
    };
    let registered =
        workloads.filter(|workload| workload.service_account == GATEWAY_SERVICE_ACCOUNT).filter_map(gateway);
    let balanced =
        load_balancer_addresses(snapshot).into_iter().map(|address| Gateway { address, ..Gateway::default() });
    balanced.chain(registered).collect()
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// `REGION/ZONE/SUBZONE`, as peers get it.
pub(crate) fn locality(workload: &WorkloadEntry) -> String {
    workload.locality().0.join("/").trim_end_matches('/').to_owned()
}

//! Inbound traffic from federated clusters: east-west gateways, and the ports of exported workloads.
//!
//! - A gateway routes by the SNI `[SUBSET.]PORT.SERVICE.NAMESPACE.PEER.peer`, and cannot authenticate the client. So it
//!   forwards only to proxies that terminate mutual TLS, and never to another cluster.
//! - A gateway in a pod also forwards the SNI `servers.peer` to the control plane port.
//! - `INSTANCE.only.` or `INSTANCE.any.` in place of the subset names one workload: see [`Fallback`].
//! - An exported port has filter chains for each peer. They use that peer's trust bundle, and accept only its trust
//!   domain. All other chains trust our own roots alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::once,
};

use model::{ChainAction, FilterChain, Inspection, Listener, ListenerRole, MeshClients, Source, TlsMode};
use prost::Message;
use proto::{
    envoy::config::{
        cluster::v3::Cluster,
        endpoint::v3::{ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints},
    },
    federation::{ExportedInstance, ExportedPort, ExportedService, ExportedSubset},
};
use resources::{
    Id, Kind, Protocol,
    kinds::{
        peer_authentication::MutualTlsMode,
        service_export::ServiceExport,
        service_import::INSTANCES_MAX,
        workload_entry::{WorkloadEntry, is_internal_label},
    },
    selects,
};
use types::names::{PEER_SNI_SUFFIX, PEERING_SNI};

use crate::{
    confine::confine_host,
    encode::{
        clusters,
        endpoints::{
            self,
            remote::{Fallback, hostname, instance_id},
        },
        wire::{duration, ip_socket, socket},
    },
    mesh::{
        Host, MeshContext, Peer, Port, Snapshot,
        destination_rules::MergedRules,
        east_west_gateway::{self, locality},
        export_of,
    },
    proxy::Proxy,
    translate::source_of,
};

/// Short, because the callers of a gateway retry when it closes their connection to an unresponsive workload.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// A cluster that does not exist. It is also the server name of a gateway without exports: Envoy rejects a listener
/// without filter chains.
const PLACEHOLDER_NAME: &str = "nothing.invalid";
/// The most encoded bytes of the instances that are exported for one service. A peer's size limit for the whole service
/// leaves space for them as JSON.
const INSTANCES_BYTES_MAX: usize = 48 << 10;

/// The workloads of a subset behind one port of an exported service.
struct Target<'a> {
    host: &'a Host,
    port: &'a Port,
    /// The name of the subset. Empty for all workloads.
    subset: String,
    /// The workloads, each with the port of its proxy.
    workloads: Vec<(&'a WorkloadEntry, u16)>,
}

impl Target<'_> {
    fn server_name(&self, peer: &Peer) -> String {
        let id = self.host.stored.id();
        let dot = if self.subset.is_empty() { "" } else { "." };
        format!("{}{dot}{}.{}.{}.{}", self.subset, self.port.number, id.name, id.namespace, domain(peer))
    }

    fn cluster(&self) -> Cluster {
        self.cluster_of(&self.subset, &self.workloads)
    }

    fn cluster_of(&self, subset: &str, workloads: &[(&WorkloadEntry, u16)]) -> Cluster {
        let name = format!("exported|{}|{subset}|{}", self.port.number, self.host.name);
        let endpoints = workloads
            .iter()
            .map(|(workload, port)| endpoints::plain(socket(&*workload.address, *port), workload.weight));
        static_cluster(name, self.host, &self.subset, endpoints.collect())
    }
}

fn static_cluster(name: String, host: &Host, subset: &str, lb_endpoints: Vec<LbEndpoint>) -> Cluster {
    let endpoints = vec![LocalityLbEndpoints { lb_endpoints, ..Default::default() }];
    Cluster {
        load_assignment: Some(ClusterLoadAssignment { cluster_name: name.clone(), endpoints, ..Default::default() }),
        connect_timeout: Some(duration(CONNECT_TIMEOUT)),
        metadata: Some(clusters::service_metadata(&[host], subset)),
        ..clusters::tcp_passthrough(name)
    }
}

/// The suffix of all server names that the callers of `peer` use.
fn domain(peer: &Peer) -> String {
    format!("{}{PEER_SNI_SUFFIX}", peer.name())
}

fn exported_hosts(context: &MeshContext) -> impl Iterator<Item = (&Host, &ServiceExport)> {
    context.snapshot.all::<ServiceExport>().filter_map(|(stored, export)| {
        let host = context.registry.first(&stored.fqdn(&stored.id().name))?;
        (host.is_service() && !host.is_store() && host.external_name().is_none()).then_some((&**host, export))
    })
}

/// The workloads whose proxies terminate mutual TLS for a port, each with the port of its proxy.
fn with_mtls<'a>(context: &MeshContext, host: &'a Host, port: &Port) -> Vec<(&'a WorkloadEntry, u16)> {
    let policies = context.peer_authentications.of(host.namespace());
    let serving = host.serving_endpoints().into_iter().filter_map(|(_, workload)| Some((workload, port.at(workload)?)));
    serving
        .filter(|(workload, number)| {
            let mode = endpoints::mtls_mode(&context.snapshot.mesh_config, &policies, port, workload, *number);
            // Only workloads with a sidecar of this mesh count, because Istio's proxies do not trust the CAs of peers.
            workload.has_ip() && workload.has_sidecar() && mode != MutualTlsMode::Disable
        })
        .collect()
}

/// Whether a host has ready workloads, but none with the mutual TLS that peers need to call it.
pub(crate) fn lacks_mtls(context: &MeshContext, host: &Host) -> bool {
    host.has_ready_endpoint() && host.ports.iter().all(|port| with_mtls(context, host, port).is_empty())
}

fn targets<'a>(context: &MeshContext, host: &'a Host, port: &'a Port) -> Vec<Target<'a>> {
    let with_mtls = with_mtls(context, host, port);
    let mut rules = context.destination_rules.of(&host.name, host.namespace(), host.namespace());
    // The gateway passes TLS through, so only the quota of subsets matters.
    confine_host(context, host, &mut rules, host.namespace());
    let merged = MergedRules(&rules);
    let subsets = merged.subsets().into_iter().map(|subset| {
        let workloads = with_mtls.iter().filter(|(workload, _)| selects(&subset.labels, &workload.labels));
        Target { host, port, subset: subset.name.clone(), workloads: workloads.copied().collect() }
    });
    once(Target { host, port, subset: String::new(), workloads: with_mtls.clone() }).chain(subsets).collect()
}

/// The instances of a host. If there are too many, a sample that has every set of labels, so that no subset becomes
/// empty.
fn instances(context: &MeshContext, host: &Host) -> Vec<ExportedInstance> {
    let mut instances = BTreeMap::new();
    for port in &host.ports {
        for (workload, _) in with_mtls(context, host, port) {
            let instance = instances.entry(instance_id(workload)).or_insert_with_key(|id| ExportedInstance {
                id: id.clone(),
                labels: workload.labels.clone().into_iter().filter(|(name, _)| !is_internal_label(name)).collect(),
                locality: locality(workload),
                weight: workload.weight,
                ..ExportedInstance::default()
            });
            instance.ports.push(port.number.into());
        }
    }
    for (id, workload) in host.endpoints().into_iter().filter(|_| host.is_headless()) {
        instances.entry(instance_id(workload)).and_modify(|instance| instance.hostname = hostname(id, workload));
    }
    let mut size = 0;
    let fits = |instance: &ExportedInstance| {
        size += instance.encoded_len();
        size <= INSTANCES_BYTES_MAX
    };
    let mut instances: Vec<_> = instances.into_values().collect();
    let mut counts = BTreeMap::<_, usize>::new();
    instances.sort_by_cached_key(|instance| {
        *counts.entry(instance.labels.clone()).and_modify(|count| *count += 1).or_default()
    });
    instances.into_iter().take(INSTANCES_MAX).take_while(fits).collect()
}

/// The services that are exported to `peer`. They include no workload addresses.
pub fn exports(context: &MeshContext, peer: &Peer) -> Vec<ExportedService> {
    let subset = |target: Target<'_>| ExportedSubset {
        server_name: target.server_name(peer),
        endpoints: u32::try_from(target.workloads.len()).unwrap_or(u32::MAX),
        name: target.subset,
    };
    let service = |host: &Host| {
        let port = |port: &Port| ExportedPort {
            number: port.number.into(),
            name: port.name.clone(),
            protocol: protocol_name(port.protocol).to_owned(),
            subsets: targets(context, host, port).into_iter().map(subset).collect(),
        };
        let service_accounts: BTreeSet<_> =
            host.endpoints().into_iter().map(|(_, workload)| &workload.service_account).collect();
        ExportedService {
            namespace: host.namespace().to_owned(),
            name: host.stored.id().name.clone(),
            digest: String::new(),
            service_accounts: service_accounts.into_iter().filter(|name| !name.is_empty()).cloned().collect(),
            ports: host.ports.iter().map(port).collect(),
            instances: instances(context, host),
            headless: host.is_headless(),
            client_ip_affinity: host.has_client_ip_affinity(),
        }
    };
    exported_hosts(context).filter(|(_, export)| export.is_for(peer.name())).map(|(host, _)| service(host)).collect()
}

fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Http => "http",
        Protocol::Http2 => "http2",
        Protocol::Grpc => "grpc",
        Protocol::GrpcWeb => "grpc-web",
        Protocol::Tcp => "tcp",
        Protocol::Unknown => "",
    }
}

/// The listener and the clusters of `proxy`, if it is an east-west gateway.
pub(super) fn gateway(context: &MeshContext, proxy: &Proxy) -> Option<(Listener, Vec<Cluster>)> {
    let address = east_west_gateway::listen_address(proxy)?;
    let chain_of = |source: &Source, names, cluster: &str| {
        FilterChain::new(source.clone(), ChainAction::to_cluster(cluster)).for_names(names)
    };
    let peers = Peer::trusted(&context.snapshot);
    let mut chains = Vec::new();
    let mut clusters = Vec::new();
    if let Some((host, servers)) = proxy.pod.as_ref().and_then(|_| east_west_gateway::servers(context)) {
        chains.push(chain_of(&Source::default(), vec![PEERING_SNI.to_owned()], PEERING_SNI));
        let endpoint = endpoints::plain(ip_socket(servers.ip(), servers.port()), 1);
        clusters.push(static_cluster(PEERING_SNI.to_owned(), host, "", vec![endpoint]));
    }
    for (host, export) in exported_hosts(context) {
        let source = source_of(&Id { kind: Kind::ServiceExport, ..host.stored.id().clone() });
        let chain = |names, cluster: &str| chain_of(&source, names, cluster);
        for target in host.ports.iter().flat_map(|port| targets(context, host, port)) {
            // With chains for each peer, a new peer changes none, and Envoy keeps the connections of the others.
            let callers = peers.iter().filter(|peer| export.is_for(peer.name()));
            let names: Vec<_> = callers.map(|peer| target.server_name(peer)).collect();
            let cluster = target.cluster();
            chains.extend(names.iter().map(|name| chain(vec![name.clone()], &cluster.name)));
            if target.subset.is_empty() {
                for all in &names {
                    // These wildcard chains match the open connections to an instance that has deregistered, so those
                    // connections last while the instance drains.
                    chains.push(chain(vec![Fallback::AnyInstance.server_name("*", all)], &cluster.name));
                    chains.push(chain(vec![Fallback::None.server_name("*", all)], PLACEHOLDER_NAME));
                }
                let by_id: BTreeMap<_, _> =
                    target.workloads.iter().map(|entry| (instance_id(entry.0), *entry)).collect();
                for (id, workload) in by_id {
                    let single = target.cluster_of(&format!("{id}.instance"), &[workload]);
                    let both =
                        |all| [Fallback::AnyInstance, Fallback::None].map(|fallback| fallback.server_name(&id, all));
                    chains.extend(names.iter().map(|all| chain(both(all).into(), &single.name)));
                    clusters.push(single);
                }
            }
            clusters.push(cluster);
        }
    }
    if chains.is_empty() {
        chains.push(chain_of(&Source::default(), vec![PLACEHOLDER_NAME.to_owned()], PLACEHOLDER_NAME));
    }
    Some((Listener::by_server_name(Source::default(), address, ListenerRole::EastWest, chains), clusters))
}

/// Adds filter chains to an inbound listener for the peers that one of its `hosts` is exported to. Their callers pass
/// the same filters as our own.
pub(super) fn add_peer_chains<'a>(listener: &mut Listener, snapshot: &Snapshot, hosts: impl Iterator<Item = &'a Host>) {
    let exports: Vec<_> = hosts.filter_map(|host| export_of(snapshot, host)).collect();
    let mut peers = Peer::trusted(snapshot);
    peers.retain(|peer| exports.iter().any(|export| export.is_for(peer.name())));
    let own = &listener.chains;
    let chains: Vec<_> = peers.iter().flat_map(|peer| own.iter().filter_map(move |own| chain_for(peer, own))).collect();
    if !chains.is_empty() {
        listener.inspection.get_or_insert(Inspection::default());
    }
    listener.chains.extend(chains);
}

/// Closes the connections with a peer's name that have no chain of their peer. A gateway forwards them for any client,
/// so they must not reach the application as its own TLS.
pub(super) fn close_other_peer_names(listener: &mut Listener) {
    if listener.chains.iter().any(|chain| chain.tls.is_none() && chain.matches.is_tls == Some(true)) {
        let closed = FilterChain::new(Source::default(), ChainAction::to_cluster(PLACEHOLDER_NAME));
        listener.chains.push(closed.for_names(vec![format!("*{PEER_SNI_SUFFIX}")]));
    }
}

/// A copy of a chain for the callers of `peer`. `None` unless the chain terminates mutual TLS.
fn chain_for(peer: &Peer, own: &FilterChain) -> Option<FilterChain> {
    let mut chain = FilterChain { name: format!("{}-{}", own.name, domain(peer)), ..own.clone() };
    chain.tls.as_mut()?.mode = TlsMode::Mesh(MeshClients::Peer(peer.trust_domain().to_string()));
    chain.matches.server_names = vec![format!("*.{}", domain(peer))];
    Some(chain)
}

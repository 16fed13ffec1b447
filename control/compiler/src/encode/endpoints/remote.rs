//! The endpoints of a destination in other clusters: the instances behind the east-west gateways of peers.
//!
//! - The endpoint of an instance has the address of a gateway, and an SNI of its own. Envoy keeps one endpoint for each
//!   address, so its endpoints are the gateways themselves.
//! - They follow all local endpoints in priority: first the reachable ones, and among those the nearest.
//! - Only this cluster's own `ServiceExport` merges a Service's own host with the services of peers. A peer cannot
//!   cause that.
//! - The caller's TLS terminates at the peer's workload, which must present an identity of that peer and of the
//!   service's namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::once,
    net::SocketAddr,
};

use model::Feature;
use proto::envoy::config::{
    cluster::v3::cluster::TransportSocketMatch,
    core::v3::HealthStatus,
    endpoint::v3::{LbEndpoint, LocalityLbEndpoints},
};
use resources::{
    Id, Protocol, Resolution, is_dns_label,
    kinds::{
        health_check::HealthCheck,
        locality::Locality,
        peer_state::PeerGateway,
        service_import::{ImportedInstance, ImportedSubset, ServiceImport},
        workload_entry::WorkloadEntry,
    },
    selects,
};
use types::{
    names::{DISCOVERY_METADATA, PEER_KEY, SNI_KEY, TLS_MODE_KEY},
    pod::STATE_LABEL,
};

use super::{ClusterTarget, SIDECAR_TLS_MODE, SOCKET_MATCH};
use crate::{
    encode::{
        endpoints,
        tls::{self, MeshSecrets, SanPolicy},
        wire::{fields, ip_socket, metadata, string_value},
    },
    mesh::{Host, Peer, Snapshot, registered_name},
};

/// A peer's share of the traffic grows with its workloads and their weights, each up to this much.
const WEIGHT_MAX: u32 = 1000;
/// Divides a peer's share among its gateways.
const WEIGHT_SCALE: u32 = 32;

/// What one peer has for a destination.
struct RemoteService<'a> {
    peer: Peer,
    import: &'a ServiceImport,
    /// The peer's subset that serves the destination. With `by_instance`, it is the subset of all workloads.
    subset: &'a ImportedSubset,
    /// Whether the caller chooses the instance. Otherwise a gateway does, within the peer's subset of the same name.
    by_instance: bool,
}

/// An endpoint behind a gateway.
struct RemoteEndpoint<'a> {
    gateway: &'a PeerGateway,
    /// The instance that the caller names. `None` if the gateway chooses the instance.
    instance: Option<&'a ImportedInstance>,
    weight: u32,
}

/// The imported services that serve `host`.
pub(crate) fn imports<'a>(snapshot: &'a Snapshot, host: &'a Host) -> Vec<(Peer, &'a ServiceImport)> {
    let id = host.stored.id();
    if let Some((_, peer)) = ServiceImport::service_and_peer(id) {
        return Peer::named(snapshot, peer).zip(host.stored.spec()).into_iter().collect();
    }
    if !(host.is_service() || host.is_clusterset()) || host.resolution != Resolution::Static {
        return Vec::new();
    }
    let (export, imports) = snapshot.exports_of(id, &host.name);
    if host.is_service() && !export.is_some_and(|export| export.merge) {
        return Vec::new();
    }
    imports.into_iter().filter_map(|(peer, import)| Some((Peer::named(snapshot, peer)?, import))).collect()
}

/// The health check that makes calls fail fast, if their only endpoints are behind gateways that the control plane
/// cannot reach.
///
/// Without it, each call over a link that drops packets would wait for a timeout. The endpoints are not simply removed,
/// because the proxy may have a route that the control plane lacks, and the link may return while the control plane is
/// down.
pub(crate) fn partition_check(destination: &ClusterTarget<'_>) -> Option<HealthCheck> {
    let mut serving = serving(destination);
    serving.retain(|remote| !remote.endpoints(destination).is_empty());
    let is_cut_off = !serving.is_empty() && !serving.iter().any(|remote| remote.peer.has_reachable_gateway());
    (is_cut_off && !endpoints::has_healthy(&endpoints::local_assignment(destination).endpoints))
        .then(HealthCheck::default)
}

/// The peers that have the port of `destination`.
fn serving<'a>(destination: &ClusterTarget<'a>) -> Vec<RemoteService<'a>> {
    let remote = |(peer, import): (Peer, &'a ServiceImport)| {
        let by_instance = destination.caller.client.has(Feature::Instances);
        let subset =
            import.subset(destination.port.number, if by_instance { "" } else { destination.subset_name() })?;
        Some(RemoteService { peer, import, subset, by_instance })
    };
    imports(destination.snapshot, destination.host)
        .into_iter()
        .filter(|(peer, _)| peer.is_trusted())
        .filter_map(remote)
        .collect()
}

/// The TLS settings for each peer. They override the `tls` of a destination rule.
pub(crate) fn transports(destination: &ClusterTarget<'_>, protocol: Protocol) -> Vec<TransportSocketMatch> {
    let transport = |RemoteService { peer, import, subset, .. }| {
        let id_prefix = format!("spiffe://{}/ns/{}/sa/", peer.trust_domain(), destination.host.namespace());
        let identities: Vec<_> = import.service_accounts.iter().map(|name| format!("{id_prefix}{name}")).collect();
        let accept =
            if identities.is_empty() { SanPolicy::Prefixes(vec![id_prefix]) } else { SanPolicy::OneOf(identities) };
        let secrets = MeshSecrets {
            directory: destination.caller.secrets_dir.as_deref(),
            peer: Some(peer.trust_domain().as_str()),
        };
        TransportSocketMatch {
            name: format!("{PEER_KEY}-{}", peer.name()),
            r#match: Some(fields([(PEER_KEY, string_value(peer.name()))])),
            transport_socket: Some(tls::upstream(&accept, subset.server_name.clone(), protocol, secrets)),
        }
    };
    serving(destination).into_iter().map(transport).collect()
}

/// Adds the healthy workloads of peers, after the `local` endpoints.
pub(crate) fn add_endpoints(local: &mut Vec<LocalityLbEndpoints>, destination: &ClusterTarget<'_>) {
    let serving = serving(destination);
    if serving.is_empty() {
        return;
    }
    let setting = destination.policy.locality(destination.host, &destination.snapshot.mesh_config);
    // Envoy identifies an endpoint by its address. A peer must not displace a local workload by advertising its
    // address.
    let workloads = destination.host.endpoints().into_iter().map(|(_, workload)| workload);
    let mut taken: BTreeSet<_> = workloads
        .filter_map(|one| Some((SocketAddr::new(one.address.parse().ok()?, destination.port.at(one)?), None)))
        .collect();
    let has_alternative =
        endpoints::has_healthy(local) || serving.iter().any(|remote| remote.peer.has_reachable_gateway());
    let mut priorities = BTreeMap::<_, BTreeMap<Locality<'_>, Vec<LbEndpoint>>>::new();
    for remote in &serving {
        for endpoint in remote.endpoints(destination) {
            let RemoteEndpoint { gateway, instance, .. } = endpoint;
            let hostname = instance
                .map(|instance| instance.hostname.as_str())
                .filter(|name| !name.is_empty() && destination.names_instances());
            let fallback =
                if destination.subset.is_some() || hostname.is_some() { Fallback::None } else { Fallback::AnyInstance };
            let server_name = instance.map(|instance| fallback.server_name(&instance.id, &remote.subset.server_name));
            let Ok(address) = gateway.address.parse() else { continue };
            if !taken.insert((address, server_name.clone())) {
                continue;
            }
            let locality =
                instance.map(|instance| &instance.locality).filter(|own| !own.is_empty()).unwrap_or(&gateway.locality);
            let distance = setting.as_ref().map(|setting| {
                let labels = instance.map_or_default(|instance| instance.labels.clone());
                let workload = WorkloadEntry { locality: locality.clone(), labels, ..WorkloadEntry::default() };
                setting.distance(&destination.caller.labels, &workload)
            });
            let localities = priorities.entry((gateway.unreachable, distance)).or_default();
            let mut compiled = endpoint_of(&remote.peer, address, server_name.as_deref(), endpoint.weight);
            if let Some(instance) = instance {
                let workload = WorkloadEntry { labels: instance.labels.clone(), ..WorkloadEntry::default() };
                let (name, labels) = endpoints::telemetry_metadata("", destination.host.namespace(), &workload);
                compiled.metadata.get_or_insert_default().filter_metadata.insert(name.to_owned(), labels);
            }
            if let Some(hostname) = hostname {
                endpoints::set_hostname(&mut compiled, hostname, remote.peer.name());
                // The application chooses among the instances that DNS returns, and ignores priorities. So an instance
                // behind an unreachable gateway is marked unhealthy, if there is an alternative.
                if gateway.unreachable && has_alternative {
                    compiled.set_health_status(HealthStatus::Unhealthy);
                }
            }
            localities.entry(Locality::parse(locality)).or_default().push(compiled);
        }
    }
    // Locality settings apply only if the caller chooses the instances. The localities of gateways say nothing about
    // the workloads behind them.
    let setting = setting.as_ref().filter(|_| serving.iter().all(|remote| remote.by_instance));
    let shares = setting.and_then(|setting| setting.weights(&destination.caller.labels));
    // `distribute` weights that name only local zones must not rule out failover.
    let shares = shares.filter(|shares| {
        let mut localities = priorities.values().flat_map(BTreeMap::keys);
        localities.any(|locality| shares.iter().any(|(pattern, percent)| *percent > 0 && locality.is_in(pattern)))
    });
    endpoints::add_priorities(local, priorities.into_values(), shares);
}

impl RemoteService<'_> {
    fn endpoints(&self, destination: &ClusterTarget<'_>) -> Vec<RemoteEndpoint<'_>> {
        let gateways = self.peer.gateways();
        if !self.by_instance {
            let whole = |gateway| RemoteEndpoint {
                gateway,
                instance: None,
                weight: share(self.subset.endpoints, gateways.len()),
            };
            return gateways.iter().filter(|_| self.subset.endpoints > 0).map(whole).collect();
        }
        let serves = |instance: &&ImportedInstance| {
            instance.ports.contains(&destination.port.number.into())
                && destination.subset.is_none_or(|subset| selects(&subset.labels, &instance.labels))
        };
        through_gateways(self.import.instances.iter().filter(serves), gateways)
    }
}

/// A weight, divided `among` gateways.
fn share(weight: u32, among: usize) -> u32 {
    weight.min(WEIGHT_MAX) * WEIGHT_SCALE / u32::try_from(among).unwrap_or(u32::MAX)
}

/// Assigns each instance to the nearest reachable gateway.
///
/// An instance is one endpoint, or retries, outlier detection and hash rings would take it for several. By rendezvous
/// hashing it keeps its gateway, and with that its state, when other instances are added or removed.
fn through_gateways<'a>(
    instances: impl Iterator<Item = &'a ImportedInstance>,
    gateways: &'a [PeerGateway],
) -> Vec<RemoteEndpoint<'a>> {
    let ranked = |instance: &ImportedInstance| {
        let seed = xds::xxhash(0, instance.id.as_bytes());
        let mut ranked: Vec<_> = gateways.iter().collect();
        ranked.sort_by_cached_key(|gateway| {
            let hash = xds::xxhash(seed, gateway.address.as_bytes());
            (gateway.unreachable, gateway.locality != instance.locality, hash)
        });
        ranked
    };
    let through = |instance: &'a ImportedInstance, gateway, among| RemoteEndpoint {
        gateway,
        instance: Some(instance),
        weight: share(instance.weight.max(1), among),
    };
    let mut endpoints: Vec<_> =
        instances.filter_map(|instance| Some(through(instance, *ranked(instance).first()?, 1))).collect();
    // A retry must be able to avoid a failed gateway, even at the price of one instance's traffic crossing zones. So if
    // all instances use the same gateway, the instance with the lowest ID moves to another. A sole instance uses two
    // gateways.
    let has_one_gateway = endpoints.windows(2).all(|pair| pair[0].gateway.address == pair[1].gateway.address);
    let lowest = endpoints.iter().enumerate().filter_map(|(at, one)| Some((at, one.instance?)));
    if let Some((at, instance)) = lowest.min_by_key(|(_, instance)| &instance.id).filter(|_| has_one_gateway)
        && let Some(second) = ranked(instance).get(1).copied().filter(|gateway| !gateway.unreachable)
    {
        if let [sole] = &endpoints[..] {
            return vec![through(instance, sole.gateway, 2), through(instance, second, 2)];
        }
        endpoints[at].gateway = second;
    }
    endpoints
}

fn endpoint_of(peer: &Peer, gateway: SocketAddr, server_name: Option<&str>, weight: u32) -> LbEndpoint {
    // When a peer is removed, its TLS settings are removed before its endpoints. With `tlsMode`, nothing leaves in
    // plaintext meanwhile.
    let transport =
        (SOCKET_MATCH, fields([(PEER_KEY, string_value(peer.name())), (TLS_MODE_KEY, string_value(SIDECAR_TLS_MODE))]));
    let instance = server_name.map(|name| (DISCOVERY_METADATA, fields([(SNI_KEY, string_value(name))])));
    let plain = endpoints::plain(ip_socket(gateway.ip(), gateway.port()), weight);
    LbEndpoint { metadata: Some(metadata([transport].into_iter().chain(instance))), ..plain }
}

/// What a gateway does if the instance that a caller names no longer exists. A network partition delays the caller's
/// endpoint updates.
#[derive(Clone, Copy)]
pub(crate) enum Fallback {
    /// The gateway chooses another instance.
    AnyInstance,
    /// The gateway closes the connection. Another instance might not be in the caller's subset, or might not have the
    /// name that the caller has used.
    None,
}

impl Fallback {
    /// The SNI of an instance. `all` is the SNI for all workloads of the instance's port.
    pub(crate) fn server_name(self, instance: &str, all: &str) -> String {
        let label = match self {
            Self::AnyInstance => "any",
            Self::None => "only",
        };
        format!("{instance}.{label}.{all}")
    }
}

/// The ID by which peers name an instance. It is equal on all members, and stays the same while the workload keeps its
/// address, ports and labels.
pub(crate) fn instance_id(workload: &WorkloadEntry) -> String {
    let WorkloadEntry { address, ports, labels, .. } = workload;
    let ports = ports.iter().map(|(name, port)| format!("{name}:{port}"));
    let labels = labels.iter().filter(|(name, _)| *name != STATE_LABEL).map(|(name, value)| format!("{name}={value}"));
    let fields = once(address.clone()).chain(ports).chain(labels);
    format!("i{:016x}", fields.fold(0, |hash, field| xds::xxhash(hash, field.as_bytes())))
}

/// The first label of a workload's DNS name. As in Kubernetes, it is generated if the workload's own name is no DNS
/// label.
pub(crate) fn hostname(id: Option<&Id>, workload: &WorkloadEntry) -> String {
    let own = id.map(|id| registered_name(id, workload)).filter(|name| is_dns_label(name));
    own.map_or_else(|| instance_id(workload), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The instance, gateway and weight of each endpoint. All instances are in the zone of the first gateway.
    fn assigned(ids: &[&str]) -> Vec<(String, String, u32)> {
        let gateway = |zone: &str| PeerGateway { address: zone.into(), locality: zone.into(), ..Default::default() };
        let instance = |id: &&str| ImportedInstance { id: (*id).into(), locality: "near".into(), ..Default::default() };
        let instances: Vec<_> = ids.iter().map(instance).collect();
        let gateways = ["near", "far"].map(gateway);
        let row = |one: RemoteEndpoint<'_>| {
            (one.instance.expect("chosen").id.clone(), one.gateway.address.clone(), one.weight)
        };
        through_gateways(instances.iter(), &gateways).into_iter().map(row).collect()
    }

    #[test]
    fn a_sole_instance_uses_two_gateways_and_keeps_its_weight() {
        let half = |gateway: &str| ("a".to_owned(), gateway.to_owned(), WEIGHT_SCALE / 2);
        assert_eq!(assigned(&["a"]), [half("near"), half("far")]);
    }

    #[test]
    fn the_same_instance_uses_the_second_gateway_while_others_are_added_and_removed() {
        for ids in [&["a", "b"][..], &["b", "a", "c"], &["a", "c", "d"]] {
            let far: Vec<_> = assigned(ids).into_iter().filter(|(_, gateway, _)| gateway == "far").collect();
            assert_eq!(far, [("a".to_owned(), "far".to_owned(), WEIGHT_SCALE)], "{ids:?}");
        }
    }
}

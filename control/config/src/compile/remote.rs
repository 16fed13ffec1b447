//! The endpoints of a destination in other clusters: the east-west gateways of peers.
//!
//! - They follow all local endpoints in priority: first the reachable ones, and among those the nearest.
//! - Only this cluster's own `ServiceExport` merges a service with those of peers. A peer cannot cause that.
//! - The caller's TLS terminates at the peer's workload, which must prove an identity of that peer and of the service's
//!   namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use proto::envoy::config::{
    cluster::v3::cluster::TransportSocketMatch,
    core::v3::Locality as WireLocality,
    endpoint::v3::{LbEndpoint, LocalityLbEndpoints},
};
use resources::{
    Id, Kind, Protocol, Resolution,
    kinds::{
        destination_rule::Locality,
        service_export::ServiceExport,
        service_import::{ImportedSubset, ServiceImport},
        workload_entry::WorkloadEntry,
    },
};
use types::names::{PEER_KEY, TLS_MODE_KEY};

use super::{
    cluster::Destination,
    endpoint::{self, SOCKET_MATCH, TLS_MODE},
    tls::{self, SanPolicy},
    wire::{fields, ip_socket, metadata, number, text},
};
use crate::mesh::{Host, Peer, Snapshot};

/// A peer's share of the traffic grows with its workloads, up to this many.
const WEIGHT_MAX: u32 = 1000;
/// Divides a peer's share among its gateways.
const WEIGHT_SCALE: u32 = 32;

/// The imported services that serve `host`.
pub(crate) fn imports<'a>(snapshot: &'a Snapshot, host: &'a Host) -> Vec<(Peer, &'a ServiceImport)> {
    let id = host.stored.id();
    if let Some((_, peer)) = ServiceImport::service_and_peer(id) {
        return Peer::named(snapshot, peer).zip(host.stored.spec()).into_iter().collect();
    }
    if !host.is_service() || host.resolution != Resolution::Static {
        return Vec::new();
    }
    let export = snapshot.get_for_merge(&Id { kind: Kind::ServiceExport, ..id.clone() });
    let Some(export) = export.and_then(|stored| stored.spec::<ServiceExport>()).filter(|export| export.merge) else {
        return Vec::new();
    };
    let merged = |peer: Peer| {
        let import = snapshot.get_for_merge(&ServiceImport::id(&id.namespace, &id.name, peer.name()))?.spec()?;
        export.is_for(peer.name()).then_some((peer, import))
    };
    Peer::all(snapshot).into_iter().filter_map(merged).collect()
}

/// Those that have the port and the subset of `destination`.
fn serving<'a>(destination: &Destination<'a>) -> Vec<(Peer, &'a ServiceImport, &'a ImportedSubset)> {
    let port = destination.port.number;
    let subset = destination.subset_name();
    let all = imports(destination.snapshot, destination.host).into_iter();
    all.filter_map(|(peer, import)| Some((peer, import, import.subset(port, subset)?))).collect()
}

/// The TLS settings for each peer. They override the `tls` of a destination rule.
pub(super) fn transports(destination: &Destination<'_>, protocol: Protocol) -> Vec<TransportSocketMatch> {
    let transport = |(peer, import, subset): (Peer, &ServiceImport, &ImportedSubset)| {
        let accounts = format!("spiffe://{}/ns/{}/sa/", peer.trust_domain(), destination.host.namespace());
        let identities: Vec<_> = import.service_accounts.iter().map(|account| format!("{accounts}{account}")).collect();
        let accept = if identities.is_empty() { SanPolicy::Prefix(accounts) } else { SanPolicy::OneOf(identities) };
        TransportSocketMatch {
            name: format!("{PEER_KEY}-{}", peer.name()),
            r#match: Some(fields([(PEER_KEY, text(peer.name()))])),
            transport_socket: Some(tls::with_roots_of(
                &peer,
                tls::upstream(&accept, subset.server_name.clone(), protocol),
            )),
        }
    };
    serving(destination).into_iter().map(transport).collect()
}

/// Adds the gateways of the peers that have healthy workloads, after the `local` endpoints.
pub(super) fn add_endpoints(local: &mut Vec<LocalityLbEndpoints>, destination: &Destination<'_>) {
    let serving = serving(destination);
    if serving.is_empty() {
        return;
    }
    let setting = destination.policy.locality(&destination.snapshot.settings);
    // A proxy knows an endpoint by its address. A peer must not displace a local workload by advertising its address.
    let workloads = destination.host.endpoints().into_iter().map(|(_, workload)| workload);
    let mut taken: BTreeSet<_> = workloads
        .filter_map(|one| Some(SocketAddr::new(one.address.parse().ok()?, destination.port.at(one)?)))
        .collect();
    let mut priorities = BTreeMap::<_, BTreeMap<Locality<'_>, Vec<LbEndpoint>>>::new();
    for (peer, _, subset) in serving.iter().filter(|(_, _, subset)| subset.endpoints > 0) {
        for gateway in peer.gateways() {
            let Some(address) = gateway.address.parse().ok().filter(|address| taken.insert(*address)) else { continue };
            let as_workload = WorkloadEntry { locality: gateway.locality.clone(), ..WorkloadEntry::default() };
            let distance = setting.as_ref().map(|setting| setting.distance(&destination.caller.labels, &as_workload));
            let localities = priorities.entry((gateway.unreachable, distance)).or_default();
            localities.entry(Locality::parse(&gateway.locality)).or_default().push(endpoint_of(peer, address, subset));
        }
    }
    let first = local.last().map_or(0, |last| last.priority + 1);
    for (priority, localities) in (first..).zip(priorities.into_values()) {
        local.extend(localities.into_iter().map(|(locality, endpoints)| group(priority, locality, endpoints)));
    }
}

fn endpoint_of(peer: &Peer, address: SocketAddr, subset: &ImportedSubset) -> LbEndpoint {
    let gateways = u32::try_from(peer.gateways().len()).unwrap_or(u32::MAX);
    // When a peer is removed, its TLS settings are removed before its endpoints. With `tlsMode`, nothing leaves in
    // plaintext meanwhile.
    let labels = fields([(PEER_KEY, text(peer.name())), (TLS_MODE_KEY, text(TLS_MODE))]);
    let weight = subset.endpoints.min(WEIGHT_MAX) * WEIGHT_SCALE / gateways;
    let plain = endpoint::plain(ip_socket(address.ip(), address.port()), weight);
    LbEndpoint { metadata: Some(metadata([(SOCKET_MATCH, labels)])), ..plain }
}

fn group(priority: u32, locality: Locality<'_>, lb_endpoints: Vec<LbEndpoint>) -> LocalityLbEndpoints {
    let [region, zone, sub_zone] = locality.0.map(str::to_owned);
    let weights = lb_endpoints.iter().filter_map(|endpoint| endpoint.load_balancing_weight);
    LocalityLbEndpoints {
        load_balancing_weight: number(weights.map(|weight| weight.value).sum()),
        locality: Some(WireLocality { region, zone, sub_zone }),
        lb_endpoints,
        priority,
        ..Default::default()
    }
}

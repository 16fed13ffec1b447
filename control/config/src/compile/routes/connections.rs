//! Where the `tls` and `tcp` entries of a virtual service send the connections of a sidecar.

use resources::{
    Subnet, covers,
    kinds::virtual_service::{L4Match, TlsMatch, VirtualService},
    selects,
};

use super::{Context, WeightedClusters, is_for_gateway, weighted_clusters};

/// Some of the connections to a port of a host, and where they go.
pub(crate) struct ConnectionRoute {
    pub(crate) called: Called,
    pub(crate) clusters: WeightedClusters,
}

/// What a client has called, of all names and addresses of a host.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Called {
    Any,
    /// A name or a wildcard that the host's own wildcard covers.
    Name(String),
    /// A part of one of the host's ranges.
    Subnet(Subnet),
}

/// The part of a host with these addresses that is in `subnets`. No subnets mean all.
fn within(subnets: &[String], addresses: &[Subnet]) -> Vec<Called> {
    let subnets: Vec<Subnet> = subnets.iter().filter_map(|text| text.parse().ok()).collect();
    let is_within = |address: &Subnet| subnets.iter().any(|subnet| subnet.contains(*address));
    if subnets.is_empty() || !addresses.is_empty() && addresses.iter().all(is_within) {
        return vec![Called::Any];
    }
    subnets.into_iter().map(Called::Subnet).collect()
}

/// The routes of connections to `host`, which has these addresses. The first that matches wins.
pub(crate) fn connection_routes(
    service: &VirtualService,
    host: &str,
    addresses: &[Subnet],
    context: Context<'_>,
) -> Vec<ConnectionRoute> {
    let mut found = Vec::new();
    for entry in &service.tls {
        let matches = entry.r#match.iter().filter(|matched| tls_match_applies(matched, context));
        let called = matches.flat_map(|matched| called_by_name(matched, host, addresses, context));
        found.extend(called.map(|called| (called, &entry.route)));
    }
    for entry in &service.tcp {
        let matches = entry.r#match.iter().filter(|matched| tcp_match_applies(matched, context));
        let called = matches.flat_map(|matched| within(&matched.destination_subnets, addresses));
        found
            .extend(called.chain(entry.r#match.is_empty().then_some(Called::Any)).map(|called| (called, &entry.route)));
    }
    if let Some(last) = found.iter().position(|(called, _)| *called == Called::Any) {
        found.truncate(last + 1);
    }
    found
        .into_iter()
        .map(|(called, route)| ConnectionRoute { called, clusters: weighted_clusters(route, context) })
        .collect()
}

/// Whether the conditions hold that are known in advance: gateway, port and client.
pub(super) fn tcp_match_applies(matched: &L4Match, context: Context<'_>) -> bool {
    (matched.port == 0 || matched.port == u32::from(context.port))
        && is_for_gateway(&matched.gateways, context)
        && (matched.source_namespace.is_empty() || matched.source_namespace == context.namespace)
        && selects(&matched.source_labels, context.labels)
}

/// As [`tcp_match_applies`], for a TLS match.
pub(super) fn tls_match_applies(matched: &TlsMatch, context: Context<'_>) -> bool {
    let TlsMatch { destination_subnets, port, source_labels, source_namespace, gateways, .. } = matched.clone();
    tcp_match_applies(&L4Match { destination_subnets, port, source_labels, source_namespace, gateways }, context)
}

/// The host that a client calls is taken as its SNI.
pub(super) fn called_by_name(
    matched: &TlsMatch,
    host: &str,
    addresses: &[Subnet],
    context: Context<'_>,
) -> Vec<Called> {
    let subnets = within(&matched.destination_subnets, addresses);
    let names =
        matched.sni_hosts.iter().map(|name| context.snapshot.domain.full_name(name, &context.service.namespace));
    if names.clone().any(|name| covers(&name, host)) {
        return subnets;
    }
    names.filter(|name| subnets.contains(&Called::Any) && covers(host, name)).map(Called::Name).collect()
}

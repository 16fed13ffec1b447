//! Where the `tls` and `tcp` routes of a virtual service send the connections of a sidecar.

use resources::{
    Subnet, covers,
    kinds::virtual_service::{L4Match, TlsMatch, VirtualService},
    selects,
};

use super::{RouteContext, WeightedClusters, is_for_gateway, weighted_clusters};

/// Some of the connections to a port of a host, and where they go.
pub(crate) struct ConnectionRoute {
    pub(crate) matcher: ConnectionMatch,
    pub(crate) clusters: WeightedClusters,
}

/// Which of a host's names and addresses a connection must target.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConnectionMatch {
    Any,
    /// A name or a wildcard that the host's own wildcard covers.
    Name(String),
    /// A subnet of one of the host's CIDR ranges.
    Subnet(Subnet),
}

/// The part of a host with these addresses that is in `subnets`. No subnets mean all.
fn within(subnets: &[String], addresses: &[Subnet]) -> Vec<ConnectionMatch> {
    let subnets: Vec<Subnet> = subnets.iter().filter_map(|text| text.parse().ok()).collect();
    let is_within = |address: &Subnet| subnets.iter().any(|subnet| subnet.contains(*address));
    if subnets.is_empty() || !addresses.is_empty() && addresses.iter().all(is_within) {
        return vec![ConnectionMatch::Any];
    }
    subnets.into_iter().map(ConnectionMatch::Subnet).collect()
}

/// The routes of connections to `host`, which has these addresses. The first that matches wins.
pub(crate) fn connection_routes(
    service: &VirtualService,
    host: &str,
    addresses: &[Subnet],
    context: RouteContext<'_>,
) -> Vec<ConnectionRoute> {
    let mut found = Vec::new();
    for route in &service.tls {
        let applying = route.r#match.iter().filter(|matched| tls_match_applies(matched, context));
        let matchers = applying.flat_map(|matched| sni_matches(matched, host, addresses, context));
        found.extend(matchers.map(|matcher| (matcher, &route.route)));
    }
    for route in &service.tcp {
        let applying = route.r#match.iter().filter(|matched| tcp_match_applies(matched, context));
        let matchers = applying.flat_map(|matched| within(&matched.destination_subnets, addresses));
        found.extend(
            matchers
                .chain(route.r#match.is_empty().then_some(ConnectionMatch::Any))
                .map(|matcher| (matcher, &route.route)),
        );
    }
    if let Some(last) = found.iter().position(|(matcher, _)| *matcher == ConnectionMatch::Any) {
        found.truncate(last + 1);
    }
    found
        .into_iter()
        .map(|(matcher, route)| ConnectionRoute { matcher, clusters: weighted_clusters(route, context) })
        .collect()
}

/// Whether the conditions hold that are known in advance: gateway, port and client.
pub(super) fn tcp_match_applies(matched: &L4Match, context: RouteContext<'_>) -> bool {
    (matched.port == 0 || matched.port == u32::from(context.port))
        && is_for_gateway(&matched.gateways, context)
        && (matched.source_namespace.is_empty() || matched.source_namespace == context.namespace)
        && selects(&matched.source_labels, context.labels)
}

/// As [`tcp_match_applies`], for a TLS match.
pub(super) fn tls_match_applies(matched: &TlsMatch, context: RouteContext<'_>) -> bool {
    let TlsMatch { destination_subnets, port, source_labels, source_namespace, gateways, .. } = matched.clone();
    tcp_match_applies(&L4Match { destination_subnets, port, source_labels, source_namespace, gateways }, context)
}

/// The host that a client calls is taken as its SNI.
pub(super) fn sni_matches(
    matched: &TlsMatch,
    host: &str,
    addresses: &[Subnet],
    context: RouteContext<'_>,
) -> Vec<ConnectionMatch> {
    let subnets = within(&matched.destination_subnets, addresses);
    let names = matched.sni_hosts.iter().map(|name| context.snapshot.domain.fqdn(name, &context.service.namespace));
    if names.clone().any(|name| covers(&name, host)) {
        return subnets;
    }
    names
        .filter(|name| subnets.contains(&ConnectionMatch::Any) && covers(host, name))
        .map(ConnectionMatch::Name)
        .collect()
}

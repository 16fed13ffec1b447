//! Where the `tls` and `tcp` entries of a virtual service send the connections of a sidecar.

use super::{
    Context, L4Match, TlsMatch, VirtualService, WeightedClusters,
    routes::{is_for_gateway, weighted_clusters},
};
use crate::mesh::{Subnet, covers, full_name, selects};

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

impl VirtualService {
    /// The routes of connections to `host`, which has these addresses. The first that fits counts.
    pub(crate) fn connection_routes(
        &self,
        host: &str,
        addresses: &[Subnet],
        context: Context<'_>,
    ) -> Vec<ConnectionRoute> {
        let mut found = Vec::new();
        for entry in &self.tls {
            let matches = entry.r#match.iter().filter(|matched| matched.applies(context));
            let called = matches.flat_map(|matched| matched.called(host, addresses, &context.service.namespace));
            found.extend(called.map(|called| (called, &entry.route)));
        }
        for entry in &self.tcp {
            let matches = entry.r#match.iter().filter(|matched| matched.applies(context));
            let called = matches.flat_map(|matched| within(&matched.destination_subnets, addresses));
            found.extend(
                called.chain(entry.r#match.is_empty().then_some(Called::Any)).map(|called| (called, &entry.route)),
            );
        }
        if let Some(last) = found.iter().position(|(called, _)| *called == Called::Any) {
            found.truncate(last + 1);
        }
        found
            .into_iter()
            .map(|(called, route)| ConnectionRoute { called, clusters: weighted_clusters(route, context) })
            .collect()
    }

    /// The ports that its `tls` and `tcp` entries name.
    pub(crate) fn connection_ports(&self) -> impl Iterator<Item = u16> {
        let tls = self.tls.iter().flat_map(|entry| &entry.r#match).map(|matched| matched.port);
        let tcp = self.tcp.iter().flat_map(|entry| &entry.r#match).map(|matched| matched.port);
        tls.chain(tcp).filter_map(|port| u16::try_from(port).ok()).filter(|port| *port != 0)
    }
}

impl L4Match {
    /// Whether the conditions hold that are known in advance: gateway, port and client.
    pub(super) fn applies(&self, context: Context<'_>) -> bool {
        (self.port == 0 || self.port == u32::from(context.port))
            && is_for_gateway(&self.gateways, context)
            && (self.source_namespace.is_empty() || self.source_namespace == context.namespace)
            && selects(&self.source_labels, context.labels)
    }
}

impl TlsMatch {
    /// See [`L4Match::applies`].
    pub(super) fn applies(&self, context: Context<'_>) -> bool {
        let Self { destination_subnets, port, source_labels, source_namespace, gateways, .. } = self.clone();
        L4Match { destination_subnets, port, source_labels, source_namespace, gateways }.applies(context)
    }

    /// The name that a client calls stands for its TLS server name.
    fn called(&self, host: &str, addresses: &[Subnet], namespace: &str) -> Vec<Called> {
        let subnets = within(&self.destination_subnets, addresses);
        let names = self.sni_hosts.iter().map(|name| full_name(name, namespace));
        if names.clone().any(|name| covers(&name, host)) {
            return subnets;
        }
        names.filter(|name| subnets.contains(&Called::Any) && covers(host, name)).map(Called::Name).collect()
    }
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

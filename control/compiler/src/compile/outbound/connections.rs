//! Where the `tls` and `tcp` routes of a virtual service send the connections of a sidecar.

use model::{Backend, TcpMatch};
use resources::{MESH, Subnet, covers};

use super::Router;
use crate::mesh::virtual_services::BoundVirtualService;

/// Some of the connections to a port of a host, and where they go.
pub(super) struct ConnectionRoute {
    pub(super) matcher: ConnectionMatch,
    pub(super) backends: Vec<Backend>,
}

/// Which of a host's names and addresses a connection must target.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConnectionMatch {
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

impl<'a> Router<'a> {
    /// The routes of connections to a port of `host`, which has these addresses. The first that matches wins.
    pub(super) fn connection_routes(
        &self,
        service: &BoundVirtualService<'a>,
        host: &str,
        addresses: &[Subnet],
        port: u16,
    ) -> Vec<ConnectionRoute> {
        let mut found = Vec::new();
        for route in self.pipeline().tcp_routes(service, [host.to_owned()].into(), MESH, port) {
            for matcher in route.matches.iter().flat_map(|matched| matchers(matched, service, host, addresses)) {
                let is_last = matcher == ConnectionMatch::Any;
                found.push(ConnectionRoute { matcher, backends: route.backends.clone() });
                if is_last {
                    return found;
                }
            }
        }
        found
    }
}

/// The host that a client calls is taken as its SNI.
fn matchers(
    matched: &TcpMatch,
    service: &BoundVirtualService<'_>,
    host: &str,
    addresses: &[Subnet],
) -> Vec<ConnectionMatch> {
    let subnets = within(&matched.subnets, addresses);
    let names = matched.server_names.iter().map(|name| service.stored.fqdn(name));
    if matched.server_names.is_empty() || names.clone().any(|name| covers(&name, host)) {
        return subnets;
    }
    names
        .filter(|name| subnets.contains(&ConnectionMatch::Any) && covers(host, name))
        .map(ConnectionMatch::Name)
        .collect()
}

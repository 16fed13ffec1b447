//! The UDP listeners of a Gateway. The oldest route of a listener gets all of its datagrams.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use model::Backend;
use proto::envoy::config::{cluster::v3::Cluster, listener::v3::Listener};
use resources::Protocol;

use super::{Gateways, gateway_api};
use crate::{
    confine::Confinement,
    encode::{filters::authorization::Authorization, listeners, routes::encode_tcp, udp},
    mesh::gateway_api::Resolver,
};

impl Gateways<'_> {
    /// The UDP listeners, and the clusters of their backends.
    pub(in crate::compile) fn udp(self, authorization: &Authorization) -> (Vec<Listener>, Vec<Cluster>) {
        let resolver = Resolver::of(self.compiled);
        let mut all = Vec::new();
        let mut clusters = BTreeMap::new();
        for (bind, listener) in gateway_api::of(self).into_iter().filter(|(_, one)| one.spec.is_udp()) {
            let mut attached = resolver.routes_of_listener(listener.owner, listener.spec).into_iter();
            let oldest = attached.find_map(|route| gateway_api::translate(resolver, route, &listener).tcp.pop());
            let backends = oldest.map(|route| route.backends).unwrap_or_default();
            let backends = Confinement::of(self.compiled, self.proxy).tcp(&[], backends);
            for destination in backends.iter().filter_map(Backend::destination) {
                let cluster = udp::cluster(destination, self.compiled, self.proxy);
                clusters.extend(cluster.map(|cluster| (cluster.name.clone(), cluster)));
            }
            let address = bind.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            let mut filters = authorization.tcp(&[listener.port], Protocol::Tcp);
            filters.push(listeners::tcp(&format!("gateway_{address}_{}_udp", listener.port), encode_tcp(&backends)));
            all.push(udp::listener(address, listener.port, filters));
        }
        (all, clusters.into_values().collect())
    }
}

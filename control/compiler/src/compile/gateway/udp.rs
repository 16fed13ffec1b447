//! The UDP listeners of a Gateway. The oldest route of a listener gets all of its datagrams.
//!
//! A UDP listener has the filter chain of a TCP listener. So policies, rate limits and access logs apply to its
//! sessions without any code of their own.

use model::{ChainAction, FilterChain, Hosts, Listener, ListenerRole};

use super::{Gateways, address, gateway_api};
use crate::mesh::gateway_api::Resolver;

impl Gateways<'_> {
    pub(in crate::compile) fn udp_listeners(self) -> Vec<Listener> {
        let resolver = Resolver::of(self.compiled);
        let mut all = Vec::new();
        for (bind, listener) in gateway_api::of(self).into_iter().filter(|(_, one)| one.spec.is_udp()) {
            let source = gateway_api::source_of_listener(&listener);
            let mut attached = resolver.routes_of_listener(listener.owner, listener.spec).into_iter();
            let oldest = attached.find_map(|route| gateway_api::translate(resolver, route, &listener).tcp.pop());
            let (of_route, backends) =
                oldest.map_or((source.clone(), Vec::new()), |route| (route.source, route.backends));
            let chain = FilterChain::new(of_route, ChainAction::Forward { hosts: Hosts::default(), backends });
            let tcp = Listener::new(source, address(bind, listener.port), ListenerRole::Gateway, vec![chain]);
            all.push(Listener { is_udp: true, ..tcp });
        }
        all
    }
}

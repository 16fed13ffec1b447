//! A TLS port of a built-in gateway, as one resource with its filters and one for each server name.
//!
//! Envoy's API gives each filter chain its own filters. At a port with a thousand certificates, a new policy would send
//! a thousand copies of itself, and a new host would send all other hosts again. Here each costs only its own bytes:
//!
//! - The listener has a *template* chain for HTTP, one for TCP, or both. They have all filters and settings.
//! - The LDS resource `LISTENER/SERVER_NAME` has no address, and one chain. That has the TLS settings of the name, and
//!   a last filter with nothing but the route table or the clusters. The name `*` stands for all other connections.
//!
//! The proxy puts them together, in `xds::ServerName`.

use model::{ChainAction, ChainMatch, FilterChain, Source, Traffic};
use proto::envoy::{
    config::listener::v3::{self as wire, FilterChainMatch},
    extensions::filters::network::{http_connection_manager::v3::HttpConnectionManager, tcp_proxy::v3::TcpProxy},
};
use types::names::TEMPLATE_CHAIN;

use super::{CONNECTION_MANAGER, ListenerEncoder, TCP_PROXY, cluster_specifier};
use crate::encode::{filters::NamedFilter, names};

impl ListenerEncoder<'_> {
    /// The template chains. `encode` gives a chain its filters.
    pub(super) fn templates(&self, encode: impl Fn(&FilterChain) -> wire::FilterChain) -> Vec<wire::FilterChain> {
        let without_backends = ChainAction::Forward { hosts: [].into(), backends: Vec::new() };
        let all = [("http", Traffic::Requests, ChainAction::Workload), ("tcp", Traffic::Tcp, without_backends)];
        let matches = FilterChainMatch { transport_protocol: TEMPLATE_CHAIN.to_owned(), ..Default::default() };
        let template = |(name, _, action): (&str, _, _)| wire::FilterChain {
            name: name.to_owned(),
            filter_chain_match: Some(matches.clone()),
            ..encode(&FilterChain::new(Source::default(), action))
        };
        all.into_iter().filter(|(_, traffic, _)| self.listener.carries(*traffic)).map(template).collect()
    }

    /// The resources of all server names.
    pub(super) fn server_names(&self) -> Vec<wire::Listener> {
        let listener = names::listener(self.listener);
        let mut resources = Vec::new();
        for chain in &self.listener.chains {
            let terminal = if let ChainAction::Forward { backends, .. } = &chain.action {
                let cluster_specifier = Some(cluster_specifier(backends));
                NamedFilter::new(TCP_PROXY, &TcpProxy { cluster_specifier, ..Default::default() })
            } else {
                let route_specifier = Some(self.routes(chain));
                NamedFilter::new(CONNECTION_MANAGER, &HttpConnectionManager { route_specifier, ..Default::default() })
            };
            let ChainMatch { server_names, .. } = &chain.matches;
            let encoded = self.chain(chain, [terminal].into_iter());
            let encoded = wire::FilterChain { name: String::new(), filter_chain_match: None, ..encoded };
            for name in server_names.iter().map(String::as_str).chain(server_names.is_empty().then_some("*")) {
                let (name, filter_chains) = (format!("{listener}/{name}"), vec![encoded.clone()]);
                resources.push(wire::Listener { name, filter_chains, ..Default::default() });
            }
        }
        resources
    }
}

//! The server names of a gateway's TLS port, each of which arrives as an LDS resource of its own.
//!
//! The listener of such a port has only *templates*: a filter chain for HTTP, one for TCP, or both. A server name
//! becomes a chain with its own TLS settings and its own route table or clusters, and shares the filters of a template.

use std::{mem, sync::Arc};

use filters::{
    bare_host,
    protobuf::{XdsError, reject_unread_fields, unpack},
};
use prost::Name;
use proto::envoy::{
    config::listener::v3::{FilterChainMatch, Listener},
    extensions::filters::network::{http_connection_manager::v3::HttpConnectionManager, tcp_proxy::v3::TcpProxy},
};

use super::{
    ChainMatch, FilterChain, HttpConfig, InspectedConnection, ListenerConfig, Routes, TcpConfig, TerminalFilter,
    TransportProtocol, chain_match, routes, typed_config, weighted_clusters,
};
use crate::tls_context::{self, DownstreamTls};

/// What a listener does with the connections for one server name, or for one wildcard.
#[derive(Debug)]
pub struct ServerName {
    matches: ChainMatch,
    tls: Option<DownstreamTls>,
    target: Target,
}

#[derive(Debug)]
enum Target {
    RouteTable(String),
    /// With cumulative weights.
    Clusters(Vec<(u64, Arc<str>)>),
}

impl ServerName {
    /// The listener and the server name in the name of an LDS resource. `None` if the resource is a listener.
    pub fn split(resource_name: &str) -> Option<(&str, &str)> {
        resource_name.split_once('/')
    }

    /// Parses the LDS resource `LISTENER/SERVER_NAME`.
    pub fn compile(mut wire: Listener) -> Result<Self, XdsError> {
        let name = mem::take(&mut wire.name);
        let server_name = Self::split(&name).map(|(_, name)| name.to_owned()).filter(|name| name != "*");
        let matches = FilterChainMatch { server_names: Vec::from_iter(server_name), ..FilterChainMatch::default() };
        let [mut chain] = only("filter_chains", &mut wire.filter_chains)?;
        let [filter] = only("filters", &mut chain.filters)?;
        let config = typed_config(filter)?;
        let target = if config.type_url == TcpProxy::type_url() {
            let mut tcp = unpack(&config)?;
            let clusters = weighted_clusters(&mut tcp)?;
            reject_unread_fields(&tcp).map(|()| Target::Clusters(clusters))?
        } else {
            let mut manager: HttpConnectionManager = unpack(&config)?;
            let Routes::Rds(table) = routes(manager.route_specifier.take())? else {
                return Err(XdsError::Missing("rds"));
            };
            reject_unread_fields(&manager).map(|()| Target::RouteTable(table.to_string()))?
        };
        let tls = tls_context::downstream(chain.transport_socket.take())?;
        reject_unread_fields(&chain)?;
        reject_unread_fields(&wire)?;
        Ok(Self { matches: chain_match(Some(matches))?, tls, target })
    }

    /// `None` if the template is for the other protocol.
    fn chain(&self, template: &FilterChain) -> Option<FilterChain> {
        let terminal = match (&self.target, &template.terminal) {
            (Target::RouteTable(name), TerminalFilter::Http(http)) => {
                // Each version of a chain gets a name of its own. By its address, the proxy finds the table that
                // belongs to a replaced listener.
                let routes = Routes::Rds(name.as_str().into());
                TerminalFilter::Http(Arc::new(HttpConfig { routes, ..HttpConfig::clone(http) }))
            }
            (Target::Clusters(clusters), TerminalFilter::Tcp(tcp)) => TerminalFilter::Tcp(Arc::new(TcpConfig {
                weighted_clusters: clusters.clone(),
                ..TcpConfig::clone(tcp)
            })),
            _ => return None,
        };
        let (matches, tls, filters) = (self.matches.clone(), self.tls.clone(), template.filters.clone());
        Some(FilterChain { matches, destination_port: None, tls, filters, terminal })
    }
}

fn only<T>(field: &'static str, list: &mut Vec<T>) -> Result<[T; 1], XdsError> {
    mem::take(list).try_into().map_err(|_| XdsError::invalid(field, "a server name has exactly one"))
}

impl ListenerConfig {
    /// Whether the listener serves nothing without [`Self::with_server_names`].
    pub fn has_templates(&self) -> bool {
        !self.templates.is_empty()
    }

    /// The listener with a chain for each of these server names. `None` if one of them has no template yet, because its
    /// connections must not get the chain of a wildcard instead.
    pub fn with_server_names<'a>(&self, names: impl Iterator<Item = &'a ServerName>) -> Option<Self> {
        let chain = |name: &ServerName| self.templates.iter().find_map(|template| name.chain(template)).map(Arc::new);
        Some(Self { chains: names.map(chain).collect::<Option<_>>()?, ..self.clone() })
    }

    /// Whether a request for `authority` belongs on another connection than one with these `routes`. That is so if the
    /// host as an SNI would select a chain with other routes. The chain for all other names does not count, so that
    /// an unknown host gets status 404.
    pub fn is_misdirected(&self, authority: &str, routes: &Routes) -> bool {
        let server_name = Some(bare_host(authority).to_ascii_lowercase());
        let hello = InspectedConnection { protocol: TransportProtocol::Tls, server_name, ..Default::default() };
        let has_same_routes = |chain: &FilterChain| matches!((chain.http().map(|http| &http.routes), routes), (Some(Routes::Rds(own)), Routes::Rds(other)) if own == other);
        self.has_templates()
            && self.chain(&hello).is_some_and(|chain| !chain.matches.server_names.is_empty() && !has_same_routes(chain))
    }
}

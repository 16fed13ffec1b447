//! The server names of a gateway's TLS port, each of which arrives as an LDS resource of its own.
//!
//! The listener of such a port has only *templates*: a filter chain for HTTP, one for TCP, or both. A server name
//! becomes a chain with its own TLS settings and its own route table or clusters, and shares the filters of a template.
//! That chain is made for each connection, so a new template costs the same with any number of server names.

use std::{mem, sync::Arc};

use filters::{
    bare_host,
    protobuf::{XdsError, reject_unread_fields, unpack},
};
use imbl::{OrdMap, ordmap::DiffItem};
use prost::Name;
use proto::envoy::{
    config::listener::v3::{FilterChainMatch, Listener},
    extensions::filters::network::{http_connection_manager::v3::HttpConnectionManager, tcp_proxy::v3::TcpProxy},
};

use super::{
    ChainMatch, FilterChain, HttpConfig, ListenerConfig, Routes, TcpConfig, TerminalFilter, chain_match, new_version,
    routes, typed_config, weighted_clusters,
};
use crate::tls_context::{self, DownstreamTls};

/// The server name that stands for all connections that no other one matches.
const OTHER_NAMES: &str = "*";
/// The longest name of a host. Source: RFC 1035.
const NAME_BYTES_MAX: usize = 253;

/// What a listener does with the connections for one server name, or for one wildcard.
#[derive(Debug, PartialEq)]
pub struct ServerName {
    matches: ChainMatch,
    pub(super) tls: Option<DownstreamTls>,
    target: Target,
}

#[derive(Debug, PartialEq)]
enum Target {
    RouteTable(Arc<str>),
    /// The clusters of a TCP proxy, with cumulative weights.
    Clusters(Vec<(u64, Arc<str>)>),
}

/// The server names of one listener. The versions of that listener share them.
#[derive(Debug, Default)]
pub struct ServerNames {
    /// All server names but [`OTHER_NAMES`].
    by_name: OrdMap<Arc<str>, Arc<ServerName>>,
    other_names: Option<Arc<ServerName>>,
    /// How many of `by_name` and `other_names` need the template for HTTP.
    http_count: usize,
}

impl ServerNames {
    /// Replaces the server name `name`, or removes it if `new` is `None`.
    pub fn set(&mut self, name: &str, new: Option<ServerName>) {
        self.http_count += new.iter().filter_map(ServerName::route_name).count();
        let old = match new.map(Arc::new) {
            new if name == OTHER_NAMES => mem::replace(&mut self.other_names, new),
            Some(new) => self.by_name.insert(name.into(), new),
            None => self.by_name.remove(name),
        };
        self.http_count -= old.iter().filter_map(|old| old.route_name()).count();
    }

    /// The number of server names, including wildcards and `*`.
    pub fn count(&self) -> usize {
        self.by_name.len() + usize::from(self.other_names.is_some())
    }
}

impl ServerName {
    /// The listener and the server name in the name of an LDS resource. `None` if the resource is a listener.
    pub fn split(resource_name: &str) -> Option<(&str, &str)> {
        resource_name.split_once('/')
    }

    /// Parses the LDS resource `LISTENER/SERVER_NAME`.
    pub fn compile(mut wire: Listener) -> Result<Self, XdsError> {
        let name = mem::take(&mut wire.name);
        let server_name = Self::split(&name).map(|(_, name)| name.to_owned()).filter(|name| name != OTHER_NAMES);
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
            let Routes::Rds(table, _) = routes(manager.route_specifier.take())? else {
                return Err(XdsError::Missing("rds"));
            };
            reject_unread_fields(&manager).map(|()| Target::RouteTable(table))?
        };
        let tls = tls_context::downstream(chain.transport_socket.take())?;
        reject_unread_fields(&chain)?;
        reject_unread_fields(&wire)?;
        Ok(Self { matches: chain_match(Some(matches))?, tls, target })
    }

    pub(super) fn route_name(&self) -> Option<&Arc<str>> {
        if let Target::RouteTable(name) = &self.target { Some(name) } else { None }
    }

    pub(super) fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        let weighted = if let Target::Clusters(clusters) = &self.target { &clusters[..] } else { &[] };
        weighted.iter().map(|(_, name)| name)
    }

    /// Its chain in one `version` of a listener. `None` if no template is for its protocol.
    pub(super) fn chain(&self, templates: &[Arc<FilterChain>], version: u64) -> Option<Arc<FilterChain>> {
        templates.iter().find_map(|template| {
            let terminal = match (&self.target, &template.terminal) {
                (Target::RouteTable(name), TerminalFilter::Http(http)) => {
                    let routes = Routes::Rds(name.clone(), version);
                    TerminalFilter::Http(Arc::new(HttpConfig { routes, ..HttpConfig::clone(http) }))
                }
                (Target::Clusters(clusters), TerminalFilter::Tcp(tcp)) => TerminalFilter::Tcp(Arc::new(TcpConfig {
                    weighted_clusters: clusters.clone(),
                    ..TcpConfig::clone(tcp)
                })),
                _ => return None,
            };
            let (matches, tls, filters) = (self.matches.clone(), self.tls.clone(), template.filters.clone());
            Some(Arc::new(FilterChain { matches, destination_port: None, tls, filters, terminal }))
        })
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
    pub fn with_server_names(&self, names: &ServerNames) -> Option<Self> {
        let has_template = |is_http| self.templates.iter().any(|template| template.http().is_some() == is_http);
        if (names.http_count > 0 && !has_template(true)) || (names.http_count < names.count() && !has_template(false)) {
            return None;
        }
        let server_names_version = new_version();
        let chains = names.other_names.iter().filter_map(|name| name.chain(&self.templates, server_names_version));
        Some(Self {
            chains: chains.collect(),
            server_names: names.by_name.clone(),
            server_names_version,
            ..self.clone()
        })
    }

    /// This listener without the server names that `other` has, too. For two versions of one listener, the cost depends
    /// only on their difference. So a caller can count what a version refers to without visiting every server name.
    #[must_use]
    pub fn without_server_names_of(&self, other: Option<&Self>) -> Self {
        let Some(other) = other else { return self.clone() };
        let own = other.server_names.diff(&self.server_names).filter_map(|item| match item {
            DiffItem::Add(key, name) | DiffItem::Update { new: (key, name), .. } => Some((key.clone(), name.clone())),
            DiffItem::Remove(..) => None,
        });
        Self { server_names: own.collect(), ..self.clone() }
    }

    /// The server name that is exactly `name`, or else its longest wildcard other than `*`.
    pub(super) fn find_server_name(&self, name: &str) -> Option<&Arc<ServerName>> {
        let suffixes = name.match_indices('.').map(|(dot, _)| &name[dot..]);
        // The bound keeps a long `Host` header with many dots cheap.
        let mut suffixes = suffixes.filter(|suffix| !self.server_names.is_empty() && suffix.len() <= NAME_BYTES_MAX);
        self.server_names
            .get(name)
            .or_else(|| suffixes.find_map(|suffix| self.server_names.get(&*format!("*{suffix}"))))
    }

    /// Whether a request for `authority` belongs on another connection than one with these `routes`. That is so if the
    /// host as an SNI would select a chain with other routes. The chain for all other names does not count, so that
    /// an unknown host gets status 404.
    pub fn is_misdirected(&self, authority: &str, routes: &Routes) -> bool {
        let own = routes.as_rds().map(|(name, _)| name);
        let selected = self.find_server_name(&bare_host(authority).to_ascii_lowercase());
        selected.is_some_and(|selected| own.is_none() || selected.route_name() != own)
    }
}

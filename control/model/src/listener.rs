//! Listeners: where a proxy accepts connections, and what each connection passes before its routes.

pub(crate) mod authorization;
pub(crate) mod filter;
pub(crate) mod limits;
pub(crate) mod setting;
pub(crate) mod tls;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    Backend, Client, Destination, Feature, Filter, FilterKind, Hosts, ServerTls, Setting, SettingKind, Source, Traffic,
};

/// One port of a proxy. Its filters and its settings apply to all of its filter chains.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The oldest server or listener that declares the port. It is the default for a port of the proxy's command line.
    pub source: Source,
    /// Where the proxy listens. For a pod's inbound port, it is the original destination of a redirected connection.
    pub address: SocketAddr,
    /// Whose connections it accepts.
    pub role: ListenerRole,
    /// Whether the address is a UDP port. Each session then counts as a TCP connection.
    pub is_udp: bool,
    /// What the proxy reads of a connection to choose a filter chain. `None` if it reads nothing.
    pub inspection: Option<Inspection>,
    /// The filter chains. A connection gets the one that matches most specifically, and of several the first.
    pub chains: Vec<FilterChain>,
    /// Whether the proxy gets the filters once, and each server name of the chains as a resource of its own. Otherwise
    /// each chain gets a copy of the filters. Only chains that match by nothing but the SNI can share them.
    pub shares_filters: bool,
    /// The filters, in the order of their [`FilterType`](types::FilterType). [`Self::add_filter`] keeps that order.
    pub filters: Vec<Filter>,
    /// The settings. Access logs add up. For the other kinds, the last setting wins.
    pub settings: Vec<Setting>,
}

/// Where the connections of a listener come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerRole {
    /// From the sidecar's own workload, which may open tunnels.
    Outbound,
    /// From other workloads, for a port of the sidecar's own workload.
    Inbound {
        /// The port of the workload. [`ANY_PORT`](types::names::ANY_PORT) stands for all ports of a pod that have no
        /// listener of their own.
        app_port: u16,
        /// The host of the first service that has the port. It may be empty.
        service: String,
    },
    /// From anywhere, at an ingress or egress gateway.
    Gateway,
    /// From the workloads of peer clusters, whose mutual TLS passes through.
    EastWest,
}

/// How a listener reads the first bytes of a connection. It always finds whether they are TLS, and the SNI.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Whether it also finds out if plaintext is HTTP.
    pub detects_http: bool,
    /// How long it waits for those bytes. `None` means the proxy's default.
    pub timeout: Option<Duration>,
    /// Whether a connection that stays silent counts as plaintext. Otherwise it is closed.
    pub continues_after_timeout: bool,
}

/// How a listener serves some of its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterChain {
    /// The server, listener, route or annotation that the chain was translated from.
    pub source: Source,
    /// The name in errors and statistics. It is unique in its listener, and may be empty.
    pub name: String,
    /// The connections that the chain gets.
    pub matches: ChainMatch,
    /// How the proxy terminates TLS. `None` for plaintext, and for TLS that passes through.
    pub tls: Option<ServerTls>,
    /// What happens to a connection that passes the filters.
    pub action: ChainAction,
}

/// Matches a connection if all conditions hold. The default matches every connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainMatch {
    /// Whether the connection must begin with a TLS handshake, or must not. `None` allows both.
    pub is_tls: Option<bool>,
    /// The names or wildcards, of which one must cover the SNI. Without any, there is no condition.
    pub server_names: Vec<String>,
    /// The ALPN protocols, of which the client must offer one. Without any, there is no condition.
    pub application_protocols: Vec<String>,
}

/// The last step of a filter chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainAction {
    /// Routes each request by the route table with this name.
    Route(String),
    /// Hands each request to the sidecar's own workload.
    Workload,
    /// Forwards the connection to one of the backends, by weight.
    Forward {
        /// The hosts that the client has called.
        hosts: Hosts,
        /// The backends. They have no policies.
        backends: Vec<Backend>,
    },
}

impl Listener {
    /// A TCP listener without filters and settings.
    pub fn new(source: Source, address: SocketAddr, role: ListenerRole, chains: Vec<FilterChain>) -> Self {
        let (filters, settings) = (Vec::new(), Vec::new());
        Self {
            source,
            address,
            role,
            is_udp: false,
            inspection: None,
            chains,
            shares_filters: false,
            filters,
            settings,
        }
    }

    /// A listener for TLS that chooses among its chains by the SNI. A client has 15 seconds to send that.
    pub fn by_server_name(source: Source, address: SocketAddr, role: ListenerRole, chains: Vec<FilterChain>) -> Self {
        let inspection = Inspection { timeout: Some(Duration::from_secs(15)), ..Inspection::default() };
        Self { inspection: Some(inspection), ..Self::new(source, address, role, chains) }
    }

    /// The numbers by which a policy may name the port. An outbound listener has none, because the proxy of the
    /// destination enforces the policies.
    pub fn policy_ports(&self) -> Option<Vec<u16>> {
        match self.role {
            ListenerRole::Outbound => None,
            ListenerRole::Inbound { app_port, .. } => Some(vec![app_port, self.address.port()]),
            ListenerRole::Gateway | ListenerRole::EastWest => Some(vec![self.address.port()]),
        }
    }

    /// Whether it is a sidecar's listener for a port of its workload.
    pub fn is_inbound(&self) -> bool {
        matches!(self.role, ListenerRole::Inbound { .. })
    }

    /// Whether the port has no declared protocol. A caller then chooses between the chains for HTTP and for TCP.
    pub fn detects_protocol(&self) -> bool {
        self.inspection.is_some_and(|inspection| inspection.detects_http)
    }

    /// Whether one of its chains carries this traffic.
    pub fn carries(&self, traffic: Traffic) -> bool {
        self.chains.iter().any(|chain| chain.carries(traffic))
    }

    /// Adds a filter after all others of its type, and returns it. A filter for traffic that the listener does not
    /// carry is left out.
    pub fn add_filter(
        &mut self,
        source: Source,
        traffic: Traffic,
        kind: impl Into<Arc<FilterKind>>,
    ) -> Option<&mut Filter> {
        if !self.carries(traffic) {
            return None;
        }
        let kind = kind.into();
        let place = self.filters.partition_point(|other| other.kind.filter_type() <= kind.filter_type());
        self.filters.insert(place, Filter { source, traffic, kind, closed: None });
        self.filters.get_mut(place)
    }

    /// Denies TCP if the port detects its protocol, because `source` guards only its requests. `rule` is the name in
    /// logs.
    pub fn require_http(&mut self, source: Source, rule: &'static str) {
        let kind = FilterKind::UndeclaredProtocol(rule);
        if self.detects_protocol() && self.filters.iter().all(|filter| *filter.kind != kind) {
            self.add_filter(source, Traffic::Tcp, kind);
        }
    }

    /// Adds a setting, which replaces an earlier one of its kind.
    pub fn set(&mut self, source: Source, kind: SettingKind) {
        self.settings.push(Setting { source, kind });
    }

    /// Closes the filters that `client` must not skip and cannot enforce. Removes and returns those that it may skip,
    /// because they deny nothing while they cannot be enforced.
    pub fn close_unsupported(&mut self, client: Client) -> Vec<Filter> {
        if client.has(Feature::LimitFilters) && !client.has(Feature::LimitDryRun) {
            // A rate limit in a dry run is dropped for proxyless gRPC. It never denies a call, but a gRPC server would
            // deny all calls because it cannot enforce the filter.
            self.filters.retain(|filter| !matches!(&*filter.kind, FilterKind::RateLimit(limit) if limit.is_dry_run));
        }
        self.filters.iter_mut().for_each(|filter| filter.close_unsupported(client));
        self.filters.extract_if(.., |filter| filter.closed.is_some() && filter.kind.may_be_skipped()).collect()
    }

    /// Whether `client` can have the listener. For UDP, some clients can only forward all datagrams to one backend.
    pub fn is_supported_by(&self, client: Client) -> bool {
        let backends = self.chains.iter().flat_map(FilterChain::backends).filter(|backend| backend.weight > 0);
        !self.is_udp || client.has(Feature::UdpFilterChains) || self.filters.is_empty() && backends.count() <= 1
    }

    /// The destinations of its backends, and then those that its filters call.
    pub fn destinations(&self) -> impl Iterator<Item = &Destination> {
        let backends = self.chains.iter().flat_map(FilterChain::backends);
        let of_filters = self.filters.iter().filter_map(|filter| filter.kind.destination());
        backends.filter_map(Backend::destination).chain(of_filters)
    }
}

impl FilterChain {
    /// A chain without TLS for all connections.
    pub fn new(source: Source, action: ChainAction) -> Self {
        Self { source, name: String::new(), matches: ChainMatch::default(), tls: None, action }
    }

    /// The same chain, only for these server names. It is named after the first one.
    #[must_use]
    pub fn for_names(self, server_names: Vec<String>) -> Self {
        let name = server_names.first().cloned().unwrap_or_default();
        Self { name, matches: ChainMatch { server_names, ..self.matches }, ..self }
    }

    /// Whether the filters for this traffic apply to the chain.
    pub fn carries(&self, traffic: Traffic) -> bool {
        let is_tcp = matches!(self.action, ChainAction::Forward { .. });
        traffic == Traffic::Connections || (traffic == Traffic::Tcp) == is_tcp
    }

    /// The backends of its connections. Empty for a chain that carries requests.
    pub fn backends(&self) -> &[Backend] {
        if let ChainAction::Forward { backends, .. } = &self.action { backends } else { &[] }
    }
}

impl ChainAction {
    /// Forwards all connections to a cluster that belongs to no host.
    pub fn to_cluster(name: impl Into<String>) -> Self {
        Self::Forward { hosts: Hosts::default(), backends: vec![Backend::new(Destination::cluster(name), 1)] }
    }
}

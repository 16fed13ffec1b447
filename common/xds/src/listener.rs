//! Listeners: where the proxy accepts connections, and what happens to each connection.

mod server_name;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use filters::{
    AmbiguousPath, ConnectionInfo, Direction, EscapedSlashes, GatewayHeaders, HttpFilter, HttpFilters, Malformed,
    NetworkFilter, OriginalPath, PathRules, PublicAuthority, PublicUrlRules, RequestRules, Sanitizer,
    ValuesBeforeScripts, compile_network_filter, has_traversal,
    protobuf::{
        ErrorContext, XdsError, enabled, flag, metadata_strings, number, optional_duration, reject_unread_fields,
        socket_address, take_all, unpack,
    },
};
use lua::{Edits, Script};
use message::RequestHead;
use prost::Name;
use proto::{
    envoy::{
        config::{
            core::v3::{TrafficDirection, address::Address, socket_address::Protocol},
            listener::v3::{
                Filter as WireFilter, FilterChain as WireChain, FilterChainMatch, Listener, filter::ConfigType,
                listener_filter::ConfigType as ListenerFilterConfig,
            },
        },
        extensions::filters::{
            listener::{
                http_inspector::v3::HttpInspector, proxy_protocol::v3::ProxyProtocol, tls_inspector::v3::TlsInspector,
            },
            network::{
                http_connection_manager::v3::{
                    HttpConnectionManager,
                    http_connection_manager::{CodecType, PathWithEscapedSlashesAction, RouteSpecifier},
                },
                tcp_proxy::v3::{TcpProxy, tcp_proxy::ClusterSpecifier},
            },
        },
    },
    google::protobuf::Any,
};
use types::{
    names::{
        DISCOVERY_METADATA, DRAIN_TIME_METADATA, GATEWAY_HEADERS_KEY, GATEWAYS_KEY, TEMPLATE_CHAIN, WORKLOAD_METADATA,
    },
    parse_duration,
    pod::WorkloadNames,
};

use super::{
    Action, LogConfig, MetricOverrides, Tracing, access_log,
    proxy_headers::ProxyHeaders,
    route::{Route, RouteTable},
    tls_context::{self, DownstreamTls},
};

pub use server_name::{ServerName, ServerNames};

/// One listener.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent of each other")]
pub struct ListenerConfig {
    /// The name of the resource.
    pub name: Arc<str>,
    /// Where the proxy listens.
    pub address: SocketAddr,
    /// Whether the address is a UDP port. Each session then passes the filter chain as a TCP connection would.
    pub is_udp: bool,
    /// Its traffic direction.
    pub direction: Direction,
    /// How long the proxy waits for a connection's first byte, which decides the filter chain. `None`: the proxy's
    /// default.
    pub protocol_detection_timeout: Option<Duration>,
    /// Whether a connection without data counts as plaintext after the detection timeout. Otherwise it is closed.
    pub continue_on_timeout: bool,
    /// Connections begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// The kernel redirects connections here. Their original destination counts as their local address.
    pub use_original_dst: bool,
    /// The names of the proxy's own workload. `None` unless that is a pod.
    pub workload: Option<Arc<WorkloadNames>>,
    /// The drain time of the whole proxy, if the mesh's configuration sets one.
    pub drain_time: Option<Duration>,
    /// The SPIFFE IDs of the mesh's gateways.
    gateways: BTreeSet<String>,
    chains: Vec<Arc<FilterChain>>,
    default_chain: Option<Arc<FilterChain>>,
    /// The filters for the chains of the server names.
    templates: Vec<Arc<FilterChain>>,
    /// The server names other than `*`, whose chain is in `chains`. They take precedence over all other chains.
    server_names: imbl::OrdMap<Arc<str>, Arc<ServerName>>,
    /// The [`Routes::Rds`] version of the server names' chains.
    server_names_version: u64,
    /// See [`Self::for_port`]. `None` is the key for the ports that no chain names. Empty if no chain names a port.
    by_port: BTreeMap<Option<u32>, Self>,
}

/// A filter chain: what happens to the connections that it matches.
#[derive(Debug)]
pub struct FilterChain {
    matches: ChainMatch,
    destination_port: Option<u32>,
    /// The chain's TLS context. `None` if the proxy does not terminate TLS.
    pub tls: Option<DownstreamTls>,
    /// The network filters, in order. Each connection passes them before `terminal`.
    pub filters: Vec<Arc<dyn NetworkFilter>>,
    /// The filter that serves the connection.
    pub terminal: TerminalFilter,
}

/// The connections that a chain is for. By default, all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ChainMatch {
    protocol: Option<TransportProtocol>,
    /// Server names (SNI) in lower case: `shop.example` or `*.example`. Empty matches all connections.
    server_names: Vec<String>,
    /// ALPN protocols, of which the client has to offer one. Empty: all connections.
    application_protocols: Vec<String>,
}

/// What the listener's inspectors read from a connection's first bytes, for filter chain matching.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InspectedConnection {
    /// The detected transport protocol.
    pub protocol: TransportProtocol,
    /// The SNI, in lower case; `None` if no chain depends on it.
    pub server_name: Option<String>,
    /// What it offers by ALPN, or its version of HTTP in plaintext; empty if no chain depends on it.
    pub application_protocols: Vec<String>,
}

/// The transport protocol, detected from the first byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransportProtocol {
    /// A TLS handshake.
    Tls,
    /// Anything else.
    #[default]
    Raw,
}

/// The last filter of a chain, which serves the connection.
#[derive(Debug)]
pub enum TerminalFilter {
    /// An HTTP connection manager.
    Http(Arc<HttpConfig>),
    /// A TCP proxy.
    Tcp(Arc<TcpConfig>),
}

/// An HTTP connection manager.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// Where its route table comes from.
    pub routes: Routes,
    /// Removes the headers that a client must not send. Request bodies share it for their trailers.
    pub sanitizer: Arc<Sanitizer>,
    /// The filters that each request passes.
    pub filters: HttpFilters,
    /// The HTTP versions that clients may speak.
    pub codec: Codec,
    /// The allowed protocol upgrades.
    pub upgrades: Upgrades,
    /// The headers that the proxy adds.
    pub headers: ProxyHeaders,
    /// The headers that only gateways may send.
    pub gateway_headers: GatewayHeaders,
    /// Envoy's `use_remote_address`: requests come from outside the mesh, so the proxy appends its peer to
    /// `x-forwarded-for`.
    pub is_edge_proxy: bool,
    /// The number of proxies in front of this one whose `x-forwarded-for` entries are trusted. Unlike in Envoy, it
    /// counts the peer on an inbound listener too, so that 0 trusts no workload.
    pub xff_num_trusted_hops: u32,
    /// How a gateway derives the URL that the client has used.
    pub public_url: PublicUrlRules,
    /// How paths are normalized.
    pub paths: PathRules,
    /// Envoy's empty `forwarding_transformation`: normalization is for routes and filters, not for endpoints.
    normalizes_internally: bool,
    /// The idle timeout of a client's connection. `None` for the proxy's default.
    pub idle_timeout: Option<Duration>,
    /// The listener's traffic direction.
    pub direction: Direction,
    /// The tracing settings. `None` if no request is traced.
    pub tracing: Option<Tracing>,
    /// Its access logs.
    pub logs: Arc<[LogConfig]>,
    /// The listener's metric overrides.
    pub metrics: Option<Arc<MetricOverrides>>,
}

/// Where the route table comes from.
#[derive(Clone, Debug)]
pub enum Routes {
    /// By RDS, under this name. The number is a version that no other listener has, and no other version of this one.
    /// By it, the proxy finds the table that belongs to a replaced listener.
    Rds(Arc<str>, u64),
    /// From the listener itself.
    Inline(Arc<RouteTable>),
}

impl Routes {
    /// The table with this name, for a chain that did not exist before.
    pub fn rds(name: &str) -> Self {
        Self::Rds(name.into(), new_version())
    }

    fn as_rds(&self) -> Option<(&Arc<str>, u64)> {
        if let Self::Rds(name, version) = self { Some((name, *version)) } else { None }
    }
}

/// A number that this process has not used before, and never 0.
fn new_version() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Which HTTP a client may speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// Either version, by ALPN or by the first bytes.
    Auto,
    /// HTTP/1.x only.
    Http1,
    /// HTTP/2 only.
    Http2,
}

/// A TCP proxy.
#[derive(Clone, Debug)]
pub struct TcpConfig {
    /// Clusters with cumulative weights; the last sum is not 0.
    weighted_clusters: Vec<(u64, Arc<str>)>,
    /// The idle timeout of a connection. `None` for the proxy's default.
    pub idle_timeout: Option<Duration>,
    /// The listener's traffic direction.
    pub direction: Direction,
    /// Its access logs.
    pub logs: Arc<[LogConfig]>,
    /// The listener's metric overrides.
    pub metrics: Option<Arc<MetricOverrides>>,
}

impl ListenerConfig {
    /// Parses an LDS resource.
    pub fn compile(mut wire: Listener) -> Result<Self, XdsError> {
        let direction = match TrafficDirection::try_from(mem::take(&mut wire.traffic_direction)) {
            Ok(TrafficDirection::Inbound) => Direction::Inbound,
            _ => Direction::Outbound,
        };
        let mut proxy_protocol = false;
        for filter in mem::take(&mut wire.listener_filters) {
            proxy_protocol |= is_proxy_protocol(&filter.name, filter.config_type)?;
        }
        let mut discovery = metadata_strings(wire.metadata.as_ref(), DISCOVERY_METADATA);
        let gateways = discovery.remove(GATEWAYS_KEY);
        let gateway_headers = GatewayHeaders::parse(&discovery.remove(GATEWAY_HEADERS_KEY).unwrap_or_default());
        let public_url = PublicUrlRules::compile(&metadata_strings(wire.metadata.as_ref(), PublicUrlRules::METADATA))?;
        let workload = metadata_strings(wire.metadata.as_ref(), WORKLOAD_METADATA).remove(WORKLOAD_METADATA);
        let drain_time = metadata_strings(wire.metadata.as_ref(), DRAIN_TIME_METADATA).remove(DRAIN_TIME_METADATA);
        let metrics = MetricOverrides::compile(wire.metadata.take().as_ref()).within(|| "metadata".to_owned())?;
        let chain = |wire: WireChain| {
            let name = wire.name.clone();
            FilterChain::compile(wire, direction, metrics.as_ref(), gateway_headers, &public_url)
                .map(Arc::new)
                .within(|| format!("filter chain {name:?}"))
        };
        let is_udp = match wire.address.as_mut().and_then(|one| one.address.as_mut()) {
            Some(Address::SocketAddress(address)) => mem::take(&mut address.protocol) == i32::from(Protocol::Udp),
            _ => false,
        };
        let is_template = |chain: &mut WireChain| {
            chain.filter_chain_match.take_if(|matches| matches.transport_protocol == TEMPLATE_CHAIN).is_some()
        };
        let templates = wire.filter_chains.extract_if(.., is_template).map(chain).collect::<Result<_, _>>()?;
        let mut listener = Self {
            is_udp,
            templates,
            server_names: imbl::OrdMap::new(),
            server_names_version: 0,
            name: mem::take(&mut wire.name).into(),
            address: socket_address(wire.address.take())?,
            direction,
            proxy_protocol,
            use_original_dst: wire.use_original_dst.take().is_some_and(|flag| flag.value),
            by_port: BTreeMap::new(),
            workload: workload.as_deref().and_then(WorkloadNames::parse).map(Arc::new),
            drain_time: drain_time.and_then(|time| parse_duration(&time).ok()),
            gateways: gateways.iter().flat_map(|all| all.split(',')).map(str::to_owned).collect(),
            continue_on_timeout: mem::take(&mut wire.continue_on_listener_filters_timeout),
            protocol_detection_timeout: optional_duration(
                "listener_filters_timeout",
                wire.listener_filters_timeout.take(),
            )?,
            chains: take_all(&mut wire.filter_chains, chain)?,
            default_chain: wire.default_filter_chain.take().map(chain).transpose()?,
        };
        // The proxy itself decides how workers share the port; `stat_prefix` has no effect.
        wire.enable_reuse_port = None;
        wire.stat_prefix.clear();
        wire.per_connection_buffer_limit_bytes = None;
        reject_unread_fields(&wire)?;
        if listener.chains.is_empty() && listener.default_chain.is_none() && !listener.has_templates() {
            return Err(XdsError::Missing("filter_chains"));
        }
        let mut ports: BTreeSet<_> = listener.chains.iter().map(|chain| chain.destination_port).collect();
        if ports.iter().any(Option::is_some) {
            ports.insert(None);
            let only = |port: Option<u32>| {
                let mut only = listener.clone();
                only.chains.retain(|chain| chain.destination_port == port);
                (port, only)
            };
            listener.by_port = ports.into_iter().map(only).collect();
        }
        Ok(listener)
    }

    /// The listener with only the chains for a destination port. As in Envoy, these are the chains that name it, if
    /// there are any.
    pub fn for_port(&self, port: u16) -> &Self {
        self.by_port.get(&Some(u32::from(port))).or_else(|| self.by_port.get(&None)).unwrap_or(self)
    }

    /// A listener that serves each connection to a port as plaintext HTTP, without any filter. `None` if that port
    /// carries no HTTP.
    pub fn unfiltered_http(&self, port: u16) -> Option<Self> {
        let of_port = self.for_port(port);
        let http = of_port.own_chains().find_map(|chain| chain.http())?;
        let chain = FilterChain {
            matches: ChainMatch::default(),
            destination_port: None,
            tls: None,
            filters: Vec::new(),
            terminal: TerminalFilter::Http(Arc::new(HttpConfig {
                filters: HttpFilters::default(),
                ..(**http).clone()
            })),
        };
        Some(Self { chains: Vec::new(), default_chain: Some(Arc::new(chain)), ..of_port.clone() })
    }

    /// Whether the client is a gateway of the mesh.
    pub fn is_gateway(&self, client: &ConnectionInfo) -> bool {
        client.peer_identity.as_ref().is_some_and(|identity| self.gateways.contains(&identity.to_string()))
    }

    /// The chain for a connection: the one with the most specific server name, and of several the one for its protocol.
    pub fn chain(&self, inspected: &InspectedConnection) -> Option<Arc<FilterChain>> {
        if let Some(name) = inspected.server_name.as_deref().and_then(|name| self.find_server_name(name)) {
            return name.chain(&self.templates, self.server_names_version);
        }
        let matching = self.chains.iter().filter_map(|chain| Some((chain.matches.rank(inspected)?, chain)));
        let best = matching.min_by_key(|(rank, _)| *rank).map(|(_, chain)| chain);
        best.or(self.default_chain.as_ref()).cloned()
    }

    /// Whether a chain depends on more than a client's first byte.
    pub fn needs_inspection(&self) -> bool {
        let mut all = self.chains.iter().map(|chain| &chain.matches);
        !self.server_names.is_empty()
            || all.any(|matches| !matches.server_names.is_empty() || !matches.application_protocols.is_empty())
    }

    /// The chain that every connection gets; `None` when what the client sends must decide.
    pub fn only_chain(&self) -> Option<&Arc<FilterChain>> {
        match (&self.chains[..], &self.default_chain) {
            _ if !self.server_names.is_empty() => None,
            ([only], None) if only.matches == ChainMatch::default() => Some(only),
            ([], Some(only)) => Some(only),
            _ => None,
        }
    }

    /// The chains that do not belong to one of `server_names`.
    fn own_chains(&self) -> impl Iterator<Item = &Arc<FilterChain>> {
        self.chains.iter().chain(&self.default_chain)
    }

    /// The HTTP filters of all chains and templates.
    fn http_filters(&self) -> impl Iterator<Item = &dyn HttpFilter> {
        let managers = self.own_chains().chain(&self.templates).filter_map(|chain| chain.http());
        managers.flat_map(|http| http.filters.of_route(None))
    }

    /// The TLS context of each chain that has one.
    pub fn tls_contexts(&self) -> impl Iterator<Item = &DownstreamTls> {
        let own = self.own_chains().map(|chain| &chain.tls);
        own.chain(self.server_names.values().map(|name| &name.tls)).flatten()
    }

    /// The xDS clusters that its filters name.
    pub fn clusters(&self) -> impl Iterator<Item = Arc<str>> {
        let named = |chain: &Arc<FilterChain>| {
            let filter_clusters = chain.filters.iter().filter_map(|filter| filter.cluster());
            let last: Vec<_> = match &chain.terminal {
                TerminalFilter::Tcp(tcp) => tcp.weighted_clusters.iter().map(|(_, name)| name).collect(),
                TerminalFilter::Http(http) => http.filters.clusters().collect(),
            };
            filter_clusters.chain(last).cloned().collect::<Vec<_>>()
        };
        let of_server_names = self.server_names.values().flat_map(|name| name.clusters()).cloned();
        self.own_chains().chain(&self.templates).flat_map(named).chain(of_server_names)
    }

    /// The cluster of the workload behind an inbound listener.
    pub fn workload_cluster(&self) -> Option<&Arc<str>> {
        self.chains.iter().find_map(|chain| match &chain.terminal {
            TerminalFilter::Tcp(tcp) => Some(tcp.pick_cluster()),
            TerminalFilter::Http(http) => match &http.routes {
                Routes::Inline(table) => table.clusters.keys().min(),
                Routes::Rds(..) => None,
            },
        })
    }

    /// The names of the secrets that its TLS contexts and its filters refer to, once for each reference.
    pub fn secret_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let named = self.tls_contexts().flat_map(|context| match context {
            DownstreamTls::Mesh { peers, .. } => Vec::from_iter(peers.federated_bundle()),
            DownstreamTls::Edge(edge) => edge.secret_names().collect(),
        });
        named.chain(self.http_filters().flat_map(HttpFilter::secret_names))
    }

    /// The name of the route table of each filter chain that uses RDS.
    pub fn route_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let own = self.own_chains().filter_map(|chain| Some(chain.http()?.routes.as_rds()?.0));
        own.chain(self.server_names.values().filter_map(|name| name.route_name()))
    }

    /// The versions in the [`Routes::Rds`] of its chains.
    pub fn route_versions(&self) -> impl Iterator<Item = u64> {
        let own = self.own_chains().filter_map(|chain| Some(chain.http()?.routes.as_rds()?.1));
        own.chain([self.server_names_version])
    }

    /// Whether one of its filter chains has a script with the same name and the same code.
    pub fn has_script(&self, script: &Script) -> bool {
        self.http_filters().filter_map(HttpFilter::script).any(|own| **own == *script)
    }
}

/// Parses a listener filter. Inspectors have no effect: the proxy detects protocols where the filter chains need it.
fn is_proxy_protocol(name: &str, config: Option<ListenerFilterConfig>) -> Result<bool, XdsError> {
    match config {
        Some(ListenerFilterConfig::TypedConfig(any)) if any.type_url == ProxyProtocol::type_url() => {
            reject_unread_fields(&unpack::<ProxyProtocol>(&any)?).map(|()| true)
        }
        Some(ListenerFilterConfig::TypedConfig(any))
            if any.type_url == TlsInspector::type_url() || any.type_url == HttpInspector::type_url() =>
        {
            Ok(false)
        }
        None if matches!(name, "envoy.filters.listener.tls_inspector" | "envoy.filters.listener.http_inspector") => {
            Ok(false)
        }
        _ => Err(XdsError::Unsupported(format!("listener filter {name:?}"))),
    }
}

impl FilterChain {
    /// Its HTTP connection manager, if it has one.
    pub fn http(&self) -> Option<&Arc<HttpConfig>> {
        if let TerminalFilter::Http(config) = &self.terminal { Some(config) } else { None }
    }

    fn compile(
        mut wire: WireChain,
        direction: Direction,
        metrics: Option<&Arc<MetricOverrides>>,
        gateway_headers: GatewayHeaders,
        public_url: &PublicUrlRules,
    ) -> Result<Self, XdsError> {
        let port = wire.filter_chain_match.as_mut().and_then(|matches| matches.destination_port.take());
        let matches = chain_match(wire.filter_chain_match.take())?;
        let tls = tls_context::downstream(wire.transport_socket.take())?;
        let mut filters = mem::take(&mut wire.filters);
        let last = filters.pop().ok_or(XdsError::Missing("filters"))?;
        let terminal = terminal_filter(last, direction, metrics.cloned(), gateway_headers, public_url)?;
        let filters = filters.into_iter().map(|filter| {
            let name = filter.name.clone();
            compile_network_filter(&typed_config(filter)?).within(|| format!("network filter {name:?}"))
        });
        let filters = filters.collect::<Result<_, _>>()?;
        wire.name.clear();
        (wire.metadata, wire.transport_socket_connect_timeout) = (None, None);
        reject_unread_fields(&wire)?;
        Ok(Self { matches, destination_port: number(port), tls, filters, terminal })
    }
}

impl ChainMatch {
    /// How specifically a connection matches; lower is better. `None` if it does not match.
    fn rank(&self, inspected: &InspectedConnection) -> Option<impl Ord + Copy + use<>> {
        if self.protocol.is_some_and(|protocol| protocol != inspected.protocol) {
            return None;
        }
        let covers = |pattern: &&String| match (pattern.strip_prefix('*'), inspected.server_name.as_deref()) {
            (_, None) => false,
            (Some(suffix), Some(name)) => name.ends_with(suffix),
            (None, Some(name)) => name == **pattern,
        };
        let name = if self.server_names.is_empty() {
            (true, Reverse(0))
        } else {
            let covering = self.server_names.iter().filter(covers);
            covering.map(|pattern| (pattern.starts_with('*'), Reverse(pattern.len()))).min()?
        };
        let wanted = &self.application_protocols;
        let is_offered = wanted.is_empty() || wanted.iter().any(|one| inspected.application_protocols.contains(one));
        is_offered.then_some((name, self.protocol.is_none(), wanted.is_empty()))
    }
}

fn chain_match(wire: Option<FilterChainMatch>) -> Result<ChainMatch, XdsError> {
    let mut wire = wire.unwrap_or_default();
    let protocol = match mem::take(&mut wire.transport_protocol).as_str() {
        "" => None,
        "tls" => Some(TransportProtocol::Tls),
        "raw_buffer" => Some(TransportProtocol::Raw),
        other => return Err(XdsError::invalid("transport_protocol", other)),
    };
    let server_names = mem::take(&mut wire.server_names);
    let is_valid = |name: &String| !name.is_empty() && !name.trim_start_matches("*.").contains('*');
    if let Some(name) = server_names.iter().find(|name| !is_valid(name)) {
        return Err(XdsError::invalid("server_names", name));
    }
    let application_protocols = mem::take(&mut wire.application_protocols);
    reject_unread_fields(&wire)?;
    Ok(ChainMatch { protocol, server_names, application_protocols })
}

fn typed_config(filter: WireFilter) -> Result<Any, XdsError> {
    match filter.config_type {
        Some(ConfigType::TypedConfig(config)) => Ok(config),
        _ => Err(XdsError::Missing("typed_config")),
    }
}

fn terminal_filter(
    filter: WireFilter,
    direction: Direction,
    metrics: Option<Arc<MetricOverrides>>,
    gateway_headers: GatewayHeaders,
    public_url: &PublicUrlRules,
) -> Result<TerminalFilter, XdsError> {
    let name = filter.name.clone();
    let config = typed_config(filter)?;
    if config.type_url == HttpConnectionManager::type_url() {
        let http = HttpConfig::compile(unpack(&config)?, direction, gateway_headers)?;
        Ok(TerminalFilter::Http(Arc::new(HttpConfig { metrics, public_url: public_url.clone(), ..http })))
    } else if config.type_url == TcpProxy::type_url() {
        Ok(TerminalFilter::Tcp(Arc::new(TcpConfig { metrics, ..TcpConfig::compile(unpack(&config)?, direction)? })))
    } else {
        Err(XdsError::Unsupported(format!(
            "network filter {name:?} of type {:?} at the end of a chain",
            config.type_url
        )))
    }
}

/// The allowed protocol upgrades.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Upgrades {
    /// Whether a WebSocket is allowed, by `Upgrade` or by extended CONNECT.
    pub websocket: bool,
    /// Tunnels that CONNECT opens.
    pub connect: bool,
}

impl HttpConfig {
    fn compile(
        mut wire: HttpConnectionManager,
        direction: Direction,
        gateway_headers: GatewayHeaders,
    ) -> Result<Self, XdsError> {
        let common = wire.common_http_protocol_options.take().unwrap_or_default();
        let routes = routes(wire.route_specifier.take())?;
        let filters = HttpFilters::compile(mem::take(&mut wire.http_filters))?;
        let is_edge_proxy = flag(wire.use_remote_address.take());
        let mut sanitizer = Sanitizer::new(is_edge_proxy, gateway_headers);
        filters.of_route(None).for_each(|filter| filter.reserve_headers(&mut sanitizer));
        let config = Self {
            routes,
            sanitizer: Arc::new(sanitizer),
            filters,
            codec: match CodecType::try_from(mem::take(&mut wire.codec_type)) {
                Ok(CodecType::Auto) => Codec::Auto,
                Ok(CodecType::Http1) => Codec::Http1,
                Ok(CodecType::Http2) => Codec::Http2,
                _ => return Err(XdsError::Unsupported("HTTP/3".to_owned())),
            },
            upgrades: upgrades(&mut wire)?,
            headers: ProxyHeaders::compile(&mut wire)?,
            gateway_headers,
            is_edge_proxy,
            xff_num_trusted_hops: mem::take(&mut wire.xff_num_trusted_hops),
            public_url: PublicUrlRules::default(),
            paths: PathRules {
                // Unlike in Envoy, normalization is on by default, because endpoints resolve the dot segments that
                // Envoy would route unchanged.
                normalize: enabled(wire.normalize_path.take()),
                merge_slashes: mem::take(&mut wire.merge_slashes),
                escaped_slashes: escaped_slashes(&mut wire)?,
            },
            normalizes_internally: normalizes_internally(&mut wire)?,
            idle_timeout: optional_duration("idle_timeout", common.idle_timeout)?,
            direction,
            tracing: wire.tracing.take().map(Tracing::compile).transpose().within(|| "tracing".to_owned())?.flatten(),
            logs: access_log::compile(mem::take(&mut wire.access_log))?,
            metrics: None,
        };
        if optional_duration("stream_idle_timeout", wire.stream_idle_timeout.take())?.is_some() {
            return Err(XdsError::Unsupported("HttpConnectionManager.stream_idle_timeout other than 0s".to_owned()));
        }
        wire.stat_prefix.clear();
        // This proxy always leaves `100 Continue` to the endpoint.
        wire.proxy_100_continue = false;
        (wire.http_protocol_options, wire.http2_protocol_options) = (None, None);
        reject_unread_fields(&wire)?;
        Ok(config)
    }

    /// Whether policies protect it, as they do a sidecar's inbound ports and gateways. Otherwise it carries the
    /// workload's own requests.
    pub fn is_inbound_or_gateway(&self) -> bool {
        self.direction == Direction::Inbound || self.is_edge_proxy
    }

    /// Whether the endpoint of `route` gets the path that the client has sent. If a route or filter decides by the
    /// normalized path, the endpoint must get that, since it might interpret the original differently.
    pub fn forwards_original_path(&self, route: &Route) -> bool {
        self.normalizes_internally && !route.depends_on_path && !self.filters_read_path(route)
    }

    /// Whether the endpoint gets the original path because the route asks for that, as GitLab and `RabbitMQ` need for
    /// `%2F`. A path with a `..` segment stays normalized, and so does every path that a policy reads.
    pub fn keeps_spelling(&self, route: &Route, original: &OriginalPath) -> bool {
        route.filters.own.as_ref().is_some_and(|own| own.keeps_path_spelling)
            && !original.has_traversal()
            && !self.filters.of_route(None).any(HttpFilter::reads_path)
    }

    /// Checks the path of a normalized request that has passed the filters.
    ///
    /// # Errors
    /// The route forwards the request, and the endpoint could serve a path that the routes of this gateway do not
    /// expose, or that an application in front of this sidecar has not seen.
    pub fn check_path(&self, route: &Route, head: &RequestHead) -> Result<(), Malformed> {
        let Action::Forward(forward) = &route.action else { return Ok(()) };
        if self.is_edge_proxy && self.paths.normalize && route.depends_on_path {
            let path = head.uri.path();
            // With the prefix `/static` rewritten to `/assets/`, `/static../key` would become `/assets/../key`.
            let rewritten = forward.path.as_ref().filter(|_| path.contains("..")).map(|rewrite| rewrite.apply(path));
            if has_traversal(path) || rewritten.transpose()?.is_some_and(|path| has_traversal(&path)) {
                return Err(Malformed::Traversal);
            }
        }
        let is_ambiguous = self.normalizes_internally && head.extensions.get().is_some_and(OriginalPath::is_ambiguous);
        if is_ambiguous && !self.forwards_original_path(route) { Err(Malformed::AmbiguousSegments) } else { Ok(()) }
    }

    /// Applies a script's edits to a normalized request. A changed method, path or authority is normalized again.
    ///
    /// # Errors
    /// The listener would reject the result from a client, or the edits would hide a path from [`Self::check_path`].
    pub fn apply_edits(&self, edits: &Edits, head: &mut RequestHead, uri_bytes_max: usize) -> Result<(), Malformed> {
        if self.is_edge_proxy {
            ValuesBeforeScripts::keep(head, edits);
        }
        let keeps_path = edits.path.as_ref().is_none_or(|target| target.path() == head.uri.path());
        edits.apply_to_request(head);
        if edits.authority.is_some() {
            PublicAuthority::forget_host(head);
        } else if edits.method.is_none() && edits.path.is_none() {
            return Ok(());
        }
        if !keeps_path {
            head.extensions.remove::<AmbiguousPath>();
            let original = head.extensions.remove::<OriginalPath>();
            if self.normalizes_internally && original.is_some_and(|path| path.is_ambiguous()) {
                return Err(Malformed::AmbiguousSegments);
            }
        }
        filters::normalize(head, self.request_rules(uri_bytes_max))
    }

    /// Whether a filter of this route decides by the path.
    fn filters_read_path(&self, route: &Route) -> bool {
        self.filters.of_route(Some(&route.filters)).any(HttpFilter::reads_path)
    }

    /// How its requests are normalized.
    pub fn request_rules(&self, uri_bytes_max: usize) -> RequestRules {
        RequestRules { uri_bytes_max, paths: self.paths, upper_case_methods: self.is_inbound_or_gateway() }
    }

    /// Whether access logs or metric overrides need a full record of each request.
    pub fn records_requests(&self) -> bool {
        !self.logs.is_empty() || self.metrics.as_ref().is_some_and(|metrics| metrics.has_values())
    }
}

fn routes(wire: Option<RouteSpecifier>) -> Result<Routes, XdsError> {
    match wire {
        Some(RouteSpecifier::Rds(rds)) if !rds.route_config_name.is_empty() => Ok(Routes::rds(&rds.route_config_name)),
        Some(RouteSpecifier::RouteConfig(table)) => {
            let mut table = RouteTable::compile(table, None)?;
            // The listener's last version stays active, with all its virtual hosts.
            if let Some(reason) = table.rejected.pop() { Err(reason) } else { Ok(Routes::Inline(Arc::new(table))) }
        }
        Some(RouteSpecifier::ScopedRoutes(_)) => Err(XdsError::Unsupported("scoped_routes".to_owned())),
        _ => Err(XdsError::Missing("route_specifier")),
    }
}

fn upgrades(wire: &mut HttpConnectionManager) -> Result<Upgrades, XdsError> {
    let mut allowed = Upgrades::default();
    for upgrade in mem::take(&mut wire.upgrade_configs) {
        let kind = match upgrade.upgrade_type.to_ascii_lowercase().as_str() {
            "websocket" if upgrade.filters.is_empty() => &mut allowed.websocket,
            "connect" if upgrade.filters.is_empty() => &mut allowed.connect,
            _ => return Err(XdsError::Unsupported(format!("upgrade {:?}", upgrade.upgrade_type))),
        };
        *kind = enabled(upgrade.enabled);
    }
    Ok(allowed)
}

fn normalizes_internally(wire: &mut HttpConnectionManager) -> Result<bool, XdsError> {
    let Some(mut options) = wire.path_normalization_options.take() else { return Ok(false) };
    let is_empty = options.forwarding_transformation.take_if(|forwarding| forwarding.operations.is_empty()).is_some();
    reject_unread_fields(&options)?;
    Ok(is_empty)
}

fn escaped_slashes(wire: &mut HttpConnectionManager) -> Result<EscapedSlashes, XdsError> {
    match PathWithEscapedSlashesAction::try_from(mem::take(&mut wire.path_with_escaped_slashes_action)) {
        Ok(
            PathWithEscapedSlashesAction::ImplementationSpecificDefault | PathWithEscapedSlashesAction::KeepUnchanged,
        ) => Ok(EscapedSlashes::Keep),
        Ok(PathWithEscapedSlashesAction::RejectRequest) => Ok(EscapedSlashes::Reject),
        Ok(PathWithEscapedSlashesAction::UnescapeAndForward) => Ok(EscapedSlashes::Unescape),
        other => Err(XdsError::Unsupported(format!("path_with_escaped_slashes_action {other:?}"))),
    }
}

/// Takes the clusters of a TCP proxy, with their cumulative weights.
fn weighted_clusters(wire: &mut TcpProxy) -> Result<Vec<(u64, Arc<str>)>, XdsError> {
    let mut weighted_clusters: Vec<(u64, Arc<str>)> = Vec::new();
    match wire.cluster_specifier.take().ok_or(XdsError::Missing("cluster_specifier"))? {
        ClusterSpecifier::Cluster(name) => weighted_clusters.push((1, name.into())),
        ClusterSpecifier::WeightedClusters(weighted) => {
            for cluster in weighted.clusters {
                let sum = weighted_clusters.last().map_or(0, |(sum, _)| *sum) + u64::from(cluster.weight);
                weighted_clusters.push((sum, cluster.name.into()));
            }
        }
    }
    if weighted_clusters.last().is_none_or(|(sum, _)| *sum == 0) {
        return Err(XdsError::invalid("weighted_clusters", "weights sum to 0"));
    }
    Ok(weighted_clusters)
}

impl TcpConfig {
    fn compile(mut wire: TcpProxy, direction: Direction) -> Result<Self, XdsError> {
        let config = Self {
            weighted_clusters: weighted_clusters(&mut wire)?,
            idle_timeout: optional_duration("idle_timeout", wire.idle_timeout.take())?,
            direction,
            logs: access_log::compile(mem::take(&mut wire.access_log))?,
            metrics: None,
        };
        wire.stat_prefix.clear();
        // The proxy tries to connect once.
        if number(wire.max_connect_attempts.take()).is_some_and(|attempts| attempts > 1) {
            return Err(XdsError::Unsupported("TcpProxy.max_connect_attempts".to_owned()));
        }
        reject_unread_fields(&wire)?;
        Ok(config)
    }

    /// For connections that are reported as the requests of a listener. Its routes choose their cluster.
    pub fn from_http(http: &HttpConfig) -> Self {
        let direction = http.direction;
        let logs = http.logs.clone();
        let metrics = http.metrics.clone();
        Self { weighted_clusters: vec![(1, Arc::default())], idle_timeout: None, direction, logs, metrics }
    }

    /// Whether it may choose the cluster with this name.
    pub fn has_cluster(&self, name: &str) -> bool {
        self.weighted_clusters.iter().any(|(_, cluster)| **cluster == *name)
    }

    /// The clusters that get connections, each with its weight.
    pub fn weights(&self) -> Vec<(&Arc<str>, u64)> {
        crate::action::weights(&self.weighted_clusters)
    }

    /// A random cluster, by weight.
    pub fn pick_cluster(&self) -> &Arc<str> {
        self.cluster_of_hash(rand::random())
    }

    /// The cluster that a hash maps to. The weights divide the hashes.
    pub fn cluster_of_hash(&self, hash: u64) -> &Arc<str> {
        let point = hash % self.weighted_clusters.last().map_or(1, |(sum, _)| *sum);
        &self.weighted_clusters[self.weighted_clusters.partition_point(|(sum, _)| *sum <= point)].1
    }
}

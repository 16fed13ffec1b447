//! Encodes the listeners of the [`model`].
//!
//! Each filter chain of xDS gets its own copy of the listener's filters, unless the listener has [`server_names`]. The
//! ports of a pod become one listener, as Istio's `virtualInbound` is.

mod connection_manager;
mod discovered;
mod proxy_headers;
mod server_names;
mod settings;
mod telemetry;

use std::collections::BTreeMap;

use model::{Backend, ChainAction, ChainMatch, Feature, FilterChain, FilterKind, Listener, ListenerRole, Traffic};
use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        core::v3::{Address, TrafficDirection, TypedExtensionConfig, address, socket_address::Protocol},
        listener::v3::{self as wire, FilterChainMatch, ListenerFilter, filter::ConfigType},
    },
    extensions::filters::{
        listener::{
            http_inspector::v3::HttpInspector, proxy_protocol::v3::ProxyProtocol, tls_inspector::v3::TlsInspector,
        },
        network::tcp_proxy::v3::{TcpProxy, tcp_proxy},
        udp::udp_proxy::v3::{UdpProxyConfig, udp_proxy_config::RouteSpecifier},
    },
};
use types::{UDP_IDLE_TIMEOUT, names::ANY_PORT};

use super::{
    clusters,
    filters::{self, FilterPlace, Level, NamedFilter, envoy_agent, envoy_hardening},
    names,
    routes::tcp_clusters,
    tls, udp,
    wire::{any, boolean, duration, ip_socket, listener_filter, number},
};
use crate::{confine::Confined, mesh::MeshContext, proxy::Proxy};
use connection_manager::HttpFilters;
use settings::Settings;

const TCP_PROXY: &str = "envoy.filters.network.tcp_proxy";
const CONNECTION_MANAGER: &str = "envoy.filters.network.http_connection_manager";

/// The listeners of one proxy, with the resources that only they need.
#[derive(Default)]
pub(crate) struct EncodedListeners {
    pub(crate) listeners: Vec<wire::Listener>,
    /// The clusters of the backends of UDP listeners.
    pub(crate) clusters: Vec<Cluster>,
    /// The content of the filters that an Envoy gets by ECDS, by name.
    pub(crate) filters: BTreeMap<String, TypedExtensionConfig>,
}

/// Encodes all listeners of a proxy.
pub(crate) fn encode(listeners: &[Confined<Listener>], context: &MeshContext, proxy: &Proxy) -> EncodedListeners {
    let mut encoded = EncodedListeners::default();
    let mut of_pod = Vec::new();
    let is_catch_all = |listener: &Listener| matches!(listener.role, ListenerRole::Inbound { app_port: ANY_PORT, .. });
    let has_catch_all = listeners.iter().any(|listener| is_catch_all(listener));
    for listener in listeners {
        let back_end = ListenerEncoder { listener, settings: Settings::of(listener), context, proxy };
        let wire = back_end.listener(&back_end.http_filters(&mut encoded.filters));
        encoded.listeners.extend(listener.shares_filters.then(|| back_end.server_names()).into_iter().flatten());
        let for_udp = listener.destinations().filter(|_| listener.is_udp);
        encoded.clusters.extend(for_udp.filter_map(|destination| udp::cluster(destination, context, proxy)));
        if has_catch_all && listener.is_inbound() {
            of_pod.push(((!is_catch_all(listener)).then_some(listener.address.port()), wire));
        } else {
            encoded.listeners.push(wire);
        }
    }
    encoded.listeners.extend(merge_ports(of_pod));
    encoded
}

/// Encodes only the server names of a listener that shares its filters.
pub(crate) fn server_names(listener: &Confined<Listener>, context: &MeshContext, proxy: &Proxy) -> Vec<wire::Listener> {
    ListenerEncoder { listener, settings: Settings::of(listener), context, proxy }.server_names()
}

/// Moves the filter chains of a pod's ports into the listener for all other ports, which has no port here.
fn merge_ports(mut ports: Vec<(Option<u16>, wire::Listener)>) -> Option<wire::Listener> {
    let (_, mut merged) = ports.remove(ports.iter().position(|(port, _)| port.is_none())?);
    for (port, own) in ports.into_iter().filter_map(|(port, own)| Some((port?, own))) {
        // The merged listener gets the shortest detection timeout, because the client of a server-first protocol has to
        // wait for it.
        let timeouts = merged.listener_filters_timeout.into_iter().chain(own.listener_filters_timeout);
        merged.listener_filters_timeout = timeouts.min_by_key(|timeout| (timeout.seconds, timeout.nanos));
        for mut chain in own.filter_chains {
            chain.filter_chain_match.get_or_insert_default().destination_port = number(port.into());
            chain.name = format!("{port}-{}", chain.name);
            merged.filter_chains.push(chain);
        }
    }
    Some(wire::Listener { use_original_dst: boolean(true), ..merged })
}

/// Encodes one listener for one proxy.
struct ListenerEncoder<'a> {
    listener: &'a Listener,
    settings: Settings<'a>,
    context: &'a MeshContext,
    proxy: &'a Proxy,
}

impl ListenerEncoder<'_> {
    fn listener(&self, http_filters: &HttpFilters) -> wire::Listener {
        let listener = self.listener;
        let direction = if listener.is_inbound() { TrafficDirection::Inbound } else { TrafficDirection::Outbound };
        let inspection = listener.inspection.unwrap_or_default();
        let without_chains = wire::Listener {
            name: names::listener(listener),
            address: Some(self.address()),
            traffic_direction: direction.into(),
            listener_filters: self.listener_filters(),
            listener_filters_timeout: inspection.timeout.map(duration),
            continue_on_listener_filters_timeout: inspection.continues_after_timeout,
            metadata: self.metadata(),
            ..Default::default()
        };
        if listener.is_udp && !self.proxy.client.has(Feature::UdpFilterChains) {
            return wire::Listener { listener_filters: vec![self.udp_proxy()], ..without_chains };
        }
        let [for_http, for_tcp] = [Traffic::Requests, Traffic::Tcp].map(|traffic| self.network_filters(traffic));
        let chain = |chain: &FilterChain| {
            let (filters, terminal) = match &chain.action {
                ChainAction::Forward { backends, .. } => (&for_tcp, self.tcp_proxy(backends)),
                ChainAction::Route(_) | ChainAction::Workload => {
                    (&for_http, self.connection_manager(chain, http_filters))
                }
            };
            let all = self.guards(chain, filters).chain(filters.iter().cloned()).chain([terminal]);
            self.chain(chain, all)
        };
        let filter_chains =
            if listener.shares_filters { self.templates(chain) } else { listener.chains.iter().map(chain).collect() };
        wire::Listener { filter_chains, ..without_chains }
    }

    fn address(&self) -> Address {
        let mut encoded = ip_socket(self.listener.address.ip(), self.listener.address.port());
        if let Some(address::Address::SocketAddress(socket)) = encoded.address.as_mut().filter(|_| self.listener.is_udp)
        {
            socket.set_protocol(Protocol::Udp);
        }
        encoded
    }

    /// The header of the PROXY protocol precedes all that the inspectors read.
    fn listener_filters(&self) -> Vec<ListenerFilter> {
        let filters = [
            (self.settings.expects_proxy_protocol, "proxy_protocol", any(&ProxyProtocol::default())),
            (self.listener.inspection.is_some(), "tls_inspector", any(&TlsInspector::default())),
            (self.listener.detects_protocol(), "http_inspector", any(&HttpInspector::default())),
        ];
        let needed = filters.into_iter().filter(|(is_needed, ..)| *is_needed);
        needed.map(|(_, name, config)| listener_filter(&format!("envoy.filters.listener.{name}"), config)).collect()
    }

    fn place(&self, level: Level) -> FilterPlace<'_> {
        FilterPlace { level, client: self.proxy.client, gateways: self.settings.gateways }
    }

    /// The network filters of the chains that carry requests, or TCP.
    fn network_filters(&self, carried: Traffic) -> Vec<NamedFilter> {
        let applies = |traffic| traffic == Traffic::Connections || traffic == Traffic::Tcp && carried == Traffic::Tcp;
        filters::encode(self.listener.filters.iter().filter(|one| applies(one.traffic)), self.place(Level::Network))
    }

    /// Whether an `AuthorizationPolicy` applies to the listener's requests.
    fn authorizes_requests(&self) -> bool {
        let mut for_requests = self.listener.filters.iter().filter(|filter| filter.traffic == Traffic::Requests);
        for_requests.any(|filter| matches!(*filter.kind, FilterKind::Authorization(_)))
    }

    /// The checks that an Envoy needs before the network filters of a chain.
    fn guards(&self, chain: &FilterChain, network_filters: &[NamedFilter]) -> impl Iterator<Item = NamedFilter> {
        let Listener { role, address, .. } = self.listener;
        let is_local = *role == ListenerRole::Outbound && address.ip().to_canonical().is_loopback();
        let user_check = self.proxy.agent_cluster.as_deref().filter(|_| is_local).map(envoy_agent::check_local_user);
        let has_policies =
            !network_filters.is_empty() || chain.carries(Traffic::Requests) && self.authorizes_requests();
        let needs_guards = !self.proxy.client.has(Feature::StrictDefaults);
        let identity_check = envoy_hardening::deny_foreign_identities(chain, has_policies, &self.context.trust_domain);
        user_check.into_iter().chain(identity_check).filter(move |_| needs_guards)
    }

    fn chain(&self, chain: &FilterChain, filters: impl Iterator<Item = NamedFilter>) -> wire::FilterChain {
        let ChainMatch { is_tls, server_names, application_protocols } = chain.matches.clone();
        let transport_protocol = is_tls.map_or("", |is_tls| if is_tls { "tls" } else { "raw_buffer" }).to_owned();
        let matches =
            FilterChainMatch { transport_protocol, server_names, application_protocols, ..Default::default() };
        let filter =
            |NamedFilter { name, config }| wire::Filter { name, config_type: Some(ConfigType::TypedConfig(config)) };
        let is_http = chain.carries(Traffic::Requests);
        wire::FilterChain {
            name: chain.name.clone(),
            filter_chain_match: (chain.matches != ChainMatch::default()).then_some(matches),
            filters: filters.map(filter).collect(),
            transport_socket: chain.tls.as_ref().map(|settings| tls::downstream(settings, is_http, self.proxy)),
            ..Default::default()
        }
    }

    /// The prefix of Envoy's statistics, such as `inbound_0.0.0.0_80_http`.
    fn stat_prefix(&self, protocol: &str) -> String {
        let Listener { role, address, is_udp, .. } = self.listener;
        let role = match role {
            ListenerRole::Outbound => "outbound",
            ListenerRole::Inbound { .. } => "inbound",
            ListenerRole::Gateway | ListenerRole::EastWest => "gateway",
        };
        format!("{role}_{}_{}_{}", address.ip(), address.port(), if *is_udp { "udp" } else { protocol })
    }

    fn tcp_proxy(&self, backends: &[Backend]) -> NamedFilter {
        let mut config = TcpProxy {
            stat_prefix: self.stat_prefix("tcp"),
            cluster_specifier: Some(cluster_specifier(backends)),
            access_log: self.access_logs(Traffic::Tcp),
            ..clusters::tcp::of_listener(backends, self.context, self.proxy)
        };
        if self.listener.is_udp {
            config.idle_timeout = self.settings.idle_timeout.map(duration);
        }
        NamedFilter::new(TCP_PROXY, &config)
    }

    /// Envoy has no filter chains for UDP. This filter forwards all datagrams to the listener's only backend.
    #[expect(
        deprecated,
        reason = "the replacement of the field `cluster` is a matcher tree, and there is nothing to match"
    )]
    fn udp_proxy(&self) -> ListenerFilter {
        let cluster = self.listener.chains.iter().flat_map(|chain| tcp_clusters(chain.backends())).next();
        let config = UdpProxyConfig {
            stat_prefix: self.stat_prefix("udp"),
            route_specifier: cluster.map(|(name, _)| RouteSpecifier::Cluster(name)),
            idle_timeout: Some(duration(self.settings.idle_timeout.unwrap_or(UDP_IDLE_TIMEOUT))),
            ..Default::default()
        };
        listener_filter("envoy.filters.udp_listener.udp_proxy", any(&config))
    }
}

fn cluster_specifier(backends: &[Backend]) -> tcp_proxy::ClusterSpecifier {
    let mut clusters = tcp_clusters(backends);
    if clusters.len() == 1 {
        tcp_proxy::ClusterSpecifier::Cluster(clusters.remove(0).0)
    } else {
        let weight = |(name, weight)| tcp_proxy::weighted_cluster::ClusterWeight { name, weight, metadata_match: None };
        let clusters = clusters.into_iter().map(weight).collect();
        tcp_proxy::ClusterSpecifier::WeightedClusters(tcp_proxy::WeightedCluster { clusters })
    }
}

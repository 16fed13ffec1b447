//! The listener and the routes of an xDS-enabled gRPC server. Source: gRFC A36.
//!
//! - Each filter of the sidecar is translated, or is known not to affect which calls are served, or denies every call.
//! - Policies are in the routes. A changed listener makes gRPC drain its connections, and cancel their streams after
//!   ten minutes.
//! - The listener's metadata names what gRPC cannot enforce, for the agent's log.

use std::{collections::BTreeSet, net::SocketAddr};

use compiler::messages::{any, from_ads, http_filter, ip_socket, metadata, string_value};
use filters::protobuf::unpack;
use proto::{
    envoy::{
        config::{
            core::v3::TrafficDirection,
            listener::v3::{Filter, FilterChain, Listener, filter},
            rbac::v3::{Rbac, rbac::Action},
            route::v3::{NonForwardingAction, Route, RouteConfiguration, VirtualHost, route},
        },
        extensions::filters::{
            http::{
                rbac::v3::{Rbac as RbacFilter, RbacPerRoute},
                router::v3::Router,
            },
            network::http_connection_manager::v3::{
                HttpConnectionManager, HttpFilter, Rds, http_connection_manager::RouteSpecifier,
                http_filter::ConfigType,
            },
        },
    },
    google::protobuf::Struct,
};
use types::names::EXT_AUTHZ_PREFIX;
use xds::proxyless::UNSUPPORTED_METADATA;

use crate::{
    rbac, route_match, tls,
    translation::{Translation, TranslationBuilder},
};

/// Filters that change only responses, or that skip gRPC calls.
const IGNORED_FILTERS: [&str; 5] = [
    "envoy.filters.http.buffer",
    "envoy.filters.http.compressor",
    "envoy.filters.http.grpc_web",
    "envoy.filters.http.header_mutation",
    "envoy.filters.http.router",
];
/// A listener has at least this many RBAC filters for policies, so that it need not change with them: `CUSTOM`, `DENY`,
/// `ALLOW` and a spare.
const POLICY_FILTERS: usize = 4;
const EXT_AUTHZ: &str = "envoy.filters.http.ext_authz";

/// `None` if the sidecar has no such listener. The server then accepts no connection.
pub(crate) fn translate(name: &str, address: SocketAddr, mut builder: TranslationBuilder<'_>) -> Option<Translation> {
    let sidecar: Listener = builder.read(&format!("0.0.0.0_{}", address.port()))?;
    // The other chains are for callers from other clusters, whose roots gRPC does not have.
    let chain = sidecar.filter_chains.into_iter().find(|chain| chain.filter_chain_match.is_none())?;
    let mut authorization = Authorization::default();
    // An RBAC rule for the accepted peers replaces the SAN check, which gRPC servers lack. It also denies plaintext at
    // a server that was created without xDS credentials.
    let peers = if let Some(socket) = &chain.transport_socket { Some(tls::accepted_peers(socket)?) } else { None };
    for filter in chain.filters {
        authorization.add_network_filter(filter);
    }
    let Authorization { mut rules, unsupported } = authorization;
    rules.resize(rules.len().max(POLICY_FILTERS), rbac::empty(Action::Deny));
    // The route table's name has the number of RBAC filters, so a listener is never combined with rules for which it
    // lacks a filter.
    let routes_name = format!("{name}/{}", rules.len());
    let unsupported = Struct { fields: unsupported.into_iter().map(|name| (name, string_value("denies"))).collect() };
    let chain = FilterChain {
        name: "inbound".to_owned(),
        filters: vec![connection_manager(rbac::preconditions(peers), &routes_name, rules.len())],
        transport_socket: chain.transport_socket.map(|_| tls::downstream()),
        ..Default::default()
    };
    let listener = Listener {
        name: name.to_owned(),
        address: Some(ip_socket(address.ip(), address.port())),
        traffic_direction: TrafficDirection::Inbound.into(),
        filter_chains: vec![chain],
        metadata: Some(metadata([(UNSUPPORTED_METADATA, unsupported)])),
        ..Default::default()
    };
    builder.write(name, &listener);
    builder.write(&routes_name, &routes(&routes_name, rules));
    Some(builder.finish())
}

/// The RBAC rules that replace a sidecar's filters. A call has to pass all of them.
#[derive(Default)]
struct Authorization {
    rules: Vec<Rbac>,
    unsupported: BTreeSet<String>,
}

impl Authorization {
    fn add_network_filter(&mut self, filter: Filter) {
        if let Some(filter::ConfigType::TypedConfig(config)) = &filter.config_type
            && let Ok(manager) = unpack::<HttpConnectionManager>(config)
        {
            self.add_http_filters(manager.http_filters);
        } else {
            self.deny_all(filter.name);
        }
    }

    fn add_http_filters(&mut self, filters: Vec<HttpFilter>) {
        let mut filters = filters.into_iter().filter(|filter| !IGNORED_FILTERS.contains(&&*filter.name)).peekable();
        while let Some(filter) = filters.next() {
            if let Some(ConfigType::TypedConfig(config)) = &filter.config_type
                && let Ok(config) = unpack::<RbacFilter>(config)
                && config.matcher.is_none()
            {
                // For a `CUSTOM` policy, these shadow rules select the calls that the next filter sends to the
                // provider.
                if config.shadow_rules_stat_prefix.starts_with(EXT_AUTHZ_PREFIX) {
                    filters.next_if(|next| next.name == EXT_AUTHZ);
                }
                self.add_rbac(config);
            } else {
                self.deny_all(filter.name);
            }
        }
    }

    fn add_rbac(&mut self, config: RbacFilter) {
        // All other shadow rules are dry runs.
        let custom = config.shadow_rules.filter(|_| config.shadow_rules_stat_prefix == EXT_AUTHZ_PREFIX);
        self.unsupported.extend(custom.iter().flat_map(|rules| rules.policies.keys().cloned()));
        for rules in custom.into_iter().chain(config.rules).filter(|rules| rules.action() != Action::Log) {
            self.rules.push(rbac::translate(rules, &mut self.unsupported));
        }
    }

    fn deny_all(&mut self, filter: String) {
        self.rules.push(rbac::empty(Action::Allow));
        self.unsupported.insert(filter);
    }
}

/// gRPC rejects two filters with one name.
fn filter_name(index: usize) -> String {
    format!("rbac.{index}")
}

fn rbac_filter(rules: Rbac) -> RbacFilter {
    RbacFilter { rules: Some(rules), ..Default::default() }
}

fn routes(name: &str, rules: Vec<Rbac>) -> RouteConfiguration {
    let overrides = rules.into_iter().map(|rules| any(&RbacPerRoute { rbac: Some(rbac_filter(rules)) }));
    let route = Route {
        r#match: Some(route_match::every_call()),
        action: Some(route::Action::NonForwardingAction(NonForwardingAction {})),
        ..Default::default()
    };
    let host = VirtualHost {
        name: "inbound".to_owned(),
        domains: vec!["*".to_owned()],
        routes: vec![route],
        typed_per_filter_config: (0..).map(filter_name).zip(overrides).collect(),
        ..Default::default()
    };
    RouteConfiguration { name: name.to_owned(), virtual_hosts: vec![host], ..Default::default() }
}

fn connection_manager(preconditions: Rbac, routes: &str, policy_filters: usize) -> Filter {
    // The listener's RBAC filters for policies deny every call, unless the routes override them.
    let policies = (0..policy_filters).map(|index| (filter_name(index), rbac::empty(Action::Allow)));
    let filters = [("rbac.preconditions".to_owned(), preconditions)].into_iter().chain(policies);
    let filters = filters.map(|(name, rules)| http_filter(&name, any(&rbac_filter(rules))));
    let manager = HttpConnectionManager {
        route_specifier: Some(RouteSpecifier::Rds(Rds {
            config_source: Some(from_ads()),
            route_config_name: routes.to_owned(),
        })),
        http_filters: filters.chain([http_filter("router", any(&Router::default()))]).collect(),
        ..Default::default()
    };
    let config_type = Some(filter::ConfigType::TypedConfig(any(&manager)));
    Filter { name: "envoy.filters.network.http_connection_manager".to_owned(), config_type }
}

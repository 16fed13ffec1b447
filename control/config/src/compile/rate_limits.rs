//! Adds rate limits and API products to the listeners of a gateway, and rate limits to the inbound listeners of a sidecar.
//!
//! - They come after authorization, so that a denied request uses no tokens; and after CORS, so that a preflight request needs no API key.
//! - Our proxy enforces them itself. An Envoy calls the members: see [`envoy`].

mod envoy;

use std::{collections::HashMap, sync::Arc};

use proto::{
    envoy::{
        config::{
            core::v3::{TrafficDirection, address::Address, socket_address::PortSpecifier},
            listener::v3::{Filter, Listener, filter::ConfigType},
            rbac::v3::Rbac,
        },
        extensions::filters::network::http_connection_manager::v3::{HttpConnectionManager, HttpFilter},
    },
    ratelimit::{self as wire, ApiProductsFilter, RateLimitFilter},
};
use resources::{
    Stored,
    kinds::rate_limit::{LimitRule, Rate, RateLimit, Unit},
};

use super::{
    Authorization, Compiled, EncodedResource,
    authorization::{Port, policy, rule_conditions},
    http_filters::{self, FORWARD, ROUTER},
    listener::network_filter,
    names,
    proxy_settings::{BUFFER, REQUEST_HEADERS},
    wire::{any, edit},
};
use crate::{
    mesh::{Snapshot, complete_proxy, policies::applies_to},
    proxy::{Proxy, Role},
};

pub(super) const API_PRODUCTS: &str = "meshstore.api_products";
pub(super) const RATE_LIMITS: &str = "meshstore.rate_limits";
pub(super) const ENVOY_RATE_LIMIT: &str = "envoy.filters.http.ratelimit";

/// A `RateLimit` for one port.
struct PortLimit<'a> {
    id: String,
    spec: &'a RateLimit,
    routes: Vec<String>,
    /// Each policy is named by the index of its rule, so that the first one wins.
    rules: Rbac,
}

impl Compiled {
    /// Whether this proxy enforces the `RateLimit`. No other may take its tokens.
    pub fn enforces(&self, proxy: &Proxy, limit: &Stored) -> bool {
        let proxy = complete_proxy(&self.snapshot, proxy);
        limit.spec().is_some_and(|spec| is_for(&self.snapshot, limit, spec, &proxy))
    }
}

fn is_for(snapshot: &Snapshot, stored: &Stored, spec: &RateLimit, proxy: &Proxy) -> bool {
    applies_to(spec.targets(), stored, snapshot, &proxy.namespace, &proxy.labels)
}

/// Adds the filters. Returns the secrets that they need.
pub(super) fn add(
    listeners: &mut [Listener],
    proxy: &Proxy,
    compiled: &Compiled,
    authorization: &Authorization,
) -> Vec<Arc<EncodedResource>> {
    let snapshot = &compiled.snapshot;
    let limits = snapshot.policies::<RateLimit>(&proxy.namespace);
    let limits: Vec<_> = limits.filter(|(stored, spec)| is_for(snapshot, stored, spec, proxy)).collect();
    let api = (proxy.role == Role::Gateway).then(|| compiled.api()).filter(|api| !api.filter.products.is_empty());
    if limits.is_empty() && api.is_none() {
        return Vec::new();
    }
    for listener in listeners {
        let Some(ports) = ports(listener, proxy) else { continue };
        let of_unit = |unit: Unit| -> Vec<_> {
            let port = authorization.port(&ports, unit == Unit::Requests);
            let counting = limits.iter().filter(|(_, spec)| spec.unit == unit);
            counting.filter_map(|(stored, spec)| PortLimit::new(stored, spec, port)).collect()
        };
        let http = http_filters(&of_unit(Unit::Requests), api.as_ref().map(|api| &api.filter), proxy);
        let network = network_filters(&of_unit(Unit::Connections), proxy);
        for chain in listener.filter_chains.iter_mut().chain(&mut listener.default_filter_chain) {
            let Some(mut terminal) = chain.filters.pop() else { continue };
            if let Some(ConfigType::TypedConfig(config)) = &mut terminal.config_type {
                edit(
                    config,
                    |HttpConnectionManager {
                         http_filters: filters, early_header_mutation_extensions: early, ..
                     }| {
                        let later = [FORWARD, BUFFER, REQUEST_HEADERS, ROUTER];
                        let last = filters.iter().rposition(|one| !later.contains(&&*one.name)).map_or(0, |at| at + 1);
                        filters.splice(last..last, http.iter().cloned());
                        // Before routing, so that no route, policy, limit or authorization service trusts what a client has sent.
                        if proxy.is_envoy && api.is_some() {
                            early.push(envoy::remove_api_headers());
                        }
                    },
                );
            }
            chain.filters.extend(network.iter().cloned().chain([terminal]));
        }
    }
    api.filter(|_| !proxy.is_envoy).map(|api| api.secrets.clone()).unwrap_or_default()
}

/// The numbers by which a rule may name a listener's port. `None` for an outbound listener of a sidecar.
fn ports(listener: &Listener, proxy: &Proxy) -> Option<Vec<u16>> {
    if proxy.role == Role::Sidecar {
        let is_inbound = listener.traffic_direction == i32::from(TrafficDirection::Inbound);
        let port = proxy.inbound.iter().find(|port| names::listener(port.bind, port.port) == listener.name);
        return port.filter(|_| is_inbound).map(|port| vec![port.app_port, port.port]);
    }
    let Address::SocketAddress(socket) = listener.address.as_ref()?.address.as_ref()? else { return None };
    let PortSpecifier::PortValue(port) = socket.port_specifier.as_ref()? else { return None };
    Some(vec![u16::try_from(*port).ok()?])
}

fn http_filters(limits: &[PortLimit<'_>], products: Option<&ApiProductsFilter>, proxy: &Proxy) -> Vec<HttpFilter> {
    if proxy.is_envoy {
        // Envoy's filters cannot refund each other, so the quota is charged as late as possible.
        let (after, before): (Vec<_>, Vec<_>) = limits.iter().partition(|limit| limit.spec.reads_api_client());
        let products = products.into_iter().flat_map(envoy::api_products).collect();
        return [envoy::requests(&before), products, envoy::requests(&after)].concat();
    }
    let products = products.map(|products| http_filters::filter(API_PRODUCTS, any(products)));
    products
        .into_iter()
        .chain(native_filter(limits).map(|config| http_filters::filter(RATE_LIMITS, any(&config))))
        .collect()
}

fn network_filters(limits: &[PortLimit<'_>], proxy: &Proxy) -> Vec<Filter> {
    if proxy.is_envoy {
        return limits.iter().flat_map(envoy::connections).collect();
    }
    native_filter(limits).map(|config| network_filter(RATE_LIMITS, any(&config))).into_iter().collect()
}

fn native_filter(limits: &[PortLimit<'_>]) -> Option<RateLimitFilter> {
    let limit = |PortLimit { id, spec, routes, rules }: &PortLimit<'_>| wire::Limit {
        id: id.clone(),
        rate: Some(rate(&spec.rate())),
        global: spec.enforcement().is_global,
        dry_run: spec.dry_run,
        fail_open: spec.fail_open,
        rules: any(rules).value.into(),
        costs: spec.costs(),
        routes: routes.clone(),
        by: spec.by.clone(),
    };
    (!limits.is_empty()).then(|| RateLimitFilter { limits: limits.iter().map(limit).collect() })
}

pub(super) fn rate(rate: &Rate) -> wire::Rate {
    wire::Rate {
        requests: rate.requests.into(),
        per: rate.per.unwrap_or_default().name().to_owned(),
        burst: rate.burst.into(),
    }
}

impl<'a> PortLimit<'a> {
    /// `None` if no rule can match on this port.
    fn new(stored: &Stored, spec: &'a RateLimit, port: Port<'_>) -> Option<Self> {
        let id = stored.id();
        let everything = [LimitRule::default()];
        let rules = if spec.rules.is_empty() { &everything[..] } else { &spec.rules };
        let compile = |(index, rule): (usize, &LimitRule)| {
            // An exemption is as narrow as an ALLOW rule, which no client of a federated cluster matches by accident.
            let conditions = rule_conditions(&rule.rule(), &id.namespace, port, rule.cost == Some(0))?;
            Some((format!("{index:03}"), policy(conditions)))
        };
        let policies: HashMap<_, _> = rules.iter().enumerate().filter_map(compile).collect();
        let routes = spec.route_names(&id.namespace);
        let id = format!("ratelimit/{}/{}", id.namespace, id.name);
        (!policies.is_empty()).then(|| Self { id, spec, routes, rules: Rbac { policies, ..Rbac::default() } })
    }
}

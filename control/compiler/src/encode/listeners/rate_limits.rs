//! Adds rate limits and API products to the listeners of a gateway, and rate limits to the inbound listeners of a
//! sidecar.
//!
//! - They come after authorization, so that a denied request uses no tokens; and after CORS, so that a preflight
//!   request needs no API key.
//! - The order is: limits by client address, the API key check, all other limits, the product's own limit and quota.
//! - A client without our filters denies what they protect: see [`closed`].

mod closed;
mod discovered;
mod route_conditions;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use model::Feature;
use proto::{
    envoy::{
        config::{
            core::v3::{TrafficDirection, TypedExtensionConfig, address::Address, socket_address::PortSpecifier},
            listener::v3::{Filter, Listener, filter::ConfigType},
            rbac::v3::Rbac,
        },
        extensions::filters::network::http_connection_manager::v3::{HttpConnectionManager, HttpFilter},
    },
    ratelimit::{self as wire, ApiProductsFilter, RateLimitFilter},
};
use resources::{
    Id, StoredResource,
    kinds::rate_limit::{LimitRule, RateLimit, Unit},
};

use super::{
    gateway_trust::{self, API_HEADERS_FILTER},
    has_http,
    proxy_settings::{BUFFER, REQUEST_HEADERS},
};
use crate::{
    encode::{
        MeshContext,
        filters::{
            self, DYNAMIC_FORWARD_PROXY, ROUTER,
            api_products::ApiConfig,
            authorization::{Authorization, Port, policy, rule_conditions},
            network_filter,
        },
        names,
        resource::EncodedResource,
        wire::{any, edit, rate},
    },
    mesh::{Snapshot, complete_proxy, policies::applies_to},
    proxy::{NodeType, Proxy},
};

pub(crate) use closed::report_products;

pub(crate) const API_PRODUCTS: &str = "meshstore.api_products";
pub(crate) const RATE_LIMITS: &str = "meshstore.rate_limits";

/// A `RateLimit` for one port.
struct PortLimit<'a> {
    resource: &'a Id,
    spec: &'a RateLimit,
    routes: Vec<String>,
    /// Each policy is named by the index of its rule, so that the first one wins.
    rules: Rbac,
}

impl MeshContext {
    /// Whether this proxy enforces the `RateLimit`. No other proxy may take the limit's tokens.
    pub fn enforces(&self, proxy: &Proxy, limit: &StoredResource) -> bool {
        let proxy = complete_proxy(&self.snapshot, proxy);
        limit.spec().is_some_and(|spec| is_for(&self.snapshot, limit, spec, &proxy))
    }
}

fn is_for(snapshot: &Snapshot, stored: &StoredResource, spec: &RateLimit, proxy: &Proxy) -> bool {
    applies_to(spec.targets(), stored, snapshot, &proxy.namespace, &proxy.labels)
}

/// The name of an Envoy's filter, and of its ECDS resource, with the products and limits of a listener that has these
/// [`ports`].
pub(crate) fn discovered_name(ports: &[u16]) -> String {
    ports.iter().fold(RATE_LIMITS.to_owned(), |name, port| format!("{name}.{port}"))
}

/// Adds the filters. Only a gateway has `api`. Returns the secrets and the ECDS resources that they need.
pub(crate) fn add(
    listeners: &mut [Listener],
    proxy: &Proxy,
    context: &MeshContext,
    authorization: &Authorization,
    api: Option<&ApiConfig>,
) -> (Vec<Arc<EncodedResource>>, Vec<TypedExtensionConfig>) {
    let snapshot = &context.snapshot;
    let limits = snapshot.policies::<RateLimit>(&proxy.namespace);
    let has_filters = proxy.client.has(Feature::LimitFilters);
    // A proxyless gRPC server would deny all calls because of the filter.
    let omits_dry_runs = has_filters && !proxy.client.has(Feature::LimitDryRun);
    let limits = limits.filter(|(_, spec)| !(spec.dry_run && omits_dry_runs));
    let limits: Vec<_> = limits.filter(|(stored, spec)| is_for(snapshot, stored, spec, proxy)).collect();
    let api = api.filter(|api| !api.filter.products.is_empty());
    if limits.is_empty() && api.is_none() && has_filters {
        return (Vec::new(), Vec::new());
    }
    let mut contents = BTreeMap::new();
    let mut by_ecds = |name: String, filters: Vec<HttpFilter>| {
        if !proxy.has_filter_chain {
            return filters;
        }
        let filter = discovered::filter(&name);
        contents.insert(name, filters);
        vec![filter]
    };
    let products = api.map(|api| api.filter_in(&proxy.namespace));
    for listener in listeners {
        let Some(ports) = ports(listener, proxy) else { continue };
        let of_unit = |unit: Unit| -> Vec<_> {
            let port = authorization.port(&ports, unit == Unit::Requests);
            let counting = limits.iter().filter(|(_, spec)| spec.unit == unit);
            counting.filter_map(|(stored, spec)| PortLimit::new(stored, spec, port)).collect()
        };
        let (mut first, mut last) = (Vec::new(), Vec::new());
        if has_http(listener) {
            if !has_filters {
                first = by_ecds(API_HEADERS_FILTER.to_owned(), gateway_trust::api_header_filters(context, proxy));
            }
            last = by_ecds(discovered_name(&ports), http_filters(&of_unit(Unit::Requests), products.as_ref(), proxy));
        }
        insert(listener, &first, &last, &network_filters(&of_unit(Unit::Connections), proxy));
    }
    let secrets = api.filter(|_| has_filters).map(|api| api.secrets.clone()).unwrap_or_default();
    (secrets, contents.into_iter().map(|(name, filters)| discovered::content(name, filters)).collect())
}

/// `first` precedes all HTTP filters, and `last` follows those that can deny a request. `network` precedes the terminal
/// filter.
fn insert(listener: &mut Listener, first: &[HttpFilter], last: &[HttpFilter], network: &[Filter]) {
    for chain in listener.filter_chains.iter_mut().chain(&mut listener.default_filter_chain) {
        let Some(mut terminal) = chain.filters.pop() else { continue };
        if let Some(ConfigType::TypedConfig(config)) = &mut terminal.config_type {
            edit(config, |HttpConnectionManager { http_filters: filters, .. }| {
                let later = [DYNAMIC_FORWARD_PROXY, BUFFER, REQUEST_HEADERS, ROUTER];
                let end = filters.iter().rposition(|one| !later.contains(&&*one.name)).map_or(0, |at| at + 1);
                filters.splice(end..end, last.iter().cloned());
                filters.splice(..0, first.iter().cloned());
            });
        }
        chain.filters.extend(network.iter().cloned().chain([terminal]));
    }
}

/// The numbers by which a rule may name a listener's port. `None` for an outbound listener of a sidecar.
pub(super) fn ports(listener: &Listener, proxy: &Proxy) -> Option<Vec<u16>> {
    if proxy.node_type == NodeType::Sidecar {
        let is_inbound = listener.traffic_direction == i32::from(TrafficDirection::Inbound);
        let port = proxy.inbound.iter().find(|port| names::listener(port.bind, port.port) == listener.name);
        return port.filter(|_| is_inbound).map(|port| vec![port.app_port, port.port]);
    }
    let Address::SocketAddress(socket) = listener.address.as_ref()?.address.as_ref()? else { return None };
    let PortSpecifier::PortValue(port) = socket.port_specifier.as_ref()? else { return None };
    Some(vec![u16::try_from(*port).ok()?])
}

fn http_filters(limits: &[PortLimit<'_>], products: Option<&ApiProductsFilter>, proxy: &Proxy) -> Vec<HttpFilter> {
    if !proxy.client.has(Feature::LimitFilters) {
        return closed::http_filters(limits, products.map_or(&[], |filter| &filter.products));
    }
    let (before, after): (Vec<_>, Vec<_>) =
        limits.iter().partition(|limit| products.is_some() && limit.spec.precedes_key_check());
    let [before, after] = [native_filter(before.into_iter()), native_filter(after.into_iter())]
        .map(|config| config.map(|config| filters::filter(RATE_LIMITS, any(&config))));
    let products = products.map(|products| filters::filter(API_PRODUCTS, any(products)));
    [before, products, after].into_iter().flatten().collect()
}

fn network_filters(limits: &[PortLimit<'_>], proxy: &Proxy) -> Vec<Filter> {
    if !proxy.client.has(Feature::LimitFilters) {
        return closed::network_filters(limits);
    }
    native_filter(limits.iter()).map(|config| network_filter(RATE_LIMITS, any(&config))).into_iter().collect()
}

fn native_filter<'a>(limits: impl Iterator<Item = &'a PortLimit<'a>>) -> Option<RateLimitFilter> {
    let limit = |limit @ PortLimit { spec, routes, rules, .. }: &PortLimit<'_>| wire::Limit {
        id: limit.id(),
        rate: spec.rate().bucket().map(rate),
        global: spec.enforcement().is_global,
        dry_run: spec.dry_run,
        fail_open: spec.fail_open,
        fail_closed: spec.fail_closed,
        rules: any(rules).value.into(),
        costs: spec.costs(),
        routes: routes.clone(),
        by: spec.by.clone(),
    };
    Some(RateLimitFilter { limits: limits.map(limit).collect() }).filter(|config| !config.limits.is_empty())
}

impl<'a> PortLimit<'a> {
    /// `None` if no rule can match on this port.
    fn new(stored: &'a StoredResource, spec: &'a RateLimit, port: Port<'_>) -> Option<Self> {
        let id = stored.id();
        let everything = [LimitRule::default()];
        let rules = if spec.rules.is_empty() { &everything[..] } else { &spec.rules };
        let compile = |(index, rule): (usize, &LimitRule)| {
            // An exemption is as narrow as an ALLOW rule, which no client of a federated cluster matches by accident.
            let is_exemption = rule.cost == Some(0);
            let mut conditions = rule_conditions(&rule.rule(), &id.namespace, port, is_exemption)?;
            conditions.request = conditions.request.with_path_spellings(!is_exemption);
            Some((rule_name(index), policy(conditions)))
        };
        let policies: HashMap<_, _> = rules.iter().enumerate().filter_map(compile).collect();
        let routes = spec.route_names(&id.namespace);
        let rules = Rbac { policies, ..Rbac::default() };
        (!rules.policies.is_empty()).then_some(Self { resource: id, spec, routes, rules })
    }

    fn id(&self) -> String {
        format!("ratelimit/{}/{}", self.resource.namespace, self.resource.name)
    }
}

/// Names sort as their indexes do.
fn rule_name(index: usize) -> String {
    format!("{index:03}")
}

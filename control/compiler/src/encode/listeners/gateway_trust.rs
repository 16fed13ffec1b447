//! The request headers that a sidecar trusts only from the mesh's gateways.
//!
//! - The client's address is the last address in a gateway's `x-forwarded-for`. For other callers it is the peer's
//!   address, unless the workload's `ProxySettings` trusts proxies. The header itself passes unchanged.
//! - The headers of API products are removed from the requests of other callers, while the mesh has a product.
//! - Our proxy reads this from its listener's metadata. An Envoy gets header mutations with CEL expressions. Those for
//!   the client's address are in its listener, which drains when the gateways change. So it gets them only where
//!   something depends on them.

use model::Feature;
use proto::envoy::{
    config::{
        common::mutation_rules::v3::{HeaderMutation, header_mutation::Action},
        core::v3::{HeaderValue, HeaderValueOption, TypedExtensionConfig},
        listener::v3::{Listener, filter::ConfigType},
    },
    extensions::{
        filters::{
            http::{
                header_mutation::v3::{HeaderMutation as HeaderMutationFilter, Mutations},
                set_filter_state::v3::Config as SetFilterState,
            },
            network::http_connection_manager::v3::{
                HttpConnectionManager, HttpFilter, http_connection_manager::RouteSpecifier,
            },
        },
        http::{
            early_header_mutation::header_mutation::v3::HeaderMutation as EarlyHeaderMutation,
            original_ip_detection::custom_header::v3::CustomHeaderConfig,
        },
    },
};
use resources::kinds::{api::ApiProduct, authorization_policy::Rule, rate_limit::RateLimit};
use types::names::{API_HEADERS, DISCOVERY_METADATA, GATEWAY_HEADERS_KEY, GATEWAYS_KEY};

use super::{proxy_headers::appends_for_gateways, proxy_settings::remove_all_spellings};
use crate::{
    encode::{
        MeshContext,
        filters::filter,
        wire::{any, edit, fields, string_value},
    },
    mesh::{
        Snapshot,
        policies::{applies_to, authorization_policies},
        proxy_settings::AppliedSettings,
    },
    proxy::{NodeType, Proxy},
};

/// The name of the filters by which an Envoy removes the headers of API products. Release 0.4 has chosen it, and
/// another name would drain the listeners.
pub(crate) const API_HEADERS_FILTER: &str = "meshstore.api_credentials";
/// An Envoy keeps intermediate results in these headers. They come from no caller, and reach no application.
const IS_GATEWAY: &str = "x-meshstore-is-gateway";
const SAVED: &str = "x-meshstore-saved";
const CLIENT_ADDRESS: &str = "x-meshstore-client-address";
/// Envoy accepts a header value of at most 16 KiB.
const IDS_PER_EXPRESSION_MAX: usize = 16;

/// Configures the inbound listeners of a sidecar.
pub(crate) fn apply(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy, settings: &AppliedSettings<'_>) {
    if listeners.is_empty() {
        return;
    }
    let snapshot = &context.snapshot;
    let gateways = || context.gateway_service_accounts.identities(snapshot, &proxy.namespace, &context.trust_domain);
    let hops = settings.trusted_proxies_of_sidecar();
    if hops > 0 {
        // Without `use_remote_address`, Envoy always trusts its peer, and counts only the proxies before that.
        edit_managers(listeners, |manager| {
            manager.xff_num_trusted_hops = hops - u32::from(!proxy.client.has(Feature::HeaderTrust));
        });
    }
    if !proxy.client.has(Feature::HeaderTrust) {
        if hops == 0 && reads_client_address(snapshot, proxy) {
            let last_entry = r"re.extract(request.headers['x-forwarded-for'], '([^, ]*)$', r'\1')";
            let actions = [remove(CLIENT_ADDRESS), add(CLIENT_ADDRESS, of_gateway("x-forwarded-for", last_entry))];
            let mutations = EarlyHeaderMutation { mutations: envoy_mutations(&gateways(), actions) };
            edit_managers(listeners, |manager| detect_client(manager, &mutations));
        }
        return;
    }
    let has_products = snapshot.all::<ApiProduct>().next().is_some();
    let gateways = gateways().join(",");
    let client_cert = appends_for_gateways(&snapshot.mesh_config).then_some("x-forwarded-client-cert");
    let headers: Vec<_> = API_HEADERS.into_iter().filter(|_| has_products).chain(client_cert).collect();
    for listener in listeners.iter_mut().filter(|_| has_products || !gateways.is_empty()) {
        let trust =
            fields([(GATEWAYS_KEY, string_value(&gateways)), (GATEWAY_HEADERS_KEY, string_value(&headers.join(",")))]);
        listener.metadata.get_or_insert_default().filter_metadata.insert(DISCOVERY_METADATA.to_owned(), trust);
    }
}

/// The filters by which an Envoy removes forged headers of API products. Empty while the mesh has no product.
pub(super) fn api_header_filters(context: &MeshContext, proxy: &Proxy) -> Vec<HttpFilter> {
    if context.snapshot.all::<ApiProduct>().next().is_none() {
        return Vec::new();
    }
    let mutate = |request_mutations| {
        let mutations = Some(Mutations { request_mutations, ..Mutations::default() });
        filter(API_HEADERS_FILTER, any(&HeaderMutationFilter { mutations, ..HeaderMutationFilter::default() }))
    };
    match proxy.node_type {
        NodeType::Sidecar => vec![mutate(api_headers_only_from_gateways(context, proxy))],
        NodeType::Gateway => {
            let removals = API_HEADERS.map(|name| HeaderMutation { action: Some(remove_all_spellings(name)) });
            // Envoy has already chosen a route, perhaps by one of these headers.
            let route_again = SetFilterState { clear_route_cache: true, ..SetFilterState::default() };
            vec![mutate(removals.into()), filter(API_HEADERS_FILTER, any(&route_again))]
        }
    }
}

fn api_headers_only_from_gateways(context: &MeshContext, proxy: &Proxy) -> Vec<HeaderMutation> {
    let keep_of_gateway = |name: &str| {
        [
            remove(SAVED),
            add(SAVED, of_gateway(name, &format!("request.headers['{name}']"))),
            remove_all_spellings(name),
            add(name, format!("%REQ({SAVED})%")),
        ]
    };
    let actions = API_HEADERS.into_iter().flat_map(keep_of_gateway).chain([remove(SAVED)]);
    envoy_mutations(
        &context.gateway_service_accounts.identities(&context.snapshot, &proxy.namespace, &context.trust_domain),
        actions,
    )
}

fn edit_managers(listeners: &mut [Listener], change: impl Fn(&mut HttpConnectionManager)) {
    let chains = listeners.iter_mut().flat_map(|one| one.filter_chains.iter_mut().chain(&mut one.default_filter_chain));
    for filter in chains.flat_map(|chain| &mut chain.filters) {
        if let Some(ConfigType::TypedConfig(config)) = &mut filter.config_type {
            edit::<HttpConnectionManager>(config, &change);
        }
    }
}

/// Whether a policy or a rate limit of the workload depends on `remote.ip`.
fn reads_client_address(snapshot: &Snapshot, Proxy { namespace, labels, .. }: &Proxy) -> bool {
    let policies = authorization_policies(snapshot, namespace, labels);
    policies.iter().flat_map(|applied| &applied.policy().rules).any(Rule::reads_client_address)
        || snapshot.policies::<RateLimit>(namespace).any(|(stored, limit)| {
            limit.reads_client_address() && applies_to(limit.targets(), stored, snapshot, namespace, labels)
        })
}

fn detect_client(manager: &mut HttpConnectionManager, mutations: &EarlyHeaderMutation) {
    let extension = |name: &str, config| TypedExtensionConfig { name: name.to_owned(), typed_config: Some(config) };
    manager.early_header_mutation_extensions.push(extension("meshstore.gateway_headers", any(mutations)));
    // Without this header, Envoy takes the peer's address.
    let detection = CustomHeaderConfig { header_name: CLIENT_ADDRESS.to_owned(), ..CustomHeaderConfig::default() };
    manager.original_ip_detection_extensions.push(extension("meshstore.client_address", any(&detection)));
    if let Some(RouteSpecifier::RouteConfig(table)) = &mut manager.route_specifier {
        table.request_headers_to_remove.push(CLIENT_ADDRESS.to_owned());
    }
}

fn remove(name: &str) -> Action {
    Action::Remove(name.to_owned())
}

fn add(name: &str, value: String) -> Action {
    let header = Some(HeaderValue { key: name.to_owned(), value, ..HeaderValue::default() });
    Action::Append(HeaderValueOption { header, ..HeaderValueOption::default() })
}

/// The CEL expression `value` if a gateway has sent the header `name`. Envoy's header mutations have no conditions, but
/// they add no header whose value is empty.
fn of_gateway(name: &str, value: &str) -> String {
    format!("%CEL('{IS_GATEWAY}' in request.headers && '{name}' in request.headers ? {value} : '')%")
}

/// Surrounds `inner` with the mutations that [`of_gateway`] needs.
fn envoy_mutations(gateways: &[String], inner: impl IntoIterator<Item = Action>) -> Vec<HeaderMutation> {
    let mut actions = vec![remove(IS_GATEWAY)];
    // No SPIFFE ID has another character, and one could terminate a string literal in a CEL expression.
    let is_valid = |id: &&String| id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/._-".contains(&byte));
    let quoted: Vec<_> = gateways.iter().filter(is_valid).map(|id| format!("'{id}'")).collect();
    for ids in quoted.chunks(IDS_PER_EXPRESSION_MAX) {
        let peer = "connection.uri_san_peer_certificate";
        actions.push(add(IS_GATEWAY, format!("%CEL(has({peer}) && {peer} in [{}] ? 'true' : '')%", ids.join(","))));
    }
    actions.extend(inner);
    actions.push(remove(IS_GATEWAY));
    actions.into_iter().map(|action| HeaderMutation { action: Some(action) }).collect()
}

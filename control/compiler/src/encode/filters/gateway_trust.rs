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
    },
    extensions::{
        filters::{
            http::{header_mutation::v3::Mutations, set_filter_state::v3::Config as SetFilterState},
            network::http_connection_manager::v3::{HttpConnectionManager, http_connection_manager::RouteSpecifier},
        },
        http::{
            early_header_mutation::header_mutation::v3::HeaderMutation as EarlyHeaderMutation,
            original_ip_detection::custom_header::v3::CustomHeaderConfig,
        },
    },
};
use types::names::API_HEADERS;

use super::{
    FilterPlace, NamedFilter,
    header_operations::{header_mutation, remove_all_spellings},
};
use crate::encode::wire::any;

/// The name of the filters by which an Envoy removes the headers of API products. Release 0.4 has chosen it, and
/// another name would drain the listeners.
pub(in crate::encode) const API_HEADERS_FILTER: &str = "meshstore.api_credentials";
/// An Envoy keeps intermediate results in these headers. They come from no caller, and reach no application.
const IS_GATEWAY: &str = "x-meshstore-is-gateway";
const SAVED: &str = "x-meshstore-saved";
const CLIENT_ADDRESS: &str = "x-meshstore-client-address";
/// The most SPIFFE IDs in one CEL expression. The expression is a header value, which Envoy limits to 16 KiB.
const IDS_PER_EXPRESSION_MAX: usize = 16;

/// The filters by which an Envoy removes forged headers of API products. Our proxy needs none.
pub(super) fn api_header_filters(place: FilterPlace<'_>) -> Vec<NamedFilter> {
    let mutate = |request_mutations| {
        header_mutation(API_HEADERS_FILTER, Mutations { request_mutations, ..Mutations::default() })
    };
    match place.gateways {
        _ if place.client.has(Feature::HeaderTrust) => Vec::new(),
        Some(gateways) => Vec::from_iter(mutate(api_headers_only_from(gateways))),
        None => {
            let removals = API_HEADERS.map(|name| HeaderMutation { action: Some(remove_all_spellings(name)) });
            // The route cache is cleared, because Envoy has already chosen a route, perhaps by one of the removed
            // headers.
            let route_again = SetFilterState { clear_route_cache: true, ..SetFilterState::default() };
            mutate(removals.into()).into_iter().chain([NamedFilter::new(API_HEADERS_FILTER, &route_again)]).collect()
        }
    }
}

fn api_headers_only_from(gateways: &[String]) -> Vec<HeaderMutation> {
    let keep_of_gateway = |name: &str| {
        [
            remove(SAVED),
            add(SAVED, of_gateway(name, &format!("request.headers['{name}']"))),
            remove_all_spellings(name),
            add(name, format!("%REQ({SAVED})%")),
        ]
    };
    let actions = API_HEADERS.into_iter().flat_map(keep_of_gateway).chain([remove(SAVED)]);
    envoy_mutations(gateways, actions)
}

/// Makes an Envoy sidecar take the client's address from the `x-forwarded-for` of these gateways.
pub(in crate::encode) fn detect_client(manager: &mut HttpConnectionManager, gateways: &[String]) {
    let last_entry = r"re.extract(request.headers['x-forwarded-for'], '([^, ]*)$', r'\1')";
    let actions = [remove(CLIENT_ADDRESS), add(CLIENT_ADDRESS, of_gateway("x-forwarded-for", last_entry))];
    let mutations = EarlyHeaderMutation { mutations: envoy_mutations(gateways, actions) };
    let extension = |name: &str, config| TypedExtensionConfig { name: name.to_owned(), typed_config: Some(config) };
    manager.early_header_mutation_extensions.push(extension("meshstore.gateway_headers", any(&mutations)));
    // If a request lacks the header with the client's address, Envoy uses the address of the connection's peer.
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
    // IDs with characters that no SPIFFE ID has are skipped, because such a character could terminate the string
    // literal in the CEL expression.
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

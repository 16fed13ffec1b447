//! Warns of rate limits that depend on a route or an API client which their proxies do not have.

use std::collections::BTreeMap;

use resources::{
    Id, Kind, did_you_mean,
    kinds::{
        gateway::Gateway,
        gateway_api::{GATEWAY_LABELS, GrpcRoute, HttpRoute, Route},
        rate_limit::RateLimit,
        virtual_service::{self, VirtualService},
    },
};

use super::References;
use crate::mesh::{Snapshot, policies::service_selector, virtual_services::delegated_routes};

pub(super) fn check(limit: &RateLimit, id: &Id, snapshot: &Snapshot, references: &mut References) {
    let by = |wanted: &str| limit.by.iter().position(|name| name == wanted).map(|index| format!("spec.by[{index}]"));
    let of_gateways = [
        ((!limit.routes.is_empty()).then(|| "spec.routes".to_owned()), "match paths in rules"),
        (by("route.name"), "write a limit for each path"),
        (by("api.client"), "use request.headers[x-api-client]"),
    ];
    if of_gateways.iter().all(|(field, _)| field.is_none()) {
        return;
    }
    if !may_select_gateway(limit, id, snapshot) {
        for (field, instead) in of_gateways.into_iter().filter_map(|(field, instead)| Some((field?, instead))) {
            let message =
                "only a gateway knows routes and API clients, and no Gateway has the labels that this limit selects";
            references.warn(id, field, message, format!("select a gateway, or {instead}"));
        }
    } else if !limit.routes.is_empty() {
        check_routes(limit, id, &route_names(snapshot), references);
    }
}

fn may_select_gateway(limit: &RateLimit, id: &Id, snapshot: &Snapshot) -> bool {
    let names_gateway = |labels: &BTreeMap<String, String>| {
        let mut selected = snapshot.all::<Gateway>().flat_map(|(_, gateway)| &gateway.selector);
        labels.is_empty()
            || GATEWAY_LABELS.iter().any(|key| labels.contains_key(*key))
            || selected.any(|(key, value)| labels.get(key) == Some(value))
    };
    let scope = limit.targets();
    if !scope.has_targets() {
        return scope.selector.is_none_or(|selector| names_gateway(&selector.match_labels));
    }
    let mut targets = scope.targets().filter_map(|target| target.id(id));
    targets.any(|target| target.kind != Kind::Service || service_selector(snapshot, &target).is_none_or(names_gateway))
}

fn check_routes(limit: &RateLimit, id: &Id, known: &[String], references: &mut References) {
    for (index, name) in limit.routes.iter().enumerate() {
        let qualified = format!("{}.{name}", id.namespace);
        if !known.iter().any(|route| xds::is_route(name, route) || xds::is_route(&qualified, route)) {
            let mut suggestion = did_you_mean(name, known.iter().map(String::as_str));
            if suggestion.is_empty() {
                suggestion.push_str("use http[].name of a VirtualService, or NAMESPACE.NAME of an HTTPRoute");
            }
            let message = format!("no route of a gateway has the name {name:?}, so it limits nothing");
            references.warn(id, format_args!("spec.routes[{index}]"), message, suggestion);
        }
    }
}

/// The names in xDS of the routes that gateways may have.
fn route_names(snapshot: &Snapshot) -> Vec<String> {
    let mut names = Vec::new();
    for (stored, service) in snapshot.all::<VirtualService>().filter(|(_, service)| !service.gateways.is_empty()) {
        for route in &service.http {
            match &route.delegate {
                Some(to) => {
                    names.extend(delegated_routes(to, snapshot, stored.id(), route).iter().flat_map(envoy_route_names));
                }
                None => names.extend(envoy_route_names(route)),
            }
        }
    }
    let http = snapshot.all::<HttpRoute>().map(|(stored, _)| stored);
    let grpc = snapshot.all::<GrpcRoute>().map(|(stored, _)| stored);
    for route in http.chain(grpc).filter_map(|stored| Route::of(stored)) {
        names.extend(route.rules().iter().enumerate().map(|(index, rule)| route.rule_name(index, rule)));
    }
    names
}

fn envoy_route_names(route: &virtual_service::HttpRoute) -> Vec<String> {
    let matches = route.r#match.iter().map(Some).chain([None]);
    matches.map(|matched| route.route_name(matched)).collect()
}

//! Checks that the valid cases use each field and each enum value of the kinds that routes are compiled from.
//! They also use each annotation of ingress-nginx that is honoured.

use std::fs;

use resources::kinds::ingress::NGINX_PREFIX;
use serde_json::Value;

use crate::{GROUPS, cases, is_invalid};

const KINDS: &str =
    "VirtualService HTTPRoute GRPCRoute TCPRoute TLSRoute UDPRoute Ingress RouteSettings RateLimit ApiProduct Rollout";

#[test]
fn every_field_has_a_case() {
    let valid = GROUPS.iter().copied().flat_map(cases).filter(|case| !is_invalid(case));
    let documents: Vec<_> = valid
        .flat_map(|case| serde_saphyr::from_multiple::<Value>(&fs::read_to_string(case).unwrap()).unwrap())
        .collect();
    let fields = resources::SCHEMA.lines().filter_map(|line| line.split_once('/')?.1.split_once(' '));
    let mut missing = Vec::new();
    for kind in KINDS.split(' ') {
        assert!(fields.clone().any(|(of, _)| of == kind), "the schema lacks {kind}");
        for (_, field) in fields.clone().filter(|(of, field)| *of == kind && !is_exempt(kind, field)) {
            let (path, value) = field.split_once('=').map_or((field, None), |(path, value)| (path, Some(value)));
            let path: Vec<_> = path.split('.').collect();
            if !documents.iter().any(|document| document["kind"] == kind && has(document, &path, value)) {
                missing.push(format!("{kind} {field}"));
            }
        }
    }
    assert!(missing.is_empty(), "add these fields to a case: {missing:#?}");
}

#[test]
fn every_annotation_has_a_case() {
    let cases: String = cases("ingress").iter().map(|case| fs::read_to_string(case).unwrap()).collect();
    for name in ingress_nginx::settings::honoured_annotations() {
        assert!(cases.contains(&format!("  {NGINX_PREFIX}{name}: ")), "add {name} to a case");
    }
}

fn is_exempt(kind: &str, field: &str) -> bool {
    match kind {
        // Session persistence has one type in all kinds, which HTTPRoutes cover.
        "GRPCRoute" | "RouteSettings" if field.contains("sessionPersistence.") => true,
        // All lists of filters have one type, which the rules of HTTPRoutes cover.
        "HTTPRoute" => field.contains("backendRefs.*.filters."),
        "GRPCRoute" => field.contains("filters."),
        // A limit and a quota have one type, but each accepts only a part of it.
        "ApiProduct" => "limit.per=day limit.per=month quota.per=second quota.per=minute quota.per=hour quota.burst"
            .split(' ')
            .any(|rejected| field.ends_with(rejected)),
        _ => false,
    }
}

fn has(node: &Value, path: &[&str], value: Option<&str>) -> bool {
    match (path, node) {
        ([], _) => value.is_none_or(|value| node == value),
        (["*", rest @ ..], Value::Array(items)) => items.iter().any(|item| has(item, rest, value)),
        (["*", rest @ ..], Value::Object(items)) => items.values().any(|item| has(item, rest, value)),
        ([field, rest @ ..], _) => node.get(field).is_some_and(|inner| has(inner, rest, value)),
    }
}

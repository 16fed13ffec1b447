//! The matches of a virtual service. Each `namespace` is the namespace of that resource.

use std::collections::BTreeMap;

use model::{ClaimMatch, HeaderMatch, HttpMatch, MatchScope, PathMatch, StringMatch, TcpMatch};
use resources::kinds::virtual_service::{self as api, HttpMatchRequest, L4Match, TlsMatch};

use crate::mesh::virtual_services::gateway_name;

pub(super) fn http(spec: &HttpMatchRequest, namespace: &str) -> HttpMatch {
    let path = match spec.uri.as_ref().map(string) {
        Some(StringMatch::Exact(path)) => PathMatch::Exact(path),
        Some(StringMatch::Prefix(prefix)) => PathMatch::Prefix(prefix),
        Some(StringMatch::Regex(regex)) if spec.ignore_uri_case => PathMatch::Regex(format!("(?i){regex}")),
        Some(StringMatch::Regex(regex)) => PathMatch::Regex(regex),
        _ => PathMatch::Any,
    };
    let mut matched = HttpMatch {
        name: spec.name.clone(),
        stat_prefix: spec.stat_prefix.clone(),
        scope: scope(&spec.gateways, spec.port, &spec.source_namespace, &spec.source_labels, namespace),
        ignores_path_case: spec.ignore_uri_case && !matches!(path, PathMatch::Regex(_)),
        path,
        scheme: spec.scheme.as_ref().map(string),
        method: spec.method.as_ref().map(string),
        authority: spec.authority.as_ref().map(string),
        query: spec.query_params.iter().map(|(name, value)| (name.clone(), string(value))).collect(),
        ..HttpMatch::default()
    };
    for (conditions, is_inverted) in [(&spec.headers, false), (&spec.without_headers, true)] {
        for (name, value) in conditions {
            let value = string(value);
            if let Some(path) = api::path(name) {
                let path = path.into_iter().map(str::to_owned).collect();
                matched.claims.push(ClaimMatch { path, value, is_inverted });
            } else {
                matched.headers.push(HeaderMatch { is_inverted, ..HeaderMatch::new(name, value) });
            }
        }
    }
    matched
}

pub(super) fn tcp(spec: &L4Match, namespace: &str) -> TcpMatch {
    let scope = scope(&spec.gateways, spec.port, &spec.source_namespace, &spec.source_labels, namespace);
    TcpMatch { scope, server_names: Vec::new(), subnets: spec.destination_subnets.clone() }
}

pub(super) fn tls(spec: &TlsMatch, namespace: &str) -> TcpMatch {
    let scope = scope(&spec.gateways, spec.port, &spec.source_namespace, &spec.source_labels, namespace);
    TcpMatch { scope, server_names: spec.sni_hosts.clone(), subnets: spec.destination_subnets.clone() }
}

fn scope(
    gateways: &[String],
    port: u32,
    source_namespace: &str,
    source_labels: &BTreeMap<String, String>,
    namespace: &str,
) -> MatchScope {
    MatchScope {
        gateways: gateways.iter().map(|name| gateway_name(name, namespace)).collect(),
        port: (port != 0).then_some(port),
        namespace: source_namespace.to_owned(),
        labels: source_labels.clone(),
    }
}

pub(super) fn string(spec: &resources::StringMatch) -> StringMatch {
    match (&spec.exact, &spec.prefix, &spec.regex) {
        (Some(text), ..) => StringMatch::Exact(text.clone()),
        (_, Some(prefix), _) => StringMatch::Prefix(prefix.clone()),
        (.., Some(regex)) => StringMatch::Regex(regex.clone()),
        (None, None, None) => StringMatch::Present,
    }
}

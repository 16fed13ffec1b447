//! Merges the routes of a delegate into the route of its root.

use std::collections::BTreeMap;

use resources::{
    Id, StringMatch,
    kinds::virtual_service::{Delegate, HttpMatchRequest, HttpRoute, VirtualService},
    visible,
};

use super::bound::gateway_name;
use crate::mesh::Snapshot;

/// The routes that replace the root's `route`.
pub(crate) fn delegated_routes(
    delegate: &Delegate,
    snapshot: &Snapshot,
    root: &Id,
    route: &HttpRoute,
) -> Vec<HttpRoute> {
    merged_routes(delegate, snapshot, root, route).unwrap_or_default().into_iter().flatten().collect()
}

/// Each route of the delegate, merged with the root's. `None` marks an omitted one.
pub(crate) fn merged_routes(
    delegate: &Delegate,
    snapshot: &Snapshot,
    root: &Id,
    route: &HttpRoute,
) -> Result<Vec<Option<HttpRoute>>, DelegateError> {
    let id = delegate.id(root);
    let stored = snapshot.get(&id).ok_or(DelegateError::Missing)?;
    let service = stored.spec::<VirtualService>().ok_or(DelegateError::Missing)?;
    if !service.is_delegate() {
        return Err(DelegateError::HasHosts);
    }
    let of_mesh_config = snapshot.export_to_of_mesh_config(stored, &service.export_to);
    if !visible(of_mesh_config.as_deref().unwrap_or(&service.export_to), &id.namespace, &root.namespace) {
        return Err(DelegateError::NotExported);
    }
    let outer = with_qualified_names(route, &root.namespace, &snapshot.domain);
    Ok(service
        .http
        .iter()
        .map(|inner| merge(outer.clone(), with_qualified_names(inner, &id.namespace, &snapshot.domain)))
        .collect())
}

/// Why a root cannot use the virtual service that it names.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DelegateError {
    #[error("does not exist")]
    Missing,
    #[error("has hosts, which a delegate must not have")]
    HasHosts,
    #[error("is not exported to this namespace")]
    NotExported,
}

/// The route, with names of gateways and mirrors that are fully qualified.
fn with_qualified_names(route: &HttpRoute, namespace: &str, domain: &types::ClusterDomain) -> HttpRoute {
    let mut route = route.clone();
    for gateway in route.r#match.iter_mut().flat_map(|matched| &mut matched.gateways) {
        *gateway = gateway_name(gateway, namespace);
    }
    for mirror in route.mirrors.iter_mut().flat_map(|mirror| &mut mirror.destination).chain(&mut route.mirror) {
        mirror.host = domain.fqdn(&mirror.host, namespace);
    }
    route
}

fn merge(outer: HttpRoute, inner: HttpRoute) -> Option<HttpRoute> {
    let has_mirrors = inner.mirror.is_some() || !inner.mirrors.is_empty();
    let (mirror, mirrors) = if has_mirrors { (inner.mirror, inner.mirrors) } else { (outer.mirror, outer.mirrors) };
    Some(HttpRoute {
        name: joined(&outer.name, &inner.name),
        r#match: merge_matches(&outer.r#match, &inner.r#match)?,
        rewrite: inner.rewrite.or(outer.rewrite),
        timeout: inner.timeout.or(outer.timeout),
        retries: inner.retries.or(outer.retries),
        fault: inner.fault.or(outer.fault),
        mirror,
        mirrors,
        mirror_percent: inner.mirror_percent.or(outer.mirror_percent),
        mirror_percentage: inner.mirror_percentage.or(outer.mirror_percentage),
        cors_policy: inner.cors_policy.or(outer.cors_policy),
        headers: inner.headers.or(outer.headers),
        delegate: None,
        ..inner
    })
}

/// `None` unless each inner match lies within an outer one.
fn merge_matches(outer: &[HttpMatchRequest], inner: &[HttpMatchRequest]) -> Option<Vec<HttpMatchRequest>> {
    if outer.is_empty() || inner.is_empty() {
        return Some([outer, inner].concat());
    }
    let within = |inner| {
        let merged: Vec<_> = outer.iter().filter_map(|outer| merge_match(outer, inner)).collect();
        (!merged.is_empty()).then_some(merged)
    };
    Some(inner.iter().map(within).collect::<Option<Vec<_>>>()?.concat())
}

fn merge_match(outer: &HttpMatchRequest, inner: &HttpMatchRequest) -> Option<HttpMatchRequest> {
    if outer.uri.is_some() && inner.uri.is_some() && inner.ignore_uri_case && !outer.ignore_uri_case {
        return None;
    }
    let string_match = |outer: &Option<StringMatch>, inner: &Option<StringMatch>| {
        narrowed(outer, inner, |outer, inner| outer.iter().zip(inner).all(|(outer, inner)| includes(outer, inner)))
    };
    Some(HttpMatchRequest {
        name: joined(&outer.name, &inner.name),
        stat_prefix: narrowed(&outer.stat_prefix, &inner.stat_prefix, |_, _| true)?,
        uri: string_match(&outer.uri, &inner.uri)?,
        ignore_uri_case: if inner.uri.is_some() { inner.ignore_uri_case } else { outer.ignore_uri_case },
        scheme: string_match(&outer.scheme, &inner.scheme)?,
        method: string_match(&outer.method, &inner.method)?,
        authority: string_match(&outer.authority, &inner.authority)?,
        headers: merge_conditions(&outer.headers, &inner.headers, includes)?,
        // A match is narrower if it excludes more.
        without_headers: merge_conditions(&outer.without_headers, &inner.without_headers, |outer, inner| {
            includes(inner, outer)
        })?,
        query_params: merge_conditions(&outer.query_params, &inner.query_params, includes)?,
        port: narrowed(&outer.port, &inner.port, PartialEq::eq)?,
        source_labels: merge_conditions(&outer.source_labels, &inner.source_labels, PartialEq::eq)?,
        source_namespace: narrowed(&outer.source_namespace, &inner.source_namespace, PartialEq::eq)?,
        gateways: narrowed(&outer.gateways, &inner.gateways, |outer, inner| {
            inner.iter().all(|one| outer.contains(one))
        })?,
    })
}

/// The inner condition if it is set, else the outer one. `None` if the inner one matches more.
fn narrowed<T: Clone + Default + PartialEq>(outer: &T, inner: &T, includes: fn(&T, &T) -> bool) -> Option<T> {
    if *inner == T::default() {
        return Some(outer.clone());
    }
    (*outer == T::default() || includes(outer, inner)).then(|| inner.clone())
}

/// The conditions of both. `None` if an inner one matches more than the outer one of the same name.
fn merge_conditions<T: Clone>(
    outer: &BTreeMap<String, T>,
    inner: &BTreeMap<String, T>,
    includes: fn(&T, &T) -> bool,
) -> Option<BTreeMap<String, T>> {
    let is_narrower = inner.iter().all(|(name, inner)| outer.get(name).is_none_or(|outer| includes(outer, inner)));
    is_narrower.then(|| outer.clone().into_iter().chain(inner.clone()).collect())
}

/// Whether `outer` is known to match every string that `inner` matches.
fn includes(outer: &StringMatch, inner: &StringMatch) -> bool {
    match (&outer.prefix, inner.exact.as_ref().or(inner.prefix.as_ref())) {
        (Some(prefix), Some(text)) => text.starts_with(prefix),
        _ => *outer == StringMatch::default() || outer == inner,
    }
}

fn joined(outer: &str, inner: &str) -> String {
    let dash = if outer.is_empty() || inner.is_empty() { "" } else { "-" };
    format!("{outer}{dash}{inner}")
}

#[cfg(test)]
mod tests {
    use resources::kinds::virtual_service::HttpMatchRequest;

    use super::merge_match;

    #[test]
    fn a_delegate_can_only_narrow_the_match_of_its_root() {
        let read = |text: &str| serde_saphyr::from_str::<HttpMatchRequest>(&format!("{{{text}}}")).expect("a match");
        for (outer, inner, expected) in [
            ("uri: {prefix: /a}", "uri: {exact: /a/b}", Some("uri: {exact: /a/b}")),
            ("uri: {prefix: /a}", "port: 80", Some("uri: {prefix: /a}, port: 80")),
            ("uri: {prefix: /a}", "uri: {prefix: /}", None),
            ("uri: {prefix: /a}", "uri: {regex: '/a|/b'}", None),
            ("uri: {prefix: /a}", "uri: {prefix: /a}, ignoreUriCase: true", None),
            ("uri: {exact: /a}", "uri: {prefix: /a}", None),
            ("headers: {a: {}}", "headers: {a: {exact: x}, b: {}}", Some("headers: {a: {exact: x}, b: {}}")),
            ("headers: {a: {exact: x}}", "headers: {a: {}}", None),
            ("withoutHeaders: {a: {}}", "withoutHeaders: {a: {exact: x}}", None),
            ("gateways: [a, b]", "gateways: [b]", Some("gateways: [b]")),
            ("gateways: [a]", "gateways: [a, b]", None),
            ("port: 80", "port: 81", None),
        ] {
            assert_eq!(merge_match(&read(outer), &read(inner)), expected.map(read), "{outer} | {inner}");
        }
    }
}

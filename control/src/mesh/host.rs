//! Rules for host names, namespaces and labels.

use std::{cmp::Ordering, collections::BTreeMap};

use crate::{kinds::Kind, model::Id};

/// The DNS domain of Services.
pub(crate) const DOMAIN: &str = "cluster.local";
/// Policies of this namespace hold for the whole mesh.
pub(crate) const ROOT_NAMESPACE: &str = "istio-system";

/// The name that stands for all sidecars in a list of gateways.
pub(crate) const MESH: &str = "mesh";

/// The full name of a host. In a resource of `namespace`, a name without a dot means a Service of that namespace.
pub(crate) fn full_name(host: &str, namespace: &str) -> String {
    if host.contains('.') || host.starts_with('*') {
        host.to_owned()
    } else {
        format!("{host}.{namespace}.svc.{DOMAIN}")
    }
}

/// Whether `pattern` covers `host`. Both may be a host, `*.suffix` or `*`.
pub(crate) fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        None => pattern == host,
        Some(suffix) => host.strip_prefix('*').unwrap_or(host).ends_with(suffix),
    }
}

/// The more specific of two host patterns, if one covers the other.
pub(crate) fn narrower<'a>(left: &'a str, right: &'a str) -> Option<&'a str> {
    if covers(left, right) { Some(right) } else { covers(right, left).then_some(left) }
}

/// Orders patterns for the same host, the more specific first: the exact host, then the longer suffix.
pub(crate) fn more_specific(left: &str, right: &str) -> Ordering {
    let rank = |pattern: &str| (pattern.starts_with('*'), std::cmp::Reverse(pattern.len()));
    rank(left).cmp(&rank(right))
}

/// Whether the namespace `viewer` sees a resource of the namespace `owner` with this `exportTo` list.
pub(crate) fn visible(export_to: &[String], owner: &str, viewer: &str) -> bool {
    let shows = |to: &String| match to.as_str() {
        "*" => true,
        "." => owner == viewer,
        "~" => false,
        namespace => namespace == viewer,
    };
    export_to.is_empty() || export_to.iter().any(shows)
}

/// Whether `labels` contains all labels of `selector`.
pub(crate) fn selects(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// The `Gateway` that `name` means in a virtual service of `namespace`: `NAME`, `NAMESPACE/NAME` or, in older files,
/// `NAME.NAMESPACE.svc.cluster.local`.
pub(crate) fn gateway_id(name: &str, namespace: &str) -> Id {
    let service = name.strip_suffix(DOMAIN).and_then(|name| name.strip_suffix(".svc."));
    let (namespace, name) = match (name.split_once('/'), service.and_then(|name| name.rsplit_once('.'))) {
        (Some((".", own)), _) => (namespace, own),
        (Some((other, name)), _) | (None, Some((name, other))) => (other, name),
        (None, None) => (namespace, name),
    };
    Id { kind: Kind::Gateway, namespace: namespace.to_owned(), name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_belong_to_the_namespace_of_the_rule() {
        for (host, expected) in [
            ("reviews", "reviews.ns.svc.cluster.local"),
            ("reviews.other", "reviews.other"),
            ("*", "*"),
            ("*.com", "*.com"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(full_name(host, "ns"), expected);
        }
    }

    #[test]
    fn gateways_have_short_and_full_names() {
        for (name, expected) in [
            ("edge", ("ns", "edge")),
            ("./edge", ("ns", "edge")),
            ("other/edge", ("other", "edge")),
            ("edge.other.svc.cluster.local", ("other", "edge")),
            ("edge.v2", ("ns", "edge.v2")),
            ("edge.v2.other.svc.cluster.local", ("other", "edge.v2")),
            ("edge.svc.cluster.local", ("ns", "edge.svc.cluster.local")),
        ] {
            let id = gateway_id(name, "ns");
            assert_eq!((&*id.namespace, &*id.name), expected, "{name}");
        }
    }

    #[test]
    fn wildcards_cover_suffixes() {
        for (pattern, host, expected) in [
            ("a.com", "a.com", true),
            ("a.com", "b.a.com", false),
            ("*.a.com", "b.a.com", true),
            ("*.a.com", "a.com", false),
            ("*.com", "*.a.com", true),
            ("*.a.com", "*.com", false),
            ("*", "x", true),
        ] {
            assert_eq!(covers(pattern, host), expected, "{pattern} {host}");
        }
        let mut patterns = ["*", "*.com", "a.b.com", "*.b.com"];
        patterns.sort_by(|left, right| more_specific(left, right));
        assert_eq!(patterns, ["a.b.com", "*.b.com", "*.com", "*"]);
    }

    #[test]
    fn export_lists_show_and_hide() {
        for (list, viewer, expected) in [
            (vec![], "b", true),
            (vec!["*"], "b", true),
            (vec!["."], "b", false),
            (vec!["."], "a", true),
            (vec!["b"], "b", true),
            (vec!["~"], "a", false),
        ] {
            let list: Vec<String> = list.into_iter().map(str::to_owned).collect();
            assert_eq!(visible(&list, "a", viewer), expected, "{list:?}");
        }
    }
}

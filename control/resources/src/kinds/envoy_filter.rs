//! Names the replacements of an `EnvoyFilter`, which the mesh rejects, by the `@type`s in its patches.

mod inline_lua;

use crate::document::{Node, Value};

/// A part of a type URL, and what replaces such a filter.
const REPLACEMENTS: &[(&[&str], &str)] = &[
    (&[".lua."], "for Lua, use a TrafficExtension"),
    (&[".lua.", ".header_mutation."], "for headers, use headers of a ProxySettings"),
    (&[".compressor."], "use compression of a ProxySettings"),
    (&[".http.buffer."], "use maxRequestBodyBytes of a ProxySettings"),
    (&[".listener.proxy_protocol."], "use connection.proxyProtocol of a ProxySettings"),
    (
        &[".http_connection_manager."],
        "for trusted hops, the idle timeout and the server header, use connection of a ProxySettings",
    ),
    (&[".local_ratelimit.", ".local_rate_limit.", ".ratelimit.", ".rate_limit."], "use a RateLimit"),
    (&[".ext_authz."], "use an AuthorizationPolicy with action CUSTOM, and an extension provider in the mesh config"),
];

/// What to use instead of the document. Empty if it is no `EnvoyFilter`, or if nothing replaces it.
///
/// If the document can be converted, the lines after the first are the resulting YAML.
pub(crate) fn replacements(kind: &str, document: &Node, default_namespace: &str) -> String {
    if kind != "EnvoyFilter" {
        return String::new();
    }
    if let Some(yaml) = inline_lua::convert(document, default_namespace) {
        return format!(
            "use a TrafficExtension as follows, and test it by `mesh try-script`, because it gets only a subset of \
             Envoy's API; for fixed headers, use headers of a ProxySettings\n{yaml}"
        );
    }
    let is_used = |parts: &[&str]| parts.iter().any(|part| has_type(document, part));
    let found: Vec<_> = REPLACEMENTS.iter().filter(|(parts, _)| is_used(parts)).map(|(_, advice)| *advice).collect();
    found.join("; ")
}

/// A `TypedStruct` names its real type in `type_url`. The parser limits the depth of the recursion.
fn has_type(node: &Node, part: &str) -> bool {
    match &node.value {
        Value::List(items) => items.iter().any(|item| has_type(item, part)),
        Value::Map(entries) => entries.iter().any(|entry| match entry.node.text() {
            Some(url) => ["@type", "type_url", "typeUrl"].contains(&entry.key.as_str()) && url.contains(part),
            None => has_type(&entry.node, part),
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::{SourceText, parse};

    #[test]
    fn a_rejected_envoy_filter_names_its_replacement() {
        for (key, filter, expected) in [
            ("'@type'", "http.lua.v3.Lua", Some("a TrafficExtension")),
            ("'@type'", "http.lua.v3.Lua", Some("headers of a ProxySettings")),
            ("'@type'", "listener.proxy_protocol.v3.ProxyProtocol", Some("connection.proxyProtocol")),
            ("type_url", "http.local_ratelimit.v3.LocalRateLimit", Some("a RateLimit")),
            ("'@type'", "http.ext_authz.v3.ExtAuthz", Some("action CUSTOM")),
            ("'@type'", "http.wasm.v3.Wasm", None),
            ("name", "http.lua.v3.Lua", None),
        ] {
            let text = format!(
                "apiVersion: networking.istio.io/v1alpha3\nkind: EnvoyFilter\nspec:\n  configPatches:\n  - patch:\n      \
                 value: {{typed_config: {{{key}: type.googleapis.com/envoy.extensions.filters.{filter}}}}}\n"
            );
            let (_, errors) = parse(&[SourceText { name: "a.yaml".to_owned(), text }], "default");
            let suggestion = &errors[0].suggestion;
            assert!(expected.map_or(suggestion.is_empty(), |part| suggestion.contains(part)), "{filter}: {suggestion}");
        }
    }
}

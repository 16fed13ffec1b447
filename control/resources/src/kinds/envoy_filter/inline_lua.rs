//! Converts an `EnvoyFilter` that only inserts inline Lua to `TrafficExtension`s, one for each patch.
//!
//! Any field that the conversion does not know may change the meaning, so there is no result then.

use serde::de::DeserializeOwned;

use crate::{
    document::{Node, Schema, Value, camel_case, decode},
    kinds::{
        Id, Kind, Resource, Spec,
        peer_authentication::MatchLabels,
        telemetry::WorkloadMode,
        traffic_extension::{ExecutionPhase, LuaConfig, TrafficExtension, TrafficSelector},
        virtual_service::PortSelector,
    },
};

const LUA_TYPE: &str = "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua";
const CONNECTION_MANAGER: &str = "envoy.filters.network.http_connection_manager";
const JWT_AUTHN: &str = "envoy.filters.http.jwt_authn";
/// Maximum number of patches. The result has a copy of the selector for each.
const PATCHES_MAX: usize = 16;

/// The YAML documents that replace the `EnvoyFilter`. Each starts with `---`.
pub(super) fn convert(document: &Node, default_namespace: &str) -> Option<String> {
    let name = find(document, "metadata.name")?.text()?;
    let namespace = find(document, "metadata.namespace").and_then(Node::text).unwrap_or(default_namespace);
    let mut spec = Fields::of(find(document, "spec")?);
    let scope = TrafficExtension {
        selector: spec.take("workloadSelector.labels").map(|match_labels| MatchLabels { match_labels }),
        target_refs: spec.take("targetRefs").unwrap_or_default(),
        ..TrafficExtension::default()
    };
    let Value::List(patches) = &find(spec.node, "configPatches")?.value else { return None };
    // The list of patches is the one field that is left.
    if spec.unread != 1 || !(1..=PATCHES_MAX).contains(&patches.len()) {
        return None;
    }
    let documents = (0_i64..).zip(patches).map(|(index, patch)| {
        let extension = convert_patch(patch, index, &scope)?;
        let comments = differences(&extension);
        let name = if patches.len() == 1 { name.to_owned() } else { format!("{name}-{}", index + 1) };
        let id = Id::new(Kind::TrafficExtension, namespace, &name);
        Some(format!("---\n{comments}{}", valid_yaml(&Resource::new(id, Spec::TrafficExtension(extension)))?))
    });
    documents.collect()
}

fn convert_patch(patch: &Node, index: i64, scope: &TrafficExtension) -> Option<TrafficExtension> {
    let mut fields = Fields::of(patch);
    let port = fields.take("match.listener.portNumber").map(|number| PortSelector { number });
    let mut text = |path: &str| fields.take::<String>(path).unwrap_or_default();
    let is_lua = text("applyTo") == "HTTP_FILTER"
        && ["", CONNECTION_MANAGER, "envoy.http_connection_manager"]
            .contains(&&*text("match.listener.filterChain.filter.name"))
        && !text("patch.value.name").is_empty()
        && text("patch.value.typedConfig.@type") == LUA_TYPE;
    // `CLIENT` covers both gateways and sidecars, so the scope has to tell them apart.
    let mode = match &*text("match.context") {
        "" | "ANY" => WorkloadMode::ClientAndServer,
        "SIDECAR_INBOUND" => WorkloadMode::Server,
        "SIDECAR_OUTBOUND" if scope.has_labels() => WorkloadMode::Client,
        "GATEWAY" if scope.has_labels() || scope.scope().has_targets() => WorkloadMode::Client,
        _ => return None,
    };
    let neighbour = text("match.listener.filterChain.filter.subFilter.name");
    // Of several patches with the same neighbour, the last one ends up next to it.
    let (phase, priority) = match (&*text("patch.operation"), &*neighbour) {
        ("INSERT_BEFORE", "envoy.filters.http.router" | "envoy.router") => (ExecutionPhase::Unspecified, -index),
        ("INSERT_BEFORE", JWT_AUTHN) => (ExecutionPhase::Authn, -index),
        // Without a neighbour, Istio inserts at the front. So these scripts precede those that are next to the JWT
        // filter.
        ("INSERT_FIRST" | "INSERT_BEFORE", "") => (ExecutionPhase::Authn, index + 1),
        ("INSERT_AFTER", JWT_AUTHN) => (ExecutionPhase::Authz, index),
        _ => return None,
    };
    let inline_code = fields
        .take("patch.value.typedConfig.inlineCode")
        .or_else(|| fields.take("patch.value.typedConfig.defaultSourceCode.inlineString"))?;
    let selector = TrafficSelector { mode, ports: Vec::from_iter(port) };
    let r#match = if selector == TrafficSelector::default() { Vec::new() } else { vec![selector] };
    let lua = Some(LuaConfig { inline_code });
    (is_lua && fields.unread == 0).then(|| TrafficExtension { r#match, phase, priority, lua, ..scope.clone() })
}

/// YAML comments about the differences that depend on other resources than the `EnvoyFilter`.
fn differences(extension: &TrafficExtension) -> String {
    let mut comments = String::from(if extension.phase == ExecutionPhase::Unspecified {
        "# The script also gets the requests to which a CORS policy or an injected fault responds.\n"
    } else {
        "# The script follows CUSTOM policies, and runs whether or not a RequestAuthentication applies.\n"
    });
    if extension.has_labels() && !extension.matches(WorkloadMode::Server, |_| true) {
        comments.push_str("# CLIENT applies to both the gateways and the sidecars that the selector matches.\n");
    }
    if extension.phase != ExecutionPhase::Unspecified && extension.matches(WorkloadMode::Server, |_| true) {
        comments.push_str("# In this phase, an inbound port without a declared protocol accepts only HTTP.\n");
    }
    if extension.ports().next().is_some() && extension.matches(WorkloadMode::Client, |_| true) {
        comments.push_str("# An Envoy sidecar cannot select outbound requests by port, and would fail all of them.\n");
    }
    comments
}

/// `None` if the mesh would reject the resource.
fn valid_yaml(resource: &Resource) -> Option<String> {
    let [errors, _] = resource.validate();
    let document: serde_json::Value = serde_json::from_str(&resource.to_json()).ok()?;
    serde_saphyr::to_string(&document).ok().filter(|_| errors.is_empty())
}

/// Nested maps, with the number of their values that have not been taken.
struct Fields<'a> {
    node: &'a Node,
    unread: usize,
}

impl<'a> Fields<'a> {
    fn of(node: &'a Node) -> Self {
        Self { node, unread: count_values(node) }
    }

    /// The value at `path`. A value of another type stays unread.
    fn take<T: DeserializeOwned>(&mut self, path: &str) -> Option<T> {
        let node = find(self.node, path)?;
        let schema = Schema { allows_snake_case: true, unsupported: [&[], &[]], ignored: [&[], &[]] };
        let mut issues = Vec::new();
        let value = decode::<T>(node, schema, &mut issues).filter(|_| issues.is_empty())?;
        self.unread -= count_values(node);
        Some(value)
    }
}

fn find<'a>(node: &'a Node, path: &str) -> Option<&'a Node> {
    path.split('.').try_fold(node, |node, key| {
        let Value::Map(entries) = &node.value else { return None };
        entries.iter().find(|entry| camel_case(&entry.key) == key).map(|entry| &entry.node)
    })
}

/// A list or an empty map counts as one value. The parser limits the depth of the recursion.
fn count_values(node: &Node) -> usize {
    let Value::Map(entries) = &node.value else { return 1 };
    entries.iter().map(|entry| count_values(&entry.node)).sum::<usize>().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SourceText, Typed, parse};

    const HEAD: &str = "
metadata: {name: a}
spec:
  workloadSelector: {labels: {app: web}}
  configPatches:";
    const PATCH: &str = "
  - applyTo: HTTP_FILTER
    match:
      context: GATEWAY
      listener: {portNumber: 80, filterChain: {filter: {subFilter: {name: envoy.filters.http.router}}}}
    patch:
      operation: INSERT_BEFORE
      value:
        name: lua
        typed_config:
          '@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          inline_code: |
            function envoy_on_request()
            end
";

    fn converted(text: &str) -> Option<Vec<TrafficExtension>> {
        let text = convert(&Node::documents(text).unwrap()[0], "shop")?;
        let (parsed, errors) = parse(&[SourceText { name: String::new(), text }], "default");
        assert_eq!(errors, []);
        assert_eq!(parsed[0].resource.id.namespace, "shop");
        parsed.iter().map(|one| TrafficExtension::of(&one.resource.spec).cloned()).collect()
    }

    #[test]
    fn patches_keep_their_scope_code_and_order() {
        let text = [HEAD, PATCH, PATCH].concat();
        let found = converted(&text).unwrap();
        assert_eq!(found[0].code(), "function envoy_on_request()\nend\n");
        let ports = vec![PortSelector { number: 80 }];
        assert_eq!(found[0].r#match, [TrafficSelector { mode: WorkloadMode::Client, ports }]);
        assert!(found[0].has_labels() && found[0].order() < found[1].order());
        let found = converted(&text.replace("router", "jwt_authn").replace("BEFORE", "AFTER")).unwrap();
        assert!(found[0].phase == ExecutionPhase::Authz && found[0].order() > found[1].order());
        let found = converted(&text.replace("envoy.filters.http.router", "''")).unwrap();
        assert!(found[0].phase == ExecutionPhase::Authn && found[0].order() > found[1].order());
    }

    #[test]
    fn nothing_is_converted_that_would_mean_something_else() {
        for (from, to) in [
            ("workloadSelector: {labels: {app: web}}", ""),
            ("configPatches:", "priority: 1\n  configPatches:"),
            ("portNumber: 80", "portNumber: [80]"),
            ("filterChain: {", "filterChain: {sni: a.test, "),
            ("INSERT_BEFORE", "INSERT_FIRST"),
            ("http.router", "http.rbac"),
            ("name: lua", "name: lua\n        disabled: true"),
            ("v3.Lua", "v3.LuaPerRoute"),
            ("request()", "request("),
        ] {
            assert_eq!(converted(&[HEAD, PATCH].concat().replace(from, to)), None, "{to}");
        }
    }
}

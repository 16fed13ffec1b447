//! Converts an `EnvoyFilter` that only inserts inline Lua to `TrafficExtension`s, one for each patch.
//!
//! Any field that the conversion does not know may change the meaning, so the result is only a reason then.
//! It also reads the older syntaxes: the list `filters` of Istio 1.2, an untyped `config`, and Envoy's API v2.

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

/// The message of the filter in Envoy's APIs v3 and v2.
const LUA_TYPES: [&str; 2] = [
    "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
    "type.googleapis.com/envoy.config.filter.http.lua.v2.Lua",
];
/// Without a type, the name selects the filter.
const LUA_NAMES: [&str; 2] = ["envoy.filters.http.lua", "envoy.lua"];
const CONNECTION_MANAGER: &str = "envoy.filters.network.http_connection_manager";
const JWT_AUTHN: &str = "envoy.filters.http.jwt_authn";
/// Maximum number of patches. The result has a copy of the selector for each.
const PATCHES_MAX: usize = 16;

/// What a patch says in any syntax, in the words of `configPatches`.
struct Insertion {
    /// `None` if the patch is no HTTP filter with inline Lua.
    code: Option<String>,
    context: String,
    port: Option<u32>,
    operation: String,
    neighbour: String,
}

/// The YAML documents that replace the `EnvoyFilter`. Each starts with `---`.
///
/// # Errors
/// Why no `TrafficExtension` would mean the same, in one line.
pub(super) fn convert(document: &Node, default_namespace: &str) -> Result<String, String> {
    let name = find(document, "metadata.name").and_then(Node::text).ok_or("it has no name")?;
    let namespace = find(document, "metadata.namespace").and_then(Node::text).unwrap_or(default_namespace);
    let mut spec = Fields::of(find(document, "spec").ok_or("it has no spec")?);
    let labels = spec.take("workloadSelector.labels").or_else(|| spec.take("workloadLabels"));
    let scope = TrafficExtension {
        selector: labels.map(|match_labels| MatchLabels { match_labels }),
        target_refs: spec.take("targetRefs").unwrap_or_default(),
        ..TrafficExtension::default()
    };
    let is_old = find(spec.node, "configPatches").is_none();
    let list = if is_old { "filters" } else { "configPatches" };
    let patches = spec.list(list);
    spec.check_all_taken().map_err(|reason| format!("spec {reason}"))?;
    if !(1..=PATCHES_MAX).contains(&patches.len()) {
        return Err(format!("it needs 1 to {PATCHES_MAX} patches"));
    }
    let documents = (0_i64..).zip(patches).map(|(index, patch)| {
        let located = |reason: String| format!("spec.{list}[{index}] {reason}");
        let mut fields = Fields::of(patch);
        let insertion = if is_old { read_filter(&mut fields) } else { read_patch(&mut fields) };
        let extension = convert_insertion(insertion, index, &scope).map_err(located)?;
        fields.check_all_taken().map_err(located)?;
        let comments = differences(&extension);
        let name = if patches.len() == 1 { name.to_owned() } else { format!("{name}-{}", index + 1) };
        let id = Id::new(Kind::TrafficExtension, namespace, &name);
        let yaml = valid_yaml(&Resource::new(id, Spec::TrafficExtension(extension))).map_err(located)?;
        Ok(format!("---\n{comments}{yaml}"))
    });
    documents.collect()
}

/// Reads an element of `configPatches`.
fn read_patch(fields: &mut Fields<'_>) -> Insertion {
    let network_filter = fields.text("match.listener.filterChain.filter.name");
    let is_http = fields.text("applyTo") == "HTTP_FILTER"
        && ["", CONNECTION_MANAGER, "envoy.http_connection_manager"].contains(&&*network_filter);
    let name = fields.text("patch.value.name");
    let (config, is_lua) = match &*fields.text("patch.value.typedConfig.@type") {
        "" => ("config", LUA_NAMES.contains(&&*name)),
        url if url.ends_with(".TypedStruct") => {
            ("typedConfig.value", LUA_TYPES.contains(&&*fields.text("patch.value.typedConfig.typeUrl")))
        }
        url => ("typedConfig", LUA_TYPES.contains(&url)),
    };
    let code = fields
        .take(&format!("patch.value.{config}.inlineCode"))
        .or_else(|| fields.take(&format!("patch.value.{config}.defaultSourceCode.inlineString")));
    Insertion {
        code: code.filter(|_| is_http && is_lua && !name.is_empty()),
        context: fields.text("match.context"),
        port: fields.take("match.listener.portNumber"),
        operation: fields.text("patch.operation"),
        neighbour: fields.text("match.listener.filterChain.filter.subFilter.name"),
    }
}

/// Reads an element of `filters`. Source: `networking/v1alpha3/envoy_filter.proto` in Istio 1.2.
fn read_filter(fields: &mut Fields<'_>) -> Insertion {
    let is_lua = fields.text("filterType") == "HTTP"
        && ["", "ALL", "HTTP"].contains(&&*fields.text("listenerMatch.listenerProtocol"))
        && LUA_NAMES.contains(&&*fields.text("filterName"));
    let position: Option<String> = fields.take("insertPosition.index");
    Insertion {
        code: fields.take("filterConfig.inlineCode").filter(|_| is_lua),
        context: fields.text("listenerMatch.listenerType"),
        port: fields.take("listenerMatch.portNumber"),
        operation: format!("INSERT_{}", position.as_deref().unwrap_or("FIRST")),
        neighbour: fields.text("insertPosition.relativeTo"),
    }
}

fn convert_insertion(insertion: Insertion, index: i64, scope: &TrafficExtension) -> Result<TrafficExtension, String> {
    let Insertion { code, context, port, operation, neighbour } = insertion;
    let inline_code = code.ok_or("is no HTTP filter with inline Lua")?;
    // `CLIENT` covers both gateways and sidecars, so the scope has to tell them apart.
    let mode = match &*context {
        "" | "ANY" => WorkloadMode::ClientAndServer,
        "SIDECAR_INBOUND" => WorkloadMode::Server,
        "SIDECAR_OUTBOUND" if scope.has_labels() => WorkloadMode::Client,
        "GATEWAY" if scope.has_labels() || scope.scope().has_targets() => WorkloadMode::Client,
        "SIDECAR_OUTBOUND" | "GATEWAY" => {
            return Err(format!("needs a workloadSelector for {context}, because CLIENT means gateways and sidecars"));
        }
        _ => return Err(format!("has the unknown context {context:?}")),
    };
    // If several patches insert before the same filter, Istio puts the last patch next to it. The priorities keep that
    // order.
    let (phase, priority) = match (&*operation, &*neighbour) {
        ("INSERT_BEFORE", "envoy.filters.http.router" | "envoy.router") => (ExecutionPhase::Unspecified, -index),
        ("INSERT_BEFORE", JWT_AUTHN) => (ExecutionPhase::Authn, -index),
        // Without a neighbour, Istio inserts at the front. So these scripts precede those that are next to the JWT
        // filter.
        ("INSERT_FIRST" | "INSERT_BEFORE", "") => (ExecutionPhase::Authn, index + 1),
        ("INSERT_AFTER", JWT_AUTHN) => (ExecutionPhase::Authz, index),
        _ => return Err(format!("has a position that no phase has: {operation:?} with the filter {neighbour:?}")),
    };
    let selector = TrafficSelector { mode, ports: Vec::from_iter(port.map(|number| PortSelector { number })) };
    let r#match = if selector == TrafficSelector::default() { Vec::new() } else { vec![selector] };
    Ok(TrafficExtension { r#match, phase, priority, lua: Some(LuaConfig { inline_code }), ..scope.clone() })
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

/// The YAML of a resource that the mesh accepts. Its warnings precede it as comments.
fn valid_yaml(resource: &Resource) -> Result<String, String> {
    let [errors, warnings] = resource.validate();
    if let Some(error) = errors.first() {
        return Err(format!("would be rejected: {}", error.message));
    }
    let document = serde_json::from_str::<serde_json::Value>(&resource.to_json()).ok();
    let yaml = document.and_then(|document| serde_saphyr::to_string(&document).ok()).ok_or("cannot be written")?;
    Ok(warnings.iter().map(|warning| format!("# Warning: {}\n", warning.message)).chain([yaml]).collect())
}

/// Nested maps, with those of their values that have been taken.
struct Fields<'a> {
    node: &'a Node,
    taken: Vec<&'a Node>,
}

impl<'a> Fields<'a> {
    fn of(node: &'a Node) -> Self {
        Self { node, taken: Vec::new() }
    }

    /// The value at `path`. A value of another type is not taken.
    fn take<T: DeserializeOwned>(&mut self, path: &str) -> Option<T> {
        let node = find(self.node, path)?;
        let schema = Schema { allows_snake_case: true, unsupported: [&[], &[]], ignored: [&[], &[]] };
        let mut issues = Vec::new();
        let value = decode::<T>(node, schema, &mut issues).filter(|_| issues.is_empty())?;
        self.taken.push(node);
        Some(value)
    }

    fn text(&mut self, path: &str) -> String {
        self.take(path).unwrap_or_default()
    }

    fn list(&mut self, path: &str) -> &'a [Node] {
        let Some(node @ Node { value: Value::List(items), .. }) = find(self.node, path) else { return &[] };
        self.taken.push(node);
        items
    }

    fn check_all_taken(&self) -> Result<(), String> {
        let Some(path) = self.first_left(self.node) else { return Ok(()) };
        Err(format!("has {:?}, which a TrafficExtension cannot express", path.trim_start_matches('.')))
    }

    /// The path of the first value below `node` that was not taken. The parser limits the depth of the recursion.
    fn first_left(&self, node: &Node) -> Option<String> {
        match &node.value {
            _ if self.taken.iter().any(|taken| std::ptr::eq(*taken, node)) => None,
            Value::Map(entries) if !entries.is_empty() => {
                entries.iter().find_map(|entry| Some(format!(".{}{}", entry.key, self.first_left(&entry.node)?)))
            }
            _ => Some(String::new()),
        }
    }
}

fn find<'a>(node: &'a Node, path: &str) -> Option<&'a Node> {
    path.split('.').try_fold(node, |node, key| {
        let Value::Map(entries) = &node.value else { return None };
        entries.iter().find(|entry| camel_case(&entry.key) == key).map(|entry| &entry.node)
    })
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
        let text = convert(&Node::documents(text).unwrap()[0], "shop").ok()?;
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
    fn older_syntaxes_mean_the_same() {
        let text = [HEAD, PATCH].concat();
        let typed = "typed_config:\n          '@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua";
        let code = r#"inlineCode: "function envoy_on_request()\nend\n""#;
        let as_struct = format!(
            "typed_config: {{'@type': type.googleapis.com/udpa.type.v1.TypedStruct, type_url: {}, value: {{{code}}}}}",
            LUA_TYPES[1]
        );
        let filters = format!(
            "
metadata: {{name: a}}
spec:
  workloadLabels: {{app: web}}
  filters:
  - listenerMatch: {{listenerType: GATEWAY, listenerProtocol: HTTP, portNumber: 80}}
    insertPosition: {{index: BEFORE, relativeTo: envoy.router}}
    filterName: envoy.lua
    filterType: HTTP
    filterConfig: {{{code}}}"
        );
        let expected = converted(&text).unwrap();
        for older in [
            text.replace("extensions.filters.http.lua.v3", "config.filter.http.lua.v2"),
            text.replace(typed, "config:").replace("name: lua", "name: envoy.lua"),
            [text.split_once(typed).unwrap().0, &as_struct].concat(),
            filters.clone(),
        ] {
            assert_eq!(converted(&older).as_ref(), Some(&expected), "{older}");
        }
        let first = filters.replace("    insertPosition: {index: BEFORE, relativeTo: envoy.router}\n", "");
        assert_eq!(converted(&first).unwrap()[0].phase, ExecutionPhase::Authn);
    }

    #[test]
    fn what_would_mean_something_else_gets_a_reason() {
        for (from, to, expected) in [
            ("workloadSelector: {labels: {app: web}}", "", "spec.configPatches[0] needs a workloadSelector"),
            ("configPatches:", "priority: 1\n  configPatches:", "spec has \"priority\""),
            ("portNumber: 80", "portNumber: [80]", "match.listener.portNumber"),
            ("filterChain: {", "filterChain: {sni: a.test, ", "match.listener.filterChain.sni"),
            ("INSERT_BEFORE", "INSERT_FIRST", "position"),
            ("http.router", "http.rbac", "position"),
            ("name: lua", "name: lua\n        disabled: true", "patch.value.disabled"),
            ("v3.Lua", "v3.LuaPerRoute", "no HTTP filter with inline Lua"),
            ("request()", "request(", "does not compile"),
        ] {
            let text = [HEAD, PATCH].concat().replace(from, to);
            let reason = convert(&Node::documents(&text).unwrap()[0], "shop").unwrap_err();
            assert!(reason.contains(expected), "{to}: {reason}");
        }
    }
}

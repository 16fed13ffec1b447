//! The kinds, fields and values that this release can decode, so that members of different releases can compare them.
//!
//! - `schema.txt` has one line for each: `GROUP/KIND`, then the path of a field, then `=VALUE` for a value of an enum.
//!   In a path, `*` is any item of a list or map. A test generates the file from the kinds.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::kinds::{Resource, config_map};

/// The schema of this release, as a member publishes it.
pub const SCHEMA: &str = include_str!("../schema.txt");

/// The version skew: the lines of this release's schema that another member's lacks. Empty between members of the same
/// release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaSkew(Vec<&'static str>);

impl SchemaSkew {
    /// Compares with the schema that the other member has published.
    pub fn to(other: &str) -> Self {
        let known: HashSet<_> = other.lines().collect();
        Self(SCHEMA.lines().filter(|line| !known.contains(line)).collect())
    }

    /// The first thing in `resource` that the other member could not decode: `kind`, or the path of a field.
    pub fn first_used(&self, resource: &Resource) -> Option<&'static str> {
        let kind = format!("{}/{}", resource.id.kind.key_group(), resource.id.kind.name());
        if self.0.contains(&kind.as_str()) {
            return Some("kind");
        }
        let paths = self.0.iter().filter_map(|line| line.split_once(' ')).filter(|(of, _)| *of == kind);
        let mut paths = paths.map(|(_, path)| path).peekable();
        paths.peek()?;
        let mut document: Value = serde_json::from_str(&resource.to_json()).ok()?;
        if let Some(mesh_config) = config_map::mesh_config(resource) {
            document["data"] = json!({config_map::MESH: mesh_config});
        }
        paths.find(|path| {
            let (field, value) = path.split_once('=').map_or((*path, None), |(field, value)| (field, Some(value)));
            has(&document, &field.split('.').collect::<Vec<_>>(), value)
        })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SourceText, parse};

    #[test]
    fn only_a_resource_that_uses_what_a_member_lacks_is_found() {
        let route = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: a}, \
                     spec: {http: [{}, {timeout: 1s, redirect: {derivePort: FROM_REQUEST_PORT}}]}}";
        let mesh_config = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
                        data: {mesh: 'trust_domain_aliases: [old]'}}";
        for (text, lacking, expected) in [
            (route, "VirtualService", Some("kind")),
            (route, "VirtualService spec.http.*.timeout", Some("spec.http.*.timeout")),
            (route, "derivePort=FROM_REQUEST_PORT", Some("spec.http.*.redirect.derivePort=FROM_REQUEST_PORT")),
            (route, "derivePort=FROM_PROTOCOL_DEFAULT", None),
            (route, "VirtualService spec.http.*.retries", None),
            (route, "DestinationRule", None),
            (mesh_config, "data.mesh.trustDomainAliases", Some("data.mesh.trustDomainAliases")),
        ] {
            let older: Vec<_> = SCHEMA.lines().filter(|line| !line.ends_with(lacking)).collect();
            assert!(older.len() < SCHEMA.lines().count(), "the schema has {lacking}");
            let (parsed, _) = parse(&[SourceText { name: String::new(), text: text.to_owned() }], "default");
            assert_eq!(SchemaSkew::to(&older.join("\n")).first_used(&parsed[0].resource), expected, "{lacking}");
        }
        assert_eq!(SchemaSkew::to(SCHEMA), SchemaSkew::default());
    }
}

//! Prints how resources differ between two versions.

use client::mesh::{Action, Change, FieldChange, Resource, ResourceDiff};
use serde::Serialize;
use serde_json::Value;
use types::printable;

/// A heading for each resource, and below it a line for each field: `+` added, `-` removed, `~` changed.
pub(super) fn render(diffs: &[ResourceDiff]) -> String {
    let mut lines = Vec::new();
    for ResourceDiff { change, fields } in diffs {
        let change = change.clone().unwrap_or_default();
        lines.push(change.to_string());
        lines.extend(fields.iter().map(line));
        if fields.is_empty() && change.action() == Action::Updated {
            lines.push("  ~ only redacted values differ".to_owned());
        }
    }
    lines.iter().flat_map(|line| [printable(line), "\n".into()]).collect()
}

fn line(FieldChange { field, before, after }: &FieldChange) -> String {
    match (before.as_str(), after.as_str()) {
        ("", _) => format!("  + {field}: {after}"),
        (_, "") => format!("  - {field}: {before}"),
        _ => format!("  ~ {field}: {before} → {after}"),
    }
}

/// A change for `-o json|yaml`.
#[derive(Serialize)]
pub(super) struct ChangeDocument {
    action: &'static str,
    kind: String,
    namespace: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldDocument>>,
}

/// An absent value is null.
#[derive(Serialize)]
struct FieldDocument {
    field: String,
    before: Value,
    after: Value,
}

impl From<&Change> for ChangeDocument {
    fn from(change: &Change) -> Self {
        let Resource { kind, namespace, name, .. } = change.resource.clone().unwrap_or_default();
        Self { action: change.action().past_participle(), kind, namespace, name, fields: None }
    }
}

pub(super) fn document(diffs: &[ResourceDiff]) -> Vec<ChangeDocument> {
    let value = |json: &str| serde_json::from_str::<Value>(json).unwrap_or_default();
    let field = |one: &FieldChange| FieldDocument {
        field: one.field.clone(),
        before: value(&one.before),
        after: value(&one.after),
    };
    let resource = |ResourceDiff { change, fields }: &ResourceDiff| ChangeDocument {
        fields: Some(fields.iter().map(field).collect()),
        ..ChangeDocument::from(&change.clone().unwrap_or_default())
    };
    diffs.iter().map(resource).collect()
}

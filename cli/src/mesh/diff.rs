//! Prints how resources differ between two versions.

use client::mesh::{Action, FieldChange, ResourceDiff};
use serde_json::{Value, json};
use types::printable;

use super::render;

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

/// The differences for `-o json|yaml`. An absent field is null.
pub(super) fn document(diffs: &[ResourceDiff]) -> Value {
    let value = |json: &str| serde_json::from_str::<Value>(json).unwrap_or_default();
    let field =
        |one: &FieldChange| json!({"field": one.field, "before": value(&one.before), "after": value(&one.after)});
    let resource = |ResourceDiff { change, fields }: &ResourceDiff| {
        let mut document = render::change_document(&change.clone().unwrap_or_default());
        document["fields"] = fields.iter().map(field).collect();
        document
    };
    diffs.iter().map(resource).collect()
}

//! Converts to and from the messages of the mesh API.

use proto::mesh::{self, change::Action};
use resources::{Diagnostic, FieldChange, Key, SourceText};
use serde_json::Value;

/// The files of a request.
pub fn sources(sources: Vec<mesh::Source>) -> Vec<SourceText> {
    sources.into_iter().map(|source| SourceText { name: source.name, text: source.text }).collect()
}

/// A diagnostic as the mesh API returns it.
pub fn diagnostic(diagnostic: Diagnostic) -> mesh::Diagnostic {
    let Diagnostic { source, line, field, message, suggestion, resource, .. } = diagnostic;
    mesh::Diagnostic { source, line, field, message, suggestion, resource }
}

/// A resource without its content.
pub fn resource_name(key: &Key, created: i64, modified: i64) -> mesh::Resource {
    let Key { group, kind, namespace, name } = key.clone();
    let group = key.id().map_or(group, |id| id.kind.group().to_owned());
    mesh::Resource {
        group,
        kind,
        namespace,
        name,
        json: String::new(),
        create_revision: created,
        mod_revision: modified,
    }
}

/// How a resource differs between two redacted documents. `None` is a resource that does not exist.
pub fn resource_diff(key: &Key, before: Option<&Value>, after: Option<&Value>) -> mesh::ResourceDiff {
    let action = match (before, after) {
        (None, _) => Action::Created,
        (_, None) => Action::Deleted,
        _ => Action::Updated,
    };
    let field = |FieldChange { field, before, after }| mesh::FieldChange { field, before, after };
    mesh::ResourceDiff {
        change: Some(mesh::Change { action: action.into(), resource: Some(resource_name(key, 0, 0)) }),
        fields: resources::diff(before, after).into_iter().map(field).collect(),
    }
}

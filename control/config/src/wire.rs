//! Converts to and from the messages of the mesh API.

use proto::mesh;
use resources::{Diagnostic, Key, SourceText};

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

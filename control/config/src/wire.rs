//! Converts to and from the messages of the mesh API.

use proto::mesh;
use resources::{Id, Problem, SourceText};

/// The files of a request.
pub fn sources(sources: Vec<mesh::Source>) -> Vec<SourceText> {
    sources.into_iter().map(|source| SourceText { name: source.name, text: source.text }).collect()
}

/// A problem as the mesh API returns it.
pub fn problem(problem: Problem) -> mesh::Problem {
    let Problem { source, line, field, message, suggestion, resource, .. } = problem;
    mesh::Problem { source, line, field, message, suggestion, resource }
}

/// A resource without its content.
pub fn resource_name(id: &Id, created: i64, modified: i64) -> mesh::Resource {
    mesh::Resource {
        group: id.kind.group().to_owned(),
        kind: id.kind.name().to_owned(),
        namespace: id.namespace.clone(),
        name: id.name.clone(),
        json: String::new(),
        create_revision: created,
        mod_revision: modified,
    }
}

//! Converts to and from the messages of the mesh API.

use std::collections::BTreeMap;

use proto::mesh::{self, change::Action};
use resources::{Code, Diagnostic, Key, SourceText};
use serde_json::Value;

/// Maximum number of kinds and fields that a summary names.
const SUMMARY_NAMES_MAX: usize = 12;

/// The files of a request.
pub fn sources(sources: Vec<mesh::Source>) -> Vec<SourceText> {
    sources.into_iter().map(|source| SourceText { name: source.name, text: source.text }).collect()
}

/// A diagnostic as the mesh API returns it.
pub fn diagnostic(diagnostic: Diagnostic) -> mesh::Diagnostic {
    let Diagnostic { source, line, field, message, suggestion, resource, .. } = diagnostic;
    mesh::Diagnostic { source, line, field, message, suggestion, resource }
}

/// The warnings of an apply, in order. The warnings that only say "no effect here" are merged into one at the end, so
/// that they do not bury the others.
pub fn warnings(mut warnings: Vec<Diagnostic>) -> Vec<mesh::Diagnostic> {
    warnings.sort();
    let (no_effect, others): (Vec<_>, Vec<_>) =
        warnings.into_iter().partition(|warning| warning.code == Some(Code::NoEffect));
    others.into_iter().map(diagnostic).chain(summary(no_effect.into_iter().map(diagnostic).collect())).collect()
}

/// One diagnostic that counts the resources and fields without effect. A single one stays as it is.
pub(crate) fn summary(mut no_effect: Vec<mesh::Diagnostic>) -> Option<mesh::Diagnostic> {
    if no_effect.len() < 2 {
        return no_effect.pop();
    }
    let mut counts = BTreeMap::<_, usize>::new();
    for mesh::Diagnostic { resource, field, .. } in &no_effect {
        let kind = resource.split(' ').next().unwrap_or_default();
        let name = field.rsplit('.').next().filter(|_| field != "kind");
        *counts.entry((name, kind)).or_default() += 1;
    }
    let describe = |((name, kind), count): (&(Option<&str>, &str), &usize)| match name {
        None => format!("{kind} ({count})"),
        Some(name) => format!("{name} of {kind} ({count})"),
    };
    let more = (counts.len() > SUMMARY_NAMES_MAX).then(|| "and more".to_owned());
    let names: Vec<_> = counts.iter().take(SUMMARY_NAMES_MAX).map(describe).chain(more).collect();
    Some(mesh::Diagnostic {
        message: format!("{} resources and fields have no effect here: {}", no_effect.len(), names.join(", ")),
        suggestion: "'meshstore mesh analyze --verbose' gives the reasons".to_owned(),
        ..mesh::Diagnostic::default()
    })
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
    mesh::ResourceDiff {
        change: Some(mesh::Change { action: action.into(), resource: Some(resource_name(key, 0, 0)) }),
        fields: resources::diff(before, after),
    }
}

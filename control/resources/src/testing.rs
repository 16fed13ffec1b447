//! Resources for tests.

use crate::{Diagnostic, Documents, Kind, SourceText};

/// The errors in the resources of `text`, each validated by itself.
pub(crate) fn errors(text: &str) -> Vec<Diagnostic> {
    let documents = Documents::parse(&[SourceText { name: "mesh.yaml".to_owned(), text: text.to_owned() }], "default");
    assert_eq!(documents.errors, []);
    let mut errors = documents.all_errors();
    errors.sort();
    errors
}

/// The fields with errors in a resource of this kind with this `spec`.
pub(crate) fn error_fields(kind: &str, spec: &str) -> Vec<String> {
    let version = Kind::named(kind).next().expect("a kind").api_version();
    let text = format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}");
    errors(&text).into_iter().map(|diagnostic| diagnostic.field).collect()
}

//! Resources for tests.

use crate::{Diagnostic, Documents, Kind, ParsedResource, SourceText};

/// The errors in the resources of `text`, each validated by itself.
pub(crate) fn errors(text: &str) -> Vec<Diagnostic> {
    let documents = Documents::parse(&[SourceText { name: "mesh.yaml".to_owned(), text: text.to_owned() }], "default");
    assert_eq!(documents.errors, []);
    let mut errors = documents.all_errors();
    errors.sort();
    errors
}

/// A resource of this kind with this `spec`, which must parse.
pub(crate) fn parsed(kind: &str, spec: &str) -> ParsedResource {
    let mut documents = Documents::parse(&[SourceText { name: String::new(), text: document(kind, spec) }], "default");
    assert_eq!(documents.errors, []);
    documents.parsed.remove(0)
}

/// The fields with errors in a resource of this kind with this `spec`.
pub(crate) fn error_fields(kind: &str, spec: &str) -> Vec<String> {
    errors(&document(kind, spec)).into_iter().map(|diagnostic| diagnostic.field).collect()
}

fn document(kind: &str, spec: &str) -> String {
    let version = Kind::named(kind).next().expect("a kind").api_version();
    format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}")
}

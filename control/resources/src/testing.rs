//! Resources for tests.

use crate::{Diagnostic, Documents, SourceText};

/// The errors in the resources of `text`, each validated by itself.
pub(crate) fn errors(text: &str) -> Vec<Diagnostic> {
    let documents = Documents::parse(&[SourceText { name: "mesh.yaml".to_owned(), text: text.to_owned() }], "default");
    assert_eq!(documents.errors, []);
    let mut errors = documents.all_errors();
    errors.sort();
    errors
}

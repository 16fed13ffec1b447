//! Resources for tests.

use crate::{Documents, Problem, SourceText};

/// The errors in the resources of `text`, each validated by itself.
pub(crate) fn problems(text: &str) -> Vec<Problem> {
    let documents = Documents::parse(&[SourceText { name: "mesh.yaml".to_owned(), text: text.to_owned() }], "default");
    assert_eq!(documents.problems, []);
    let mut problems = documents.all_problems();
    problems.sort();
    problems
}

//! Resources for tests.

use crate::{Problem, SourceText, parse};

/// The mistakes in the resources of `text`, each validated by itself.
pub(crate) fn problems(text: &str) -> Vec<Problem> {
    let (parsed, problems) = parse(&[SourceText { name: "mesh.yaml".to_owned(), text: text.to_owned() }], "default");
    assert_eq!(problems, []);
    let issues = parsed.iter().flat_map(|parsed| {
        let [mistakes, _] = parsed.resource.validate();
        mistakes
            .into_iter()
            .map(|issue| parsed.origin.problem(&issue.id, &issue.field, issue.message, issue.suggestion))
    });
    let mut problems: Vec<_> = issues.collect();
    problems.sort();
    problems
}

//! Federated clusters, each on a host of its own.

pub(crate) mod cluster;
mod failures;
mod hostile;
mod identity;
mod instances;
mod measurements;
mod policy;
mod trust;

use crate::run::host::{Host, User};

const GUIDE: &str = include_str!("../../docs/tasks/multi-cluster.md");
/// Has the YAML for policies and routes.
const CONCEPTS: &str = include_str!("../../docs/concepts/federation.md");

/// The code blocks of the book in one language.
fn blocks(language: &str) -> Vec<&'static str> {
    let page = if language == "yaml" { CONCEPTS } else { GUIDE };
    page.split(&format!("```{language}\n")).skip(1).map(|block| block.split("```").next().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_works_as_written() {
    let Some(host) = Host::new(User::Nobody) else { return };
    host.write("guide.sh", &blocks("sh").concat());
    // Background processes would keep a pipe open.
    let run = "timeout 300 sh -ex guide.sh > output 2> errors && cat output || ! tail -n 30 errors */*.log >&2";
    let output = host.run(run).await.unwrap_or_else(|logs| panic!("{logs}"));
    let mut printed = output.lines();
    for line in blocks("text").concat().lines() {
        let is_printed = printed.any(|printed| printed.split_whitespace().eq(line.split_whitespace()));
        assert!(is_printed, "{line:?} is missing or out of order in:\n{output}");
    }
}

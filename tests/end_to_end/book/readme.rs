//! The examples of README.md work in one shell, for a user other than root.

use super::{
    page,
    tasks::{check_output, run_script, text_of},
};
use crate::run::host::{Host, User};

const README: &str = include_str!("../../../README.md");
const MAKEFILE: &str = include_str!("../../../Makefile");
const CANARY: &str = include_str!("../../../examples/gateway-api/canary.yaml");

/// The targets are not run, because `make test` runs this test.
#[test]
fn every_make_target_exists() {
    let commands = text_of(README, "sh") + &text_of(&page("start/install.md"), "sh");
    for arguments in commands.lines().filter_map(|line| line.strip_prefix("make ")) {
        let target = arguments.split_whitespace().next().unwrap();
        assert!(MAKEFILE.contains(&format!("\n{target}: ")), "make {arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_print_what_the_readme_shows() {
    let Some(host) = Host::new(User::Nobody) else { return };
    let (_, examples) = README.split_once("\n## Four examples").unwrap();
    host.install(&harness::tools().join("grpcurl"));
    host.write("canary.yaml", CANARY);
    host.write("readme.sh", &text_of(examples, "sh"));

    // The host's directory acts as the repository and as the home directory. The binary moves to where `make` builds
    // it, so that the examples find it only by the README's `PATH`.
    let target = MAKEFILE.lines().find_map(|line| line.strip_prefix("export CARGO_TARGET_DIR ?= $(HOME)/")).unwrap();
    let script = format!(
        "mkdir -p {target}/debug examples/gateway-api
        mv meshstore {target}/debug
        mv canary.yaml examples/gateway-api
        HOME=$PWD TMPDIR=$PWD bash -O expand_aliases -ex readme.sh"
    );
    let output = run_script(&host, &script).await;

    let shown = text_of(examples, "text");
    let patterns: Vec<_> = shown.lines().filter(|line| *line != "…").map(without_measurements).collect();
    check_output(&patterns.join("\n"), &output);
}

/// Replaces counts, rates and latencies by wildcards. A zero stays, so the error rate is checked.
fn without_measurements(line: &str) -> String {
    let varies = |word: &str| word == "ms" || word.parse::<f64>().is_ok_and(|number| number > 0.0);
    line.split_whitespace().map(|word| if varies(word) { "…" } else { word }).collect::<Vec<_>>().join(" ")
}

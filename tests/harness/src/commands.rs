//! Runs commands to completion: ours, and those of the system, some of which need privileges.

use std::process::{Command, Output};

use super::{Requirement, assert_no_panic, skip};

/// An environment without contexts. A command without credentials would otherwise use those of the developer.
pub(crate) const NO_CONTEXTS: [(&str, &str); 3] =
    [("KUBECONFIG", "/dev/null"), ("MESHSTORE_CONFIG", "/dev/null"), ("MESHSTORE_CONTEXT", "")];

/// Runs a command, and fails the test if it prints a panic.
pub async fn output(command: &mut tokio::process::Command) -> Output {
    let source = format!("{:?}", command.as_std());
    for (variable, value) in NO_CONTEXTS {
        if command.as_std().get_envs().all(|(name, _)| name != variable) {
            command.env(variable, value);
        }
    }
    let output = command.kill_on_drop(true).output().await.unwrap_or_else(|error| panic!("{source}: {error}"));
    // Standard output is searched too, because a shell may have redirected the errors there.
    assert_no_panic(&source, &[&output.stdout[..], &output.stderr].concat());
    output
}

/// Like [`output`]. Returns the standard output, or the standard error if the command fails.
pub async fn outcome(command: &mut tokio::process::Command) -> Result<String, String> {
    let output = output(command).await;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Runs a program. Returns its output, or why it failed.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program)
        .args(arguments)
        .envs(NO_CONTEXTS)
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(format!("{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}

/// The value of `outcome`. On an error, reports that the machine lacks `requirement` and returns `None`.
pub fn or_skip<T>(requirement: Requirement, outcome: Result<T, String>) -> Option<T> {
    outcome.inspect_err(|error| skip(requirement, error)).ok()
}

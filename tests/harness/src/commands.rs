//! Runs system commands, some of which need privileges.

use std::process::Command;

use super::{Requirement, skip};

/// Runs a program. Returns its output, or why it failed.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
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

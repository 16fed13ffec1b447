//! Runs the commands of `lock` and `watch`.

use crate::failure::{Exit, Failure};
use std::{
    ffi::OsStr,
    os::unix::process::ExitStatusExt,
    process::{ExitStatus, Stdio},
};
use tokio::process::Command;

/// Go's names of signals that terminate a process.
const SIGNALS: [(i32, &str); 11] = [
    (1, "hangup"),
    (2, "interrupt"),
    (3, "quit"),
    (4, "illegal instruction"),
    (6, "aborted"),
    (8, "floating point exception"),
    (9, "killed"),
    (11, "segmentation fault"),
    (13, "broken pipe"),
    (14, "alarm clock"),
    (15, "terminated"),
];

/// Runs a command with additional environment variables and an empty standard input. `command`: program and arguments.
pub(crate) async fn run(command: &[String], variables: &[(&str, impl AsRef<OsStr>)]) -> Result<ExitStatus, Failure> {
    let (program, arguments) = command.split_first().ok_or_else(|| Failure::bad_args("no command given"))?;
    let variables = variables.iter().map(|(name, value)| (name, value));
    let mut child = Command::new(program);
    child.args(arguments).envs(variables).stdin(Stdio::null());
    let failed = |error| Failure::error(format!("cannot run {program:?}: {error}"));
    child.status().await.map_err(failed)
}

/// Describes an exit status like etcdctl.
pub(crate) fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => match SIGNALS.iter().find(|(number, _)| *number == signal) {
            Some((_, name)) => format!("signal: {name}"),
            None => format!("signal: signal {signal}"),
        },
        (None, None) => "unknown exit status".to_owned(),
    }
}

/// The command's exit code as our own. It is 255 after a signal.
pub(crate) fn exit(status: ExitStatus) -> Exit {
    Exit::Command(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_described_as_in_etcdctl() {
        for (status, text, code) in [
            (3 << 8, "exit status 3", 3),
            (9, "signal: killed", 255),
            (15, "signal: terminated", 255),
            (40, "signal: signal 40", 255),
        ] {
            let status = ExitStatus::from_raw(status);
            assert_eq!((describe(status).as_str(), exit(status).code()), (text, code));
        }
    }
}

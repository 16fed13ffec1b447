//! Runs a program that an operator has named, with bounds on its time and its output.

use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use futures_util::{FutureExt, future::try_join};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::Command,
    time::{sleep, timeout},
};

const TIMEOUT: Duration = Duration::from_mins(1);
/// How long the pipes are read after the command has exited. A daemon that it has started may keep them open.
const DRAIN_TIME: Duration = Duration::from_secs(1);
const OUTPUT_BYTES_MAX: u64 = 256 << 10;

/// Why a command has given no output.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The command cannot be started, or its output cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The command has failed. The text is the last line of its standard error.
    #[error("{0}: {1:.300}")]
    Failed(ExitStatus, String),
    /// The command has hung, and was killed.
    #[error("it has not exited within {TIMEOUT:?}")]
    Timeout,
}

/// Returns the command's standard output. `input` must fit into a pipe.
///
/// # Errors
/// See [`CommandError`].
pub async fn command_output(mut command: Command, input: &[u8]) -> Result<Vec<u8>, CommandError> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn()?;
    let mut group = KillOnDrop(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    if let Some(mut stdin) = child.stdin.take() {
        // If the command has exited already, its status says why.
        let _ = stdin.write_all(input).await;
    }
    let mut output = Vec::new();
    let mut errors = Vec::new();
    let finished = async {
        let reading = try_join(read(child.stdout.take(), &mut output), read(child.stderr.take(), &mut errors));
        tokio::select! {
            result = reading => { result?; }
            () = child.wait().then(|_| sleep(DRAIN_TIME)) => {}
        }
        child.wait().await
    };
    let status = timeout(TIMEOUT, finished).await.map_err(|_| CommandError::Timeout)??;
    group.0 = None;
    if status.success() {
        return Ok(output);
    }
    let errors = String::from_utf8_lossy(&errors);
    Err(CommandError::Failed(status, errors.trim().lines().last().unwrap_or_default().to_owned()))
}

/// A process group. If only a hung shell were killed, each attempt would leave its programs behind.
struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _exited = self.0.map(|group| kill_process_group(group, Signal::KILL));
    }
}

/// `bytes` keeps what was read if this is cancelled.
async fn read(pipe: Option<impl AsyncRead + Unpin>, bytes: &mut Vec<u8>) -> io::Result<()> {
    if let Some(pipe) = pipe {
        tokio::io::copy(&mut pipe.take(OUTPUT_BYTES_MAX), bytes).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str) -> Result<Vec<u8>, String> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command_output(command, b"csr").await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_command_gets_its_input_and_its_failure_is_explained() {
        assert_eq!(shell("cat").await, Ok(b"csr".to_vec()));
        assert_eq!(shell("echo Vault is sealed >&2; exit 2").await, Err("exit status: 2: Vault is sealed".to_owned()));
        assert!(shell("yes").await.is_err());
        assert_eq!(shell("(while printf . >&2; do sleep 0.1; done) & printf token").await, Ok(b"token".to_vec()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_that_hangs_times_out() {
        assert_eq!(shell("sleep 600 | cat").await, Err(CommandError::Timeout.to_string()));
    }
}

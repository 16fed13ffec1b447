//! The processes that this crate starts: helpers of the same binary, and `nft`.

use std::{
    io::{self, Write},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};

/// The first argument of a helper process.
pub const HELPER_COMMAND: &str = "internal";
/// The PATH for `nft`. A user's own PATH may lack the `sbin` directories.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin";

/// The command of a helper process. It is of the running binary, also after an upgrade has replaced the file.
pub(crate) fn helper(name: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("meshstore").args([HELPER_COMMAND, name]);
    command
}

/// The error of a host without `nft`.
#[derive(Debug, thiserror::Error)]
#[error("nft is not installed: install the package nftables")]
pub(crate) struct NftMissing;

/// Runs `nft` with this input.
pub(crate) fn nft(arguments: &[&str], input: &str) -> anyhow::Result<()> {
    let mut command = Command::new("nft");
    command.args(arguments).env("PATH", SYSTEM_PATH).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(NftMissing),
        spawned => spawned.context("cannot run nft")?,
    };
    // If it fails, its own error has the reason.
    let _written = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("nft failed: {}", text.lines().next().unwrap_or_default());
    }
    Ok(())
}

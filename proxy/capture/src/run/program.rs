//! Starts the program with the environment, working directory, user and standard streams of this process.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::unix::process::{CommandExt, parent_id},
    path::PathBuf,
    process::Command as StdCommand,
};

use anyhow::{Context, anyhow};
use rustix::{
    process::{Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit},
    stdio::dup2_stdout,
    thread::{CapabilitySet, remove_capability_from_bounding_set},
};
use tokio::process::{Child, Command};

use super::network::NetworkNamespace;
use crate::open_files;

/// Executes the program in the current network namespace.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The program's working directory
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Its limit of open files (`RLIMIT_NOFILE`)
    #[arg(long)]
    open_files: Option<u64>,
    /// Deny it access to the files and the memory of other processes
    #[arg(long)]
    isolated: bool,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Starts the program.
pub(super) fn start(
    command: &[OsString],
    network: Option<&NetworkNamespace>,
    variables: &[(&str, String)],
    notify_socket: Option<PathBuf>,
) -> anyhow::Result<Child> {
    let binary = std::env::current_exe().context("cannot find the path of this binary")?;
    let mut helper = match network {
        Some(network) => {
            let mut enter = network.enter();
            enter.arg(binary);
            enter
        }
        None => Command::new(binary),
    };
    helper.args(["internal", "program"]);
    if network.is_some() {
        helper.arg("--isolated");
        // Otherwise a signal to this process's group would reach the program twice, and before it has deregistered. Under a
        // terminal it stays in the group, for job control.
        if File::open("/dev/tty").is_err() {
            helper.process_group(0);
        }
    }
    if let Ok(directory) = std::env::current_dir() {
        helper.arg("--directory").arg(directory);
    }
    if let Some(files) = open_files::initial() {
        helper.arg("--open-files").arg(files.to_string());
    }
    helper.arg("--").args(command).envs(variables.iter().map(|(name, value)| (name, value)));
    if std::env::var_os("LISTEN_FDS").is_some() {
        tracing::warn!(
            "connections to the sockets that systemd has passed bypass the sidecar: they have no mTLS and no policies"
        );
    }
    // This process notifies systemd when the program is registered.
    helper.env_remove("NOTIFY_SOCKET");
    if let Some(socket) = notify_socket {
        helper.env("NOTIFY_SOCKET", socket);
    }
    let child = helper.spawn().with_context(|| format!("cannot run {}", helper.as_std().get_program().display()))?;
    // From now on, stdout is the program's alone: its reader gets EOF when the program closes it, and no access log of the proxy.
    if let Err(error) = dup2_stdout(io::stderr()) {
        tracing::warn!(%error, "cannot leave stdout to the program");
    }
    Ok(child)
}

/// Executes the program. Returns only if that fails.
pub(super) fn run(args: &Args) -> anyhow::Error {
    let Some((program, arguments)) = args.command.split_first() else { return anyhow!("no program is given") };
    // When `meshstore run` is killed, the program is killed as well.
    let ready = set_parent_process_death_signal(Some(Signal::TERM)).map_err(io::Error::from);
    let in_directory = args.directory.as_ref().map_or(Ok(()), std::env::set_current_dir);
    if let Err(error) = ready.and(in_directory) {
        return anyhow::Error::from(error).context("cannot prepare the program");
    }
    if let Some(files) = args.open_files {
        // This process has raised its own limit, which the program must not inherit.
        let _kept = setrlimit(Resource::Nofile, Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) });
    }
    if args.isolated {
        // With this capability, root would find the hidden files below /proc/PID/root. Other users get an error here: their user
        // namespace has the same effect.
        let _unprivileged = remove_capability_from_bounding_set(CapabilitySet::SYS_PTRACE);
    }
    // systemd passes sockets and a watchdog to one PID, which is that of `meshstore run`.
    let parent = parent_id().to_string();
    let names =
        ["LISTEN_PID", "WATCHDOG_PID"].into_iter().filter(|name| std::env::var(name).is_ok_and(|id| id == parent));
    let own = names.map(|name| (name, std::process::id().to_string()));
    let error = StdCommand::new(program).args(arguments).envs(own).exec();
    anyhow::Error::from(error).context(format!("cannot run {}", program.display()))
}

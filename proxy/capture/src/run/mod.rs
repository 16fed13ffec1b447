//! `meshstore run`: an unmodified program with its sidecar.
//!
//! Owns: the program, its network namespace, and the process that holds that namespace.
//! In:   the proxy's configuration, the program's command line, signals.
//! Out:  the program's exit status.
//!
//! - The program runs in its own network namespace, without an external interface. All its connections are redirected
//!   to the proxy, which runs in this process, in the host's namespace. The kernel removes the namespace with its last
//!   process.
//! - There are three processes: this one, the program, and the [`namespace_holder`]. When one exits, for any reason, so
//!   do the others.
//! - Where network namespaces are unavailable, the program learns of its proxy from environment variables.

mod namespace_holder;
mod network;
mod processes;
mod program;
mod signals;

use std::{ffi::OsString, process::ExitStatus};

use anyhow::{Context, anyhow};
use proxy::{Config, Program, ProxyError};
use rustix::process::Signal;
use tokio::{process::Child, task::JoinHandle};
use tokio_util::sync::CancellationToken;

pub(crate) use self::namespace_holder::{SYSTEM_PATH, run_with_input};
pub use self::network::{Network, NetworkSettings};
use self::signals::Signals;

/// The processes that `meshstore run` starts besides the program.
#[derive(Debug, clap::Subcommand)]
pub enum HelperProcess {
    /// Holds the network namespace of a program
    NamespaceHolder(namespace_holder::Args),
    /// Becomes the program
    Program(program::Args),
}

impl HelperProcess {
    /// Does the work of this process.
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::NamespaceHolder(args) => namespace_holder::run(&args),
            Self::Program(args) => Err(program::run(&args)),
        }
    }
}

/// Runs the program with its proxy, until the program exits. With a `network`, the program runs in that namespace.
/// Without, `variables` are added to its environment. Returns `None` if a signal came before the program was started.
///
/// # Errors
/// The proxy or the program cannot run, or the proxy has exited before the program.
pub async fn run(
    mut config: Config,
    command: &[OsString],
    mut network: Option<Network>,
    variables: &[(&str, String)],
) -> anyhow::Result<Option<ExitStatus>> {
    let program = Program::default();
    config.program = Some(program.clone());
    let ready = config.ready.clone();
    let stop = CancellationToken::new();
    let mut signals = Signals::open()?;
    let mut proxy = tokio::spawn(proxy::run(config, stop.clone()));
    let status = tokio::select! {
        () = ready.cancelled() => {
            let child = program::start(command, network.as_ref(), variables);
            match child {
                Ok(child) => supervise(child, &mut signals, &mut proxy, network.as_mut(), (&program, &stop)).await.map(Some),
                Err(error) => Err(error),
            }
        }
        result = &mut proxy => Err(early_exit(result)),
        () = signals.terminated() => Ok(None),
    };
    program.exited.cancel();
    stop.cancel();
    if !proxy.is_finished() {
        // The program has exited, so a later failure of its proxy no longer matters.
        let _exited = proxy.await;
    }
    if let Some(network) = network {
        network.close().await;
    }
    status
}

/// Waits for the program to exit. After the first SIGTERM, the workload is deregistered before the program is stopped.
async fn supervise(
    mut child: Child,
    signals: &mut Signals,
    proxy: &mut JoinHandle<Result<(), ProxyError>>,
    mut network: Option<&mut Network>,
    (program, stop): (&Program, &CancellationToken),
) -> anyhow::Result<ExitStatus> {
    let mut is_signalled = false;
    let mut failure = None;
    loop {
        tokio::select! {
            status = child.wait() => {
                let status = status.context("cannot wait for the program")?;
                return failure.map_or(Ok(status), Err);
            }
            signal = signals.next() => match signal {
                Signal::TERM if !stop.is_cancelled() => stop.cancel(),
                signal => processes::signal(&child, signal),
            },
            () = program.should_exit.cancelled(), if !is_signalled => {
                is_signalled = true;
                processes::signal(&child, Signal::TERM);
            }
            reason = network::lost(network.as_deref_mut()), if failure.is_none() => failure = Some(reason),
            result = &mut *proxy, if failure.is_none() => {
                failure = Some(early_exit(result));
                processes::signal(&child, Signal::TERM);
            }
        }
    }
}

/// Why the proxy has exited before the program.
fn early_exit(result: Result<Result<(), ProxyError>, tokio::task::JoinError>) -> anyhow::Error {
    match result {
        Ok(Err(error)) => error.into(),
        Ok(Ok(())) => anyhow!("the proxy exited early"),
        Err(error) => anyhow::Error::from(error).context("the proxy has failed"),
    }
}

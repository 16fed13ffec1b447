//! `meshstore run`: a program that nobody has changed, and its proxy.
//!
//! Owns: the program, its network, and the process that keeps that network.
//! In:   the proxy's configuration, the program's command line, signals.
//! Out:  the program's exit status.
//!
//! - The program has a network of its own, without a link to the outside. All its connections lead to the proxy, which runs
//!   in this process, in the host's network. The system removes the network with its last process.
//! - Three processes: this one, the program, and the [`namespace_holder`] of its network. When one ends, however it ends, so do the
//!   others.
//! - Where the system has no such networks, the program learns of its proxy by environment variables.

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

pub(crate) use self::namespace_holder::{PROGRAMS, feed};
pub use self::network::Network;
use self::signals::Signals;

/// The processes that `meshstore run` starts besides the program.
#[derive(Debug, clap::Subcommand)]
pub enum Part {
    /// Keeps the network of a program
    NamespaceHolder(namespace_holder::Args),
    /// Becomes the program
    Program(program::Args),
}

impl Part {
    /// Does the work of this process.
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::NamespaceHolder(args) => namespace_holder::run(&args),
            Self::Program(args) => Err(program::run(&args)),
        }
    }
}

/// Runs the program with its proxy, until the program ends. With a `network`, the program is in it. Without, `variables` are
/// added to its environment. Returns `None` if a signal came before the program was started.
///
/// # Errors
/// The proxy or the program cannot run, or the proxy has ended before the program.
pub async fn run(
    mut config: Config,
    command: &[OsString],
    mut network: Option<Network>,
    variables: &[(&str, String)],
) -> anyhow::Result<Option<ExitStatus>> {
    let program = Program::default();
    config.program = Some(program.clone());
    let (ready, stop) = (config.ready.clone(), CancellationToken::new());
    let mut signals = Signals::open()?;
    let mut proxy = tokio::spawn(proxy::run(config, stop.clone()));
    let status = tokio::select! {
        () = ready.cancelled() => {
            let child = program::start(command, network.as_ref(), variables);
            match child {
                Ok(child) => follow(child, &mut signals, &mut proxy, network.as_mut(), (&program, &stop)).await.map(Some),
                Err(error) => Err(error),
            }
        }
        ended = &mut proxy => Err(early(ended)),
        () = signals.terminated() => Ok(None),
    };
    program.ended.cancel();
    stop.cancel();
    if !proxy.is_finished() {
        // After the program, its proxy has nobody to tell of a failure.
        let _ended = proxy.await;
    }
    if let Some(network) = network {
        network.close().await;
    }
    status
}

/// Waits for the end of the program. The first SIGTERM makes it leave the mesh before it ends.
async fn follow(
    mut child: Child,
    signals: &mut Signals,
    proxy: &mut JoinHandle<Result<(), ProxyError>>,
    mut network: Option<&mut Network>,
    (program, stop): (&Program, &CancellationToken),
) -> anyhow::Result<ExitStatus> {
    let (mut is_told, mut failure) = (false, None);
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
            () = program.should_end.cancelled(), if !is_told => {
                is_told = true;
                processes::signal(&child, Signal::TERM);
            }
            reason = network::lost(network.as_deref_mut()), if failure.is_none() => failure = Some(reason),
            ended = &mut *proxy, if failure.is_none() => {
                failure = Some(early(ended));
                processes::signal(&child, Signal::TERM);
            }
        }
    }
}

/// Why the proxy has ended before the program.
fn early(ended: Result<Result<(), ProxyError>, tokio::task::JoinError>) -> anyhow::Error {
    match ended {
        Ok(Err(error)) => error.into(),
        Ok(Ok(())) => anyhow!("the proxy exited early"),
        Err(error) => anyhow::Error::from(error).context("the proxy has failed"),
    }
}

//! The commands that need Linux, and what their processes need before they start.

use std::{ffi::OsString, time::Duration};

use ::run::{HELPER_COMMAND, HelperProcess, huge_pages, open_files};
use clap::{Args as _, Parser as _, Subcommand as _};
use tokio::runtime::Builder;

use crate::{backup, browser, doctor, exec, failure::Failure, proxy::Proxy, run, server};

/// The threads of a proxy for xDS, DNS and its admin port. Its workers have their own runtimes.
const PROXY_CONTROL_THREADS: usize = 2;
/// How long the node agent keeps an idle thread for blocking calls. Pods that join together start a thread each, with a
/// heap of its own. Tokio uses idle threads in turn, so the periodic checks of those pods would keep all of them alive.
const NODE_AGENT_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(50);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Demo(demo::Args),
    Server(Box<server::Args>),
    Run(Box<run::Args>),
    Exec(exec::Args),
    #[command(subcommand)]
    Proxy(Box<Proxy>),
    Doctor(Box<doctor::Args>),
    Restore(Box<backup::restore::RestoreArgs>),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Demo(arguments) => Ok(demo::run(arguments, browser::open).await?),
            Self::Server(arguments) => Box::pin(arguments.run()).await,
            Self::Run(arguments) => Box::pin(arguments.run()).await,
            Self::Exec(arguments) => arguments.run().await,
            Self::Proxy(proxy) => Box::pin(proxy.run()).await,
            Self::Doctor(doctor) => Box::pin(doctor.run()).await,
            Self::Restore(arguments) => Box::pin(arguments.run()).await,
        }
    }
}

/// Sets the limits of the process. If the process is a helper of `run` or of a hot restart, this runs that helper and
/// returns its outcome. A helper changes its namespaces, which the kernel allows only before there is a second thread.
pub(crate) fn prepare_process() -> Option<Result<(), Failure>> {
    huge_pages::disable();
    open_files::raise_limit();
    std::env::args_os().nth(1).filter(|command| command == HELPER_COMMAND)?;
    Some(HelperProcess::parse_from(std::env::args_os().skip(1)).run().map_err(run::helper_failed))
}

/// Removes the empty flags from the command line of a server. `name` is the command, or a prefix of it.
pub(crate) fn prepare_words(name: &str, words: Vec<OsString>) -> Vec<OsString> {
    if name.starts_with("se") && "server".starts_with(name) { server::without_empty_flags(words) } else { words }
}

/// The parser of the command `name` alone, if that command may run a proxy.
pub(crate) fn proxy_parser(name: &str) -> Option<clap::Command> {
    match name {
        "proxy" => {
            let parser = Proxy::augment_subcommands(clap::Command::new("proxy"));
            Some(parser.subcommand_required(true).arg_required_else_help(true))
        }
        "run" => Some(run::Args::augment_args(clap::Command::new("run"))),
        _ => None,
    }
}

/// The settings of the runtime for `command`, which is `None` for a command that all platforms have.
pub(crate) fn runtime(command: Option<&Command>) -> Builder {
    let mut runtime = Builder::new_multi_thread();
    match command {
        Some(Command::Proxy(role)) if matches!(**role, Proxy::NodeAgent(_)) => {
            runtime.worker_threads(PROXY_CONTROL_THREADS).thread_keep_alive(NODE_AGENT_THREAD_KEEP_ALIVE);
        }
        Some(Command::Proxy(_) | Command::Run(_)) => {
            runtime.worker_threads(PROXY_CONTROL_THREADS);
        }
        Some(Command::Server(_)) => {}
        // The other commands restore transparent huge pages, because the user's programs that they may start would
        // inherit the disabled setting.
        _ => huge_pages::restore(),
    }
    runtime
}

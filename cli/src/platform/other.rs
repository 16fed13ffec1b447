//! What replaces the commands that need Linux on another system. `linux.rs` documents the interface.

use std::ffi::OsString;

use tokio::runtime::Builder;

use crate::{failure::Failure, pod_logs};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Prints the log of a pod's proxy; running a proxy needs Linux
    #[command(subcommand)]
    Proxy(Proxy),
    /// Needs Linux
    #[command(hide = true, aliases = ["demo", "run", "exec", "doctor", "restore"], disable_help_flag = true)]
    Server {
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        ignored: Vec<OsString>,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Proxy {
    Logs(pod_logs::Args),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Proxy(Proxy::Logs(arguments)) => Box::pin(arguments.run()).await,
            Self::Server { .. } => Err(Failure::bad_args("this command needs Linux")
                .hint("run it on a Linux host, or use 'meshstore install' with a Kubernetes cluster")),
        }
    }
}

pub(crate) fn prepare_process() -> Option<Result<(), Failure>> {
    None
}

pub(crate) fn prepare_words(_name: &str, words: Vec<OsString>) -> Vec<OsString> {
    words
}

pub(crate) fn proxy_parser(_name: &str) -> Option<clap::Command> {
    None
}

pub(crate) fn runtime(_command: Option<&Command>) -> Builder {
    Builder::new_multi_thread()
}

//! The entry point of the helper processes.

use crate::{
    hot_restart::launcher,
    sandbox,
    workload::{application, namespace_holder},
};

/// A helper process, parsed from [`HELPER_COMMAND`](crate::HELPER_COMMAND) and the arguments after it.
#[derive(Debug, clap::Parser)]
pub enum HelperProcess {
    /// Holds the network namespace of an application
    NamespaceHolder(namespace_holder::Args),
    /// Executes the application
    Application(application::Args),
    /// Starts the new process of a hot restart
    Launcher(launcher::Args),
    /// Executes the proxy of a pod, for the node agent
    Sandbox(sandbox::Args),
}

impl HelperProcess {
    /// Runs the helper. The process must have only one thread, or the kernel does not let it change its namespaces.
    pub fn run(self) -> anyhow::Result<()> {
        // Without a name, `top` would show the helper process as `exe`.
        let _cosmetic = rustix::thread::set_name(c"meshstore");
        match self {
            Self::NamespaceHolder(args) => namespace_holder::run(&args),
            Self::Application(args) => Err(application::run(&args)),
            Self::Sandbox(args) => Err(sandbox::run(&args)),
            Self::Launcher(args) => Ok(launcher::run(&args)?),
        }
    }
}

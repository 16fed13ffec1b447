//! The binary `meshstore`.

mod allocator;
mod browser;
mod cli;
mod host_address;

use std::process::ExitCode;

fn main() -> ExitCode {
    capture::open_files::raise_limit();
    // A helper process changes its namespaces, which the kernel allows only before the runtime starts threads.
    cli::run_helper().unwrap_or_else(run_command)
}

#[tokio::main]
async fn run_command() -> ExitCode {
    tasks::exit_with_parent::watch();
    cli::run().await
}

//! The binary `meshstore`.

mod allocator;
mod bootstrap;
mod browser;
mod cli;
mod demo;
mod fd_passing;
mod host_address;
mod host_capture;
mod member;
mod open_files;
mod run;
mod upgrade;

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    open_files::allow_as_many_as_possible();
    tasks::exit_with_parent::watch();
    cli::run().await
}

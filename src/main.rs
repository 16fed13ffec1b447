//! The binary `meshstore`.

mod allocator;
mod bootstrap;
mod browser;
mod cli;
mod host_address;
mod member;

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    capture::open_files::raise_limit();
    tasks::exit_with_parent::watch();
    cli::run().await
}

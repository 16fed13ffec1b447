//! The binary `meshstore`.

mod browser;
mod cli;
mod host_address;

use std::process::ExitCode;

/// mimalloc is faster than the system's allocator when one thread allocates a request and another frees it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    run::huge_pages::disable();
    run::open_files::raise_limit();
    // A helper process changes its namespaces, which the kernel allows only before the runtime starts threads.
    cli::run_helper().unwrap_or_else(|| {
        tasks::exit_with_parent::watch();
        cli::run()
    })
}

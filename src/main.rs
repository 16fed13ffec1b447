//! The binary `meshstore`.

use std::process::ExitCode;

/// mimalloc is faster than the system's allocator when one thread allocates a request and another frees it.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main()
}

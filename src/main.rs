//! The binary `meshstore`.

use std::process::ExitCode;

// Linking mimalloc replaces `malloc`. It is faster than glibc's when one thread allocates a request and another frees it.
// As the `#[global_allocator]` it would get each call by its slower API for aligned memory, and RocksDB and AWS-LC would
// keep a second heap.
use mimalloc as _;

fn main() -> ExitCode {
    cli::main()
}

//! The memory allocator of the process.

use tracing::debug;

/// mimalloc is faster than the system's allocator when one thread allocates a request and another frees it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Disables transparent huge pages, also for child processes. mimalloc requests them and touches them at once: a proxy
/// would use four times the memory.
pub(crate) fn disable_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        debug!(%error, "cannot disable transparent huge pages");
    }
}

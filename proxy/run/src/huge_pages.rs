//! The process's use of transparent huge pages, which its child processes inherit.

use std::sync::OnceLock;

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Whether the process has started with transparent huge pages enabled.
static WERE_ENABLED: OnceLock<bool> = OnceLock::new();

/// Disables transparent huge pages. Call it first in `main`: the allocator spreads small objects over a wide range of
/// addresses, and each huge page that it has touched stays resident. A proxy would use four times the memory.
pub fn disable() {
    let is_enabled = transparent_huge_pages_are_disabled() == Ok(false);
    WERE_ENABLED.get_or_init(|| is_enabled && disable_transparent_huge_pages(true).is_ok());
}

/// Undoes [`disable`].
pub fn restore() {
    if were_enabled() {
        enable();
    }
}

pub(crate) fn were_enabled() -> bool {
    WERE_ENABLED.get() == Some(&true)
}

/// Lets the host's setting apply.
pub(crate) fn enable() {
    // The result is ignored, because the same system call has already succeeded in disabling huge pages.
    let _enabled = disable_transparent_huge_pages(false);
}

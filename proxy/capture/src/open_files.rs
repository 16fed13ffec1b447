//! The number of files and connections that the process may have open.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number that the process started with.
static INITIAL: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the number to what the system allows. Many systems start a program with 1024, for the sake of programs that use
/// `select`, and let it ask for more.
pub fn allow_as_many_as_possible() {
    let limit = getrlimit(Resource::Nofile);
    INITIAL.get_or_init(|| limit.current);
    // If it fails, the old limit continues.
    let _unchanged = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// The number that other programs expect, which this process starts.
pub(crate) fn initial() -> Option<u64> {
    INITIAL.get().copied().flatten()
}

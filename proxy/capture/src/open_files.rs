//! The process's limit of open files (`RLIMIT_NOFILE`).

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit that the process started with.
static INITIAL: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the soft limit to the hard limit. Many systems start an application with 1024, for the sake of applications that use
/// `select`, and let it raise the limit.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    INITIAL.get_or_init(|| limit.current);
    // If it fails, the old limit stays.
    let _unchanged = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// The limit to restore for child processes.
pub(crate) fn initial() -> Option<u64> {
    INITIAL.get().copied().flatten()
}

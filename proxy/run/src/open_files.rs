//! The process's open files: their limit (`RLIMIT_NOFILE`), and those that it has inherited.

use std::{env, fs, os::fd::RawFd, sync::OnceLock};

use rustix::{
    fs::OFlags,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

/// The limit that the process started with.
static INITIAL: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the soft limit to the hard limit. Many systems start an application with 1024, for the sake of applications
/// that use `select`, and let it raise the limit.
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

/// Closes the descriptors that this process has inherited for an application, other than the standard streams. When the
/// application closes one, a pipe's reader then gets EOF and a lock is released. One that a flag names as `/dev/fd/N`
/// stays open, since a hot restart opens it again.
pub(crate) fn close_inherited() {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let descriptors = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    let variables = env::var_os("ETCD_LOG_OUTPUTS");
    let flags: Vec<_> = env::args_os().take_while(|argument| argument != "--").chain(variables).collect();
    let is_in_flags = |descriptor: RawFd| {
        let suffix = format!("/fd/{descriptor}");
        flags.iter().any(|flag| flag.to_string_lossy().split(',').any(|path| path.ends_with(&suffix)))
    };
    for descriptor in descriptors.filter(|number| *number > 2 && is_inherited(*number) && !is_in_flags(*number)) {
        // Linux releases the descriptor even if this fails.
        let _released = nix::unistd::close(descriptor);
    }
}

/// All that this process opens itself has `O_CLOEXEC`, so no object of ours owns a descriptor without it.
fn is_inherited(descriptor: RawFd) -> bool {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{descriptor}")).unwrap_or_default();
    let flags = info.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| flags & OFlags::CLOEXEC.bits() == 0)
}

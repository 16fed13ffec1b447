//! The process's open files: their limit (`RLIMIT_NOFILE`), and those that it has inherited.

use std::{
    fs,
    os::{fd::RawFd, unix::fs::FileTypeExt},
    sync::OnceLock,
};

use rustix::{
    fs::OFlags,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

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

/// Closes the pipes and sockets that this process has inherited for a program, other than the standard streams. Their other end then gets EOF
/// when the program closes them, on which readiness protocols such as that of s6 depend.
pub(crate) fn close_inherited_streams() {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let descriptors = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    for descriptor in descriptors.filter(|descriptor| *descriptor > 2 && is_inherited_stream(*descriptor)) {
        // Linux releases the descriptor even if this fails.
        let _released = nix::unistd::close(descriptor);
    }
}

/// All that this process opens itself has `O_CLOEXEC`, so no object of ours owns a descriptor without it.
fn is_inherited_stream(descriptor: RawFd) -> bool {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{descriptor}")).unwrap_or_default();
    let flags = info.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| flags & OFlags::CLOEXEC.bits() == 0)
        && fs::metadata(format!("/proc/self/fd/{descriptor}"))
            .is_ok_and(|file| file.file_type().is_fifo() || file.file_type().is_socket())
}

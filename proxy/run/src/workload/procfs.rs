//! What `/proc` says about a process.

use std::{fs, io, path::PathBuf};

use rustix::process::{Pid, Signal};

/// The ID of a process's network namespace (`net:[INODE]`). `process`: its PID, or `self`.
pub(super) fn netns_of(process: &str) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net"))
}

/// Whether a signal is in one of the masks of `/proc/PID/status`.
pub(super) fn has_signal(process: Pid, mask: &str, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix(mask)?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

//! The name of the proxy's host.

use std::fs;

/// The hostname in lower case, unless `/etc/hosts` has it.
pub fn hostname_in_dns() -> Option<String> {
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_ascii_lowercase();
    let hosts = fs::read("/etc/hosts").unwrap_or_default();
    let has_it = |line: &str| {
        let mut names = line.split('#').take(1).flat_map(str::split_whitespace).skip(1);
        names.any(|name| name.eq_ignore_ascii_case(&hostname))
    };
    (!String::from_utf8_lossy(&hosts).lines().any(has_it)).then_some(hostname)
}

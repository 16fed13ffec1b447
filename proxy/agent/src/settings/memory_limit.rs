//! Finds out how much memory this process may use.

use std::{fs, path::Path};

use rustix::process::{Resource, getrlimit};

/// The lowest of the machine's memory, the limits of the process, and the limits of its cgroups, in bytes.
pub(super) fn of_process() -> usize {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let mut total = meminfo.split_whitespace().skip_while(|word| *word != "MemTotal:");
    let of_machine = total.nth(1).and_then(|kib| kib.parse::<u64>().ok()?.checked_mul(1 << 10));
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_cgroups = of_cgroups(&membership, Path::new("/sys/fs/cgroup"));
    let all = [of_machine, of_cgroups, getrlimit(Resource::As).current, getrlimit(Resource::Data).current];
    all.into_iter().flatten().min().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
}

/// The limit of any ancestor applies, too. In a container, the root of the mount may be the process's own cgroup.
/// Source: cgroups(7).
fn of_cgroups(membership: &str, mount: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for (controllers, cgroup) in membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let names: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            "memory" => &["memory.limit_in_bytes"],
            _ => &[],
        };
        for ancestor in Path::new(cgroup.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| mount.join(controllers).join(ancestor).join(name)));
        }
    }
    files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pods/memory.max", "500\n"),
            ("pods/a/memory.max", "max\n"),
            ("pods/b/memory.high", "300\n"),
            ("memory/memory.limit_in_bytes", "200\n"),
        ] {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        for (membership, limit) in [
            ("0::/pods/a", Some(500)),
            ("0::/pods/b", Some(300)),
            ("0::/", None),
            ("4:memory:/as/the/host/names/it\n1:cpu:/pods\n0::/", Some(200)),
        ] {
            assert_eq!(of_cgroups(membership, mount.path()), limit, "{membership}");
        }
    }
}

//! The cgroups of the proxies, in cgroup v1 and v2.
//!
//! A proxy has the cgroup `/meshstore/POD_UID`. Below its pod's cgroup, it would count against the application's memory
//! limit.

use std::{
    fs, io,
    num::NonZero,
    path::{Path, PathBuf},
    thread,
};

use rustix::process::{Pid, Signal, kill_process};

const PARENT: &str = "meshstore";
/// The hierarchies of cgroup v1 in which a proxy has its own cgroup.
const V1_HIERARCHIES: [&str; 3] = ["memory", "cpu", "pids"];
const CPU_PERIOD_MICROSECONDS: u64 = 100_000;
/// The most threads in a proxy's cgroup. It is enough for the proxy and for the processes that hot restarts have
/// replaced.
const THREADS_MAX: u32 = 1_024;

/// A cgroup, which has the same path in all hierarchies.
pub(crate) struct Cgroup {
    mount: PathBuf,
    path: PathBuf,
}

impl Cgroup {
    /// Creates the parent of the proxies' cgroups, below the usual `mount` of all cgroups.
    pub(crate) fn parent(mount: &Path) -> io::Result<Self> {
        let parent = Self { mount: mount.to_owned(), path: PARENT.into() };
        parent.dirs().try_for_each(fs::create_dir_all)?;
        // The kubelet gives all pods together 1,024 shares for each core. With the default weight, a busy node would
        // starve its proxies.
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        if parent.is_v2() {
            parent.write("", "cgroup.subtree_control", "+cpu +memory +pids")?;
            parent.write("", "cpu.weight", &(cores * 39).min(10_000).to_string())?;
        } else {
            parent.write("cpu", "cpu.shares", &(cores * 1_024).to_string())?;
        }
        Ok(parent)
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        Self { mount: self.mount.clone(), path: self.path.join(name) }
    }

    /// Creates the cgroup if it is missing, and sets its limits.
    pub(crate) fn configure(&self, millicores: Option<u64>, memory_bytes: Option<u64>) -> io::Result<()> {
        self.dirs().try_for_each(fs::create_dir_all)?;
        // The kernel accepts no quota below a millisecond.
        let quota = millicores.map(|limit| limit.max(10).saturating_mul(CPU_PERIOD_MICROSECONDS / 1_000));
        let unlimited = if self.is_v2() { "max" } else { "-1" };
        let [quota, memory] =
            [quota, memory_bytes].map(|limit| limit.map_or_else(|| unlimited.to_owned(), |limit| limit.to_string()));
        if self.is_v2() {
            self.write("", "cpu.max", &format!("{quota} {CPU_PERIOD_MICROSECONDS}"))?;
            self.write("", "memory.max", &memory)?;
            self.write("", "pids.max", &THREADS_MAX.to_string())
        } else {
            self.write("cpu", "cpu.cfs_quota_us", &quota)?;
            self.write("memory", "memory.limit_in_bytes", &memory)?;
            self.write("pids", "pids.max", &THREADS_MAX.to_string())
        }
    }

    /// The cgroups that a proxy joins, in this order. The container runtime kills all processes in any of the agent's
    /// cgroups. So in cgroup v1, a proxy first moves to the root of every hierarchy.
    pub(crate) fn to_join(&self) -> io::Result<Vec<PathBuf>> {
        let roots = fs::read_dir(&self.mount)?.flatten().map(|entry| entry.path());
        Ok(roots.filter(|root| !self.is_v2() && root.join("cgroup.procs").exists()).chain(self.dirs()).collect())
    }

    /// How many of its processes the kernel has killed for lack of memory.
    pub(crate) fn oom_kills(&self) -> u64 {
        let file = if self.is_v2() { "memory.events" } else { "memory.oom_control" };
        let counters = self.dirs().find_map(|dir| fs::read_to_string(dir.join(file)).ok()).unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or_default()
    }

    pub(crate) fn processes(&self) -> Vec<Pid> {
        let listed = self.dirs().next().and_then(|dir| fs::read_to_string(dir.join("cgroup.procs")).ok());
        listed.unwrap_or_default().lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        for pid in self.processes() {
            let _has_exited = kill_process(pid, signal);
        }
    }

    /// Fails while the cgroup has a process or a child.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.dirs().filter(|dir| dir.exists()).try_for_each(fs::remove_dir)
    }

    fn is_v2(&self) -> bool {
        self.mount.join("cgroup.controllers").exists()
    }

    fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        let hierarchies: &[&str] = if self.is_v2() { &[""] } else { &V1_HIERARCHIES };
        let roots = hierarchies.iter().map(|hierarchy| self.mount.join(hierarchy));
        roots.filter(|root| root.exists()).map(|root| root.join(&self.path))
    }

    fn write(&self, hierarchy: &str, file: &str, value: &str) -> io::Result<()> {
        let path = self.mount.join(hierarchy).join(&self.path).join(file);
        fs::write(&path, value).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot write {value} to {}: {error}", path.display()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_v2_has_one_directory_with_all_limits() {
        let mount = tempfile::tempdir().unwrap();
        fs::write(mount.path().join("cgroup.controllers"), "cpu memory pids").unwrap();
        let cgroup = Cgroup::parent(mount.path()).unwrap().child("a");
        fs::write(mount.path().join("meshstore/cgroup.procs"), "").unwrap();
        cgroup.configure(Some(500), None).unwrap();
        let read = |file| fs::read_to_string(mount.path().join(PARENT).join(file)).unwrap();
        assert_eq!(
            ["cgroup.subtree_control", "a/cpu.max", "a/memory.max"].map(read),
            ["+cpu +memory +pids", "50000 100000", "max"]
        );
        assert_eq!(cgroup.to_join().unwrap(), [mount.path().join("meshstore/a")]);
        fs::write(mount.path().join("meshstore/a/memory.events"), "oom 3\noom_kill 2\noom_group_kill 0\n").unwrap();
        assert_eq!(cgroup.oom_kills(), 2);
    }

    #[test]
    fn in_cgroup_v1_a_proxy_leaves_every_hierarchy_of_the_agent() {
        let mount = tempfile::tempdir().unwrap();
        for hierarchy in ["cpu", "freezer", "memory", "net_cls", "pids"] {
            fs::create_dir(mount.path().join(hierarchy)).unwrap();
            fs::write(mount.path().join(hierarchy).join("cgroup.procs"), "").unwrap();
        }
        let cgroup = Cgroup::parent(mount.path()).unwrap().child("a");
        cgroup.configure(None, Some(1 << 20)).unwrap();
        let last = |hierarchy| {
            cgroup.to_join().unwrap().into_iter().rfind(|dir| dir.starts_with(mount.path().join(hierarchy))).unwrap()
        };
        assert_eq!(last("freezer"), mount.path().join("freezer"));
        assert_eq!(fs::read_to_string(last("memory").join("memory.limit_in_bytes")).unwrap(), "1048576");
    }
}

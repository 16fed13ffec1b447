//! Finds the processes of a pod by their cgroups, and waits for the exit of a process that is not the agent's child.

use std::{
    collections::HashMap,
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::{net::unix::pipe, task::block_in_place};

const UID_LENGTH: usize = 36;
/// For how long a scan of `/proc` is reused. After a reboot, the tasks of all pods search at the same time.
const SCAN_TTL: Duration = Duration::from_millis(150);

/// A process of the node.
pub(crate) struct Process {
    pid: Pid,
    /// A pidfd becomes readable when its process exits. Tokio has no type for it, and `AsyncFd` is unsafe. A pipe waits
    /// for the same event.
    pidfd: pipe::Receiver,
}

impl Process {
    /// Opens the process with this PID. `None` if it has exited.
    pub(crate) fn open(pid: Pid) -> Option<Self> {
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        Some(Self { pid, pidfd: pipe::Receiver::from_owned_fd_unchecked(pidfd).ok()? })
    }

    /// The path of a file in its directory of `/proc`.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        proc_file(self.pid, name)
    }

    pub(crate) async fn exited(&self) {
        let _runtime_has_stopped = self.pidfd.readable().await;
    }
}

/// The processes of all pods of the node.
#[derive(Default)]
pub(crate) struct PodProcesses(Mutex<Scan>);

#[derive(Default)]
struct Scan {
    finished: Option<Instant>,
    by_pod_uid: HashMap<String, Vec<Pid>>,
}

impl PodProcesses {
    /// The processes of one pod, oldest first.
    pub(crate) fn of(&self, uid: &str) -> io::Result<impl Iterator<Item = Process>> {
        let mut pids = block_in_place(|| self.0.lock().pids(uid))?;
        pids.sort_by_cached_key(|pid| start_time(*pid));
        // Since the scan, the kernel may have given a PID to another process.
        Ok(pids
            .into_iter()
            .filter_map(Process::open)
            .filter(move |process| pod_of(process.pid).as_deref() == Some(uid)))
    }
}

impl Scan {
    fn pids(&mut self, uid: &str) -> io::Result<Vec<Pid>> {
        if self.finished.is_none_or(|finished| finished.elapsed() > SCAN_TTL) {
            self.by_pod_uid.clear();
            let entries = fs::read_dir("/proc")?.flatten();
            for pid in entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)) {
                if let Some(uid) = pod_of(pid) {
                    self.by_pod_uid.entry(uid).or_default().push(pid);
                }
            }
            self.finished = Some(Instant::now());
        }
        Ok(self.by_pod_uid.get(uid).cloned().unwrap_or_default())
    }
}

fn proc_file(pid: Pid, name: &str) -> PathBuf {
    format!("/proc/{}/{name}", pid.as_raw_nonzero()).into()
}

fn pod_of(pid: Pid) -> Option<String> {
    pod_uid(&fs::read_to_string(proc_file(pid, "cgroup")).ok()?)
}

/// The UID in the content of `/proc/PID/cgroup`. Only the outermost counts, because a container may be able to name the
/// cgroups below its own. The kubelet's systemd driver writes underscores in place of dashes.
fn pod_uid(cgroups: &str) -> Option<String> {
    cgroups.split(['/', '\n']).find_map(|part| {
        let (_, uid) = part.trim_end_matches(".slice").rsplit_once("pod")?;
        (uid.len() == UID_LENGTH).then(|| uid.replace('_', "-"))
    })
}

/// In clock ticks since the boot. Source: `proc_pid_stat(5)`.
fn start_time(pid: Pid) -> Option<u64> {
    fs::read_to_string(proc_file(pid, "stat")).ok()?.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_recognized_with_each_cgroup_driver() {
        const UID: &str = "0f6c2b1e-93a4-4d57-8c10-5e2f7a9b3d64";
        let slice = format!("kubepods-burstable-pod{}.slice", UID.replace('-', "_"));
        for cgroups in [
            format!("4:memory:/kubepods/besteffort/pod{UID}/1a2b\n0::/\n"),
            format!("0::/kubepods.slice/kubepods-burstable.slice/{slice}/cri-containerd-1a2b.scope\n"),
            format!("0::/../../{slice}/crio-1a2b.scope/container\n"),
            format!("0::/kubepods/pod{UID}/1a2b/pod{}\n", "1".repeat(UID_LENGTH)),
        ] {
            assert_eq!(pod_uid(&cgroups).as_deref(), Some(UID), "{cgroups}");
        }
        assert_eq!(pod_uid(&format!("0::/meshstore/{UID}\n")), None);
    }
}

//! Finds the network namespace of a pod by the pod's processes, and runs code in it.
//!
//! A namespace counts only if it has the pod's address. Otherwise a pod could get the identity of another (istio/istio#55139).

use std::{
    fs::{self, File},
    io::{self, Read},
    net::Ipv4Addr,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::{Path, PathBuf},
    process, thread,
};

use agent::sock_diag;
use nix::{
    ifaddrs::getifaddrs,
    sched::{CloneFlags, setns},
};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use tokio::task::block_in_place;
use types::pod::NODE_PROXY_UIDS;

const RESOLV_CONF_BYTES_MAX: u64 = 16 << 10;
const UID_LENGTH: usize = 36;

/// The network namespace of a pod. A pod gets a new one with each sandbox, as after a reboot.
pub(crate) struct PodNetwork {
    namespace: File,
    pub(crate) address: Ipv4Addr,
    pub(crate) resolv_conf: String,
}

impl PodNetwork {
    /// `None` if no process of the pod has this address.
    pub(crate) fn find(uid: &str, address: Ipv4Addr) -> io::Result<Option<Self>> {
        let is_of_pod = |process: &PathBuf| {
            fs::read_to_string(process.join("cgroup")).is_ok_and(|cgroups| pod_uid(&cgroups).as_deref() == Some(uid))
        };
        let all = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
        let mut processes: Vec<_> = block_in_place(|| all.filter(is_of_pod).collect());
        // An application could create a namespace with the same address as a decoy. The sandbox's own process is older.
        processes.sort_by_cached_key(|process| start_time(process));
        Ok(processes.iter().find_map(|process| {
            let network = Self {
                namespace: File::open(process.join("ns/net")).ok()?,
                address,
                resolv_conf: resolv_conf(process).ok()?,
            };
            network.has_address().ok()?.then_some(network)
        }))
    }

    /// `false` once the container runtime has stopped the sandbox. Also `false` if the address belongs to a virtual machine behind a TAP
    /// device, as with Kata Containers, whose packets bypass nftables.
    pub(crate) fn has_address(&self) -> io::Result<bool> {
        let links: Vec<_> = self.enter(|| getifaddrs().map(Iterator::collect))??;
        let mut addresses = links.iter().filter_map(|link| Some(link.address?.as_sockaddr_in()?.ip()));
        Ok(addresses.any(|ip| ip == self.address) && !links.iter().any(|link| link.interface_name.ends_with("_kata")))
    }

    /// Distinguishes it from the pod's other namespaces. The kernel reuses the inode only after the last proxy in a namespace has exited.
    pub(crate) fn id(&self) -> io::Result<(u64, Ipv4Addr)> {
        Ok((self.namespace.metadata()?.ino(), self.address))
    }

    /// The user of the proxy in this namespace.
    pub(crate) fn proxy_uid(&self) -> u32 {
        NODE_PROXY_UIDS.start() | self.address.to_bits() & 0x00ff_ffff
    }

    /// A link by which a child process can enter it.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", process::id(), self.namespace.as_raw_fd()).into()
    }

    /// Runs `work` in the namespace. The sockets and the processes that it creates stay there.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        enter(&self.namespace, work)
    }

    /// A socket for the functions of [`sock_diag`].
    pub(crate) fn sockets(&self) -> io::Result<OwnedFd> {
        self.enter(sock_diag::open)?
    }
}

/// As [`PodNetwork::enter`], for the node's own network namespace.
pub(crate) fn enter_node<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    enter(&File::open("/proc/1/ns/net")?, work)
}

/// Uses a new thread, so that no thread of the runtime can be left in a pod.
fn enter<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let entered = || Ok(setns(namespace, CloneFlags::CLONE_NEWNET).map(|()| work())?);
    block_in_place(|| {
        thread::scope(|scope| {
            thread::Builder::new()
                .spawn_scoped(scope, entered)?
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// The UID in the content of `/proc/PID/cgroup`. Only the outermost counts, because a container may be able to name the cgroups below its own.
/// The kubelet's systemd driver writes underscores in place of dashes.
fn pod_uid(cgroups: &str) -> Option<String> {
    cgroups.split(['/', '\n']).find_map(|part| {
        let (_, uid) = part.trim_end_matches(".slice").rsplit_once("pod")?;
        (uid.len() == UID_LENGTH).then(|| uid.replace('_', "-"))
    })
}

/// In clock ticks since the boot. Source: `proc_pid_stat(5)`.
fn start_time(process: &Path) -> Option<u64> {
    fs::read_to_string(process.join("stat")).ok()?.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// The pod controls this path. So a link must not lead out of its container, and a FIFO must not block the agent.
fn resolv_conf(process: &Path) -> io::Result<String> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let root = File::open(process.join("root"))?;
    let file = File::from(openat2(root, "etc/resolv.conf", flags, Mode::empty(), ResolveFlags::IN_ROOT)?);
    if !file.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    io::read_to_string(file.take(RESOLV_CONF_BYTES_MAX))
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

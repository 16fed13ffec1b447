//! Starts the proxy of a pod for the node agent, and confines it much as a container would.
//!
//! - The proxy shares only the network namespace with its pod. It has a user of its own, no capabilities, and a seccomp
//!   filter.
//! - It sees the files of its release, one directory, and its own processes.
//! - It has left the agent's cgroups and mounts, so it outlives the agent's container and image.

mod seccomp;

use std::{
    convert::Infallible,
    env,
    fs::{self, File},
    io,
    os::{
        fd::OwnedFd,
        unix::{fs::symlink, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context;
use nix::{
    sched::{CloneFlags, setns, unshare},
    unistd::{Gid, Uid, setgid, setgroups, setuid},
};
use proxy::fd_passing::{into_async, pair};
use rustix::{
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, mount_remount, unmount},
    process::{pivot_root, setsid},
    thread::set_no_new_privs,
};
use serde::{Deserialize, Serialize};
use tokio::process::Child;

use crate::{
    hot_restart::{HotRestarter, VARIABLE, VERSION, node_proxy::NODE_SOCKETS, pass_files},
    subprocess,
};

/// Where the proxy sees [`Sandbox::shared_dir`].
pub const SHARED_DIR: &str = "/run/meshstore";
/// The proxy's `oom_score_adj`. The kubelet gives such a value to the container of a Burstable pod with a small
/// request.
const OOM_SCORE_ADJUSTMENT: &str = "990";
/// Any directory of the agent's image will do, because only the sandbox sees what is mounted there.
const NEW_ROOT: &str = "/tmp";

/// What a proxy runs in. Paths are those of the calling process.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Sandbox {
    /// A link to the pod's network namespace.
    pub network_namespace: PathBuf,
    /// The cgroups to join, in this order.
    pub cgroups: Vec<PathBuf>,
    /// The proxy's user and group.
    pub uid: u32,
    /// A tree with this binary and its libraries, at their usual paths. Its files may be deleted while the proxy runs.
    pub release: PathBuf,
    /// The directory that the agent shares with the proxy. It has the pod's `resolv.conf`.
    pub shared_dir: PathBuf,
    /// The command line, without the binary.
    pub arguments: Vec<String>,
}

/// The arguments of the helper process.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[arg(value_parser = |json: &str| serde_json::from_str::<Sandbox>(json))]
    sandbox: Sandbox,
}

/// Executes the proxy. Returns only if that fails.
pub(crate) fn run(Args { sandbox }: &Args) -> anyhow::Error {
    let Err(error) = sandbox.execute();
    HotRestarter::report_failure(&format!("{error:#}"));
    error
}

impl Sandbox {
    /// Starts the proxy, which replaces a running one by a hot restart. The future waits until it is ready, or says why
    /// it has failed. `node_sockets`: see [`proxy::node_agent::NodeAgent::new`].
    pub fn spawn(
        &self,
        log: File,
        node_sockets: OwnedFd,
    ) -> io::Result<(Child, impl Future<Output = anyhow::Result<()>> + use<>)> {
        let (socket, theirs) = pair()?;
        let socket = into_async(socket)?;
        let child = subprocess::helper("sandbox")
            .arg(serde_json::to_string(self)?)
            .env_clear()
            .env(VARIABLE, VERSION)
            .stdin(theirs)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let files = [(NODE_SOCKETS.to_owned(), vec![node_sockets])].into();
        Ok((child, async move { pass_files(&socket, files).await.map(drop) }))
    }

    fn execute(&self) -> anyhow::Result<Infallible> {
        let binary = env::current_exe()?;
        setsid()?;
        // A process cannot move to a cgroup outside its cgroup namespace.
        for namespace in [Path::new("/proc/1/ns/cgroup"), &self.network_namespace] {
            setns(File::open(namespace)?, CloneFlags::empty())
                .with_context(|| format!("cannot enter {}", namespace.display()))?;
        }
        for cgroup in &self.cgroups {
            fs::write(cgroup.join("cgroup.procs"), "0").with_context(|| format!("cannot join {}", cgroup.display()))?;
        }
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
        self.change_root().context("cannot mount the proxy's files")?;
        // The kubelet protects the agent from the kernel's OOM killer. A tenant's proxy must not inherit that.
        fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJUSTMENT)?;
        set_no_new_privs(true)?;
        setgroups(&[])?;
        setgid(Gid::from_raw(self.uid))?;
        setuid(Uid::from_raw(self.uid))?;
        seccomp::install().context("cannot install the seccomp filter")?;
        Err(Command::new(binary).args(&self.arguments).exec()).context("cannot execute the proxy")
    }

    fn change_root(&self) -> io::Result<()> {
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        mount("tmpfs", NEW_ROOT, "tmpfs", MountFlags::empty(), c"mode=755")?;
        env::set_current_dir(NEW_ROOT)?;
        bind_files(&self.release, Path::new("."))?;
        let shared = SHARED_DIR.trim_start_matches('/');
        ["etc", "proc", shared].into_iter().try_for_each(fs::create_dir_all)?;
        mount_bind(&self.shared_dir, shared)?;
        mount("proc", "proc", "proc", MountFlags::empty(), c"hidepid=2")?;
        symlink(Path::new(SHARED_DIR).join("resolv.conf"), "etc/resolv.conf")?;
        fs::write("etc/hosts", "127.0.0.1 localhost\n")?;
        // This stacks the old root on top of the new one, from where it is detached. Source: pivot_root(2).
        pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        env::set_current_dir("/")
    }
}

/// Mounts each file of a tree by itself. Unlike the mount of a directory, such a mount keeps a file that is deleted.
fn bind_files(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_file() {
        File::create(target)?;
        mount_bind(source, target)?;
        // This also clears `noexec`, with which Google's Container-Optimized OS mounts /var.
        return Ok(mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, "")?);
    }
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(source)? {
        let name = entry?.file_name();
        bind_files(&source.join(&name), &target.join(&name))?;
    }
    Ok(())
}

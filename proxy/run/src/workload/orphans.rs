//! The processes that `meshstore run` adopts as a child subreaper (`PR_SET_CHILD_SUBREAPER`).
//!
//! The kernel makes each orphan a child of the main thread, and lists the children of each thread apart. So the
//! children that other threads start, such as the launcher of a hot restart, are never reaped here, and their owners
//! get their exit status.

use std::{
    fs::File,
    io::{self, Read, Seek},
    path::PathBuf,
};

use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::procfs::netns_of;

/// The orphans among the descendants of this process.
pub(super) struct Orphans {
    /// The list of the main thread's children. It stays open, since the proxy may run out of file descriptors.
    children: File,
    sigchld: Signal,
    /// The ID of the application's network namespace.
    netns: PathBuf,
    holder: Option<Pid>,
}

impl Orphans {
    /// Adopts orphans from now on. Fails on a kernel without `CONFIG_PROC_CHILDREN`.
    pub(super) fn adopt(netns: PathBuf, holder: Option<Pid>) -> io::Result<Self> {
        let children = File::open(format!("/proc/self/task/{}/children", std::process::id()))?;
        let sigchld = signal(SignalKind::child())?;
        set_child_subreaper(Some(getpid()))?;
        Ok(Self { children, sigchld, netns, holder })
    }

    /// Waits until a child of this process may have exited. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        self.sigchld.recv().await;
    }

    /// Reaps the orphans that have exited, and returns the application's other ones. Their PIDs stay valid until the
    /// next call. `started`: the application's first process, until tokio has reaped it.
    pub(super) fn reap(&mut self, started: Option<Pid>) -> Vec<Pid> {
        loop {
            let mut orphans = self.read_children().unwrap_or_default();
            orphans.retain(|child| ![started, self.holder].contains(&Some(*child)));
            let listed = orphans.len();
            orphans.retain(|orphan| !matches!(waitpid(Some(*orphan), WaitOptions::NOHANG), Ok(Some(_))));
            // A process that has exited may have left new orphans, which the list lacks.
            if orphans.len() == listed {
                orphans.retain(|orphan| self.is_of_application(*orphan));
                return orphans;
            }
        }
    }

    fn read_children(&mut self) -> io::Result<Vec<Pid>> {
        let mut list = String::new();
        self.children.rewind()?;
        self.children.read_to_string(&mut list)?;
        Ok(list.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect())
    }

    /// The new proxy of a hot restart is an orphan too, but it is in the host's network namespace.
    fn is_of_application(&self, orphan: Pid) -> bool {
        match netns_of(&orphan.as_raw_nonzero().to_string()) {
            Ok(netns) => netns == self.netns,
            // A process that is exiting has no namespace. It counts until it is reaped, since it may leave a daemon.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

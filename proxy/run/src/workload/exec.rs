//! Both ends of `meshstore exec`, which runs a command in the namespaces of a running instance.
//!
//! - `meshstore run` describes its instance on an [abstract socket](abstract_socket). The command's process then enters
//!   the namespaces itself. So it keeps its PID, its terminal and its supervisor, and the kernel checks its permission.
//! - Both sides must be the same user. Root is no exception: another user could describe a mount namespace with other
//!   applications in it.

use std::{
    collections::BTreeSet, convert::Infallible, ffi::OsString, io, os::unix::process::CommandExt, time::Duration,
};

use anyhow::{Context, ensure};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tasks::TaskGroup;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::timeout,
};

use super::{ApplicationUser, application::ApplicationContext, namespace_sockets::spawn, procfs::netns_of};
use crate::abstract_socket;

const NAME_PREFIX: &str = "meshstore-exec-";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: u64 = 32 << 10;

/// The names of an instance of `meshstore run`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InstanceId {
    /// The instance's namespace in the mesh.
    pub namespace: String,
    /// The name of the instance's service.
    pub service: String,
    /// The name of its workload.
    pub name: String,
}

/// A `meshstore run` of this user, whose application has started. Other releases read this.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunningInstance {
    /// What it is called.
    pub name: InstanceId,
    /// The PID of `meshstore run`.
    pub pid: u32,
    context: ApplicationContext,
}

/// The instances of this host.
#[derive(Debug, Default)]
pub struct RunningInstances {
    /// The instances of this user, ordered by name.
    pub own: Vec<RunningInstance>,
    /// The UIDs of other users who run instances.
    pub other_users: BTreeSet<u32>,
    /// Whether an instance of this user does not respond, for example because it is suspended.
    pub is_incomplete: bool,
}

/// Starts the task that describes this instance to its user.
pub(super) fn serve(name: InstanceId, context: ApplicationContext, tasks: &TaskGroup) -> io::Result<()> {
    let listener = UnixListener::from_std(abstract_socket::bind(NAME_PREFIX)?)?;
    let description = serde_json::to_vec(&RunningInstance { name, pid: std::process::id(), context })?;
    spawn(tasks, "exec", async move {
        loop {
            let (mut stream, _) = net::accept_with_backoff(|| listener.accept()).await;
            if stream.peer_cred().is_ok_and(|client| client.uid() == geteuid().as_raw()) {
                // The write cannot block, because the description fits into the socket's buffer. It fails if the client
                // has exited.
                let _exited = stream.write_all(&description).await;
            }
        }
    });
    Ok(())
}

impl RunningInstances {
    /// Lists the running instances. One that exits meanwhile is skipped.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub async fn list() -> anyhow::Result<Self> {
        let mut all = Self::default();
        for address in abstract_socket::addresses(NAME_PREFIX)? {
            // Only this user's sockets are read, so another user cannot cause a timeout.
            all.is_incomplete |= timeout(RESPONSE_TIMEOUT, all.add(&address)).await.is_err();
        }
        all.own.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(all)
    }

    async fn add(&mut self, address: &str) -> io::Result<()> {
        let stream = UnixStream::connect(address).await?;
        let owner = stream.peer_cred()?.uid();
        if owner == geteuid().as_raw() {
            let mut description = Vec::new();
            stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut description).await?;
            self.own.push(serde_json::from_slice(&description)?);
        } else {
            self.other_users.insert(owner);
        }
        Ok(())
    }
}

impl RunningInstance {
    /// Replaces this process by `command`, in the instance's namespaces. It runs as `user`, or else as the
    /// application's user.
    ///
    /// # Errors
    /// It returns only if it has failed: the user is unknown, or the instance has stopped.
    pub fn exec(&self, user: Option<&str>, command: &[OsString]) -> anyhow::Result<Infallible> {
        if let Some(holder) = &self.context.holder {
            let netns = netns_of(&holder.pid.to_string());
            let netns = netns
                .with_context(|| format!("{} has stopped, or this process lacks its capabilities", self.name.name))?;
            ensure!(netns == holder.netns, "{} runs in another PID namespace: run this command there", self.name.name);
            ensure!(
                user.is_none() || !holder.has_user_namespace,
                "--user: {} runs in a user namespace, which has only its own user",
                self.name.name
            );
        }
        let user = user.or(self.context.user.as_deref()).map(ApplicationUser::find).transpose()?;
        let mut helper = self.context.helper(user.as_ref());
        helper.arg("--").args(command);
        Err(helper.as_std_mut().exec()).context("cannot start the command")
    }
}

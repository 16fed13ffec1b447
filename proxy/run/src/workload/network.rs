//! The network namespace of one application, as `meshstore run` owns it.

use std::{
    convert::Infallible, io, net::IpAddr, os::fd::AsFd, path::PathBuf, process::Stdio, sync::Arc, thread,
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use proxy::{
    HotRestart,
    fd_passing::{into_async, pair, receive, receive_named, send, try_receive},
};
use rustix::{
    net::{Shutdown, shutdown},
    process::{Pid, Signal},
};
use tasks::TaskGroup;
use tempfile::TempDir;
use tokio::{io::Interest, net::UnixDatagram, process::Child, time::timeout};
use types::{ClusterDomain, Namespace};

use super::{
    addresses::{AddressEvents, HostAddresses},
    namespace_holder::{ADDRESSES, READY, READY_WITH_IPV6, SIGNALLED, inherited_sysctls},
    namespace_sockets::{API_SOCKET, HOLDER_SOCKET, LAYOUT, NamespaceLayout, spawn},
    orphans::Orphans,
    processes,
    procfs::netns_of,
};
use crate::subprocess;

/// Timeout for creating a network namespace.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the namespace holder to terminate all other processes and exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The settings of an application's namespaces.
#[derive(Debug)]
pub struct NetworkSettings<'a> {
    /// The application's namespace in the mesh.
    pub namespace: &'a Namespace,
    /// The name of its service.
    pub service: &'a str,
    /// The DNS domain of Services.
    pub domain: &'a ClusterDomain,
    /// How many threads accept the application's connections.
    pub workers: usize,
    /// The application's own address is the first of these that the host has.
    pub preferred_addresses: &'a [IpAddr],
    /// Files and directories that appear empty to the application.
    pub hidden: &'a [PathBuf],
    /// The ports of the host's 127.0.0.1 that the application may reach.
    pub host_loopback_ports: &'a [u16],
}

/// A network namespace without an external interface. Its holder removes it when this process exits.
#[derive(Debug)]
pub struct NetworkNamespace {
    holder: Child,
    /// The other end of the namespace holder's standard input.
    socket: Arc<UnixDatagram>,
    /// The addresses that it was created with.
    addresses: HostAddresses,
    netns_id: PathBuf,
    /// Whether it also has a user namespace, which an unprivileged user needs.
    pub(super) has_user_namespace: bool,
    /// Where the application sees the sockets of the Workload API and for `sd_notify`. The holder removes it, unless it
    /// is killed.
    pub(super) api_mount_point: TempDir,
}

/// Creates a network namespace with its rules, as `meshstore run` would for this user, and removes it.
///
/// # Errors
/// What this system lacks, and how to fix that.
pub async fn check_support() -> anyhow::Result<()> {
    let settings = NetworkSettings {
        namespace: &Namespace::parse("default")?,
        service: "default",
        domain: &ClusterDomain::default(),
        workers: 1,
        preferred_addresses: &[],
        hidden: &[],
        host_loopback_ports: &[],
    };
    NetworkNamespace::open(&settings, &HotRestart::default()).await?.close().await;
    Ok(())
}

impl NetworkNamespace {
    /// Creates a network namespace and a mount namespace for an application. `hot_restart` gets its
    /// [`NamespaceSockets`](super::NamespaceSockets).
    ///
    /// # Errors
    /// Why this system cannot do it, and what would help.
    pub async fn open(settings: &NetworkSettings<'_>, hot_restart: &HotRestart) -> anyhow::Result<Self> {
        if !rustix::process::geteuid().is_root() {
            return Self::start(settings, hot_restart, true).await;
        }
        match Self::start(settings, hot_restart, false).await {
            // In a container, root may lack the capabilities.
            Err(error) => Self::start(settings, hot_restart, true).await.or(Err(error)),
            started => started,
        }
    }

    async fn start(
        settings: &NetworkSettings<'_>,
        hot_restart: &HotRestart,
        has_user_namespace: bool,
    ) -> anyhow::Result<Self> {
        let NetworkSettings { namespace, service, domain, workers, preferred_addresses, hidden, host_loopback_ports } =
            *settings;
        let (socket, theirs) = pair()?;
        let socket = into_async(socket)?;
        let mut command = subprocess::helper("namespace-holder");
        command.args(has_user_namespace.then_some("--user-namespace"));
        command.args(["--cluster-domain", domain.as_str(), "--service", service]);
        command.args(["--namespace", namespace.as_str(), "--listeners", &workers.to_string()]);
        for path in hidden {
            command.arg("--hide").arg(path);
        }
        command.args(inherited_sysctls().map(|sysctl| format!("--sysctl={sysctl}")));
        let addresses = HostAddresses::read(preferred_addresses).context("cannot list the host's addresses")?;
        command.args(["--addresses", &serde_json::to_string(&addresses)?]);
        let api_mount_point = tempfile::Builder::new().prefix("meshstore-run-").tempdir()?;
        command.arg("--api-directory").arg(api_mount_point.path());
        command.args(host_loopback_ports.iter().map(|port| format!("--host-loopback-port={port}")));
        // The namespace holder gets a process group of its own, so that Ctrl-C does not reach it.
        command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let mut holder = command.spawn().context("cannot start the namespace holder")?;
        drop(command);
        if let Some(errors) = holder.stderr.take() {
            // The namespace holder writes to stderr only when it fails or panics.
            let mut errors = io::PipeReader::from(errors.into_owned_fd()?);
            thread::spawn(move || io::copy(&mut errors, &mut io::stderr()));
        }
        let first = timeout(READY_TIMEOUT, receive(&socket)).await;
        let (text, _) = first.context("timed out waiting for the network namespace")??;
        let has_ipv6 = match text.as_str() {
            READY => false,
            READY_WITH_IPV6 => true,
            "" => bail!("the namespace holder has exited"),
            _ => bail!(text),
        };
        let mut files = receive_named(&socket).await.context("cannot take the sockets of the namespace holder")?;
        files.insert(HOLDER_SOCKET.to_owned(), vec![socket.as_fd().try_clone_to_owned()?]);
        let holder_pid = holder.id().context("the namespace holder has exited")?;
        let netns_id = netns_of(&holder_pid.to_string())?;
        let host_loopback_ports = host_loopback_ports.to_vec();
        let layout =
            NamespaceLayout { holder_pid, addresses: addresses.ipv4_addresses(), has_ipv6, host_loopback_ports };
        hot_restart.save(LAYOUT, &layout)?;
        hot_restart.keep(files);
        Ok(Self { holder, socket: Arc::new(socket), addresses, netns_id, has_user_namespace, api_mount_point })
    }

    /// The socket of the Workload API for the application, as `SPIFFE_ENDPOINT_SOCKET` has it.
    pub fn workload_api_endpoint(&self) -> String {
        format!("unix://{}/{API_SOCKET}", self.api_mount_point.path().display())
    }

    /// Starts the task that gives the namespace the host's addresses whenever they change.
    pub(super) fn follow_host_addresses(&self, tasks: &TaskGroup) {
        let sent = send_address_changes(self.socket.clone(), self.addresses.clone());
        spawn(tasks, "host-addresses", async {
            let Err(error) = sent.await;
            tracing::warn!(%error, "the application no longer sees changes of the host's addresses");
            std::future::pending().await
        });
    }

    /// The signals that systemd has sent to each process of the unit, and so to the application.
    pub(super) fn signals_from_systemd(&self) -> impl Iterator<Item = Signal> {
        let messages = std::iter::from_fn(|| try_receive(&self.socket).ok().filter(|(text, _)| !text.is_empty()));
        messages.filter_map(|(text, _)| Signal::from_named_raw(text.strip_prefix(SIGNALLED)?.parse().ok()?))
    }

    /// Makes this process the parent of the application's orphans. `None` if the kernel cannot list them.
    pub(super) fn adopt_orphans(&self) -> Option<Orphans> {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot follow daemons, which needs CONFIG_PROC_CHILDREN: run the application in the foreground");
        };
        Orphans::adopt(self.netns_id(), self.holder_pid()).inspect_err(warn).ok()
    }

    /// The ID of the namespace (`net:[INODE]`), by which its processes are found.
    pub(super) fn netns_id(&self) -> PathBuf {
        self.netns_id.clone()
    }

    pub(super) fn holder_pid(&self) -> Option<Pid> {
        Pid::from_raw(self.holder.id()?.try_into().ok()?)
    }

    /// Terminates all processes in the namespace.
    pub(super) async fn close(mut self) {
        // The namespace holder reads EOF on its standard input.
        let _closed = shutdown(&self.socket, Shutdown::Both);
        if !matches!(timeout(CLOSE_TIMEOUT, self.holder.wait()).await, Ok(Ok(status)) if status.success()) {
            // The holder was killed or hangs, so this process terminates the namespace's processes itself.
            let netns_id = self.netns_id.clone();
            let _exited = tokio::task::spawn_blocking(move || processes::terminate_all(&netns_id)).await;
        }
    }
}

async fn send_address_changes(holder: Arc<UnixDatagram>, mut sent: HostAddresses) -> io::Result<Infallible> {
    let events = AddressEvents::subscribe()?;
    loop {
        let current = sent.read_again()?;
        if current != sent {
            let message = format!("{ADDRESSES}{}", serde_json::to_string(&current)?);
            holder.async_io(Interest::WRITABLE, || send(&holder, &message, &[])).await?;
            sent = current;
        }
        events.changed().await?;
    }
}

/// Waits until the namespace holder has exited. Then terminates all processes in the namespace, which are unreachable.
pub(super) async fn lost(network: Option<&mut NetworkNamespace>) -> anyhow::Error {
    let Some(network) = network else { return std::future::pending().await };
    let _status = network.holder.wait().await;
    let netns_id = network.netns_id.clone();
    drop(tokio::task::spawn_blocking(move || processes::terminate_all(&netns_id)));
    anyhow!("the process that holds the application's network namespace was killed")
}

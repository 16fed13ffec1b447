//! The network namespace of one application, as the proxy's process sees it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
    os::fd::{AsRawFd, OwnedFd},
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, anyhow};
use proxy::{AppRoute, AppRouteV6, Capture, Egress, HealthCheck, SocketRequest};
use rustix::{
    net::{AddressFamily, Shutdown, SocketFlags, SocketType, shutdown, socketpair},
    process::Pid,
};
use tasks::TaskGroup;
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use types::{ClusterDomain, Namespace};

use super::{
    addresses::{self, CALLER, CALLER_V6, OWN_V6},
    datagrams, handshakes,
    namespace_holder::{IPV6_SOCKETS, READY, READY_WITH_IPV6, inherited_sysctls},
    notifications,
    packets::PacketWriter,
    processes,
    published::PublishedPort,
    rules::INBOUND_MARK,
};
use crate::fd_passing::{FDS_MAX, receive, send};

/// Timeout for creating a network namespace.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the namespace holder to terminate all other processes and exit.
const CLOSE_DEADLINE: Duration = Duration::from_secs(15);
/// Maximum number of pending socket requests.
const REQUESTS_MAX: usize = 64;
/// The file descriptors in the holder's first message, besides the listeners for IPv4.
const OTHER_FDS_MAX: usize = 9;
/// The name of the socket of the Workload API.
const API_SOCKET: &str = "api.sock";
/// The name of the socket for `sd_notify`, beside it.
const NOTIFY_SOCKET: &str = "notify.sock";

/// The settings of an application's namespaces.
#[derive(Debug)]
pub struct NetworkSettings<'a> {
    /// The application's namespace in the mesh.
    pub namespace: &'a Namespace,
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
    socket: Arc<OwnedFd>,
    /// Is cancelled when the thread that forwards sockets has exited, also by a panic.
    forwarding_stopped: CancellationToken,
    identity: PathBuf,
    /// Whether it also has a user namespace, which an unprivileged user needs.
    has_user_namespace: bool,
    addresses: Vec<Ipv4Addr>,
    ipv6_addresses: Vec<Ipv6Addr>,
    has_ipv6: bool,
    /// Where the application sees `files.api_directory`. The holder removes it, unless it is killed.
    api_mount_point: TempDir,
    files: HolderFds,
    udp_ports: Vec<Arc<PublishedPort>>,
}

/// The file descriptors that the namespace holder has opened.
#[derive(Debug)]
struct HolderFds {
    directory: OwnedFd,
    api_directory: OwnedFd,
    log: OwnedFd,
    packets: Arc<PacketWriter>,
    datagrams: Vec<UdpSocket>,
    capture: Arc<Capture>,
}

impl NetworkNamespace {
    /// Creates a network namespace and a mount namespace for an application.
    ///
    /// # Errors
    /// Why this system cannot do it, and what would help.
    pub async fn open(settings: &NetworkSettings<'_>) -> anyhow::Result<Self> {
        if rustix::process::geteuid().is_root()
            && let Ok(network) = Self::start(settings, false).await
        {
            return Ok(network);
        }
        Self::start(settings, true).await
    }

    async fn start(settings: &NetworkSettings<'_>, has_user_namespace: bool) -> anyhow::Result<Self> {
        let NetworkSettings { namespace, domain, workers, preferred_addresses, hidden, host_loopback_ports } =
            *settings;
        let (socket, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let mut command = Command::new("unshare");
        if has_user_namespace {
            command.args(["--map-current-user", "--keep-caps"]);
        }
        let binary = std::env::current_exe().context("cannot find the path of this binary")?;
        // The application sees what the host mounts later.
        command
            .args(["--net", "--mount", "--propagation", "slave", "--"])
            .arg(binary)
            .args(["internal", "namespace-holder"]);
        command.args(["--cluster-domain", domain.as_str()]);
        command.args([
            "--namespace",
            namespace.as_str(),
            "--listeners",
            &workers.clamp(1, FDS_MAX - OTHER_FDS_MAX).to_string(),
        ]);
        for path in hidden {
            command.arg("--hide").arg(path);
        }
        command.args(inherited_sysctls().map(|sysctl| format!("--sysctl={sysctl}")));
        let addresses = addresses::of_host(preferred_addresses);
        command.args(addresses.iter().map(|address| format!("--address={address}")));
        command.args(addresses.iter().map(|address| format!("--interface={}", addresses::interface_of(*address))));
        let api_mount_point = tempfile::Builder::new().prefix("meshstore-run-").tempdir()?;
        command.arg("--api-directory").arg(api_mount_point.path());
        let ipv6_addresses = addresses::ipv6_of_host();
        command.args(ipv6_addresses.iter().map(|address| format!("--ipv6-address={address}")));
        command.args(host_loopback_ports.iter().map(|port| format!("--host-loopback-port={port}")));
        // In a process group of its own, Ctrl-C does not reach it.
        command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let mut holder = command.spawn().context("unshare, a program of util-linux, cannot be run")?;
        drop(command);
        let socket = Arc::new(socket);
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (ready, first) = oneshot::channel();
        let other = socket.clone();
        let forwarding_stopped = CancellationToken::new();
        let guard = forwarding_stopped.clone().drop_guard();
        thread::Builder::new().name("program-sockets".to_owned()).spawn(move || {
            let _guard = guard;
            forward_sockets(&other, ready, queue);
        })?;
        let first = timeout(READY_TIMEOUT, first).await.context("timed out waiting for the network namespace")?;
        let (text, files) = first.context("the namespace holder does not respond")??;
        if text != READY && text != READY_WITH_IPV6 {
            return Err(if text.is_empty() { unshare_error(&mut holder).await } else { anyhow!(text) });
        }
        if let Some(errors) = holder.stderr.take() {
            // From now on, only a failure or a panic of the namespace holder writes there.
            let mut errors = io::PipeReader::from(errors.into_owned_fd()?);
            thread::spawn(move || io::copy(&mut errors, &mut io::stderr()));
        }
        let id = holder.id().context("the namespace holder has exited")?;
        let files = HolderFds::new(files, !ipv6_addresses.is_empty(), requests, host_loopback_ports)
            .context("the namespace holder sent too few sockets")?;
        let identity = processes::netns_of(&id.to_string())?;
        Ok(Self {
            holder,
            socket,
            forwarding_stopped,
            identity,
            has_user_namespace,
            addresses,
            ipv6_addresses,
            has_ipv6: text == READY_WITH_IPV6,
            api_mount_point,
            files,
            udp_ports: Vec::new(),
        })
    }

    /// Opens a UDP port on the host, whose datagrams go to the same port of the application.
    ///
    /// # Errors
    /// The port is in use, or needs privileges.
    pub async fn publish_udp(&mut self, port: u16) -> io::Result<()> {
        self.udp_ports.push(Arc::new(PublishedPort::open(self.addresses[0], port).await?));
        Ok(())
    }

    pub(super) fn has_udp_ports(&self) -> bool {
        !self.udp_ports.is_empty()
    }

    /// The sockets for the proxy.
    pub fn capture(&self) -> Arc<Capture> {
        self.files.capture.clone()
    }

    /// The route from the proxy to the application.
    pub fn route(&self, publishes_loopback: bool) -> AppRoute {
        let other_ipv4 = self.addresses[1..].iter().copied().map(IpAddr::V4);
        AppRoute {
            source: CALLER,
            destination: self.addresses[0],
            other_destinations: other_ipv4.chain(self.ipv6_addresses.iter().copied().map(IpAddr::V6)).collect(),
            ipv6: self.has_ipv6.then_some(AppRouteV6 { source: CALLER_V6, destination: OWN_V6 }),
            mark: Some(INBOUND_MARK),
            publishes_loopback,
            explicit_ports: Vec::new(),
        }
    }

    /// The port by which the control plane knows the listener of the application's connections. It is Istio's.
    pub const PORT: u16 = 15_001;

    /// The path of the socket of the Workload API, for the proxy.
    pub fn workload_api(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}/{API_SOCKET}", self.files.api_directory.as_raw_fd()))
    }

    /// The same for the application, as `SPIFFE_ENDPOINT_SOCKET` has it.
    pub fn workload_api_endpoint(&self) -> String {
        format!("unix://{}/{API_SOCKET}", self.api_mount_point.path().display())
    }

    /// Starts the tasks that handle the application's handshakes and datagrams.
    pub(super) fn serve_packets(&self, egress: &Egress, tasks: &TaskGroup) -> io::Result<()> {
        let HolderFds { log, packets, datagrams, .. } = &self.files;
        let stop = tasks.stop_token();
        let handshakes = handshakes::serve(log.try_clone()?, packets.clone(), egress.clone());
        tasks.spawn_fallible("handshakes", until(stop.clone(), handshakes));
        for socket in datagrams {
            let relay =
                datagrams::serve(socket.try_clone()?, packets.clone(), egress.clone(), self.udp_ports.clone().into());
            tasks.spawn_fallible("datagrams", until(stop.clone(), relay));
        }
        for port in &self.udp_ports {
            tasks.spawn_fallible("udp-port", until(stop.clone(), port.clone().serve(packets.clone())));
        }
        Ok(())
    }

    /// Starts the task that relays the application's notifications to systemd. Returns the path of its socket, for the application.
    pub(super) fn relay_notifications(&self, tasks: &TaskGroup) -> io::Result<PathBuf> {
        let socket = notifications::open(&self.workload_api().with_file_name(NOTIFY_SOCKET))?;
        tasks.spawn_fallible("notifications", until(tasks.stop_token().clone(), notifications::relay(socket)));
        Ok(self.api_mount_point.path().join(NOTIFY_SOCKET))
    }

    /// The identity of the namespace, by which its processes are found.
    pub(super) fn identity(&self) -> PathBuf {
        self.identity.clone()
    }

    pub(super) fn holder_pid(&self) -> Option<Pid> {
        Pid::from_raw(self.holder.id()?.try_into().ok()?)
    }

    /// The health check that looks for the application's listening sockets.
    pub fn listening_health_check(&self) -> HealthCheck {
        HealthCheck::Listening { proc_net: format!("/proc/{}/net", self.holder.id().unwrap_or_default()).into() }
    }

    /// A tmpfs directory that only this process can reach. It is removed when the process exits.
    pub fn directory(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}/proxy", self.files.directory.as_raw_fd()))
    }

    /// The command prefix that enters the namespace.
    pub(super) fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        if self.has_user_namespace {
            command.args(["--user", "--preserve-credentials"]);
        }
        let holder = self.holder.id().unwrap_or_default().to_string();
        command.args(["--net", "--mount", "--target", &holder, "--"]);
        command
    }

    /// Terminates all processes in the namespace.
    pub(super) async fn close(mut self) {
        // The namespace holder reads EOF on its standard input.
        let _closed = shutdown(&*self.socket, Shutdown::Both);
        if !matches!(timeout(CLOSE_DEADLINE, self.holder.wait()).await, Ok(Ok(status)) if status.success()) {
            // It was killed from outside.
            let identity = self.identity.clone();
            let _exited = tokio::task::spawn_blocking(move || processes::terminate_all(&identity)).await;
        }
    }
}

async fn until(stop: CancellationToken, task: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    stop.run_until_cancelled(task).await.unwrap_or(Ok(()))
}

/// Waits until the proxy gets no more sockets from the namespace, and returns why. Then terminates all processes there,
/// which are unreachable.
pub(super) async fn lost(network: Option<&mut NetworkNamespace>) -> anyhow::Error {
    let Some(network) = network else { return std::future::pending().await };
    let reason = tokio::select! {
        biased;
        _status = network.holder.wait() => "the process that holds the program's network namespace was killed",
        () = network.forwarding_stopped.cancelled() => "task program-sockets exited early, or the namespace holder was killed",
    };
    let identity = network.identity.clone();
    drop(tokio::task::spawn_blocking(move || processes::terminate_all(&identity)));
    anyhow!(reason)
}

type FirstSocketsSender = oneshot::Sender<io::Result<(String, Vec<OwnedFd>)>>;

/// Forwards sockets of the namespace holder to the proxy, until one of them has exited.
fn forward_sockets(holder: &OwnedFd, ready: FirstSocketsSender, mut requests: mpsc::Receiver<SocketRequest>) {
    if ready.send(receive(holder)).is_err() {
        return;
    }
    let mut by_family = [Vec::new(), Vec::new()];
    while let Some(request) = requests.blocking_recv() {
        let sockets = &mut by_family[usize::from(request.is_ipv6)];
        if sockets.is_empty() {
            match send(holder, if request.is_ipv6 { IPV6_SOCKETS } else { "sockets" }, &[])
                .and_then(|()| receive(holder))
            {
                Ok((_, more)) => *sockets = more,
                Err(error) => return tracing::debug!(%error, "the program's network namespace no longer exists"),
            }
        }
        let Some(socket) = sockets.pop() else { return };
        // The connection may not be needed any more.
        let _unused = request.response.send(socket);
    }
}

impl HolderFds {
    /// Takes the file descriptors from the namespace holder's first message.
    fn new(
        files: Vec<OwnedFd>,
        has_ipv6_route: bool,
        sockets: mpsc::Sender<SocketRequest>,
        host_loopback_ports: &[u16],
    ) -> Option<Self> {
        let mut files = files.into_iter();
        let directory = files.next()?;
        let api_directory = files.next()?;
        let log = files.next()?;
        let dns_tcp = files.next()?.into();
        let mut packets = PacketWriter { ipv4: files.next()?.into(), ipv6: None };
        let mut datagrams = vec![files.next()?.into()];
        if has_ipv6_route {
            packets.ipv6 = Some(files.next()?.into());
            datagrams.push(files.next()?.into());
        }
        let capture = Capture {
            connections: files.map(Into::into).collect(),
            dns_udp: None,
            dns_tcp,
            sockets: Some(sockets),
            host_loopback_ports: host_loopback_ports.to_vec(),
        };
        Some(Self { directory, api_directory, log, packets: Arc::new(packets), datagrams, capture: Arc::new(capture) })
    }
}

/// Why `unshare` has failed.
async fn unshare_error(holder: &mut Child) -> anyhow::Error {
    let mut text = String::new();
    if let Some(errors) = &mut holder.stderr {
        let _read = errors.read_to_string(&mut text).await;
    }
    let _exited = holder.wait().await;
    let text = text.lines().next().unwrap_or("unshare has failed").to_owned();
    anyhow!(
        "{text}: allow user namespaces (sysctl kernel.apparmor_restrict_unprivileged_userns=0 on Ubuntu), or run this \
         command as root"
    )
}

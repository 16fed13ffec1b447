//! `meshstore run`: an unmodified program with its sidecar.
//!
//! Owns: the program, its network namespace, and the process that holds that namespace.
//! In:   the proxy's configuration, the program's command line, signals.
//! Out:  the program's exit status.
//!
//! - The program runs in its own network namespace, with the host's addresses but without a link. All its traffic is
//!   passed to the proxy, which runs in this process, in the host's namespace. The kernel removes the namespace with its last
//!   process.
//! - There are three processes: this one, the program, and the [`namespace_holder`]. When one exits, for any reason, so
//!   do the others. A hot restart moves the proxy to a fourth, for which the same holds: see [`sidecar`].
//! - Where network namespaces are unavailable, environment variables point the program to its proxy.

mod addresses;
mod datagrams;
mod echo;
mod exec;
mod handshakes;
mod host_loopback;
mod interfaces;
mod mounts;
pub(crate) mod namespace_holder;
mod namespace_sockets;
mod namespaces;
mod network;
mod notifications;
mod packets;
mod processes;
pub(crate) mod program;
mod published;
mod rules;
mod sidecar;
mod signals;
mod user;

use std::{ffi::OsString, net::SocketAddr, path::Path, process::ExitStatus, sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use proxy::{Config, Program, listening_sockets};
use tasks::systemd::{self, NotifyState};
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

pub use self::{
    exec::{InstanceName, RunningInstance, RunningInstances},
    namespace_sockets::NamespaceSockets,
    network::{NetworkNamespace, NetworkSettings, check_support},
    program::SOCKET_ACTIVATION_WARNING,
    sidecar::run_proxy_only,
    signals::StopSignal,
    user::ProgramUser,
};
use self::{
    processes::{DaemonPolicy, ProgramProcess},
    program::ProgramContext,
    sidecar::Sidecar,
    signals::Signals,
};
use crate::hot_restart::HotRestarter;

/// Grace period for deregistering the workload, when a signal aborts the drain.
const ABORT_DELAY: Duration = Duration::from_secs(3);

/// What to run.
#[derive(Debug)]
pub struct ProgramSpec<'a> {
    /// The names by which `meshstore exec` finds it.
    pub name: InstanceName,
    /// The program and its arguments.
    pub command: &'a [OsString],
    /// They are added to its environment.
    pub variables: &'a [(&'a str, String)],
    /// Its user. `None` for that of this process.
    pub user: Option<&'a ProgramUser>,
    /// How long the proxy may take to get its certificate and its configuration. `None` for no limit.
    pub start_timeout: Option<Duration>,
    /// Whether a daemon that it forks counts as the program, although it has no port.
    pub waits_for_daemon: bool,
    /// What it gets when its callers have been drained.
    pub stop_signal: StopSignal,
}

/// Runs the program with its proxy, until the program exits. With a `network`, the program runs in that namespace, and the proxy uses
/// its `sockets`. Returns `None` if a signal came before the program was started.
///
/// # Errors
/// The proxy or the program cannot run, or the proxy has exited before the program.
pub async fn run(
    mut config: Config,
    launch: ProgramSpec<'_>,
    mut network: Option<NetworkNamespace>,
    sockets: Option<NamespaceSockets>,
    restarter: HotRestarter,
) -> anyhow::Result<Option<ExitStatus>> {
    let program = config.program.get_or_insert_default().clone();
    let sockets = sockets.map(Arc::new);
    let is_server = !config.inbound.is_empty();
    let checked_ports = config.checked_ports();
    let ready = config.ready.clone();
    let tasks = config.supervisor.group(CancellationToken::new());
    if let Some(network) = &network {
        network.follow_host_addresses(&tasks);
    }
    let stop = CancellationToken::new();
    let mut signals = Signals::install()?;
    let started = CancellationToken::new();
    let sidecar = Sidecar { config, sockets: sockets.clone(), restarter, stop: stop.clone(), started: started.clone() };
    let mut proxy = tokio::spawn(sidecar.run_first(program.clone()));
    let start = async {
        ready.cancelled().await;
        let notifying = network.as_ref().zip(sockets.as_ref()).filter(|_| std::env::var_os("NOTIFY_SOCKET").is_some());
        let notify_socket =
            notifying.map(|(network, sockets)| notifications::start(network, sockets, &tasks)).transpose()?;
        let context = ProgramContext::new(&launch, network.as_ref())?;
        exec::serve(launch.name.clone(), context.clone(), &tasks)
            .context("cannot open the socket for 'meshstore exec'")?;
        program::start(&launch, &context, notify_socket)
    };
    let limit = launch.start_timeout.unwrap_or(Duration::MAX);
    let child = tokio::select! {
        child = timeout(limit, start) => child.unwrap_or_else(|_| Err(not_ready(limit))).map(Some),
        result = &mut proxy => Err(early_exit(result)),
        // The proxy has failed, and returns its error only when it has no program to wait for.
        () = program.should_exit.cancelled() => {
            program.exited.cancel();
            Err(early_exit((&mut proxy).await))
        }
        () = signals.terminated(launch.stop_signal) => Ok(None),
    };
    let status = match child {
        Ok(Some(child)) => {
            started.cancel();
            signals.handle_remaining();
            if !is_server {
                program.registered.cancel();
            }
            // A client may leave a helper behind, such as a build daemon, that no process waits for.
            let has_ports = is_server || sockets.as_deref().is_some_and(NamespaceSockets::has_udp_ports);
            let netns = network.as_ref().map(NetworkNamespace::netns_id);
            let holder = network.as_ref().and_then(NetworkNamespace::holder_pid);
            let daemons = match &sockets {
                _ if launch.waits_for_daemon => DaemonPolicy::Await,
                Some(sockets) if has_ports => {
                    let registered = program.registered.clone();
                    let proc_net = sockets.proc_net();
                    DaemonPolicy::AwaitUnless(Box::new(move || {
                        is_server && registered.is_cancelled() && are_closed(&checked_ports, &proc_net)
                    }))
                }
                _ => DaemonPolicy::Ignore,
            };
            let process = ProgramProcess::new(child, netns, holder, daemons, launch.stop_signal);
            supervise(process, &mut signals, &mut proxy, network.as_mut(), (&program, &stop)).await.map(Some)
        }
        Ok(None) => Ok(None),
        Err(error) => Err(error),
    };
    program.exited.cancel();
    stop.cancel();
    if !proxy.is_finished() {
        // The program has exited, so a later failure of its proxy no longer matters.
        tokio::select! {
            _exited = &mut proxy => {}
            () = signals.terminated(launch.stop_signal) => {
                // It may be the signal that has terminated the program: a terminal sends it to both.
                let _exited = timeout(ABORT_DELAY, &mut proxy).await;
                proxy.abort();
            }
        }
    }
    tasks.shutdown().await;
    if let Some(network) = network {
        network.close().await;
    }
    status
}

/// Whether there are `ports`, and none of them has a listening socket.
fn are_closed(ports: &[u16], proc_net: &Path) -> bool {
    let has_none = |sockets: Vec<SocketAddr>| sockets.iter().all(|socket| !ports.contains(&socket.port()));
    !ports.is_empty() && listening_sockets::read(proc_net).is_ok_and(has_none)
}

fn not_ready(limit: Duration) -> anyhow::Error {
    anyhow!(
        "the program was not started, because its sidecar lacks its certificate, its configuration or a port after {limit:?}: \
         check its log, 'meshstore mesh status' and --server, or raise --start-timeout"
    )
}

/// Waits for the program to exit. After the first SIGTERM or stop signal, the workload is deregistered before the program is stopped.
async fn supervise(
    mut process: ProgramProcess,
    signals: &mut Signals,
    proxy: &mut JoinHandle<anyhow::Result<()>>,
    mut network: Option<&mut NetworkNamespace>,
    (program, stop): (&Program, &CancellationToken),
) -> anyhow::Result<ExitStatus> {
    let mut is_ready_notified = false;
    let mut is_signalled = false;
    let mut failure = None;
    loop {
        tokio::select! {
            status = process.wait() => {
                let status = status.context("cannot wait for the program")?;
                return failure.map_or(Ok(status), Err);
            }
            () = program.registered.cancelled(), if !is_ready_notified => {
                is_ready_notified = true;
                systemd::notify(NotifyState::Ready);
            }
            signal = signals.next() => match signal {
                signal if process.stop_signal.starts_shutdown(signal) && !stop.is_cancelled() => {
                    systemd::notify(NotifyState::Stopping);
                    stop.cancel();
                }
                signal => process.signal(signal),
            },
            () = program.should_exit.cancelled(), if !is_signalled => {
                is_signalled = true;
                process.terminate();
            }
            reason = network::lost(network.as_deref_mut()), if failure.is_none() => failure = Some(reason),
            result = &mut *proxy, if failure.is_none() => {
                failure = Some(early_exit(result));
                process.terminate();
            }
        }
    }
}

/// Why the proxy has exited before the program.
fn early_exit(result: Result<anyhow::Result<()>, tokio::task::JoinError>) -> anyhow::Error {
    match result {
        Ok(Err(error)) => error,
        Ok(Ok(())) => anyhow!("the proxy exited early"),
        Err(error) => anyhow::Error::from(error).context("the proxy has failed"),
    }
}

//! The proxy of an application: at first in the process of `meshstore run`, and after a hot restart in a process of its
//! own.
//!
//! The cancellation tokens of [`Application`] then cross processes. `meshstore run` is never replaced, so later
//! releases have to understand this:
//!
//! - `meshstore run` closes one pipe when the workload has to stop, and one when the application has exited. Unlike a
//!   message, that reaches every process of the proxy.
//! - The current process of the proxy sends its events over a socket. When either end is closed, the other side stops.

use std::{convert::Infallible, future::pending, io, os::fd::OwnedFd, sync::Arc};

use anyhow::{Context, bail};
use proxy::{
    Application, Config, HotRestart,
    fd_passing::{into_async, pair, receive, send},
};
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::oneshot};
use tokio_util::sync::CancellationToken;

use super::{NamespaceSockets, signals::Signals};
use crate::hot_restart::HotRestarter;

/// The names of the pipes and of the socket. A hot restart passes them between releases, so they cannot change.
const STOP_PIPE: &str = "program stop";
const EXITED_PIPE: &str = "program exited";
const EVENT_SOCKET: &str = "program events";
/// The events that the proxy's current process sends to `meshstore run`.
const REGISTERED: &str = "registered";
const SHOULD_EXIT: &str = "should exit";

/// One process's part of the proxy of an application.
pub(super) struct Sidecar {
    pub(super) config: Config,
    pub(super) sockets: Option<Arc<NamespaceSockets>>,
    pub(super) restarter: HotRestarter,
    /// Cancelled when the workload has to stop.
    pub(super) stop: CancellationToken,
    /// Cancelled when the application runs. A new process that started earlier would inherit its stdout.
    pub(super) started: CancellationToken,
}

impl Sidecar {
    /// In `meshstore run`: returns when the proxy has stopped, in whichever process it runs by then.
    pub(super) async fn run_first(self, application: Application) -> anyhow::Result<()> {
        let hot_restart = self.config.hot_restart.clone();
        let stop = close_when_cancelled(&hot_restart, STOP_PIPE, self.stop.clone())?;
        let exited = close_when_cancelled(&hot_restart, EXITED_PIPE, application.exited.clone())?;
        let (events, theirs) = pair()?;
        let events = into_async(events)?;
        hot_restart.keep([(EVENT_SOCKET.to_owned(), vec![theirs])].into());
        let own = async {
            let served = Box::pin(self.serve()).await;
            if !hot_restart.replaced.is_cancelled() {
                // No hot restart has replaced this proxy, so there is no later process to wait for.
                hot_restart.close(|name| name == EVENT_SOCKET);
                return served;
            }
            if let Err(error) = served {
                tracing::warn!(error = format!("{error:#}"), "the replaced proxy has failed");
            }
            Ok(())
        };
        let later = async {
            loop {
                match receive(&events).await?.0.as_str() {
                    "" => return Ok(()),
                    REGISTERED => application.registered.cancel(),
                    SHOULD_EXIT => application.should_exit.cancel(),
                    _ => {}
                }
            }
        };
        tokio::select! {
            outcome = async { tokio::try_join!(own, later) } => outcome.map(drop),
            never = stop => match never {},
            never = exited => match never {},
        }
    }

    /// Runs the proxy in this process, until it has stopped, or is replaced and has no more connections.
    async fn serve(self) -> anyhow::Result<()> {
        let Self { mut config, sockets, restarter, stop, started } = self;
        if let Some(uid) = config.application.as_ref().and_then(|application| application.uid) {
            proxy::outbound_sockets::set_owner(uid);
        }
        let tasks = config.supervisor.group(CancellationToken::new());
        // `capture` is declared first, so that it is dropped only after the task that serves its requests is stopped.
        let capture = sockets.as_ref().map(|sockets| sockets.capture(&tasks)).transpose()?;
        let _stopped = tasks.stop_token().drop_guard_ref();
        config.capture.clone_from(&capture);
        let ready = config.ready.clone();
        let (egress_sender, egress) = oneshot::channel();
        let own_ports = config.inbound.iter().map(|port| port.app_port).collect();
        let is_proxyless = config.proxyless.is_some();
        let when_ready = async {
            if is_proxyless {
                restarter.refuse("the agent of a proxyless application has no hot restart").await;
                return Ok(());
            }
            ready.cancelled().await;
            let egress = egress.await.ok();
            if let Some((sockets, egress)) = sockets.as_ref().zip(egress.as_ref()) {
                sockets.serve_packets(egress, own_ports, &tasks).context("cannot read the application's packets")?;
            }
            started.cancelled().await;
            stop.run_until_cancelled(restarter.run(egress.as_ref())).await;
            anyhow::Ok(())
        };
        tokio::select! {
            served = proxy::run_captured(config, stop.clone(), egress_sender) => Ok(served?),
            Err(error) = when_ready => Err(error),
        }
    }
}

/// In the new process of a hot restart: runs the proxy of an application that `meshstore run` has started.
///
/// # Errors
/// The proxy has failed, or `meshstore run` was killed.
pub async fn run_proxy_only(
    mut config: Config,
    sockets: Option<NamespaceSockets>,
    restarter: HotRestarter,
) -> anyhow::Result<()> {
    // Only `meshstore run` acts on the signals of the terminal and of the service manager.
    let _ignored = Signals::install()?;
    rustix::process::setsid().context("cannot leave the terminal's session")?;
    let application = config.application.get_or_insert_default().clone();
    let hot_restart = config.hot_restart.clone();
    let stop = CancellationToken::new();
    let stopped = cancel_when_closed(hot_restart.require(STOP_PIPE)?, stop.clone())?;
    let exited = cancel_when_closed(hot_restart.require(EXITED_PIPE)?, application.exited.clone())?;
    let started = CancellationToken::new();
    started.cancel();
    let sidecar = Sidecar { config, sockets: sockets.map(Arc::new), restarter, stop, started };
    tokio::select! {
        served = Box::pin(sidecar.serve()) => served,
        Some(Err(error)) = hot_restart.replaced.run_until_cancelled(send_events(&hot_restart, &application)) => Err(error),
        never = stopped => match never {},
        never = exited => match never {},
    }
}

async fn send_events(hot_restart: &HotRestart, application: &Application) -> anyhow::Result<Infallible> {
    let socket = into_async(hot_restart.require(EVENT_SOCKET)?)?;
    let registered = async {
        application.registered.cancelled().await;
        send(&socket, REGISTERED, &[])
    };
    let should_exit = async {
        application.should_exit.cancelled().await;
        if hot_restart.is_taking_over() {
            // This process has failed, and the old one continues with the application. The proxy returns its error once
            // it stops waiting for that.
            application.exited.cancel();
            return Ok(());
        }
        send(&socket, SHOULD_EXIT, &[])
    };
    tokio::select! {
        _closed = receive(&socket) => bail!("'meshstore run' was killed"),
        Err(error) = async { tokio::try_join!(registered, should_exit) } => Err(error).context("cannot reach 'meshstore run'"),
    }
}

/// Keeps the read end of a new pipe for later processes. The future closes the write end when `token` is cancelled.
fn close_when_cancelled(
    hot_restart: &HotRestart,
    name: &str,
    token: CancellationToken,
) -> io::Result<impl Future<Output = Infallible> + use<>> {
    let (reader, writer) = io::pipe()?;
    hot_restart.keep([(name.to_owned(), vec![reader.into()])].into());
    Ok(async move {
        token.cancelled().await;
        drop(writer);
        pending().await
    })
}

/// The future cancels `token` when the write end of such a pipe is closed.
fn cancel_when_closed(reader: OwnedFd, token: CancellationToken) -> io::Result<impl Future<Output = Infallible>> {
    let mut reader = pipe::Receiver::from_owned_fd(reader)?;
    Ok(async move {
        let _closed = reader.read_u8().await;
        token.cancel();
        pending().await
    })
}

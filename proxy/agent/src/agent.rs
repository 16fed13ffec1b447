//! Starts and stops the tasks of the agent.
//!
//! Owns: the tasks that renew the certificate, keep the connection to the control plane, serve the Workload API, check
//!       the workload's health and register it.
//! Out:  the first failure of any task that makes the proxy exit.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tasks::TaskGroup;
use tls::{Credentials, Svid};
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    counters::IssuanceCounters,
    error::{ProxyError, cannot},
    health::HealthChecker,
    identity::{IDENTITY_FILE, Identity},
    jwt_files,
    problems::Problems,
    register::{Registration, watch_probes},
    servers::{ServerConnections, Servers, keep_connected},
    settings::Config,
    state_dir::StateDir,
    workload_api::WorkloadApiTasks,
};

/// How often a replaced proxy looks for a renewed certificate.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a terminating workload waits for its removal. Its callers have left already, and its entry expires anyway.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The agent of one workload.
pub struct Agent {
    config: Config,
    dir: StateDir,
    /// The servers of the control plane.
    pub servers: Servers,
    /// The current connection to one of them.
    pub connections: ServerConnections,
    probes: watch::Receiver<Option<proto::mesh::Probe>>,
    /// The health check and registration tasks. They stop first.
    serving: TaskGroup,
    /// Yields the revision since when the workload has no entry, or 0.
    registration: Option<JoinHandle<Option<i64>>>,
    /// The revision since when the workload is terminating.
    terminating: watch::Receiver<Option<i64>>,
    /// Cancelled when a terminating workload should deregister.
    closed: CancellationToken,
    /// Why a task has failed permanently. It is set before the supervisor detects that the task has exited.
    cause: Arc<Mutex<Option<ProxyError>>>,
}

impl Agent {
    /// Gets the first certificate, unless `stop` comes first, and keeps it valid until `tasks` stop. After `stop` the
    /// workload is deregistered. The Workload API runs in `exclusive`, which a hot restart stops earlier.
    pub async fn start(
        config: &Config,
        dir: &StateDir,
        identity: Identity,
        counters: Arc<IssuanceCounters>,
        tasks: &TaskGroup,
        exclusive: &TaskGroup,
        stop: &CancellationToken,
    ) -> Result<Self, ProxyError> {
        let credentials = identity.credentials();
        let servers = Servers::load(&config.servers, &credentials, dir.clone(), Some(config))
            .map_err(cannot("read the known servers"))?;
        let workload_api = WorkloadApiTasks::open(config, &credentials, &servers, dir, counters.clone(), exclusive)?;
        tokio::select! {
            biased;
            ensured = identity.ensure(&servers, &counters) => ensured?,
            () = stop.cancelled() => {}
            failure = config.supervisor.fatal() => return Err(failure.into()),
        }
        let connections = keep_connected(servers.clone(), tasks);
        if let Some(workload_api) = workload_api {
            workload_api.subscribe(connections.clone(), exclusive);
        }
        jwt_files::start(config, &credentials, &connections, exclusive)?;
        let cause = Arc::<Mutex<Option<ProxyError>>>::default();
        if credentials.svid().is_some() {
            let servers = servers.clone();
            let cause = cause.clone();
            let replaced = config.hot_restart.replaced.clone();
            let dir = dir.clone();
            tasks.spawn("certificate-renewal", async move {
                let Some(Err(error)) = replaced.run_until_cancelled(identity.renew(&servers, &counters)).await else {
                    return follow_renewals(&dir, &credentials).await;
                };
                cause.lock().get_or_insert(error.into());
            });
        }
        let (publish, probes) = watch::channel(None);
        // A pod claims no labels, and the kubelet decides its readiness.
        if !config.is_in_pod() {
            let denied = watch_probes(config.clone(), connections.clone(), publish);
            let cause = cause.clone();
            tasks.spawn("probe-watch", async move {
                let status = denied.await;
                cause.lock().get_or_insert(ProxyError::NotAuthorized(Box::new(status)));
            });
        }
        let serving = config.supervisor.group(stop.child_token());
        Ok(Self {
            config: config.clone(),
            dir: dir.clone(),
            servers,
            connections,
            probes,
            serving,
            registration: None,
            terminating: watch::channel(None).1,
            closed: CancellationToken::new(),
            cause,
        })
    }

    /// Keeps a workload with inbound ports registered while it is healthy and its listeners are `open`. `refused`
    /// signals that a request found a port of the workload closed.
    pub fn register(
        &mut self,
        open: watch::Receiver<BTreeSet<SocketAddr>>,
        problems: Problems,
        refused: Arc<Notify>,
    ) -> Result<(), ProxyError> {
        let instance = self.dir.instance().map_err(cannot("write the state directory"))?;
        if !self.config.has_inbound() || self.config.is_in_pod() {
            return Ok(());
        }
        let checker = HealthChecker::new(&self.config, problems.clone());
        let healthy = checker.healthy();
        self.serving.spawn("workload-health-check", async move { checker.run(&refused).await });
        let terminating = watch::Sender::new(None);
        self.terminating = terminating.subscribe();
        let registration = Registration {
            config: self.config.clone(),
            instance,
            servers: self.servers.clone(),
            connections: self.connections.clone(),
            open,
            healthy,
            probes: self.probes.clone(),
            problems,
            terminating,
            closed: self.closed.clone(),
        };
        let registered = registration.run(self.serving.stop_token().clone());
        let cause = self.cause.clone();
        self.registration = Some(self.serving.spawn_graceful("registration", async move {
            registered.await.unwrap_or_else(|rejection| {
                cause.lock().get_or_insert(ProxyError::Registration(Box::new(rejection)));
                0
            })
        }));
        Ok(())
    }

    /// Waits until any task of the proxy has failed that cannot be restarted.
    pub async fn failure(&self) -> ProxyError {
        let failure = self.config.supervisor.fatal().await;
        self.cause.lock().take().unwrap_or_else(|| failure.into())
    }

    /// Stops the registration and keeps the workload's entry, for a child process or until it expires.
    pub fn stop_without_deregistering(&mut self) {
        self.registration.take().inspect(JoinHandle::abort);
        self.serving.stop_token().cancel();
    }

    /// Deregisters the workload, and waits until no other proxy sends requests here any more. Without a control plane,
    /// the entry expires.
    pub async fn deregister(&mut self) {
        self.deregister_until(Instant::now() + self.config.limits.deregister_timeout).await;
    }

    /// As [`Self::deregister`], except that the application of `meshstore run` stays registered as terminating, if it
    /// can. Returns whether it does. [`Self::finish_termination`] then has to follow.
    pub async fn start_termination(&mut self) -> bool {
        self.serving.stop_token().cancel();
        let deadline = Instant::now() + self.config.limits.deregister_timeout;
        let stored = async { *self.terminating.wait_for(Option::is_some).await.ok()? };
        let Ok(Some(revision)) = timeout_at(deadline, stored).await else {
            self.deregister_until(deadline).await;
            return false;
        };
        if timeout_at(deadline, self.servers.await_proxies(revision)).await.is_err() {
            tracing::warn!(
                "not all proxies acknowledged that the workload is terminating: some may still send requests"
            );
        }
        true
    }

    /// Removes the entry of a terminating workload.
    pub async fn finish_termination(&mut self) {
        self.closed.cancel();
        let Some(mut registration) = self.registration.take() else { return };
        if timeout(REMOVAL_TIMEOUT, &mut registration).await.is_err() {
            registration.abort();
        }
    }

    async fn deregister_until(&mut self, deadline: Instant) {
        self.closed.cancel();
        self.serving.stop_token().cancel();
        let Some(mut registration) = self.registration.take() else { return };
        let deregistered = async {
            if let Ok(Some(revision @ 1..)) = (&mut registration).await {
                self.servers.await_proxies(revision).await;
            }
        };
        if timeout_at(deadline, deregistered).await.is_err() {
            registration.abort();
            tracing::warn!(
                "not all proxies acknowledged that the workload was deregistered: some may still send requests"
            );
        }
    }
}

/// In a replaced proxy: uses each certificate that the current process saves. If both renewed the same certificate, a
/// CA rotation would wait only for the first of them.
async fn follow_renewals(dir: &StateDir, credentials: &Credentials) {
    let mut last = Vec::new();
    loop {
        sleep(CERTIFICATE_POLL_INTERVAL).await;
        let Some(pem) = dir.read(IDENTITY_FILE).ok().flatten().filter(|pem| *pem != last) else { continue };
        if let Err(error) = Svid::from_pem(&pem, &pem).and_then(|svid| credentials.replace_svid(&svid)) {
            tracing::warn!(%error, "cannot use the renewed certificate, open connections close when the old one expires");
        }
        last = pem;
    }
}

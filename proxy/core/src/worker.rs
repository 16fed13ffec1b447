//! The worker threads, which carry all traffic. Each has a runtime of its own.
//!
//! - A connection stays on the worker that accepted it, and so do the connections to endpoints that it uses.
//! - A worker owns every task that its connections start. Dropping its runtime cancels them.

use std::{io, sync::Arc, thread, time::Duration};

use agent::{Config, Limits, Role, parent_processes::ParentProcesses};
use arc_swap::ArcSwap;
use codecs::http2::WindowBudget;
use dns::Resolver;
use limiter::{Limiter, UsageCounters};
use tasks::{Supervisor, TaskGroup};
use telemetry::Telemetry;
use tls::Credentials;
use tokio::{
    runtime,
    sync::{Notify, Semaphore},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    authz_cache::AuthzCache,
    body::{DiskBudget, MirrorBudget, RetryBufferBudget},
    concurrency::ClientConcurrency,
    drain_times::DrainTimes,
    login::Logins,
    overload,
    password_checks::PasswordChecks,
    reauthentication::InboundBindings,
    scripts::Scripts,
    snapshot::{AwaitedHosts, Snapshot, host_of_authority},
    upstream::{ClusterBuilder, DynamicForwardProxy, HostFailure},
};

/// The state that all workers share.
pub(crate) struct ProxyShared {
    pub(crate) snapshot: ArcSwap<Snapshot>,
    pub(crate) awaited_hosts: AwaitedHosts,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) credentials: Credentials,
    /// Client connections of all listeners.
    pub(crate) connections: Arc<net::ConnectionTable>,
    pub(crate) is_gateway: bool,
    pub(crate) bindings: InboundBindings,
    pub(crate) parents: ParentProcesses,
    pub(crate) limits: Limits,
    pub(crate) drain_times: Arc<DrainTimes>,
    pub(crate) limiter: Limiter,
    pub(crate) concurrency: Arc<ClientConcurrency>,
    pub(crate) password_checks: PasswordChecks,
    /// The state of OIDC logins. It is created on first use, because most proxies never need it.
    pub(crate) logins: std::sync::LazyLock<Logins>,
    pub(crate) usage: UsageCounters,
    pub(crate) authz_cache: Arc<AuthzCache>,
    pub(crate) scripts: Scripts,
    pub(crate) mirrors: MirrorBudget,
    pub(crate) retry_buffers: RetryBufferBudget,
    pub(crate) disk_budget: Arc<DiskBudget>,
    /// One permit for each response that is being compressed.
    pub(crate) compressions: Arc<Semaphore>,
    pub(crate) window_budget: WindowBudget,
    /// TCP connections whose endpoint is slower than their client.
    pub(crate) pending_uploads: TaskTracker,
    /// In a pod's sidecar: notified when callers without a proxy should close their HTTP connections, since the
    /// application stops soon.
    pub(crate) app_stopping: Option<Arc<Notify>>,
    pub(crate) node_agent: Option<Arc<agent::node_agent::NodeAgent>>,
    /// Cancelled when the open connections of a stopping application should drain, while its peers may still open new
    /// ones.
    pub(crate) terminating: CancellationToken,
    /// Resolves the hosts outside the mesh, and keeps a cluster for each.
    pub(crate) dynamic_forward_proxy: DynamicForwardProxy,
    /// This proxy's SPIFFE ID.
    pub(crate) own_id: String,
    /// The name of its workload.
    pub(crate) own_name: String,
}

impl ProxyShared {
    /// The state of a proxy that has no configuration yet.
    pub(crate) fn new(
        config: &Config,
        credentials: Credentials,
        telemetry: Arc<Telemetry>,
        resolver: Resolver,
        clusters: ClusterBuilder,
    ) -> Self {
        let limits = &config.limits;
        Self {
            snapshot: ArcSwap::from_pointee(Snapshot::default()),
            awaited_hosts: AwaitedHosts::new(),
            telemetry,
            window_budget: clusters.window_budget.clone(),
            dynamic_forward_proxy: DynamicForwardProxy::new(resolver, clusters, config),
            own_id: config.spiffe_id(&credentials.trust_domain()).to_string(),
            own_name: config.name.clone(),
            credentials,
            connections: net::ConnectionTable::with_budget(
                "connections-max",
                limits.client_connections(),
                Some(overload::budget(limits, config.role)),
            ),
            is_gateway: config.role == Role::Gateway,
            concurrency: Arc::default(),
            logins: std::sync::LazyLock::default(),
            password_checks: PasswordChecks::new(limits.worker_count()),
            bindings: InboundBindings::default(),
            parents: ParentProcesses::new(config.hot_restart.clone()),
            limits: limits.clone(),
            drain_times: Arc::new(DrainTimes::new(limits)),
            limiter: Limiter::new(limits.buckets_max),
            usage: UsageCounters::default(),
            authz_cache: Arc::new(AuthzCache::new(limits.ext_authz_cache_bytes_max)),
            scripts: Scripts::default(),
            mirrors: MirrorBudget::new(limits),
            retry_buffers: RetryBufferBudget::new(limits),
            disk_budget: DiskBudget::new(limits, std::env::temp_dir()),
            compressions: Arc::new(Semaphore::new(limits.compressed_responses_max.min(Semaphore::MAX_PERMITS))),
            pending_uploads: TaskTracker::new(),
            app_stopping: (config.is_in_pod() && config.role == Role::Sidecar).then(Arc::default),
            node_agent: config.node_agent.clone(),
            terminating: CancellationToken::new(),
        }
    }

    /// On-demand xDS: a snapshot that has the configuration for the host of `authority`, which is in lower case and may
    /// have a port. The first request to a host waits for the control plane.
    ///
    /// # Errors
    /// The host may belong to the mesh, and neither the control plane nor the standby configuration has it in time.
    pub(crate) async fn load_host(&self, authority: &str) -> Result<Arc<Snapshot>, HostFailure> {
        let snapshot = self.snapshot.load_full();
        if !snapshot.needs_loading(authority) {
            return Ok(snapshot);
        }
        // Boxed, so that the future of every request does not grow by it.
        let loaded = Box::pin(timeout(self.limits.host_load_timeout, self.await_host(authority))).await;
        loaded.ok().flatten().ok_or_else(|| HostFailure::NotLoaded(host_of_authority(authority).to_owned()))
    }

    async fn await_host(&self, authority: &str) -> Option<Arc<Snapshot>> {
        /// How often a waiting call checks for how long the control plane has been silent.
        const INTERVAL: Duration = Duration::from_millis(100);
        loop {
            let replaced = self.awaited_hosts.snapshot_replaced.notified();
            let snapshot = self.snapshot.load_full();
            if !snapshot.needs_loading(authority) {
                return Some(snapshot);
            }
            if !self.awaited_hosts.request(host_of_authority(authority), &self.limits) {
                return None;
            }
            let _elapsed = timeout(INTERVAL, replaced).await;
        }
    }
}

/// A thread and its runtime.
pub(crate) struct Worker {
    pub(crate) runtime: runtime::Handle,
    /// Client connections.
    pub(crate) connections: TaskTracker,
    thread: Option<thread::JoinHandle<()>>,
}

/// All workers.
pub(crate) struct Workers {
    pub(crate) all: Vec<Worker>,
    /// The outbound connections of an application that `meshstore run` starts. They outlast all others.
    pub(crate) application_connections: TaskTracker,
    stop: CancellationToken,
}

impl Workers {
    pub(crate) fn start(count: usize, supervisor: &Supervisor) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let threads = supervisor.group(stop.clone());
        let all = (0..count).map(|index| Worker::start(index, &threads)).collect::<io::Result<_>>()?;
        Ok(Self { all, application_connections: TaskTracker::new(), stop })
    }

    /// Waits until all connections have finished, at most for `limit`. Returns the number of the others.
    pub(crate) async fn drain(&self, limit: Duration) -> usize {
        let finished = async {
            for worker in &self.all {
                worker.connections.close();
                worker.connections.wait().await;
            }
        };
        match timeout(limit, finished).await {
            Ok(()) => 0,
            Err(_) => self.all.iter().map(|worker| worker.connections.len()).sum(),
        }
    }

    /// Closes all connections and stops the threads.
    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        let threads: Vec<_> = self.all.iter_mut().filter_map(|worker| worker.thread.take()).collect();
        // The supervisor has recorded a panic.
        let _joined =
            tokio::task::spawn_blocking(move || threads.into_iter().try_for_each(thread::JoinHandle::join)).await;
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Worker {
    fn start(index: usize, threads: &TaskGroup) -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = threads.stop_token().clone();
        let thread = thread::Builder::new().name(format!("proxy-{index}"));
        let thread = threads.spawn_thread("worker", thread, move || runtime.block_on(stop.cancelled_owned()))?;
        Ok(Self { runtime: handle, connections: TaskTracker::new(), thread: Some(thread) })
    }
}

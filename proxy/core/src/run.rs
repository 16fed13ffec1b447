//! Starts a proxy, runs it and stops it.

use std::{
    io,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{
    Agent, Config, Identity, ProxyError, Role, ServerConnections, StateDir, WorkloadNetwork, cannot,
    parent_processes::serve_child_socket,
};
use dns::{DnsClusters, Resolver};
use filters::Workload;
use futures_util::{FutureExt, future::OptionFuture};
use tasks::TaskGroup;
use telemetry::{LocalWorkload, SharedFlag, Telemetry};
use tokio::{sync::oneshot, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    admin::{AdminState, StatusPort, await_gateway_removal},
    ads::Client,
    capture::{self, ApplicationState, Egress},
    listener::Listeners,
    overload::{self, UpstreamBudget},
    proxyless, rate_limits,
    reports::Reporter,
    saved_quotas, saved_usage,
    snapshot::SnapshotBuilder,
    upstream::ClusterBuilder,
    worker::{ProxyShared, Workers},
};

/// How often idle upstream connections are closed, and those that the endpoint has closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A proxy without inbound ports stops after this time, in which its last report is sent.
const LAST_REPORT_DELAY: Duration = Duration::from_millis(100);
/// How long a replaced proxy runs at least. Its DNS queries and its calls of the admin port and the Workload API finish
/// in this time.
const HANDOVER_DELAY: Duration = Duration::from_secs(2);
/// How long the data of a client that has exited waits for its server. Linux retransmits for about as long. A service
/// must restart sooner.
const BACKLOG_TIMEOUT: Duration = Duration::from_mins(15);
/// Grace period for forwarding the data that an application sent before it exited.
const LAST_BYTES_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a proxy until `stop`, then drains connections for at most its drain time. A proxy that a hot restart has
/// replaced also returns after its last connection.
///
/// # Errors
/// [`ProxyError`] if the proxy cannot start, if the control plane rejects its identity or its workload permanently, or
/// if one of its tasks fails. Other failures are logged and counted, and the proxy tries again.
pub async fn run(config: Config, stop: CancellationToken) -> Result<(), ProxyError> {
    Box::pin(run_captured(config, stop, oneshot::channel().0)).await
}

/// As [`run`]. If the workload is captured, `egress` gets the proxy's decisions about its packets before the proxy is
/// ready.
pub async fn run_captured(
    config: Config,
    stop: CancellationToken,
    egress: oneshot::Sender<Egress>,
) -> Result<(), ProxyError> {
    if let Some(program) = config.envoy.clone() {
        return Box::pin(envoy::run(config, &program, stop)).await;
    }
    if let Some(dir) = config.proxyless.clone() {
        return Box::pin(proxyless::run(config, &dir, stop)).await;
    }
    // Each process saves its usage in a file of its own, also after it is replaced.
    let usage_dir = StateDir::of_proxy(&config).map_err(cannot("open the state directory"))?;
    let dir = usage_dir.until_replaced(&config.hot_restart);
    let identity = Identity::load(&config, dir.clone())?;
    // These tasks stop last, since deregistration and the last connections need them.
    let tasks = config.supervisor.group(CancellationToken::new());
    let _stopped = tasks.stop_token().clone().drop_guard();
    // The child process of a hot restart takes these over.
    let exclusive = config.supervisor.group(tasks.stop_token().child_token());
    let DataPlane { shared, workers, mut client, ready } =
        DataPlane::start(&config, &identity, &tasks, &exclusive, egress)?;
    let admin = AdminState { shared: shared.clone(), resources: client.resources.clone(), ready: ready.clone() };
    let metrics = admin.start(&config, &exclusive)?;
    // The status port opens first, because a listener of the saved configuration could take that port.
    StatusPort::start(&config, &ready, Some(&shared), &exclusive).map_err(cannot("open the status port"))?;
    if shared.credentials.svid().is_some() {
        client.restore(&dir);
    }
    let telemetry = &shared.telemetry;
    let mut agent =
        Agent::start(&config, &dir, identity, telemetry.proxy_stats.issuance.clone(), &tasks, &exclusive, &stop)
            .await?;
    agent.register(client.open_listeners(), telemetry.problems.clone(), telemetry.refused_locally.clone())?;
    rate_limits::spawn(shared.clone(), agent.connections.clone(), &tasks);
    if config.role != Role::Sidecar {
        rate_limits::spawn_saved_usage(shared.clone(), usage_dir.clone(), agent.connections.clone(), &exclusive);
        spawn_logins(shared.clone(), agent.connections.clone(), &tasks);
    }
    shared.authz_cache.clone().connect(agent.connections.clone(), &tasks);
    let stopping = stop.child_token();
    let reporter = Reporter { config: config.clone(), shared: shared.clone(), metrics, stopping: stopping.clone() };
    reporter.spawn(agent.connections.clone(), &tasks);
    client.spawn_caches(&dir, agent.connections.clone(), &exclusive);
    // The ADS client owns the listeners. It outlives the drain, since open connections need new policies, CRLs and
    // endpoints.
    let draining = client.draining.clone();
    let updates = config.supervisor.group(CancellationToken::new());
    updates.spawn_graceful("ads", client.run(agent.connections.clone(), updates.stop_token().clone()));

    let failure = tokio::select! {
        biased;
        () = stop.cancelled() => None,
        () = config.hot_restart.replaced.cancelled() => None,
        error = agent.failure() => Some(error),
    };
    // A replaced proxy keeps this socket open until this function returns. The current process waits for it to close
    // when it stops.
    let child_socket = config.hot_restart.take_child_socket();
    let aborted = if config.hot_restart.replaced.is_cancelled() {
        // The child process keeps the WorkloadEntry.
        agent.stop_without_deregistering();
        stopping.cancel();
        let should_drain = stop.child_token();
        let reauthenticate = |key: &_, chain: Vec<Vec<u8>>| {
            let chain: Vec<_> = chain.into_iter().map(Into::into).collect();
            shared.bindings.reauthenticate(key, &chain, &shared.credentials)
        };
        let released = child_socket.as_ref().map(|socket| serve_child_socket(socket, &should_drain, reauthenticate));
        let drained = async {
            should_drain.cancelled().await;
            draining.cancel();
            drain(&workers, &shared, &config, config.limits.application_signal_delay).await
        };
        tokio::select! {
            () = finish_connections(&workers, &exclusive) => {}
            _ = drained => {}
            Some(()) = OptionFuture::from(released) => {}
            // A fatal error, such as a revoked certificate, ends the wait. The error is returned below.
            _ = config.supervisor.fatal() => {}
        }
        workers.drain(Duration::ZERO).await + workers.application_connections.len()
    } else {
        ready.set(false);
        // The API usage is saved early, because without the control plane, stopping takes longer than a container's
        // grace period. The final save replaces this one.
        saved_usage::save(&usage_dir, shared.usage.unreported()).await;
        // A sidecar stops after its application, which has run the preStop hook.
        if config.is_in_pod() && config.role == Role::Gateway && failure.is_none() {
            Box::pin(await_gateway_removal(&agent.servers)).await;
        }
        let signal_delay = leave_load_balancing(failure.as_ref(), &mut agent, &shared, &config).await;
        let closed = async {
            if let Some(application) = config.application.as_ref().filter(|_| shared.terminating.is_cancelled()) {
                application.exited.run_until_cancelled(WorkloadNetwork::new(&config).ports_closed()).await;
            }
            draining.cancel();
            agent.finish_termination().await;
        };
        tokio::join!(closed, drain_with_parents(&workers, &shared, &config, signal_delay)).1
    };
    rate_limits::flush(&shared, &agent.connections).await;
    updates.shutdown().await;
    if let Some(workers) = Arc::into_inner(workers) {
        workers.stop().await;
    }
    exclusive.shutdown().await;
    tasks.shutdown().await;
    saved_usage::save(&usage_dir, shared.usage.unreported()).await;
    if config.role != Role::Sidecar {
        saved_quotas::save(&usage_dir, &shared.limiter).await;
    }
    tracing::info!(aborted, "stopped");
    // A task may also have failed while the proxy drained.
    failure.or_else(|| agent.failure().now_or_never()).map_or(Ok(()), Err)
}

/// Starts the task that refreshes the sessions of logins, and exchanges their logouts.
fn spawn_logins(shared: Arc<ProxyShared>, connections: ServerConnections, tasks: &TaskGroup) {
    tasks.spawn_restarting("logins", move || {
        let shared = shared.clone();
        let connections = connections.clone();
        async move { shared.logins.run(connections, &shared.connections, || configured_logins(&shared)).await }
    });
}

fn configured_logins(shared: &ProxyShared) -> Vec<Arc<filters::Login>> {
    let snapshot = shared.snapshot.load();
    snapshot.routes.values().flat_map(|table| table.all_logins()).cloned().collect()
}

/// Stops the tasks of a replaced proxy that would compete with its child process, and waits until its last connection
/// has closed.
async fn finish_connections(workers: &Workers, exclusive: &TaskGroup) {
    tokio::time::sleep(HANDOVER_DELAY).await;
    exclusive.stop_token().cancel();
    workers.drain(Duration::MAX).await;
    workers.application_connections.close();
    workers.application_connections.wait().await;
}

/// As [`drain`], while the processes that this one has replaced do the same.
async fn drain_with_parents(workers: &Workers, shared: &ProxyShared, config: &Config, signal_delay: Duration) -> usize {
    let mut own = pin!(drain(workers, shared, config, signal_delay));
    let mut others = pin!(shared.parents.drain());
    tokio::select! {
        () = &mut others => own.await,
        aborted = &mut own => {
            // Replaced processes that drain for longer than the drain time exit together with this process.
            let _late = timeout(shared.drain_times.drain_time(), others).await;
            aborted
        }
    }
}

/// The data plane. It has no listeners until the ADS client applies a configuration.
struct DataPlane {
    shared: Arc<ProxyShared>,
    workers: Arc<Workers>,
    client: Client,
    ready: Arc<SharedFlag>,
}

impl DataPlane {
    fn start(
        config: &Config,
        identity: &Identity,
        tasks: &TaskGroup,
        exclusive: &TaskGroup,
        decisions: oneshot::Sender<Egress>,
    ) -> Result<Self, ProxyError> {
        let credentials = identity.credentials();
        let limits = &config.limits;
        let principal = config.spiffe_id(&credentials.trust_domain()).to_string();
        let own = LocalWorkload { workload: own_workload(config), principal };
        let telemetry = Arc::new(Telemetry::new(own, config).map_err(cannot("open the access log"))?);
        let resolver = Resolver::new(config.dns_resolver, config.is_ipv6_only())
            .map_err(io::Error::other)
            .map_err(cannot("set up DNS"))?;
        let clusters = ClusterBuilder::new(credentials.clone(), telemetry.clone(), limits.clone(), config.role)
            .with_app(WorkloadNetwork::new(config));
        let dns_clusters = DnsClusters::new(
            resolver.clone(),
            telemetry.clone(),
            limits.dns_endpoints_max,
            // A gateway's DNS clusters may not resolve to loopback, because its clients are on other hosts.
            config.role == Role::Sidecar && config.passes_through_to_loopback(),
        );
        let shared = Arc::new(ProxyShared::new(config, credentials, telemetry, resolver.clone(), clusters.clone()));
        let workers =
            Workers::start(limits.worker_count(), &config.supervisor).map_err(cannot("start a worker thread"))?;
        let workers = Arc::new(workers);
        let outbound = ApplicationState::new(config, &resolver);
        let captured = outbound.clone().filter(|state| state.is_captured());
        if let Some(state) = captured.clone() {
            let egress = Egress { shared: shared.clone(), state };
            egress.load_names().map_err(cannot("take over the names that the application has resolved"))?;
            let _unused = decisions.send(egress.clone());
            // Without its configuration, this process would deny the names that its parent still resolves.
            let ready = config.hot_restart.is_taking_over().then(|| config.ready.clone().cancelled_owned());
            let served = OptionFuture::from(ready).then(|_| capture::serve_dns(egress));
            let served = exclusive.stop_token().clone().run_until_cancelled_owned(served);
            exclusive.spawn_fallible("dns-server", served.map(|served| served.unwrap_or(Ok(()))));
        }
        let swept = shared.clone();
        let budget = clusters.upstream_budget.clone();
        let connections = shared.telemetry.proxy_stats.budgets.get_or_init(|| shared.connections.clone()).clone();
        let problems = shared.telemetry.problems.clone();
        let measure = (connections.clone(), limits.clone(), overload::budget(limits, config.role), problems.clone());
        tasks.spawn_restarting("memory", move || {
            let (connections, limits, normal, problems) = measure.clone();
            overload::measure_memory(connections, limits, normal, problems)
        });
        tasks.spawn_restarting("overload", move || overload::supervise(connections.clone(), problems.clone()));
        tasks.spawn_restarting("idle-connections", move || sweep(swept.clone(), captured.clone(), budget.clone()));
        let telemetry = shared.telemetry.clone();
        let idle_timeout = limits.metric_idle_timeout.max(SWEEP_INTERVAL);
        tasks.spawn_restarting("metric-expiry", move || {
            let telemetry = telemetry.clone();
            async move { telemetry.expire_idle_series(idle_timeout).await }
        });
        let builder = SnapshotBuilder::new(clusters, dns_clusters, limits.warming_timeout);
        let listeners = Listeners::new(shared.clone(), outbound, config);
        let ready = Arc::<SharedFlag>::default();
        let client = Client::new(
            config.clone(),
            builder,
            listeners,
            workers.clone(),
            shared.clone(),
            identity.trust_store(),
            ready.clone(),
        );
        Ok(Self { shared, workers, client, ready })
    }
}

/// Deregisters the workload or marks it as terminating, and continues serving until the callers have the update.
/// Returns how much longer the application's stop signal may be delayed.
async fn leave_load_balancing(
    failure: Option<&ProxyError>,
    agent: &mut Agent,
    shared: &ProxyShared,
    config: &Config,
) -> Duration {
    if let Some(error) = failure {
        tracing::error!(%error, "stopping");
    }
    let started = Instant::now();
    let mut is_terminating = false;
    match failure {
        None => is_terminating = agent.start_termination().await,
        Some(ProxyError::Task(_)) => agent.deregister().await,
        // The control plane has rejected the proxy, so it would not accept a deregistration either.
        Some(_) => agent.stop_without_deregistering(),
    }
    // A caller that does not respond must not use up the application's grace period.
    let signal_delay = config.limits.application_signal_delay.saturating_sub(started.elapsed());
    let serving_time = match &config.application {
        Some(application) if !application.exited.is_cancelled() => signal_delay,
        None if !is_native_sidecar(config) => Duration::MAX,
        _ => Duration::ZERO,
    };
    shared.drain_times.set_serving_time(Some(serving_time));
    tracing::info!(?signal_delay, drain_time = ?shared.drain_times.drain_time(), "draining");
    tokio::time::sleep(delay(config)).await;
    if is_terminating {
        shared.terminating.cancel();
    }
    signal_delay
}

/// How long the proxy still accepts connections.
fn delay(config: &Config) -> Duration {
    let delay = config.limits.drain_delay;
    if config.has_inbound() { delay } else { delay.min(LAST_REPORT_DELAY) }
}

/// Waits for the open connections, and for the application of `meshstore run` to exit. Returns how many were aborted.
async fn drain(workers: &Workers, shared: &ProxyShared, config: &Config, signal_delay: Duration) -> usize {
    let pending_uploads = &shared.pending_uploads;
    let drain_time = shared.drain_times.drain_time();
    if let Some(application) = &config.application {
        let limit =
            if application.exited.is_cancelled() && !config.has_inbound() { BACKLOG_TIMEOUT } else { drain_time };
        // Only the application closes its streams, so the application gets its signal while the streams are open.
        application.exited.run_until_cancelled(workers.drain(signal_delay)).await;
        if !config.hot_restart.replaced.is_cancelled() {
            application.should_exit.cancel();
        }
        application.exited.cancelled().await;
        workers.application_connections.close();
        pending_uploads.close();
        let sent = timeout(LAST_BYTES_TIMEOUT, workers.application_connections.wait());
        let (_, aborted) = tokio::join!(sent, workers.drain(LAST_BYTES_TIMEOUT));
        // Without the mesh, the kernel would continue sending to a slow server.
        if !pending_uploads.is_empty() {
            tracing::warn!(?limit, "the application has exited, waiting until a slow server has read what it has sent");
        }
        if timeout(limit, pending_uploads.wait()).await.is_err() {
            tracing::error!("a server has not read all that the application has sent, and gets a reset");
        }
        aborted
    } else if is_native_sidecar(config) {
        workers.drain(LAST_BYTES_TIMEOUT).await
    } else {
        workers.drain(drain_time).await
    }
}

/// Whether the proxy is the sidecar of a pod. The kubelet stops that only after the application has exited.
fn is_native_sidecar(config: &Config) -> bool {
    config.is_in_pod() && config.role == Role::Sidecar
}

fn own_workload(config: &Config) -> Workload {
    let label = |name: &str| config.labels.get(name).cloned().unwrap_or_default();
    Workload {
        name: config.name.clone(),
        namespace: config.namespace.to_string(),
        app: label("app"),
        version: label("version"),
        names: None,
    }
}

/// Closes upstream connections that have been idle for too long, and all idle ones when there are more than `budget`
/// allows.
async fn sweep(shared: Arc<ProxyShared>, captured: Option<Arc<ApplicationState>>, budget: Arc<UpstreamBudget>) {
    /// No idle timeout is longer than this. A sweep that looks this far ahead therefore closes all idle connections.
    const IDLE_TIMEOUT_MAX: Duration = Duration::from_hours(24);
    loop {
        let ahead = tokio::select! {
            () = tasks::next_tick(SWEEP_INTERVAL) => Duration::ZERO,
            () = budget.exceeded.notified() => IDLE_TIMEOUT_MAX,
        };
        let now = Instant::now();
        for cluster in shared.snapshot.load().clusters.values() {
            cluster.sweep(now + ahead);
        }
        shared.dynamic_forward_proxy.sweep(now + ahead);
        if let Some(captured) = &captured {
            captured.sweep(&shared, now);
        }
    }
}

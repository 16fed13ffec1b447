//! Starts a proxy, runs it and stops it.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    process::ExitStatus,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;
use xds::Workload;

use crate::{
    ads::{self, AwaitedHosts, Client, Snapshot, SnapshotBuilder},
    capture::{self, AppNetwork, Captured},
    envoy,
    health::HealthChecker,
    http::MirrorBudget,
    identity::{Identity, IdentityError},
    register::Registration,
    resolve::{Names, RequestedHosts, Resolver},
    servers::{Servers, keep_connected},
    settings::Config,
    state_dir::StateDir,
    telemetry::{Admin, AdminState, OwnWorkload, Reporter, SharedFlag, Telemetry},
    upstream::ClusterBuilder,
    worker::{Shared, Workers},
    workload_api::Programs,
};

/// How often idle upstream connections are closed, and those that the endpoint has closed.
const SWEEP: Duration = Duration::from_secs(1);
/// A proxy that nobody calls stops after this time, in which its last report leaves.
const LAST_REPORT: Duration = Duration::from_millis(100);

/// Why a proxy cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A directory, a file or a thread is not available.
    #[error("cannot {action}: {source}")]
    Io {
        /// What the proxy tried to do.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The port of the admin server cannot be opened.
    #[error("cannot listen on the admin address {address}: {}", net::listen_error(.source))]
    Admin {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The socket of the Workload API cannot be opened.
    #[error("cannot open the socket {} of the workload API: {source}", .path.display())]
    WorkloadApi {
        /// Its path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The proxy has no identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The server does not register the workload, and another attempt cannot succeed.
    #[error("the server refused to register the workload: {}", .0.message())]
    Registration(Box<Status>),
    /// The Envoy that runs in place of our data plane has ended.
    #[error("Envoy has ended: {0}")]
    EnvoyEnded(ExitStatus),
}

pub(crate) fn cannot(action: &'static str) -> impl FnOnce(io::Error) -> ProxyError {
    move |source| ProxyError::Io { action, source }
}

/// Runs a proxy until `stop` or until it is replaced, then drains connections for the time that [`Limits`](crate::Limits) allow.
///
/// # Errors
/// [`ProxyError`], only during start and at the first registration. Later failures are logged and counted, and the proxy
/// tries again.
pub async fn run(config: Config, stop: CancellationToken) -> Result<(), ProxyError> {
    if let Some(program) = config.envoy.clone() {
        return envoy::run(config, &program, stop).await;
    }
    let dir = StateDir::open(&config.state_dir, &config.handover).map_err(cannot("open the state directory"))?;
    let identity = Identity::load(&config, dir.clone())?;
    let credentials = identity.credentials();
    let own_id = config.spiffe_id(&credentials.trust_domain()).to_string();
    let telemetry = open_telemetry(&config, own_id.clone())?;
    let resolver = Resolver::new(config.dns_resolver).map_err(io::Error::other).map_err(cannot("set up DNS"))?;
    let clusters = ClusterBuilder::new(credentials.clone(), telemetry.clone(), config.limits.clone());
    let shared = Arc::new(Shared {
        snapshot: ArcSwap::from_pointee(Snapshot::default()),
        awaited_hosts: AwaitedHosts::default(),
        telemetry: telemetry.clone(),
        requested_hosts: RequestedHosts::new(resolver.clone(), clusters.clone(), config.limits.requested_hosts_max),
        credentials: credentials.clone(),
        connections: net::ConnectionTable::new("connections-max", config.limits.client_connections()),
        limits: config.limits.clone(),
        mirrors: MirrorBudget::new(&config.limits),
        own_id,
        captured: Captured::new(&config),
    });
    let workers = Arc::new(Workers::start(config.limits.worker_count()).map_err(cannot("start a worker thread"))?);
    let ready = Arc::new(SharedFlag::default());
    let names = Names::new(resolver.clone(), shared.telemetry.clone(), config.limits.dns_endpoints_max);
    let app = AppNetwork::new(config.capture.as_ref());
    let builder = SnapshotBuilder::new(clusters.with_app(app), names, config.limits.warming);
    let mut client =
        Client::new(config.clone(), builder, workers.clone(), shared.clone(), identity.trust(), ready.clone());

    // `leave` ends the registration, which brings traffic here. `end` ends what leaving and the last connections need.
    let (tasks, leave, end) = (TaskTracker::new(), stop.child_token(), CancellationToken::new());
    let _ended = end.clone().drop_guard();
    let (admin, admin_address) = bind_admin(&config)?.unzip();
    if let Some(admin) = admin {
        let state = AdminState { shared: shared.clone(), resources: client.resources.clone(), ready: ready.clone() };
        tasks.spawn(admin.run(state, end.clone()));
    }
    tasks.spawn(capture::serve_dns(shared.clone(), config.namespace.clone(), resolver, end.clone()));
    if credentials.svid().is_some() {
        client.restore(&dir);
    }
    let servers =
        Servers::load(&config.servers, &credentials, dir.clone()).map_err(cannot("read the known servers"))?;
    let tokens_issued = shared.telemetry.gauges.tokens_issued.clone();
    let programs = Programs::open(&config, &credentials, &servers, &dir, tokens_issued, (&tasks, &end))?;
    identity.ensure(&servers, &shared.telemetry.gauges, &leave).await?;

    let (links, connecting) = keep_connected(servers.clone(), end.clone());
    tasks.spawn(connecting);
    if let Some(programs) = programs {
        tasks.spawn(programs.follow(links.clone(), end.clone()));
    }
    let instance = dir.instance().map_err(cannot("write the state directory"))?;
    let mut registration = config.is_called().then(|| {
        let checker = HealthChecker::new(&config, shared.telemetry.problems.clone());
        let healthy = checker.healthy();
        let (telemetry, check_until) = (shared.telemetry.clone(), leave.clone());
        tasks.spawn(async move { check_until.run_until_cancelled(checker.run(&telemetry.refused_locally)).await });
        let (config, links, open) = (config.clone(), links.clone(), client.open_listeners());
        let problems = shared.telemetry.problems.clone();
        tasks.spawn(Registration { config, instance, links, open, healthy, problems }.run(leave.clone()))
    });
    tasks.spawn(
        Reporter { config: config.clone(), shared: shared.clone(), admin: admin_address, stopping: stop.clone() }
            .run(links.clone(), end.clone()),
    );
    let (from, telemetry, until) = (servers.clone(), shared.telemetry.clone(), end.clone());
    let mut renewal = tasks.spawn(async move { identity.renew(&from, &telemetry.gauges, until).await });
    tasks.spawn(ads::keep_on_disk(dir, client.resources.clone(), end.clone()));
    tasks.spawn(sweep(shared.clone(), end.clone()));
    let accept = CancellationToken::new();
    let serving = tasks.spawn(client.run(links, accept.clone()));

    let refused = tokio::select! {
        // After `stop`, the registration ends by itself. Its result is for `leave_mesh`.
        biased;
        () = stop.cancelled() => None,
        () = config.handover.replaced.cancelled() => None,
        refusal = refusal(&mut registration) => Some(ProxyError::Registration(Box::new(refusal))),
        error = lost_identity(&mut renewal) => Some(error.into()),
    };
    if config.handover.replaced.is_cancelled() {
        // The successor keeps the workload's entry.
        registration.inspect(JoinHandle::abort);
        end.cancel();
    } else {
        ready.set(false);
        announce_end(refused.as_ref(), registration, &servers, &config).await;
    }
    leave.cancel();
    accept.cancel();
    // The client owns the listeners. After its end, no connection is accepted.
    if serving.await.is_err() {
        tracing::error!("the configuration task panicked");
    }
    let cut = drain(workers, &config).await;
    end.cancel();
    tasks.close();
    tasks.wait().await;
    tracing::info!(cut, "stopped");
    refused.map_or(Ok(()), Err)
}

/// Leaves the mesh, and goes on serving until the callers know.
async fn announce_end(
    refused: Option<&ProxyError>,
    registration: Option<JoinHandle<Result<i64, Status>>>,
    servers: &Servers,
    config: &Config,
) {
    if let Some(error) = refused {
        tracing::error!(%error, "stopping");
        // Nobody accepts that the workload leaves. Its entry expires.
        registration.inspect(JoinHandle::abort);
    } else if let Some(registration) = registration {
        leave_mesh(registration, servers, config.limits.leave_timeout).await;
    }
    tracing::info!("draining");
    tokio::time::sleep(delay(config)).await;
}

/// How long the proxy still accepts connections.
fn delay(config: &Config) -> Duration {
    let delay = config.limits.drain_delay;
    if config.is_called() { delay } else { delay.min(LAST_REPORT) }
}

/// The admin server and its address.
fn bind_admin(config: &Config) -> Result<Option<(Admin, SocketAddr)>, ProxyError> {
    let Some(address) = config.admin else { return Ok(None) };
    let failed = |source| ProxyError::Admin { address, source };
    let admin = Admin::bind(address, &config.handover).map_err(failed)?;
    let bound = admin.address().map_err(failed)?;
    Ok(Some((admin, bound)))
}

/// Waits for the open connections, and for the end of the program that the caller runs. Returns how many were cut.
async fn drain(workers: Arc<Workers>, config: &Config) -> usize {
    let Some(workers) = Arc::into_inner(workers) else { return 0 };
    let cut = workers.finish(config.limits.drain).await;
    if let Some(program) = &config.program {
        program.should_end.cancel();
        program.ended.cancelled().await;
    }
    workers.stop().await;
    cut
}

/// Waits until the certificate was revoked, and no other can be had.
pub(crate) async fn lost_identity(renewal: &mut JoinHandle<Result<(), IdentityError>>) -> IdentityError {
    match renewal.await {
        Ok(Err(error)) => error,
        _ => std::future::pending().await,
    }
}

/// Waits until the server refuses the workload for good.
pub(crate) async fn refusal(registration: &mut Option<JoinHandle<Result<i64, Status>>>) -> Status {
    if let Some(running) = registration {
        if let Ok(Err(refusal)) = running.await {
            return refusal;
        }
        tracing::error!("the registration has ended early");
        *registration = None;
    }
    std::future::pending().await
}

/// Waits until no other proxy sends requests here any more. Without a server, the workload's entry expires.
pub(crate) async fn leave_mesh(mut registration: JoinHandle<Result<i64, Status>>, servers: &Servers, limit: Duration) {
    let left = async {
        match (&mut registration).await {
            Ok(Ok(revision)) if revision > 0 => servers.await_proxies(revision).await,
            Ok(_) => {}
            Err(_) => tracing::error!("the registration panicked"),
        }
    };
    if timeout(limit, left).await.is_err() {
        registration.abort();
        tracing::warn!("not all proxies confirmed that the workload left: some may still send requests");
    }
}

fn open_telemetry(config: &Config, principal: String) -> Result<Arc<Telemetry>, ProxyError> {
    let own = OwnWorkload { workload: own_workload(config), principal };
    Telemetry::new(own, &config.limits, config.access_log.as_ref()).map(Arc::new).map_err(cannot("open the access log"))
}

fn own_workload(config: &Config) -> Workload {
    let label = |name: &str| config.labels.get(name).cloned().unwrap_or_default();
    Workload {
        name: config.name.clone(),
        namespace: config.namespace.to_string(),
        app: label("app"),
        version: label("version"),
        cluster: String::new(),
    }
}

/// Closes upstream connections that have been idle for too long.
async fn sweep(shared: Arc<Shared>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(SWEEP)).await.is_some() {
        let now = Instant::now();
        for cluster in shared.snapshot.load().clusters.values() {
            cluster.sweep(now);
        }
        shared.requested_hosts.sweep(now);
    }
}

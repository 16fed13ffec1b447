//! Registers the workload, so that other proxies discover it.
//!
//! Owns: the stream that keeps the registration.
//! In:   the connection to the control plane, the open listeners, and the workload's health.
//! Out:  the workload's entry in the mesh.
//!
//! - The workload is registered while it is ready: its inbound listeners are open, it is healthy, and its group's probe
//!   passes.
//! - The registration belongs to the workload. It fails over to another control plane server without a gap.
//! - A workload that stops being ready is deregistered immediately. Its entry does not have to expire.
//! - The application of `meshstore run` stays registered as terminating while it stops, so that its peers can still
//!   call it.
//! - A gateway registers too, so that a Service can select it. If the control plane rejects that, the gateway serves
//!   traffic anyway.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use proto::mesh::{
    Deregister, KeepAlive, Probe, ProbesRequest, RegisterRequest, RegisterResponse, Workload,
    register_request::Request, workloads_client::WorkloadsClient,
};
use tasks::Backoff;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};

use crate::{
    problems::{PORTS_UNPROTECTED, ProblemSource, Problems},
    readiness::Readiness,
    servers::{ServerConnection, ServerConnections, Servers},
    settings::{Config, Role},
    workload_network::WorkloadNetwork,
};

/// Initial and maximum backoff after a rejected registration.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// A new workload waits this long for the name of one that has stopped. Then the name is in use, and the proxy exits.
const NAME_WAIT: Duration = Duration::from_secs(30);
/// How often a new workload tries to register while another one still holds its name.
const NAME_INTERVAL: Duration = Duration::from_millis(250);
/// A ready application counts as started after this time, also without a registration. Otherwise systemd's start
/// timeout would kill it while the control plane is down, or while its host is drained.
const START_WAIT: Duration = Duration::from_secs(20);
/// Keep-alive messages per registration TTL.
const KEEP_ALIVES: u32 = 3;

/// The registration of one workload.
pub(crate) struct Registration {
    pub(crate) config: Config,
    /// Distinguishes this workload from others with the same name.
    pub(crate) instance: String,
    pub(crate) servers: Servers,
    pub(crate) connections: ServerConnections,
    /// The addresses of the proxy's open listeners.
    pub(crate) open: watch::Receiver<BTreeSet<SocketAddr>>,
    pub(crate) healthy: watch::Receiver<bool>,
    /// See [`watch_probes`].
    pub(crate) probes: watch::Receiver<Option<Probe>>,
    pub(crate) problems: Problems,
    /// Gets the revision since when the workload is terminating.
    pub(crate) terminating: watch::Sender<Option<i64>>,
    /// Cancelled when the workload accepts no more connections, so that it is not terminating either.
    pub(crate) closed: CancellationToken,
}

/// What a stream has changed when it closes without an error.
enum StreamOutcome {
    /// The workload has no entry any more, since this revision of the store; 0 if unknown.
    Deregistered(i64),
    /// The registration fails over to another control plane server.
    FailedOver,
}

impl Registration {
    /// Keeps the workload registered while it is ready. After `stop`, returns when the workload is deregistered: the
    /// revision of the store since when it has no entry, or 0.
    ///
    /// # Errors
    /// The control plane's rejection, if the workload was never registered and its settings or its token have to
    /// change.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<i64, Status> {
        let (ready, is_ready) = watch::channel(false);
        let app = WorkloadNetwork::new(&self.config);
        let readiness = Readiness { app, problems: self.problems.clone(), ready };
        let role = self.config.role;
        let result = tokio::select! {
            never = Box::pin(readiness.run(self.probes.clone())) => match never {},
            never = self.report_started_while_disconnected() => match never {},
            result = self.register(&is_ready, stop.clone()) => result,
        };
        if let (Err(rejection), Role::Gateway) = (&result, role) {
            tracing::warn!(error = rejection.message(), "the gateway is not registered, so no Service can select it");
            stop.cancelled().await;
            return Ok(0);
        }
        result
    }

    async fn register(&self, ready: &watch::Receiver<bool>, stop: CancellationToken) -> Result<i64, Status> {
        let mut may_be_registered = false;
        let mut deregistered_at = 0;
        let mut backoff = BACKOFF;
        let mut was_registered = false;
        let mut start_deadline = None;
        let mut name_taken = None::<Instant>;
        loop {
            if !may_be_registered && stop.run_until_cancelled(self.until_ready(ready, true)).await.is_none() {
                return Ok(deregistered_at);
            }
            let deadline = *start_deadline.get_or_insert_with(|| Instant::now() + START_WAIT);
            let connection = self.connections.clone().next().await;
            if name_taken.is_none() && Instant::now() >= deadline {
                self.report_started();
            }
            let was_name_taken = name_taken.is_some();
            // A request without a response may have arrived.
            may_be_registered = true;
            match self.keep_alive(&connection, ready, &mut was_registered, &stop).await {
                Ok(StreamOutcome::Deregistered(revision)) => (may_be_registered, deregistered_at) = (false, revision),
                Ok(StreamOutcome::FailedOver) => backoff.reset(),
                Err(_) if connection.lost.is_cancelled() => {}
                Err(status)
                    if !was_registered && matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) =>
                {
                    return Err(status);
                }
                Err(status)
                    if !was_registered
                        && status.code() == Code::AlreadyExists
                        && name_taken.get_or_insert_with(Instant::now).elapsed() > NAME_WAIT =>
                {
                    return Err(status);
                }
                // The previous holder of the name is about to stop, and its callers have no instance until the next
                // attempt.
                Err(status) if !was_registered && status.code() == Code::AlreadyExists && was_name_taken => {
                    may_be_registered = false;
                    tracing::debug!("the workload's name is still in use");
                    stop.run_until_cancelled(sleep(NAME_INTERVAL)).await;
                }
                Err(status) => {
                    may_be_registered = status.code() == Code::Unavailable;
                    self.problems
                        .set(ProblemSource::Registration, Some(format!("not registered: {}", status.message())));
                    tracing::warn!(error = net::call_error(&status), "the workload is not registered, trying again");
                    let is_terminating = self.terminating.borrow().is_some();
                    let ended = if is_terminating { &self.closed } else { &stop };
                    ended.run_until_cancelled(backoff.sleep()).await;
                }
            }
        }
    }

    /// Without the control plane, the workload never receives its readiness probe. Its own health check decides then.
    async fn report_started_while_disconnected(&self) -> std::convert::Infallible {
        loop {
            // A brief reconnect must not count, so each connection restarts the wait.
            if let Ok(connection) = timeout(START_WAIT, self.connections.clone().next()).await {
                connection.lost.cancelled().await;
            } else if *self.healthy.borrow() {
                self.report_started();
            }
        }
    }

    /// Lets the application's calls pass once its callers have the registration of this revision.
    async fn open_start_gate(&self, revision: i64) -> std::convert::Infallible {
        if let Some(application) = &self.config.application {
            let acknowledged = async {
                if revision > 0 {
                    Box::pin(self.servers.await_proxies(revision)).await;
                }
            };
            application.start_gate.open_after(acknowledged).await;
        }
        std::future::pending().await
    }

    fn report_started(&self) {
        if let Some(application) = &self.config.application {
            application.registered.cancel();
        }
    }

    /// Waits until the workload is ready, or until it is not.
    async fn until_ready(&self, ready: &watch::Receiver<bool>, wanted: bool) {
        let mut open = self.open.clone();
        let mut healthy = self.healthy.clone();
        let mut ready = ready.clone();
        loop {
            let is_open = {
                let open = open.borrow_and_update();
                self.config.inbound.iter().all(|port| open.contains(&port.bind))
            };
            if (is_open && *healthy.borrow_and_update() && *ready.borrow_and_update()) == wanted {
                return;
            }
            let changed = tokio::select! {
                changed = open.changed() => changed,
                changed = healthy.changed() => changed,
                changed = ready.changed() => changed,
            };
            if changed.is_err() {
                // The proxy is stopping.
                return std::future::pending().await;
            }
        }
    }

    /// Whether a stopping workload stays registered as terminating. That needs a network namespace of its own, because
    /// only there can the proxy see when the workload closes its ports.
    fn may_be_terminating(&self) -> bool {
        let Config { application, capture, .. } = &self.config;
        capture.as_ref().is_some_and(|capture| capture.sockets.is_some())
            && application.as_ref().is_some_and(|application| !application.exited.is_cancelled())
            && !self.closed.is_cancelled()
    }

    /// Registers the workload on this connection and keeps it alive, until it stops being ready or has stopped.
    async fn keep_alive(
        &self,
        connection: &ServerConnection,
        ready: &watch::Receiver<bool>,
        was_registered: &mut bool,
        stop: &CancellationToken,
    ) -> Result<StreamOutcome, Status> {
        let entry = Workload {
            instance: self.instance.clone(),
            is_terminating: self.terminating.borrow().is_some(),
            ..workload(&self.config, connection.address)
        };
        let mut stream = RegisterStream::open(connection, entry.clone()).await?;
        let response = stream.next().await?;
        let ttl = Duration::from_secs(u64::try_from(response.ttl_seconds).unwrap_or(0).max(1));
        let interval = ttl / KEEP_ALIVES;
        *was_registered = true;
        self.report_registered(ttl);
        if entry.is_terminating {
            return self.keep_terminating(connection, stream, &response, interval).await;
        }
        let mut open_gate = pin!(self.open_start_gate(response.revision));
        loop {
            tokio::select! {
                never = &mut open_gate => match never {},
                response = stream.next() => drop(response?),
                () = sleep(interval) => stream.send(Request::KeepAlive(KeepAlive {})).await?,
                () = connection.lost.cancelled() => return Ok(StreamOutcome::FailedOver),
                () = self.until_ready(ready, false) => return stream.deregister().await,
                () = stop.cancelled() => break,
            }
        }
        if !self.may_be_terminating() {
            return stream.deregister().await;
        }
        let response = stream.call(Request::Workload(Workload { is_terminating: true, ..entry })).await?;
        self.keep_terminating(connection, stream, &response, interval).await
    }

    fn report_registered(&self, ttl: Duration) {
        self.report_started();
        // Unprotected ports are reported only after the registration. For a workload without an entry, the first
        // problem counts as the reason why it has none.
        let Config { application, capture, proxyless, .. } = &self.config;
        let is_unprotected = application.is_some() && capture.is_none() && proxyless.is_none();
        self.problems.set(ProblemSource::Registration, is_unprotected.then(|| PORTS_UNPROTECTED.to_owned()));
        tracing::info!(ttl_seconds = ttl.as_secs(), "workload registered");
    }

    /// Keeps a terminating workload registered until it closes its ports. `response` answers the request that has
    /// marked the workload as terminating.
    async fn keep_terminating(
        &self,
        connection: &ServerConnection,
        mut stream: RegisterStream,
        response: &RegisterResponse,
        interval: Duration,
    ) -> Result<StreamOutcome, Status> {
        if response.ttl_seconds == 0 {
            return Ok(StreamOutcome::Deregistered(response.revision));
        }
        // The entry was marked by a request whose response was lost, so the revision that callers must have is unknown.
        let is_revision_unknown = response.revision == 0 && self.terminating.borrow().is_none();
        if is_revision_unknown || !self.may_be_terminating() {
            return stream.deregister().await;
        }
        tracing::info!("workload is terminating");
        self.terminating.send_replace(Some(response.revision));
        loop {
            tokio::select! {
                response = stream.next() => drop(response?),
                () = sleep(interval) => stream.send(Request::KeepAlive(KeepAlive {})).await?,
                () = connection.lost.cancelled() => return Ok(StreamOutcome::FailedOver),
                () = self.closed.cancelled() => return stream.deregister().await,
            }
        }
    }
}

/// One call of `Register`. Each request gets one response.
struct RegisterStream {
    requests: mpsc::Sender<RegisterRequest>,
    responses: Streaming<RegisterResponse>,
    unanswered: usize,
}

impl RegisterStream {
    async fn open(connection: &ServerConnection, workload: Workload) -> Result<Self, Status> {
        let (requests, mut queue) = mpsc::channel(1);
        let first = RegisterRequest { request: Some(Request::Workload(workload)) };
        let outgoing = stream::iter([first]).chain(stream::poll_fn(move |cx| queue.poll_recv(cx)));
        let responses = WorkloadsClient::new(connection.channel.clone()).register(outgoing).await?.into_inner();
        Ok(Self { requests, responses, unanswered: 1 })
    }

    async fn send(&mut self, request: Request) -> Result<(), Status> {
        self.unanswered += 1;
        let sent = self.requests.send(RegisterRequest { request: Some(request) }).await;
        sent.map_err(|_| Status::unavailable("the stream is closed"))
    }

    async fn next(&mut self) -> Result<RegisterResponse, Status> {
        let response = self.responses.message().await?;
        self.unanswered = self.unanswered.saturating_sub(1);
        response.ok_or_else(|| Status::unavailable("the control plane closed the stream"))
    }

    /// The response to this request. Those to earlier ones may still be in flight.
    async fn call(&mut self, request: Request) -> Result<RegisterResponse, Status> {
        self.send(request).await?;
        loop {
            let response = self.next().await?;
            if self.unanswered == 0 {
                return Ok(response);
            }
        }
    }

    async fn deregister(mut self) -> Result<StreamOutcome, Status> {
        let response = self.call(Request::Deregister(Deregister {})).await?;
        tracing::info!("workload deregistered");
        Ok(StreamOutcome::Deregistered(response.revision))
    }
}

/// Publishes the workload's readiness probe, again after each change.
///
/// Returns only if the control plane rejects the proxy's labels or role, at its start or later. It then gets no more
/// configuration, so it must not serve.
pub(crate) async fn watch_probes(
    config: Config,
    mut connections: ServerConnections,
    publish: watch::Sender<Option<Probe>>,
) -> Status {
    let mut backoff = BACKOFF;
    loop {
        let connection = connections.next().await;
        let receive = async {
            let request = ProbesRequest { labels: labels(&config) };
            let mut responses = WorkloadsClient::new(connection.channel.clone()).probes(request).await?.into_inner();
            while let Some(response) = responses.message().await? {
                backoff.reset();
                publish.send_replace(response.probe);
            }
            Ok::<_, Status>(())
        };
        match connection.lost.run_until_cancelled(receive).await {
            Some(Err(status)) if status.code() == Code::PermissionDenied => return status,
            // Invalid labels are not reported here, because the registration fails with them too, and reports that.
            Some(Err(status)) if status.code() == Code::InvalidArgument => {
                publish.send_replace(None);
                connection.lost.cancelled().await;
            }
            _ => drop(connection.lost.run_until_cancelled(backoff.sleep()).await),
        }
    }
}

fn labels(config: &Config) -> HashMap<String, String> {
    // Whether a gateway's port expects TLS is up to its Gateway resource.
    let tls_mode =
        (config.role == Role::Gateway).then(|| ("security.istio.io/tlsMode".to_owned(), "disabled".to_owned()));
    let proxyless = config.proxyless.is_some().then(|| (xds::proxyless::PROXYLESS_LABEL.to_owned(), "true".to_owned()));
    config.labels.clone().into_iter().chain(app_ports(config)).chain(tls_mode).chain(proxyless).collect()
}

/// The labels by which clients know the application ports. A `PeerAuthentication` may name them.
fn app_ports(config: &Config) -> impl Iterator<Item = (String, String)> {
    let ports = config.inbound.iter();
    ports.map(|port| (format!("app-port.meshstore.io/{}", port.name), port.app_port.to_string()))
}

/// The workload's entry. `server`: the control plane address, which decides how others reach this host.
fn workload(config: &Config, server: SocketAddr) -> Workload {
    let address = config.advertise_address(server);
    for port in &config.inbound {
        if port.bind.ip().is_loopback() && !address.is_loopback() {
            let name = &port.name;
            let any = if address.is_ipv4() { "0.0.0.0" } else { "[::]" };
            tracing::warn!(
                "inbound port {name} listens on {}, where other hosts do not reach it: listen on {address} or {any}",
                port.bind
            );
        }
    }
    let ports: HashMap<String, u32> =
        config.inbound.iter().map(|port| (port.name.clone(), u32::from(port.bind.port()))).collect();
    Workload {
        name: config.name.clone(),
        has_stable_name: config.has_stable_name,
        namespace: config.namespace.to_string(),
        service_account: config.service_account.to_string(),
        labels: labels(config),
        address: IpAddr::to_string(&address),
        ports,
        ..Workload::default()
    }
}

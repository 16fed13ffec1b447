//! The status port of a proxy in a Kubernetes pod: its readiness, the application's probes, the `preStop` hook, and
//! metrics.
//!
//! The kubelet has no certificate, so the port is open to all clients.
//!
//! - Of probes it returns only results. At most, the hook makes plaintext HTTP clients reconnect.
//! - Concurrent requests share one run of a probe.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{
    Config, PodProbe, Role, Servers, WorkloadNetwork,
    node_agent::NodeAgent,
    pod_rules,
    probe::{self, ProbeFailure},
};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header::USER_AGENT, uri::Authority};
use hyper::body::Incoming;
use tasks::TaskGroup;
use telemetry::{SharedFlag, Telemetry};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Mutex, Notify},
    time::{sleep, timeout},
};
use types::pod::{LAST_ERROR_PATH, METRICS_PATH, PRE_STOP_DELAY, PRE_STOP_PATH, PROBE_PATH, READY_PATH, STATUS_PORT};

use super::{Reply, app_metrics::AppMetrics, metrics, serve, text};
use crate::{drain_times::DrainTimes, worker::ProxyShared};

/// The path that load balancers check in front of the gateways of Istio's charts.
const ISTIO_READY_PATH: &str = "/healthz/ready";
/// The minimum time for which a terminating gateway accepts connections, in which kube-proxy and load balancers remove
/// it.
const GATEWAY_WAIT_MIN: Duration = Duration::from_secs(2);
/// The maximum time for which a terminating gateway waits for other proxies to acknowledge its termination.
const GATEWAY_WAIT_MAX: Duration = Duration::from_secs(10);
/// For how long after the `preStop` hook plaintext HTTP connections are drained. Source: Kubernetes' default grace
/// period.
const DRAIN_PERIOD: Duration = Duration::from_secs(30);
/// How long the `postStart` hook waits for the proxy. The hook must end, because the kubelet cannot stop a pod while it
/// runs.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
const READY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between two calls to the control plane.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the result of a probe is reused. The kubelet's shortest period is a second.
const RESULT_TTL: Duration = Duration::from_millis(250);
/// The most requests of one HTTP probe that follows redirects. Source: the kubelet.
const PROBE_REQUESTS_MAX: usize = 10;

/// When a probe has last finished, and whether it has passed.
type LastResult = Mutex<Option<(Instant, bool)>>;

/// The server of the status port.
pub(crate) struct StatusPort {
    /// The pod's IP address.
    address: IpAddr,
    ready: Arc<SharedFlag>,
    needs_redirect_rules: bool,
    last_error: Arc<parking_lot::Mutex<Option<String>>>,
    app: WorkloadNetwork,
    probes: Vec<(PodProbe, LastResult)>,
    hook_called: Notify,
    /// The proxy's metrics. `None` if the process runs without the built-in data plane.
    telemetry: Option<Arc<Telemetry>>,
    app_metrics: Option<AppMetrics>,
}

impl StatusPort {
    /// Serves until `tasks` stop. Does nothing unless the proxy is in a pod. `shared` is its data plane, if it has one.
    pub(crate) fn start(
        config: &Config,
        ready: &Arc<SharedFlag>,
        shared: Option<&ProxyShared>,
        tasks: &TaskGroup,
    ) -> io::Result<()> {
        let Some(address) = config.address.filter(|_| config.is_in_pod()) else { return Ok(()) };
        let listener = config
            .hot_restart
            .open("status port", || net::listen((config.wildcard_address(), STATUS_PORT).into(), super::BACKLOG))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let telemetry = shared.map(|shared| shared.telemetry.clone());
        let port = Arc::new(Self { telemetry, ..Self::new(config, address, ready.clone()) });
        if let Some(ProxyShared { app_stopping: Some(stopping), drain_times, node_agent, .. }) = shared {
            let drain = port.clone().drain_after_hook(stopping.clone(), drain_times.clone(), node_agent.clone());
            tasks.spawn("pod-termination", drain);
        }
        if let Some(shared) = shared.filter(|_| port.needs_redirect_rules) {
            tasks.spawn("redirect-test", pod_rules::report_missing(shared.telemetry.problems.clone()));
        }
        let tcp_probes: Vec<_> =
            config.pod_probes.iter().filter(|probe| probe.is_tcp()).map(|probe| probe.port).collect();
        if config.node_agent.is_some() && !tcp_probes.is_empty() {
            tasks.spawn("port-states", pod_rules::announce_port_states(tcp_probes)?);
        }
        let reply =
            move |request: Request<Incoming>, client: SocketAddr| port.clone().reply(request.map(drop), client.ip());
        tasks.spawn_graceful("status-port", serve(listener, "status port", reply, tasks.stop_token().clone()));
        Ok(())
    }

    fn new(config: &Config, address: IpAddr, ready: Arc<SharedFlag>) -> Self {
        Self {
            address,
            ready,
            needs_redirect_rules: config.role == Role::Sidecar && config.proxyless.is_none(),
            last_error: config.last_error.clone(),
            app: WorkloadNetwork::new(config),
            probes: config.pod_probes.iter().map(|probe| (probe.clone(), Mutex::default())).collect(),
            hook_called: Notify::new(),
            telemetry: None,
            app_metrics: config.app_metrics.clone().map(AppMetrics::new),
        }
    }

    async fn reply(self: Arc<Self>, request: Request<()>, client: IpAddr) -> Reply {
        let path = request.uri().path();
        if let (METRICS_PATH, Some(telemetry)) = (path, &self.telemetry) {
            return match &self.app_metrics {
                Some(app_metrics) => app_metrics.merged(telemetry, &self.app).await,
                None => metrics(telemetry, request.headers()),
            };
        }
        let probe = self.probes.iter().find(|(probe, _)| path.strip_prefix(PROBE_PATH) == Some(probe.name.as_str()));
        let failure = match (path, probe) {
            (READY_PATH | ISTIO_READY_PATH, _) => self.unready().await,
            (LAST_ERROR_PATH, _) if client.to_canonical().is_loopback() => {
                return text(StatusCode::OK, "text/plain", self.last_error.lock().clone().unwrap_or_default());
            }
            (PRE_STOP_PATH, _) => {
                self.hook_called.notify_one();
                None
            }
            (_, Some((probe, last))) => {
                (!self.passes(probe, last, request.headers()).await).then_some("the probe has failed\n")
            }
            (_, None) => return text(StatusCode::NOT_FOUND, "text/plain", "not found\n"),
        };
        let status = if failure.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
        text(status, "text/plain", failure.unwrap_or("ok\n"))
    }

    /// Why the proxy is not ready.
    async fn unready(&self) -> Option<&'static str> {
        if self.needs_redirect_rules && pod_rules::test().await.is_err() {
            return Some("the pod's connections are not redirected: 'meshstore proxy redirect' has not run\n");
        }
        (!self.ready.get()).then_some("the proxy has no configuration yet, or is stopping\n")
    }

    async fn passes(&self, probe: &PodProbe, last: &LastResult, headers: &HeaderMap) -> bool {
        let mut last = last.lock().await;
        if let Some((_, has_passed)) = last.filter(|(at, _)| at.elapsed() < RESULT_TTL) {
            return has_passed;
        }
        let outcome = timeout(probe.timeout, self.run(probe, headers)).await;
        let outcome = outcome.unwrap_or(Err(ProbeFailure::Timeout(probe.timeout)));
        if let Err(failure) = &outcome
            && last.is_none_or(|(_, has_passed)| has_passed)
        {
            tracing::info!(probe = probe.name, "a probe fails: port {} {failure}", probe.port);
        }
        *last = Some((Instant::now(), outcome.is_ok()));
        outcome.is_ok()
    }

    /// Follows redirects, as the kubelet does.
    async fn run(&self, probe: &PodProbe, headers: &HeaderMap) -> Result<(), ProbeFailure> {
        let mut probe = probe.clone();
        for _ in 0..PROBE_REQUESTS_MAX {
            let location = self.run_once(&probe, headers).await?;
            match location.and_then(|location| probe.redirected(&location, self.address)) {
                Some(next) => probe = next,
                None => return Ok(()),
            }
        }
        Err(ProbeFailure::RedirectLoop)
    }

    async fn run_once(&self, probe: &PodProbe, headers: &HeaderMap) -> Result<Option<HeaderValue>, ProbeFailure> {
        let (tcp, authority) = match &probe.host {
            Some(host) => {
                let url_host = host.parse().map_or_else(|_| host.clone(), types::host_of_ip);
                (TcpStream::connect((host.as_str(), probe.port)).await?, format!("{url_host}:{}", probe.port))
            }
            None => (
                self.app.connect((Ipv4Addr::LOCALHOST, probe.port).into(), None).await?,
                SocketAddr::new(self.address, probe.port).to_string(),
            ),
        };
        let authority = authority.parse::<Authority>().map_err(http::Error::from)?;
        // Applications recognize probes by the kubelet's `User-Agent`, and omit them from their logs.
        let user_agent = headers.get(USER_AGENT).filter(|value| is_kubelet(value.as_bytes()));
        let defaults: HeaderMap = user_agent.map(|value| (USER_AGENT, value.clone())).into_iter().collect();
        probe::run_on_workload(&probe.method(authority, defaults), tcp, probe.is_https).await
    }

    /// Moves the callers without a proxy to other pods, by draining their HTTP connections. It does so repeatedly,
    /// because a caller may reconnect to this pod until kube-proxy has removed it.
    async fn drain_after_hook(
        self: Arc<Self>,
        app_stopping: Arc<Notify>,
        drain_times: Arc<DrainTimes>,
        node_agent: Option<Arc<NodeAgent>>,
    ) {
        loop {
            self.hook_called.notified().await;
            let called = Instant::now();
            // The node agent also calls the hook when the pod leaves the mesh. Its application then keeps running.
            let is_leaving = node_agent.as_deref().is_some_and(NodeAgent::is_in_transition);
            drain_times.set_serving_time((!is_leaving).then_some(PRE_STOP_DELAY));
            while called.elapsed() < DRAIN_PERIOD {
                app_stopping.notify_waiters();
                sleep(PRE_STOP_DELAY / 10).await;
            }
            // Any client can call the hook, so the pod may not be terminating at all.
            drain_times.set_serving_time(None);
        }
    }
}

/// Waits until no caller sends new requests to the terminating pod of a gateway.
pub(crate) async fn await_gateway_removal(servers: &Servers) {
    let confirmed = async {
        while !servers.await_termination().await {
            sleep(CALL_INTERVAL).await;
        }
    };
    let (_confirmed, ()) = tokio::join!(timeout(GATEWAY_WAIT_MAX, confirmed), sleep(GATEWAY_WAIT_MIN));
}

/// Waits until the proxy of this pod is ready. The kubelet would run a startup probe only once a second, and again
/// after its own restart.
///
/// # Errors
/// Why it is not ready after a minute.
pub async fn wait_until_ready() -> Result<(), String> {
    let fetch = |path| async move {
        let tcp = TcpStream::connect((Ipv4Addr::LOCALHOST, STATUS_PORT)).await?;
        probe::fetch_from_workload(&Uri::from_static(path), HeaderMap::new(), tcp, 4 << 10).await
    };
    let mut reason = String::new();
    let ready = async {
        loop {
            reason = match fetch(READY_PATH).await {
                Ok(response) if response.status() == StatusCode::OK => return,
                Ok(response) => String::from_utf8_lossy(response.body().trim_ascii()).into_owned(),
                Err(failure) => format!("its status port {failure}"),
            };
            sleep(READY_INTERVAL).await;
        }
    };
    if timeout(READY_TIMEOUT, ready).await.is_ok() {
        return Ok(());
    }
    if let Ok(Ok(response)) = timeout(CALL_INTERVAL, fetch(LAST_ERROR_PATH)).await
        && !response.body().is_empty()
    {
        reason = String::from_utf8_lossy(response.body()).into_owned();
    }
    Err(format!("the proxy is not ready after {READY_TIMEOUT:?}: {reason}"))
}

/// Whether a `User-Agent` is `kube-probe/1.34`, of any version. No other text of a client reaches the application.
fn is_kubelet(user_agent: &[u8]) -> bool {
    let version = user_agent.strip_prefix(b"kube-probe/");
    version.is_some_and(|version| version.iter().all(|byte| byte.is_ascii_digit() || b".+".contains(byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_given_probes_run_and_a_sidecar_needs_its_redirect_rules() {
        let app = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let probe = |name: &str, port: u16| -> PodProbe {
            format!(r#"{name}={{"tcpSocket":{{"port":{port}}},"timeoutSeconds":60}}"#).parse().expect("valid")
        };
        let pod_probes = vec![probe("a/liveness", app.local_addr().expect("bound").port()), probe("b/liveness", 1)];
        let ready = Arc::<SharedFlag>::default();
        ready.set(true);
        let config = Config { pod_probes, ..Config::default() };
        let port = Arc::new(StatusPort::new(&config, Ipv4Addr::LOCALHOST.into(), ready));
        for (path, expected) in
            [("/probes/a/liveness", 200), ("/probes/b/liveness", 503), ("/probes/c/liveness", 404), (READY_PATH, 503)]
        {
            let response =
                port.clone().reply(Request::get(path).body(()).expect("valid"), Ipv4Addr::LOCALHOST.into()).await;
            assert_eq!(response.status().as_u16(), expected, "{path}");
        }
    }
}

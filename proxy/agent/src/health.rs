//! Checks whether the workload is healthy, so that other proxies send it requests only then.
//!
//! - The workload counts as healthy after its first successful check, and again after the next one that succeeds.
//! - A refused connection is enough to be unhealthy. Other failures must repeat, since a busy workload may be slow.
//! - A workload with an inbound port that is bound to loopback, and not published, does not become healthy.
//! - If a request finds the workload's port closed, the next check is made immediately.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use http::{
    HeaderMap,
    uri::{Authority, PathAndQuery, Scheme},
};
use tasks::next_tick;
use tokio::{
    net::TcpStream,
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use xds::{CheckMethod, HttpCheck};

use crate::{
    probe,
    problems::{ProblemSource, Problems},
    settings::{Config, HealthCheck, Limits},
    workload_network::{LoopbackOnly, WorkloadNetwork},
};

/// The shortest period of the checks. A refused request causes no check earlier than this after the last one.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// An application that `meshstore run` starts is checked at the shortest interval for this time, until it is healthy.
const STARTUP_PERIOD: Duration = Duration::from_secs(30);

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("port {port} refuses connections")]
    Refused { port: u16 },
    #[error("port {port} refuses connections; if the application opens it only at times, give --health tcp:{open}")]
    PartlyOpen { port: u16, open: u16 },
    #[error(transparent)]
    LoopbackOnly(LoopbackOnly),
    #[error("port {port}: {source}")]
    Io { port: u16, source: io::Error },
    #[error("port {port} {source}")]
    Probe { port: u16, source: probe::ProbeFailure },
    #[error("no response within {0:?}")]
    Timeout(Duration),
}

impl Failure {
    fn of_connect(port: u16, error: io::Error) -> Self {
        match error.downcast() {
            Ok(cause) => Self::LoopbackOnly(cause),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Self::Refused { port },
            Err(source) => Self::Io { port, source },
        }
    }

    fn is_loopback_only(&self) -> bool {
        matches!(self, Self::LoopbackOnly(_))
    }
}

/// The health check of one workload.
pub(crate) struct HealthChecker {
    check: HealthCheck,
    app_ports: Vec<u16>,
    limits: Limits,
    healthy: watch::Sender<bool>,
    problems: Problems,
    app: WorkloadNetwork,
    /// The token [`Application::listening`](crate::Application::listening), if `meshstore run` starts the workload.
    listening: Option<CancellationToken>,
}

impl HealthChecker {
    pub(crate) fn new(config: &Config, problems: Problems) -> Self {
        let healthy = watch::Sender::new(config.health == HealthCheck::None);
        let app = WorkloadNetwork::new(config);
        Self {
            check: config.health.clone(),
            app_ports: config.static_ports().collect(),
            limits: config.limits.clone(),
            healthy,
            problems,
            app,
            listening: config.application.as_ref().map(|application| application.listening.clone()),
        }
    }

    /// Whether the workload is healthy.
    pub(crate) fn healthy(&self) -> watch::Receiver<bool> {
        self.healthy.subscribe()
    }

    /// Checks forever. `refused` signals that a request found a port closed.
    pub(crate) async fn run(self, refused: &Notify) {
        if self.check == HealthCheck::None {
            self.listening.inspect(CancellationToken::cancel);
            return std::future::pending().await;
        }
        let mut failures = 0;
        // Whether the reported failure is a port on loopback.
        let mut reported = None;
        let mut startup_deadline = self.listening.is_some().then(|| Instant::now() + STARTUP_PERIOD);
        loop {
            let outcome = timeout(self.limits.health_timeout, self.attempt()).await;
            let outcome = outcome.unwrap_or(Err(Failure::Timeout(self.limits.health_timeout)));
            self.report_listening(outcome.is_ok());
            match outcome {
                Ok(()) => {
                    (failures, reported, startup_deadline) = (0, None, None);
                    if !self.healthy.send_replace(true) {
                        tracing::info!("the application is healthy");
                        self.problems.set(ProblemSource::Application, None);
                    }
                }
                Err(reason)
                    if !reason.is_loopback_only() && startup_deadline.is_some_and(|end| Instant::now() < end) =>
                {
                    sleep(INTERVAL_MIN).await;
                    continue;
                }
                Err(reason) => {
                    failures += 1;
                    let is_unhealthy = matches!(
                        reason,
                        Failure::Refused { .. } | Failure::PartlyOpen { .. } | Failure::LoopbackOnly(_)
                    ) || failures >= self.limits.health_failure_threshold;
                    if is_unhealthy && reported.replace(reason.is_loopback_only()) != Some(reason.is_loopback_only()) {
                        self.healthy.send_replace(false);
                        tracing::warn!(%reason, "the application fails its health check: it gets no requests until it passes");
                        self.problems.set(
                            ProblemSource::Application,
                            Some(format!("the application fails its health check: {reason}")),
                        );
                    }
                }
            }
            let earliest = Instant::now() + INTERVAL_MIN;
            tokio::select! {
                () = refused.notified() => sleep_until(earliest).await,
                () = next_tick(self.limits.health_interval.max(INTERVAL_MIN)) => {}
            }
        }
    }

    /// Cancels [`Self::listening`] once the application is healthy or has opened a port.
    fn report_listening(&self, is_healthy: bool) {
        let Some(listening) = self.listening.as_ref().filter(|listening| !listening.is_cancelled()) else { return };
        if is_healthy || !self.app.are_all_ports_closed() {
            listening.cancel();
        }
    }

    async fn attempt(&self) -> Result<(), Failure> {
        self.run_check().await?;
        let was_healthy = *self.healthy.borrow();
        if was_healthy || matches!(self.check, HealthCheck::Tcp { port: None } | HealthCheck::Listening) {
            Ok(())
        } else {
            self.check_published().await
        }
    }

    async fn run_check(&self) -> Result<(), Failure> {
        match &self.check {
            HealthCheck::None => Ok(()),
            HealthCheck::Tcp { port: Some(port) } => connect(&self.app, *port).await.map(drop),
            HealthCheck::Tcp { port: None } => self.connect_to_all().await,
            HealthCheck::Listening => match self.app.listeners() {
                Some(sockets) => self.app_ports.iter().try_for_each(|port| self.check_listening(*port, &sockets)),
                None => self.connect_to_all().await,
            },
            HealthCheck::Http { port, path } => {
                let path = path.parse().unwrap_or_else(|_| PathAndQuery::from_static("/"));
                self.probe(*port, |host| CheckMethod::Http(HttpCheck::readiness(host, path, HeaderMap::new()))).await
            }
            HealthCheck::Grpc { port, service } => {
                self.probe(*port, |authority| CheckMethod::Grpc { authority, service: service.clone() }).await
            }
        }
    }

    async fn connect_to_all(&self) -> Result<(), Failure> {
        for port in &self.app_ports {
            self.connect_as_caller(*port).await?;
        }
        Ok(())
    }

    /// Fails as a caller's connection would, if the workload has these listening sockets.
    fn check_listening(&self, port: u16, sockets: &[SocketAddr]) -> Result<(), Failure> {
        let addresses = || sockets.iter().filter(|socket| socket.port() == port).map(SocketAddr::ip);
        if addresses().any(|ip| !ip.is_loopback()) {
            Ok(())
        } else if !addresses().any(|ip| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST) {
            let is_open = |other: &&u16| sockets.iter().any(|socket| socket.port() == **other && socket.port() != port);
            let open = self.app_ports.iter().find(is_open);
            Err(open.map_or(Failure::Refused { port }, |&open| Failure::PartlyOpen { port, open }))
        } else if self.app.blocks_loopback_port(port) {
            Err(Failure::LoopbackOnly(LoopbackOnly(port)))
        } else {
            Ok(())
        }
    }

    /// Fails if callers would not reach a port that a probe reaches.
    async fn check_published(&self) -> Result<(), Failure> {
        for port in self.app_ports.iter().filter(|port| self.app.blocks_loopback_port(**port)) {
            self.connect_as_caller(*port).await.err().filter(Failure::is_loopback_only).map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    async fn connect_as_caller(&self, port: u16) -> Result<(), Failure> {
        let connected = self.app.connect((Ipv4Addr::LOCALHOST, port).into(), None).await;
        connected.map(drop).map_err(|error| Failure::of_connect(port, error))
    }

    async fn probe(&self, port: Option<u16>, method: impl FnOnce(Authority) -> CheckMethod) -> Result<(), Failure> {
        let Some(port) = port.or(self.app_ports.first().copied()) else { return Ok(()) };
        let method = method(authority((Ipv4Addr::LOCALHOST, port).into()));
        let stream = connect(&self.app, port).await?;
        probe::run(&method, stream, Scheme::HTTP).await.map(drop).map_err(|source| Failure::Probe { port, source })
    }
}

async fn connect(app: &WorkloadNetwork, port: u16) -> Result<TcpStream, Failure> {
    app.connect_probe((Ipv4Addr::LOCALHOST, port).into()).await.map_err(|error| Failure::of_connect(port, error))
}

/// The host by which a check names the workload.
pub(crate) fn authority(address: SocketAddr) -> Authority {
    address.to_string().parse().unwrap_or_else(|_| Authority::from_static("localhost"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::settings::InboundPort;

    /// An application that responds to each request with the status in `status`.
    async fn application(listener: TcpListener, status: watch::Receiver<u16>) {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 1024];
            let read = stream.read(&mut head).await.unwrap_or(0);
            if read > 0 {
                let response = format!("HTTP/1.1 {} x\r\ncontent-length: 0\r\n\r\n", *status.borrow());
                stream.write_all(response.as_bytes()).await.expect("written");
            }
        }
    }

    #[tokio::test]
    async fn an_application_that_fails_from_the_start_is_a_problem() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let health =
            HealthCheck::Http { port: Some(listener.local_addr().expect("bound").port()), path: "/".to_owned() };
        let limits = Limits { health_interval: INTERVAL_MIN, health_failure_threshold: 2, ..Limits::default() };
        let problems = Problems::default();
        let checker = HealthChecker::new(&Config { health, limits, ..Config::default() }, problems.clone());
        let status = watch::Sender::new(503);
        let app = tokio::spawn(application(listener, status.subscribe()));
        let checking = tokio::spawn(async move { checker.run(&Notify::new()).await });
        let reported = async {
            while !problems.all().iter().any(|problem| problem.contains("responds with status 503")) {
                sleep(INTERVAL_MIN).await;
            }
        };
        timeout(Duration::from_secs(20), reported).await.expect("reported");
        checking.abort();
        app.abort();
    }

    #[test]
    fn a_port_that_stays_closed_beside_an_open_one_gets_a_hint() {
        let port = |app_port| InboundPort {
            name: String::new(),
            protocol: String::new(),
            bind: (Ipv4Addr::LOCALHOST, 0).into(),
            app_port,
        };
        let mut config =
            Config { inbound: [2888, 3888, 9000].map(port).into(), dynamic_ports: vec![9000], ..Config::default() };
        let checker = HealthChecker::new(&config, Problems::default());
        let failure = checker.check_listening(2888, &[(Ipv4Addr::UNSPECIFIED, 3888).into()]).expect_err("closed");
        assert!(failure.to_string().ends_with("give --health tcp:3888"), "{failure}");
        for (check, checked) in [("tcp", &[2888, 3888][..]), ("tcp:3888", &[3888]), ("http:/", &[2888]), ("none", &[])]
        {
            config.health = check.parse().expect("a check");
            assert_eq!(config.checked_ports(), checked, "{check}");
        }
    }

    #[tokio::test]
    async fn the_health_follows_the_application() {
        for check in ["tcp", "http:/healthz"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("bound");
            let inbound = InboundPort {
                name: "http".to_owned(),
                protocol: "http".to_owned(),
                bind: address,
                app_port: address.port(),
            };
            let limits = Limits { health_interval: INTERVAL_MIN, health_failure_threshold: 1, ..Limits::default() };
            let health = check.parse().expect("a check");
            let checker = HealthChecker::new(
                &Config { inbound: vec![inbound], health, limits, ..Config::default() },
                Problems::default(),
            );
            let mut healthy = checker.healthy();
            let refused = Arc::new(Notify::new());
            let checking = tokio::spawn(async move { checker.run(&refused).await });
            let status = watch::Sender::new(200);
            let app = tokio::spawn(application(listener, status.subscribe()));
            let mut wait_for_health = async |wanted: bool| {
                let waited = timeout(Duration::from_secs(20), healthy.wait_for(|healthy| *healthy == wanted)).await;
                waited.expect("in time").expect("running");
            };
            wait_for_health(true).await;
            if check != "tcp" {
                status.send_replace(503);
                wait_for_health(false).await;
                status.send_replace(302);
                wait_for_health(true).await;
            }
            app.abort();
            wait_for_health(false).await;
            let listener = TcpListener::bind(address).await.expect("free again");
            let app = tokio::spawn(application(listener, status.subscribe()));
            wait_for_health(true).await;
            app.abort();
            checking.abort();
        }
    }
}

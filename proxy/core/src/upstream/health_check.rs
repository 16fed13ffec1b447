//! The active health checks of one endpoint.
//!
//! - The first check runs immediately and sets the status by itself. Later changes need the threshold of consecutive
//!   results.
//! - A check opens its own connection, with the TLS that requests use. Circuit breakers and metrics do not count it.
//! - An endpoint that answers no check for [`SILENCE_MAX`] loses all its connections, whatever they carry.
//! - An endpoint that leaves its cluster is checked until its last stream ends. A hung workload often leaves first.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use agent::{
    probe,
    probe::{ProbeFailure, ResultStreak},
};
use http::uri::Scheme;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified},
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use xds::{CheckMethod, HealthCheckConfig, Transport};

use super::{ConnectFailure, Endpoint, connector::HttpVersion};

/// How long an endpoint may answer no check, and still keep its connections. It is gRPC's default keepalive timeout,
/// which a client cannot rely on behind a proxy that acknowledges its pings.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Checks an endpoint of a cluster. The cluster drops it when the endpoint leaves.
#[derive(Debug)]
pub(super) struct EndpointHealthChecker {
    checks: Arc<Checks>,
    _in_cluster: DropGuard,
}

/// What a checker shares with its task.
#[derive(Debug)]
struct Checks {
    settings: Arc<HealthCheckConfig>,
    endpoint: Arc<Endpoint>,
    changes: Arc<HealthChanges>,
    gone_silent: Arc<Notify>,
    status: Mutex<HealthStatus>,
}

/// Signals that the health of an endpoint has changed. All versions of a cluster share it, as they share endpoints.
#[derive(Debug, Default)]
pub(super) struct HealthChanges {
    count: AtomicU64,
    changed: Notify,
    /// The health check settings of the cluster's latest version. The checker of an endpoint that has left may still
    /// run with earlier settings.
    pub(super) settings: Mutex<Option<Arc<HealthCheckConfig>>>,
}

impl HealthChanges {
    pub(super) fn notify(&self) {
        self.count.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// The number of changes so far.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Completes at the first change after this call.
    pub(super) fn next(&self) -> Notified<'_> {
        self.changed.notified()
    }
}

/// The health status from the checks so far.
#[derive(Clone, Debug)]
pub(super) enum HealthStatus {
    /// The first check is in flight.
    Pending,
    /// `recovered`: when it stopped being unhealthy, if it ever was.
    Healthy {
        recovered: Option<Instant>,
    },
    Unhealthy(Arc<ProbeFailure>),
}

impl EndpointHealthChecker {
    pub(super) fn start(
        settings: Arc<HealthCheckConfig>,
        endpoint: Arc<Endpoint>,
        changes: Arc<HealthChanges>,
    ) -> Self {
        let (removed, stop) = (CancellationToken::new(), CancellationToken::new());
        let tasks = endpoint.telemetry.supervisor.group(stop.clone());
        let checks = Arc::new(Checks {
            gone_silent: endpoint.gone_silent.get_or_init(Arc::default).clone(),
            settings,
            endpoint,
            changes,
            status: Mutex::new(HealthStatus::Pending),
        });
        let checker = Self { checks: checks.clone(), _in_cluster: removed.clone().drop_guard() };
        tasks.spawn_restarting("endpoint-health-check", move || {
            let (checks, removed, stop) = (checks.clone(), removed.clone(), stop.clone());
            async move {
                tokio::select! {
                    () = checks.run() => {}
                    () = checks.needless(&removed) => stop.cancel(),
                }
            }
        });
        checker
    }

    pub(super) fn settings(&self) -> &Arc<HealthCheckConfig> {
        &self.checks.settings
    }

    pub(super) fn status(&self) -> HealthStatus {
        self.checks.status.lock().clone()
    }
}

impl Checks {
    /// Whether the endpoint has streams that these checks may have to end. A check that was changed or deleted ends
    /// none.
    fn guards_streams(&self) -> bool {
        self.changes.settings.lock().as_ref() == Some(&self.settings)
            && self.endpoint.active.load(Ordering::Relaxed) > 0
    }

    /// Waits until the endpoint has left its cluster, and its last stream has ended.
    async fn needless(&self, removed: &CancellationToken) {
        removed.cancelled().await;
        while self.guards_streams() {
            sleep(self.settings.interval).await;
        }
    }

    async fn run(&self) {
        let Self { settings, endpoint, .. } = self;
        let service = &endpoint.service.host;
        let mut is_healthy = None;
        let mut streak = ResultStreak::default();
        let mut silence = Silence::default();
        loop {
            let began = tokio::time::Instant::now();
            // Boxed, so that the task is small while it sleeps.
            let outcome = timeout(settings.timeout, Box::pin(check(&settings.method, endpoint))).await;
            let outcome = outcome.unwrap_or(Err(ProbeFailure::Timeout(settings.timeout)));
            if silence.record(settings, &outcome, began.elapsed()) && self.guards_streams() {
                tracing::warn!(service, endpoint = %endpoint.address, "closing the connections of a silent endpoint");
                self.gone_silent.notify_waiters();
            }
            let passes = outcome.is_ok();
            if is_healthy.is_none_or(|is_healthy| streak.reaches(threshold(settings, &outcome), passes != is_healthy)) {
                if is_healthy.is_some() || !passes {
                    let error = outcome.as_ref().err().map(ToString::to_string);
                    tracing::info!(service, endpoint = %endpoint.address, healthy = passes, error, "endpoint's health changed");
                }
                let mut status = self.status.lock();
                *status = match outcome {
                    Ok(()) => HealthStatus::Healthy { recovered: is_healthy.map(|_| Instant::now()) },
                    Err(failure) => HealthStatus::Unhealthy(Arc::new(failure)),
                };
                // The change is signalled under the status lock, so that a request which sees the new status also gets
                // a new picker.
                self.changes.notify();
                is_healthy = Some(passes);
            }
            sleep(settings.interval + settings.jitter.mul_f64(rand::random())).await;
        }
    }
}

/// The time since the first of consecutive unanswered checks began.
#[derive(Default)]
struct Silence(Option<Duration>);

impl Silence {
    /// Records a check. Returns true if the silence reaches [`SILENCE_MAX`], and then counts anew.
    fn record(&mut self, settings: &HealthCheckConfig, outcome: &Result<(), ProbeFailure>, took: Duration) -> bool {
        let is_unanswered = match outcome {
            Err(ProbeFailure::Timeout(_)) => true,
            // A refusal comes from a live host, and other errors may be this proxy's own.
            Err(ProbeFailure::Io(error)) => {
                matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
            }
            _ => false,
        };
        // A late timer shows that this proxy is starved, so the check says nothing about the endpoint.
        let is_on_time = took <= settings.timeout + settings.timeout / 10;
        let before = self.0.map_or(Duration::ZERO, |silence| silence + settings.interval);
        self.0 = (is_unanswered && is_on_time).then_some(before + took);
        self.0.take_if(|silence| *silence >= SILENCE_MAX).is_some()
    }
}

/// The threshold of consecutive results. An endpoint that reports itself as not serving is unhealthy immediately.
fn threshold(settings: &HealthCheckConfig, outcome: &Result<(), ProbeFailure>) -> u32 {
    match outcome {
        Ok(()) => settings.healthy_threshold,
        Err(ProbeFailure::NotServing) => 1,
        Err(ProbeFailure::Status(status)) if !settings.is_retriable(*status) => 1,
        Err(_) => settings.unhealthy_threshold,
    }
}

async fn check(method: &CheckMethod, endpoint: &Endpoint) -> Result<(), ProbeFailure> {
    let version = if method.is_http2() { HttpVersion::H2 } else { HttpVersion::H1 };
    let connected = endpoint
        .connect((!matches!(method, CheckMethod::Tcp { .. })).then_some(version), None)
        .await
        .map_err(|failure| match failure {
            ConnectFailure::Io(error) => error,
            ConnectFailure::Timeout => io::Error::new(ErrorKind::TimedOut, failure),
            _ => io::Error::other(failure),
        })?;
    let scheme = if let Transport::Origination(_) = endpoint.connector.settings.transport {
        Scheme::HTTPS
    } else {
        Scheme::HTTP
    };
    probe::run(method, connected.io, scheme).await.map(drop)
}

#[cfg(test)]
mod tests;

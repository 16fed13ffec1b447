//! The active health checks of one endpoint.
//!
//! - The first check runs immediately and sets the status by itself. Later changes need the threshold of consecutive
//!   results.
//! - A check opens its own connection, with the TLS that requests use. Circuit breakers and metrics do not count it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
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
use tokio_util::sync::DropGuard;
use xds::{CheckMethod, HealthCheckConfig, Transport};

use super::{Endpoint, connector::HttpVersion};

/// Checks an endpoint until it is dropped.
#[derive(Debug)]
pub(super) struct EndpointHealthChecker {
    pub(super) settings: Arc<HealthCheckConfig>,
    status: Arc<Mutex<HealthStatus>>,
    _task: DropGuard,
}

/// Signals that the health of an endpoint has changed. All versions of a cluster share it, as they share endpoints.
#[derive(Debug, Default)]
pub(super) struct HealthChanges {
    count: AtomicU64,
    changed: Notify,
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
        let status = Arc::new(Mutex::new(HealthStatus::Pending));
        let supervisor = endpoint.telemetry.supervisor.clone();
        let task = supervisor.spawn_guarded("endpoint-health-check", {
            let settings = settings.clone();
            let status = status.clone();
            move || check_loop(settings.clone(), endpoint.clone(), status.clone(), changes.clone())
        });
        Self { settings, status, _task: task }
    }

    pub(super) fn status(&self) -> HealthStatus {
        self.status.lock().clone()
    }
}

async fn check_loop(
    settings: Arc<HealthCheckConfig>,
    endpoint: Arc<Endpoint>,
    status: Arc<Mutex<HealthStatus>>,
    changes: Arc<HealthChanges>,
) {
    let mut is_healthy = None;
    let mut streak = ResultStreak::default();
    loop {
        // Boxed, so that the task is small while it sleeps.
        let outcome = timeout(settings.timeout, Box::pin(check(&settings.method, &endpoint))).await;
        let outcome = outcome.unwrap_or(Err(ProbeFailure::Timeout(settings.timeout)));
        let passes = outcome.is_ok();
        if is_healthy.is_none_or(|is_healthy| streak.reaches(threshold(&settings, &outcome), passes != is_healthy)) {
            if is_healthy.is_some() || !passes {
                let service = &endpoint.service.host;
                let error = outcome.as_ref().err().map(ToString::to_string);
                tracing::info!(service, endpoint = %endpoint.address, healthy = passes, error, "endpoint's health changed");
            }
            let mut status = status.lock();
            *status = match outcome {
                Ok(()) => HealthStatus::Healthy { recovered: is_healthy.map(|_| Instant::now()) },
                Err(failure) => HealthStatus::Unhealthy(Arc::new(failure)),
            };
            // Under the lock, so that a request which sees the status also gets a new picker.
            changes.notify();
            is_healthy = Some(passes);
        }
        sleep(settings.interval + settings.jitter.mul_f64(rand::random())).await;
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
        .map_err(io::Error::other)?;
    let scheme = if let Transport::Origination(_) = endpoint.connector.settings.transport {
        Scheme::HTTPS
    } else {
        Scheme::HTTP
    };
    probe::run(method, connected.io, scheme).await.map(drop)
}

//! Runs the readiness probe of the workload's `WorkloadGroup`.
//!
//! In:   the probe from the control plane, again after each change.
//! Out:  whether the workload is ready. It is registered only then.
//!
//! - A workload is not ready before the control plane has reported whether it has a probe. Without one it is ready.
//! - A new probe, or a lost control plane connection, changes nothing by itself: only results do.

use std::{convert::Infallible, io, net::SocketAddr, time::Duration};

use proto::mesh::{Probe, probe::Request};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use xds::{CheckMethod, HttpCheck};

use crate::{
    health::authority,
    probe::{self, ProbeFailure, ResultStreak},
    problems::{ProblemSource, Problems},
    workload_network::WorkloadNetwork,
};

/// The readiness of one workload.
pub(crate) struct Readiness {
    pub(crate) app: WorkloadNetwork,
    pub(crate) problems: Problems,
    pub(crate) ready: watch::Sender<bool>,
}

impl Readiness {
    /// Runs the newest of `probes`, forever. The channel's initial value is ignored, because it is not from the control
    /// plane.
    pub(crate) async fn run(self, mut probes: watch::Receiver<Option<Probe>>) -> Infallible {
        let start = Instant::now();
        let mut changed = probes.changed().await;
        while changed.is_ok() {
            let probe = probes.borrow_and_update().clone();
            changed = tokio::select! {
                changed = probes.changed() => changed,
                never = self.probe_loop(probe, start) => match never {},
            };
        }
        // The proxy is stopping.
        std::future::pending().await
    }

    /// Runs one probe repeatedly. The initial delay counts from `start`.
    async fn probe_loop(&self, probe: Option<Probe>, start: Instant) -> Infallible {
        let Some(probe) = probe else {
            self.ready.send_replace(true);
            self.problems.set(ProblemSource::Readiness, None);
            std::future::pending::<Infallible>().await
        };
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        let limit = seconds(probe.timeout_seconds);
        let mut streak = ResultStreak::default();
        let mut next = start + seconds(probe.initial_delay_seconds);
        loop {
            sleep_until(next).await;
            next = Instant::now() + seconds(probe.period_seconds.max(1));
            let outcome = timeout(limit, self.attempt(&probe)).await.unwrap_or(Err(ProbeFailure::Timeout(limit)));
            let problem =
                outcome.err().map(|failure| format!("the readiness probe fails: {} {failure}", probe.address));
            let passes = problem.is_none();
            let threshold = if passes { probe.success_threshold } else { probe.failure_threshold };
            if streak.reaches(threshold, passes != *self.ready.borrow()) {
                tracing::info!(ready = passes, problem, "the workload's readiness has changed");
                self.ready.send_replace(passes);
            }
            self.problems.set(ProblemSource::Readiness, problem.filter(|_| !*self.ready.borrow()));
        }
    }

    async fn attempt(&self, probe: &Probe) -> Result<(), ProbeFailure> {
        let address: SocketAddr = probe.address.parse().map_err(io::Error::other)?;
        let method = method(probe, address)?;
        let tcp = self.app.connect_probe(address).await?;
        probe::run_on_workload(&method, tcp, matches!(&probe.request, Some(Request::Http(http)) if http.tls))
            .await
            .map(drop)
    }
}

fn method(probe: &Probe, address: SocketAddr) -> Result<CheckMethod, http::Error> {
    let authority = authority(address);
    Ok(match &probe.request {
        None => CheckMethod::CONNECT,
        Some(Request::GrpcService(service)) => CheckMethod::Grpc { authority, service: service.clone() },
        Some(Request::Http(http)) => {
            CheckMethod::Http(HttpCheck::readiness(authority, http.path.parse()?, (&http.headers).try_into()?))
        }
    })
}

//! Finds out whether this member's watches of the API server are stale.
//!
//! - A watch that loses its packets looks like that of an idle cluster. So each member probes the API server.
//! - Only the probe decides which member syncs. A kind that cannot be watched, for example because of its conversion
//!   webhook, fails at every member alike, so it is only reported.

use std::{
    convert::Infallible,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use client::{Client, Tenure};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, api::ListParams};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{LOCK, watched::describe};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Failures that continue for this long make the watches stale. It is longer than the backoff of a watch.
const STALE_AFTER: Duration = Duration::from_secs(15);

/// What one member knows about its path to the API server.
#[derive(Debug, Default)]
pub struct ApiHealth {
    /// Whether the last probe has succeeded. False before the first.
    is_reachable: watch::Sender<bool>,
    probe_failures: Mutex<Option<Failures>>,
    watch_failures: Mutex<Option<Failures>>,
    is_isolated: AtomicBool,
}

/// Failures that follow each other closely.
#[derive(Debug)]
struct Failures {
    first: Instant,
    last: Instant,
    /// What the last one means, as a sentence about the member.
    message: String,
}

impl Failures {
    /// Adds a failure to those that are still going on.
    fn record(earlier: &mut Option<Self>, message: String) {
        let now = Instant::now();
        let first = earlier.take().filter(Self::is_ongoing).map_or(now, |earlier| earlier.first);
        *earlier = Some(Self { first, last: now, message });
    }

    fn is_ongoing(&self) -> bool {
        self.last.elapsed() < STALE_AFTER
    }

    /// The message, if they have continued for long enough to make the watches stale.
    fn lasting(failures: &Mutex<Option<Self>>) -> Option<String> {
        let is_lasting = |failures: &&Self| failures.is_ongoing() && failures.last - failures.first >= STALE_AFTER;
        failures.lock().as_ref().filter(is_lasting).map(|failures| failures.message.clone())
    }
}

impl ApiHealth {
    /// Whether this member has lost the API server while another member syncs. It is then not ready, so that the API
    /// server and new proxies call the others. During an outage of the API server itself, all members stay ready.
    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
    }

    /// Why the watches are stale. `None` if they are not.
    fn problem(&self) -> Option<String> {
        Failures::lasting(&self.probe_failures).or_else(|| Failures::lasting(&self.watch_failures))
    }

    /// Records that a list or a watch has failed. `resource`: its plural name.
    pub(crate) fn watch_failed(&self, resource: &str, error: &str) {
        Failures::record(&mut self.watch_failures.lock(), format!("It cannot watch {resource}: {error}"));
    }

    fn probed(&self, outcome: Result<(), String>) {
        self.is_reachable.send_replace(outcome.is_ok());
        let mut failures = self.probe_failures.lock();
        match outcome {
            Ok(()) => *failures = None,
            Err(error) => {
                Failures::record(&mut failures, format!("It cannot reach the Kubernetes API server: {error}"));
            }
        }
    }

    pub(crate) fn is_reachable(&self) -> bool {
        *self.is_reachable.borrow()
    }

    /// Waits until a probe has succeeded.
    pub(crate) async fn reachable(&self) {
        // The channel cannot close, because `self` has its sender.
        let _open = self.is_reachable.subscribe().wait_for(|is_reachable| *is_reachable).await.is_ok();
    }

    /// Reports the outcome of each probe to `tenure`.
    pub(crate) async fn report_to(&self, tenure: &Tenure) -> Infallible {
        let mut probes = self.is_reachable.subscribe();
        loop {
            tenure.report(*probes.borrow_and_update());
            let _open = probes.changed().await;
        }
    }
}

/// Probes the API server until it is dropped. `problem` gets the reason while the watches are stale.
pub(crate) async fn probe(api: &kube::Client, store: &Client, health: &ApiHealth, problem: &Mutex<String>) {
    let namespaces = Api::<Namespace>::all(api.clone());
    let one = ListParams::default().limit(1);
    loop {
        health.probed(match timeout(PROBE_TIMEOUT, namespaces.list_metadata(&one)).await {
            Ok(listed) => listed.map(drop).map_err(|error| describe(&error)),
            Err(_) => Err(format!("no response within {PROBE_TIMEOUT:?}")),
        });
        *problem.lock() = health.problem().unwrap_or_default();
        // A member without the API server gives the lock up to any other candidate, and does not campaign again. So
        // while several are queued, the one in front reaches the API server.
        let has_lost_api = Failures::lasting(&health.probe_failures).is_some();
        let is_isolated = has_lost_api && store.lock_candidates(LOCK).await.is_ok_and(|count| count > 1);
        health.is_isolated.store(is_isolated, Ordering::Relaxed);
        sleep(PROBE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_failures_that_continue_make_the_watches_stale() {
        let health = ApiHealth::default();
        let fail_watches = async |count, pause_seconds| {
            for _ in 0..count {
                sleep(Duration::from_secs(pause_seconds)).await;
                health.watch_failed("pods", "forbidden");
            }
            health.problem()
        };
        assert_eq!(fail_watches(5, 20).await, None, "each of these watches has recovered");
        assert_eq!(fail_watches(2, 10).await.unwrap(), "It cannot watch pods: forbidden");
        sleep(STALE_AFTER).await;
        assert_eq!(health.problem(), None);

        for _ in 0..4 {
            assert_eq!(health.problem(), None);
            sleep(Duration::from_secs(7)).await;
            health.probed(Err("no response".to_owned()));
        }
        assert_eq!(health.problem().unwrap(), "It cannot reach the Kubernetes API server: no response");
        health.probed(Ok(()));
        assert_eq!((health.problem(), health.is_reachable()), (None, true));
    }
}

//! Finds out whether this member's watches of the API server are stale.
//!
//! - A watch that loses its packets looks like that of an idle cluster. So each member probes the API server.
//! - Only the probe decides which member syncs. A kind that cannot be watched, for example because of its conversion
//!   webhook, fails at every member alike, so it is only reported.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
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
use tokio_util::task::TaskTracker;

use crate::{LOCK, api_call::describe};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Failures that continue for this long make the watches stale. It is longer than the backoff of a watch.
pub(crate) const STALE_AFTER: Duration = Duration::from_secs(15);

/// What one member knows about its path to the API server.
#[derive(Debug, Default)]
pub struct ApiHealth {
    /// Whether the last probe has succeeded. False before the first.
    is_reachable: watch::Sender<bool>,
    /// Why watches are stale. Each [`Failures`] owns its entry, so an entry ends with the request that has failed.
    reasons: Mutex<Vec<Weak<str>>>,
    /// Holds a token while this member has the lock and syncs from Kubernetes.
    tenures: TaskTracker,
    /// Whether this member has lost the API server while another member syncs.
    is_isolated: AtomicBool,
    /// Whether the webhooks have listed their caches, or have waited too long for them.
    has_started: AtomicBool,
}

/// The consecutive failures of one request that is repeated, such as the watch of a kind.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    since: Option<Instant>,
    /// The entry of [`ApiHealth`], once the failures have continued for [`STALE_AFTER`].
    reason: Option<Arc<str>>,
}

impl Failures {
    /// Adds a failure, which began at `since`. `reason`: a sentence about the member.
    pub(crate) fn record(&mut self, health: &ApiHealth, since: Instant, reason: &str) {
        if self.since.get_or_insert(since).elapsed() >= STALE_AFTER {
            let entry = Arc::downgrade(self.reason.insert(reason.into()));
            let mut reasons = health.reasons.lock();
            reasons.retain(|reason| reason.strong_count() > 0);
            reasons.push(entry);
        }
    }

    /// Records that the request has succeeded.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn are_ongoing(&self) -> bool {
        self.since.is_some()
    }
}

impl ApiHealth {
    /// Why this member is not ready, so that the API server and new proxies call the others. During an outage of the
    /// API server itself, all members stay ready.
    pub fn unready_reason(&self) -> Option<&'static str> {
        if !self.has_started.load(Ordering::Relaxed) {
            return Some("the admission webhooks are starting");
        }
        self.is_isolated.load(Ordering::Relaxed).then_some("only other members reach the Kubernetes API server")
    }

    /// Keeps this member unready until the `caches` of its webhooks are filled, because an admission would wait for
    /// them. After [`STALE_AFTER`] the member is ready in any case, because proxies need it without the webhooks.
    pub(crate) async fn start_with(&self, caches: impl Future<Output = ()>) {
        let mut caches = pin!(caches);
        let is_late = timeout(STALE_AFTER, &mut caches).await.is_err();
        self.has_started.store(true, Ordering::Relaxed);
        if is_late {
            caches.await;
        }
    }

    /// Why a watch is stale. `None` if none is.
    pub(crate) fn problem(&self) -> Option<String> {
        self.reasons.lock().iter().filter_map(Weak::upgrade).min().as_deref().map(str::to_owned)
    }

    pub(crate) fn is_reachable(&self) -> bool {
        *self.is_reachable.borrow()
    }

    /// Waits until a probe has succeeded.
    pub(crate) async fn reachable(&self) {
        // The channel cannot close, because `self` has its sender.
        let _open = self.is_reachable.subscribe().wait_for(|is_reachable| *is_reachable).await.is_ok();
    }

    /// Reports the outcome of each probe to `tenure`. It runs for as long as this member syncs.
    pub(crate) async fn report_to(&self, tenure: &Tenure) -> Infallible {
        let _syncing = self.tenures.token();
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
    let mut failures = Failures::default();
    loop {
        let error = match timeout(PROBE_TIMEOUT, namespaces.list_metadata(&one)).await {
            Ok(listed) => listed.err().map(|error| describe(&error)),
            Err(_) => Some(format!("no response within {PROBE_TIMEOUT:?}")),
        };
        health.is_reachable.send_replace(error.is_none());
        match error {
            Some(error) => {
                failures.record(health, Instant::now(), &format!("It cannot reach the Kubernetes API server: {error}"));
            }
            None => failures.end(),
        }
        // Without the API server all watches fail, so the reason of the probe explains theirs.
        *problem.lock() =
            failures.reason.as_deref().map(str::to_owned).or_else(|| health.problem()).unwrap_or_default();
        // A member without the API server gives the lock up to any other candidate, and does not campaign again. So
        // unless this member still has the lock, a candidate is a member that reaches the API server.
        let has_given_up = failures.reason.is_some() && health.tenures.is_empty();
        let is_isolated = has_given_up && store.lock_candidates(LOCK).await.is_ok_and(|count| count > 0);
        health.is_isolated.store(is_isolated, Ordering::Relaxed);
        sleep(PROBE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_is_ready_once_its_webhooks_serve_or_are_late() {
        for (listing_time, ready_after) in [(3, 3), (60, 15)] {
            let health = ApiHealth::default();
            let listing_time = Duration::from_secs(listing_time);
            let started = Instant::now();
            let ready = async {
                while health.unready_reason().is_some() {
                    sleep(Duration::from_millis(100)).await;
                }
                started.elapsed().as_secs()
            };
            let ((), ready) = tokio::join!(health.start_with(sleep(listing_time)), ready);
            assert_eq!(ready, ready_after);
            assert!(started.elapsed() >= listing_time, "the webhooks never serve with empty caches");
        }
    }
}

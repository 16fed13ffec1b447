//! The loops that evaluate the problems, and send their alerts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Comparison, Get, Op, Tenure};
use compiler::TelemetrySettings;
use futures_util::{StreamExt, stream::FuturesUnordered};
use resources::kinds::telemetry_backend::{AlertProtocol, BackendTarget};
use tokio::time::sleep;
use tracing::warn;

use super::{
    notification::Notification,
    silences::is_silenced,
    tracker::{Alerts, Tracker},
};
use crate::{
    Observer,
    problems::{Problem, Problems, kinds},
    report::unix_time,
    wait_for_settings,
};

/// The leader election lock of the evaluator.
const LOCK: &str = "/mesh/alerts-member";
/// The TTL of the evaluator's lock. After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// The key prefix of the stored alerts. The ID of an alert follows.
const PREFIX: &str = "/mesh/alerts/";
/// The interval of evaluations, and of retries.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which each member evaluates the problems, even if nobody asks for them.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// How often Alertmanager gets the firing alerts again, which it loses at a restart. Source: Prometheus'
/// `--rules.alert.resend-delay`.
const RESEND_INTERVAL: Duration = Duration::from_mins(1);
/// The requests to one webhook after one evaluation.
const REQUESTS_MAX: usize = 20;
/// Maximum number of operations in one transaction.
const TXN_OPS_MAX: usize = 100;

/// Evaluates the alerts while there is a receiver and this member is their leader. Runs until dropped.
pub(crate) async fn run(observe: Arc<Observer>) {
    let needed = || wait_for_settings(observe.settings.clone(), |settings| !receivers(settings).is_empty());
    let work = |tenure| notify_as_leader(&observe, tenure);
    observe.clients.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

/// Runs until there is no receiver, or the store does not respond.
async fn notify_as_leader(observe: &Observer, tenure: Tenure) -> Result<(), ClientError> {
    let mut notifier = Notifier::new(observe, Some(tenure.fence.clone()), stored_alerts(observe, false).await?);
    while !receivers(&observe.settings.borrow()).is_empty() {
        if let Some(found) = evaluate(observe).await {
            notifier.update(&found, |problem| problem.kind != kinds::NO_QUORUM).await?;
        }
        let sees_mesh = observe.recent_proxies().await.is_ok_and(|all| crate::majority_responds(&all.members));
        let names = receivers(&observe.settings.borrow()).into_keys();
        tenure.report(sees_mesh && !observe.backends.are_all_failing(names));
        sleep(INTERVAL).await;
    }
    notifier.tracker.alerts.clear();
    notifier.save().await
}

/// Runs on each member, so that each one knows when a problem began. It sends the alert about a lost quorum. Runs until
/// dropped.
pub(crate) async fn monitor(observe: Arc<Observer>) {
    let mut notifier = None;
    loop {
        sleep(MONITOR_INTERVAL).await;
        let Some(found) = evaluate(&observe).await else { continue };
        if found.of_kind(kinds::NO_QUORUM).any(|problem| problem.is_due(found.now)) && is_first_survivor(&observe).await
        {
            notifier.get_or_insert_with(|| Notifier::new(&observe, None, Alerts::new()));
        } else if let Some(notifier) = &mut notifier {
            // The quorum is back, so an alert that no receiver has got is dropped. A member that was also cut off from
            // the receivers must not report that as a new outage.
            notifier.tracker.alerts.retain(|_, alert| !alert.is_firing() || !alert.notified.is_empty());
        }
        if let Some(notifier) = &mut notifier
            && let Err(error) = notifier.update(&found, |problem| problem.kind == kinds::NO_QUORUM).await
        {
            warn!(%error, "cannot send the alert about the quorum, will try again");
        }
        notifier.take_if(|notifier| notifier.tracker.alerts.is_empty());
    }
}

async fn evaluate(observe: &Observer) -> Option<Arc<Problems>> {
    let found = observe.problems().await;
    found.inspect_err(|error| warn!(error = error.message(), "cannot evaluate the problems, will try again")).ok()
}

/// Whether no member with an earlier name responds. That replaces the election, which needs a quorum.
async fn is_first_survivor(observe: &Observer) -> bool {
    let all = observe.recent_proxies().await.unwrap_or_default();
    all.members.iter().all(|member| member.version.is_empty() || member.name >= observe.local_server.server.name)
}

/// The alerts in the store. A serializable read needs no quorum.
pub(super) async fn stored_alerts(observe: &Observer, serializable: bool) -> Result<Alerts, ClientError> {
    let found = Box::pin(observe.clients.store.get(Get { serializable, ..Get::prefix(PREFIX) })).await?;
    let stored = found.kvs.iter().filter_map(|kv| {
        let id = std::str::from_utf8(&kv.key).ok()?.strip_prefix(PREFIX)?;
        Some((id.to_owned(), serde_json::from_slice(&kv.value).ok()?))
    });
    Ok(stored.collect())
}

pub(super) fn receivers(settings: &TelemetrySettings) -> BTreeMap<String, AlertProtocol> {
    let receivers = settings.backends.iter().filter_map(|(name, backend)| match backend.target {
        BackendTarget::Alerts { protocol, .. } => Some((name.clone(), protocol)),
        _ => None,
    });
    receivers.collect()
}

struct Notifier<'a> {
    observe: &'a Observer,
    /// Fences all writes. Without it, the alerts are not stored.
    fence: Option<Comparison>,
    tracker: Tracker,
    /// What the store has.
    stored: Alerts,
    /// When each receiver has last accepted a notification.
    delivered: BTreeMap<String, Instant>,
}

impl Drop for Notifier<'_> {
    fn drop(&mut self) {
        self.observe.backends.reset_receivers();
    }
}

impl<'a> Notifier<'a> {
    fn new(observe: &'a Observer, fence: Option<Comparison>, stored: Alerts) -> Self {
        Self { observe, fence, tracker: Tracker::new(stored.clone()), stored, delivered: BTreeMap::new() }
    }

    /// Fires, resolves and sends the alerts of the problems that `is_own` selects.
    async fn update(&mut self, found: &Problems, is_own: impl Fn(&Problem) -> bool) -> Result<(), ClientError> {
        let receivers = receivers(&self.observe.settings.borrow());
        let silences = self.observe.silences().await?;
        self.tracker.update(found, |problem| is_own(problem) && !is_silenced(&silences, &problem.labels));
        self.tracker.prune(&receivers.keys().collect());
        self.delivered.retain(|name, _| receivers.contains_key(name));
        self.save().await?;
        self.notify(&receivers).await
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), ClientError> {
        let Some(fence) = &self.fence else { return Ok(()) };
        Box::pin(self.observe.clients.store.write_fenced(fence, ops)).await.map(drop)
    }

    /// Notifies all receivers concurrently. One that fails is retried after the next evaluation.
    async fn notify(&mut self, receivers: &BTreeMap<String, AlertProtocol>) -> Result<(), ClientError> {
        let observe = self.observe;
        let mut requests = FuturesUnordered::new();
        let mut ready: Vec<(&String, AlertProtocol, usize)> =
            receivers.iter().map(|(name, protocol)| (name, *protocol, 1)).collect();
        loop {
            for (name, protocol, count) in std::mem::take(&mut ready) {
                let is_due = self.delivered.get(name).is_none_or(|at| at.elapsed() >= RESEND_INTERVAL);
                let next = Notification::next(&self.tracker.alerts, name, protocol, is_due, unix_time().as_secs());
                let Some(Notification { ids, body }) = next else { continue };
                // An empty transaction checks that this member still holds the lock, without writing. A deposed
                // evaluator would repeat what its successor sends.
                self.write(Vec::new()).await?;
                requests.push(async move {
                    observe.backends.notify(name, body.to_string().into()).await.then_some((name, protocol, count, ids))
                });
            }
            let Some(outcome) = requests.next().await else { return Ok(()) };
            let Some((name, protocol, count, ids)) = outcome else { continue };
            for id in &ids {
                if let Some(alert) = self.tracker.alerts.get_mut(id) {
                    alert.notified.insert(name.clone());
                }
            }
            self.delivered.insert(name.clone(), Instant::now());
            self.save().await?;
            // Only a webhook gets further requests in the same round. Slack allows one message a second.
            if protocol == AlertProtocol::Webhook && count < REQUESTS_MAX {
                ready.push((name, protocol, count + 1));
            }
        }
    }

    /// Writes the alerts that have changed.
    async fn save(&mut self) -> Result<(), ClientError> {
        let alerts = &self.tracker.alerts;
        let ids: BTreeSet<_> = alerts.keys().chain(self.stored.keys()).collect();
        let mut ops = Vec::new();
        for id in ids.into_iter().filter(|id| alerts.get(*id) != self.stored.get(*id)) {
            let key = format!("{PREFIX}{id}");
            ops.push(match alerts.get(id) {
                Some(alert) => {
                    Op::put(key, serde_json::to_vec(alert).expect("numbers and strings are written as JSON"))
                }
                None => Op::delete(key),
            });
        }
        for ops in ops.chunks(TXN_OPS_MAX) {
            self.write(ops.to_vec()).await?;
        }
        self.stored.clone_from(alerts);
        Ok(())
    }
}

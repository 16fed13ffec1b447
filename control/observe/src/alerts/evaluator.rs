//! The alert evaluator, which runs on one member.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Comparison, Get, Op};
use config::TelemetrySettings;
use futures_util::{StreamExt, TryFutureExt, stream::FuturesUnordered};
use resources::kinds::telemetry_backend::{AlertProtocol, BackendTarget};
use tokio::time::sleep;

use super::{
    conditions::DroppedItems,
    notification::Notification,
    tracker::{Alerts, Tracker},
};
use crate::{ObserveState, report::unix_time};

/// The leader election lock of the evaluator.
const LOCK: &str = "/mesh/alerts-member";
/// After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// Followed by the ID of an alert.
const PREFIX: &str = "/mesh/alerts/";
/// The interval of evaluations, and of retries.
const INTERVAL: Duration = Duration::from_secs(5);
/// How often Alertmanager gets the firing alerts again, which it loses at a restart. Source: Prometheus' `--rules.alert.resend-delay`.
const RESEND_INTERVAL: Duration = Duration::from_mins(1);
/// The requests to one webhook after one evaluation.
const REQUESTS_MAX: usize = 20;
/// Maximum number of operations in one transaction.
const TXN_OPS_MAX: usize = 100;

/// Evaluates the alerts while there is a receiver and this member is their leader. Runs until dropped.
pub(crate) async fn run(observe: Arc<ObserveState>) {
    let needed = || async {
        let is_stopping = observe.settings.clone().wait_for(|settings| !receivers(settings).is_empty()).await.is_err();
        if is_stopping {
            pending::<()>().await;
        }
    };
    let work = |fence| AlertEvaluator::load(&observe, fence).and_then(AlertEvaluator::run);
    observe.clients.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

fn receivers(settings: &TelemetrySettings) -> BTreeMap<String, AlertProtocol> {
    let receivers = settings.backends.iter().filter_map(|(name, backend)| match backend.target {
        BackendTarget::Alerts { protocol, .. } => Some((name.clone(), protocol)),
        _ => None,
    });
    receivers.collect()
}

struct AlertEvaluator<'a> {
    observe: &'a ObserveState,
    /// Fences all writes.
    fence: Comparison,
    tracker: Tracker,
    /// What the store has.
    stored: Alerts,
    /// When each receiver has last accepted a notification.
    delivered: BTreeMap<String, Instant>,
}

impl Drop for AlertEvaluator<'_> {
    fn drop(&mut self) {
        self.observe.backends.reset_receivers();
    }
}

impl<'a> AlertEvaluator<'a> {
    async fn load(observe: &'a ObserveState, fence: Comparison) -> Result<Self, ClientError> {
        let found = observe.clients.store.get(Get::prefix(PREFIX)).await?;
        let stored = found.kvs.iter().filter_map(|kv| {
            let id = std::str::from_utf8(&kv.key).ok()?.strip_prefix(PREFIX)?;
            Some((id.to_owned(), serde_json::from_slice(&kv.value).ok()?))
        });
        let stored: Alerts = stored.collect();
        Ok(Self { observe, fence, tracker: Tracker::new(stored.clone()), stored, delivered: BTreeMap::new() })
    }

    /// Runs until there is no receiver, or the store does not respond.
    async fn run(mut self) -> Result<(), ClientError> {
        let mut dropped = DroppedItems::new();
        loop {
            let receivers = receivers(&self.observe.settings.borrow());
            if receivers.is_empty() {
                self.tracker.alerts.clear();
                return self.save().await;
            }
            let mut found = Box::pin(self.observe.conditions()).await;
            found.add_dropped(&dropped);
            dropped = std::mem::take(&mut found.dropped);
            self.tracker.update(found, unix_time().as_secs());
            self.tracker.prune(&receivers.keys().collect());
            self.delivered.retain(|name, _| receivers.contains_key(name));
            self.save().await?;
            self.notify(&receivers).await?;
            sleep(INTERVAL).await;
        }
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
                // A deposed evaluator would repeat what its successor sends. A transaction without operations only reads.
                observe.clients.store.write_fenced(&self.fence, Vec::new()).await?;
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
            // Slack allows one message a second.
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
            self.observe.clients.store.write_fenced(&self.fence, ops.to_vec()).await?;
        }
        self.stored.clone_from(alerts);
        Ok(())
    }
}

//! The SLO evaluator, which runs on one member.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Tenure};
use compiler::TelemetrySettings;
use proto::mesh::ObjectiveState;
use resources::kinds::objective::SloSettings;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{
    StoreClients, burn,
    record::{self, SloRecord, sli_identity},
    sli,
    sums::{MINUTES, RequestSums},
};
use crate::{
    Observer,
    history::HOUR,
    report::unix_time,
    states::{SloState, parse_state},
    wait_for_settings,
};

/// The leader election lock of the SLO evaluator.
const LOCK: &str = "/mesh/objectives-member";
/// The TTL of the evaluator's lock. After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// The evaluation interval.
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval between writes of counts to the store.
const SAVE_INTERVAL: Duration = Duration::from_mins(3);
/// Proxies report a minute's requests until this many seconds after its end.
const REPORT_DELAY: u64 = 10;
/// Minutes that are counted again each time.
const RECOUNTED_MINUTES: u64 = 3;
/// The most hours that are backfilled after an outage. Only the start of an outage has traffic that is not stored.
const OUTAGE_HOURS_MAX: u64 = 48;

/// Namespace and name.
type Id = (String, String);

/// Evaluates the SLOs while there are any and this member is their leader. Runs until dropped.
pub(crate) async fn run(observe: Arc<Observer>) {
    let needed = || wait_for_settings(observe.settings.clone(), |settings| !settings.stored_objectives.is_empty());
    let work =
        |tenure| SloEvaluator { observe: &observe, clients: &observe.clients, tenure, slos: BTreeMap::new() }.run();
    observe.clients.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

struct SloEvaluator<'a> {
    observe: &'a Observer,
    clients: &'a StoreClients,
    tenure: Tenure,
    slos: BTreeMap<Id, TrackedSlo>,
}

impl Drop for SloEvaluator<'_> {
    /// A deposed or failed evaluator must not continue showing its last states.
    fn drop(&mut self) {
        *self.observe.objectives.lock() = None;
    }
}

/// An SLO with its counts.
struct TrackedSlo {
    record: SloRecord,
    sums: RequestSums,
    saved: Instant,
    /// The first minute to count.
    from: u64,
    /// The members that responded to the last query.
    responders: usize,
}

impl SloEvaluator<'_> {
    /// Evaluates the SLOs until there are none, or the store does not respond.
    async fn run(mut self) -> Result<(), ClientError> {
        let mut settings = self.observe.settings.clone();
        let mut known = None;
        loop {
            let wanted = Arc::clone(&settings.borrow_and_update());
            let ids = wanted.stored_objectives.clone();
            if known.as_ref() != Some(&ids) {
                record::delete_others(&self.clients.store, &self.tenure.fence, &ids).await?;
                known = Some(ids);
            }
            if wanted.stored_objectives.is_empty() {
                return Ok(());
            }
            self.compute(&wanted).await?;
            if let Ok(Err(_)) = timeout(INTERVAL, settings.changed()).await {
                // The member is stopping. Returning would campaign again.
                return pending().await;
            }
        }
    }

    async fn compute(&mut self, settings: &TelemetrySettings) -> Result<(), ClientError> {
        self.slos.retain(|id, slo| {
            settings.objectives.get(id).is_some_and(|settings| slo.record.counted == sli_identity(settings))
        });
        let mut states = Vec::new();
        for (id, settings) in &settings.objectives {
            states.push(self.evaluate_one(id, settings).await?);
        }
        *self.observe.objectives.lock() = Some(states);
        Ok(())
    }

    async fn evaluate_one(&mut self, id: &Id, settings: &SloSettings) -> Result<ObjectiveState, ClientError> {
        let now = unix_time().as_secs();
        let mut slo = if let Some(slo) = self.slos.remove(id) {
            slo
        } else {
            let (record, sums) = record::read(&self.clients.store, &self.tenure.fence, id, settings).await?;
            TrackedSlo { record, sums, saved: Instant::now(), from: 0, responders: usize::MAX }
        };
        self.count(&mut slo, settings, now).await;
        let state = burn::state(id, settings, &slo.sums, now / 60);
        let changed = record_state(id, &state, &mut slo.record);
        if changed || slo.saved.elapsed() >= SAVE_INTERVAL {
            record::write(&self.clients.store, &self.tenure.fence, id, &slo.record, &mut slo.sums).await?;
            slo.saved = Instant::now();
        }
        self.slos.insert(id.clone(), slo);
        Ok(state)
    }

    /// Counts the last minutes of the whole mesh.
    async fn count(&self, slo: &mut TrackedSlo, settings: &SloSettings, now: u64) {
        // The range is limited, because the history would return a longer one in hourly buckets.
        let from = slo.from.max((now / 60 + 1).saturating_sub(MINUTES));
        // A few seconds more, so that rounding and the members' clocks cannot cut off the start of the first minute.
        let Some(reports) = sli::query(self.observe, settings, 0, now.saturating_sub(from * 60) + REPORT_DELAY).await
        else {
            return;
        };
        self.tenure.report(crate::majority_responds(&reports.members));
        let responders = reports.members.iter().filter(|member| member.problem.is_empty()).count();
        let counted_until = slo.sums.open_from();
        slo.sums.set(from, sli::by_time(reports, settings, 60));
        slo.sums.close(now.saturating_sub(REPORT_DELAY) / 60, settings.window);
        if (1..from).contains(&counted_until) {
            self.count_hours(slo, settings, counted_until / 60, from / 60).await;
        }
        // When a member responds again, all minutes are counted again, because it has requests that it had not
        // replicated.
        let has_returned = std::mem::replace(&mut slo.responders, responders) < responders;
        slo.from = if has_returned { 0 } else { (now / 60).saturating_sub(RECOUNTED_MINUTES - 1) };
    }

    /// Backfills what was not stored before an outage longer than the per-minute retention: from the hour `first`, at
    /// most to `last`.
    async fn count_hours(&self, slo: &mut TrackedSlo, settings: &SloSettings, first: u64, last: u64) {
        let hours = (last + 1 - first).min(OUTAGE_HOURS_MAX);
        if let Some(reports) = sli::query(self.observe, settings, (first + hours) * HOUR, hours * HOUR).await {
            slo.sums.backfill(sli::by_time(reports, settings, HOUR));
        }
    }
}

/// Logs and records a new state. Returns whether it is new.
fn record_state((namespace, name): &Id, state: &ObjectiveState, record: &mut SloRecord) -> bool {
    if record.state == state.state {
        return false;
    }
    let is_new = record.state.is_empty();
    let before = std::mem::replace(&mut record.state, state.state.clone());
    let after = &state.state;
    let budget_remaining = format!("{:.1} %", state.budget_remaining * 100.0);
    if parse_state::<SloState>(after).is_burning() {
        warn!(%namespace, %name, service = %state.service, %before, %after, %budget_remaining, "SLO state changed");
    } else if !is_new {
        info!(%namespace, %name, service = %state.service, %before, %after, %budget_remaining, "SLO state changed");
    }
    true
}

//! The SLO evaluator, which runs on one member.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Comparison};
use config::TelemetrySettings;
use proto::mesh::{ObjectiveState, ObserveRequest};
use resources::kinds::objective::ObjectiveSettings;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{
    Clients, burn, goal,
    record::{self, Record, counted},
    rollback,
    sums::{MINUTES, Sums},
};
use crate::{ObserveState, report::unix_time};

/// The lock of the member that computes the SLOs.
const LOCK: &str = "/mesh/objectives-member";
/// After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// Time between two computations.
const INTERVAL: Duration = Duration::from_secs(10);
/// Time between two writes of counts to the store.
const SAVE_INTERVAL: Duration = Duration::from_mins(3);
/// Proxies report a minute's requests until this many seconds after its end.
const LATE: u64 = 10;
/// Minutes that are counted again each time.
const RECOUNTED: u64 = 3;

/// Namespace and name.
type Id = (String, String);

/// Computes the SLOs while there are any and this member is their leader. Runs until dropped.
pub(crate) async fn run(shared: Arc<ObserveState>) {
    let needed = || async {
        let is_stopping =
            shared.settings.clone().wait_for(|settings| !settings.stored_objectives.is_empty()).await.is_err();
        if is_stopping {
            pending::<()>().await;
        }
    };
    let work = |fence| SloEvaluator { shared: &shared, clients: &shared.clients, fence, kept: BTreeMap::new() }.run();
    shared.clients.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

struct SloEvaluator<'a> {
    shared: &'a ObserveState,
    clients: &'a Clients,
    /// The condition of all writes.
    fence: Comparison,
    kept: BTreeMap<Id, TrackedSlo>,
}

impl Drop for SloEvaluator<'_> {
    /// A deposed or failed evaluator must not continue showing its last states.
    fn drop(&mut self) {
        self.shared.objectives.set(None);
    }
}

/// An SLO with its counts.
struct TrackedSlo {
    record: Record,
    sums: Sums,
    saved: Instant,
    /// The first minute to count.
    from: u64,
}

impl SloEvaluator<'_> {
    /// Computes the SLOs until there are none, or the store does not respond.
    async fn run(mut self) -> Result<(), ClientError> {
        let mut settings = self.shared.settings.clone();
        let mut known = None;
        loop {
            let wanted = Arc::clone(&settings.borrow_and_update());
            let ids = wanted.stored_objectives.clone();
            if known.as_ref() != Some(&ids) {
                record::delete_others(&self.clients.store, &self.fence, &ids).await?;
                known = Some(ids);
            }
            if wanted.stored_objectives.is_empty() {
                return Ok(());
            }
            self.compute(&wanted).await?;
            if let Ok(Err(_)) = timeout(INTERVAL, settings.changed()).await {
                // The member is stopping. Returning would compete for the lock again.
                return pending().await;
            }
        }
    }

    async fn compute(&mut self, settings: &TelemetrySettings) -> Result<(), ClientError> {
        self.kept.retain(|id, kept| {
            settings.objectives.get(id).is_some_and(|settings| kept.record.counted == counted(settings))
        });
        let mut states = Vec::new();
        for (id, settings) in &settings.objectives {
            states.push(self.compute_one(id, settings).await?);
        }
        self.shared.objectives.set(Some(states));
        Ok(())
    }

    async fn compute_one(&mut self, id: &Id, settings: &ObjectiveSettings) -> Result<ObjectiveState, ClientError> {
        let now = seconds_now();
        let mut kept = if let Some(kept) = self.kept.remove(id) {
            kept
        } else {
            let (record, sums) = record::read(&self.clients.store, &self.fence, id, settings).await?;
            TrackedSlo { record, sums, saved: Instant::now(), from: (now / 60).saturating_sub(MINUTES) }
        };
        self.count(&mut kept, settings, now).await;
        let mut state = burn::state(id, settings, &kept.sums, now / 60);
        let mut changed = note_state(id, &state, &mut kept.record, now);
        if let Some(route) = &settings.rollback {
            changed |= rollback::follow(&self.clients.editor, id, route, &mut kept.record, now).await;
        }
        if changed || kept.saved.elapsed() >= SAVE_INTERVAL {
            record::write(&self.clients.store, &self.fence, id, &kept.record, &mut kept.sums).await?;
            kept.saved = Instant::now();
        }
        state.rollout.clone_from(&kept.record.rollout);
        self.kept.insert(id.clone(), kept);
        Ok(state)
    }

    /// Counts the last minutes of the whole mesh.
    async fn count(&self, kept: &mut TrackedSlo, settings: &ObjectiveSettings, now: u64) {
        let seconds = u32::try_from(now.saturating_sub(kept.from * 60)).unwrap_or(u32::MAX);
        // Steps of five seconds are added up to whole minutes.
        let request =
            ObserveRequest { service: settings.host.clone(), seconds, step_seconds: 5, ..ObserveRequest::default() };
        match self.shared.all_traffic(request).await {
            Ok(traffic) => {
                kept.sums.set(kept.from, goal::by_minute(&traffic, settings));
                kept.sums.close(now.saturating_sub(LATE) / 60, settings.window);
                kept.from = (now / 60).saturating_sub(RECOUNTED - 1);
            }
            Err(status) => warn!(error = status.message(), "cannot count the requests of an SLO"),
        }
    }
}

/// Logs and notes a new state. Returns whether it is new.
fn note_state((namespace, name): &Id, state: &ObjectiveState, record: &mut Record, now: u64) -> bool {
    if record.state == state.state {
        return false;
    }
    let is_new = record.state.is_empty();
    let before = std::mem::replace(&mut record.state, state.state.clone());
    let after = &state.state;
    record.since = now;
    let budget_left = format!("{:.1} %", state.budget_left * 100.0);
    if after.ends_with("burn") {
        warn!(%namespace, %name, service = %state.service, %before, %after, %budget_left, "SLO state changed");
    } else if !is_new {
        info!(%namespace, %name, service = %state.service, %before, %after, %budget_left, "SLO state changed");
    }
    true
}

fn seconds_now() -> u64 {
    unix_time().as_secs()
}

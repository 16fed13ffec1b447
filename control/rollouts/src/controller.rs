//! The rollout controller, which runs on one member.

use std::{collections::BTreeSet, future::pending, time::Duration};

use client::{ClientError, Tenure};
use compiler::RolloutDescription;
use control::{Attribution, Change, Mode};
use futures_util::{StreamExt, stream};
use observe::unix_time;
use resources::{
    Author, Id,
    kinds::rollout::{Phase, RolloutState},
};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::{CONCURRENT_QUERIES, Rollouts, analysis::CanaryVerdict, is_analyzed, reporters::gateway_service_accounts};

/// The leader election lock of the controller.
const LOCK: &str = "/mesh/rollouts-member";
/// The TTL of the controller's lock. After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// The evaluation interval.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs the rollouts while there are any and this member is their leader. Runs until dropped.
pub(crate) async fn run(rollouts: Rollouts) {
    let needed = || async {
        let is_stopping =
            rollouts.settings.clone().wait_for(|settings| !settings.rollout_hosts.is_empty()).await.is_err();
        if is_stopping {
            pending::<()>().await;
        }
    };
    let work = |tenure| RolloutController { rollouts: &rollouts, tenure, elected: unix_time().as_secs() }.run();
    rollouts.store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

struct RolloutController<'a> {
    rollouts: &'a Rollouts,
    tenure: Tenure,
    /// When this member was elected, in seconds of Unix time.
    elected: u64,
}

impl RolloutController<'_> {
    /// Runs until there is no rollout, or the store does not respond.
    async fn run(self) -> Result<(), ClientError> {
        while !self.rollouts.settings.borrow().rollout_hosts.is_empty() {
            let rollouts = self.rollouts.description.rollouts();
            let needs_reports = rollouts.iter().any(|rollout| is_analyzed(&rollout.state));
            let all = if needs_reports { Some(self.rollouts.observer.all_proxies().await) } else { None };
            self.tenure.report(all.as_ref().is_none_or(|all| observe::majority_responds(&all.members)));
            let gateways = all.map_or_default(gateway_service_accounts);
            let evaluations: Vec<_> = rollouts.iter().map(|rollout| self.evaluate(rollout, &gateways)).collect();
            let results: Vec<_> = stream::iter(evaluations).buffer_unordered(CONCURRENT_QUERIES).collect().await;
            results.into_iter().collect::<Result<(), _>>()?;
            for (id, revision) in self.rollouts.description.orphaned_rollout_states() {
                let message = format!("the rollout of {} is deleted", id.name);
                self.commit(&id, Change::delete(&id).if_revision(Some(revision)), &message).await?;
            }
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    async fn evaluate(&self, rollout: &RolloutDescription, gateways: &BTreeSet<String>) -> Result<(), ClientError> {
        let now = unix_time().as_secs();
        let verdict = match self.rollouts.analyze(rollout, gateways, now).await {
            Ok((_, verdict)) => verdict,
            Err(status) => CanaryVerdict::Inconclusive(format!("its traffic is unknown: {}", status.message())),
        };
        let Some(next) = next_state(rollout, verdict, self.elected, now) else { return Ok(()) };
        let id = &rollout.id;
        let summary = next.summary();
        let is_rollback = next.phase == Phase::RolledBack;
        // A user's pause or abort in the meantime wins.
        let change = Change::put(next.into_resource(id)).if_revision(rollout.state_revision);
        match self.commit(id, change, &summary).await? {
            true if is_rollback => warn!(rollout = %id, state = summary, "rolled back a canary"),
            true => info!(rollout = %id, state = summary, "rollout advanced"),
            false => {}
        }
        Ok(())
    }

    /// Returns whether the change is stored.
    async fn commit(&self, id: &Id, change: Change, message: &str) -> Result<bool, ClientError> {
        let author = Attribution::from(Author::Rollout(format!("{}/{}", id.namespace, id.name)));
        let mode = Mode::PerObject { fence: vec![self.tenure.fence.clone()] };
        let store = &self.rollouts.config_store;
        let outcome = store.commit(vec![change], author.with_message(message.to_owned()), mode).await?;
        if let Some(error) = outcome.errors.first() {
            debug!(rollout = %id, error = error.message, "cannot store the state of a rollout, will evaluate it again");
        }
        Ok(outcome.revision.is_some())
    }
}

/// The next state of a rollout. `None` if its state stays. `elected` and `now` are seconds of Unix time.
fn next_state(rollout: &RolloutDescription, verdict: CanaryVerdict, elected: u64, now: u64) -> Option<RolloutState> {
    let RolloutDescription { spec, state, .. } = rollout;
    let step = if state.phase == Phase::Pending { Duration::ZERO } else { spec.step_duration(state.weight) };
    let step_end = state.since.saturating_add(step.as_secs());
    // No traffic is counted during an outage of the control plane, so that must not use up the deadline.
    let deadline = step_end.max(elected).saturating_add(spec.deadline().as_secs());
    match (state.phase, verdict) {
        (Phase::Pending, _) if rollout.canary_endpoints > 0 => Some(state.advanced(spec, String::new(), now)),
        // A new rollout has no stored state, and its deadline needs a start.
        (Phase::Pending, _) if state.since == 0 => Some(RolloutState { since: now, ..state.clone() }),
        (Phase::Pending, _) if now >= deadline => {
            Some(state.rolled_back("the progress deadline has expired, and it has no ready endpoint".to_owned(), now))
        }
        (Phase::Progressing | Phase::Paused, CanaryVerdict::Worse(reason)) => Some(state.rolled_back(reason, now)),
        (Phase::Progressing, CanaryVerdict::Good) if now >= step_end => {
            Some(state.advanced(spec, format!("it has passed the analysis at {} %", state.weight), now))
        }
        (Phase::Progressing, CanaryVerdict::Inconclusive(reason)) if now >= deadline => {
            Some(state.rolled_back(format!("the progress deadline has expired, and {reason}"), now))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use resources::{
        Kind,
        kinds::rollout::{Phase::*, Rollout},
    };

    use super::*;

    /// A rollout with the default steps of 120 seconds and the deadline of 600, in a state since second 1000.
    fn rollout(phase: Phase, weight: u32) -> RolloutDescription {
        RolloutDescription {
            id: Id::new(Kind::Rollout, "default", "reviews"),
            host: String::new(),
            spec: Rollout::default(),
            state: RolloutState { phase, weight, since: 1000, ..RolloutState::default() },
            state_revision: None,
            stable_endpoints: 1,
            canary_endpoints: 1,
        }
    }

    #[test]
    fn a_step_ends_by_its_verdict_and_its_time() {
        let inconclusive = || CanaryVerdict::Inconclusive(String::new());
        let worse = || CanaryVerdict::Worse(String::new());
        for (before, verdict, elected, now, after) in [
            ((Pending, 0), inconclusive(), 0, 1000, Some((Progressing, 10))),
            ((Progressing, 10), CanaryVerdict::Good, 0, 1119, None),
            ((Progressing, 10), CanaryVerdict::Good, 0, 1120, Some((Progressing, 25))),
            ((Progressing, 12), CanaryVerdict::Good, 0, 1120, Some((Progressing, 25))),
            ((Progressing, 50), CanaryVerdict::Good, 0, 1120, Some((Promoted, 100))),
            ((Progressing, 10), worse(), 0, 1001, Some((RolledBack, 0))),
            ((Progressing, 10), inconclusive(), 0, 1719, None),
            ((Progressing, 10), inconclusive(), 0, 1720, Some((RolledBack, 0))),
            ((Progressing, 10), inconclusive(), 5000, 5001, None),
            ((Paused, 10), CanaryVerdict::Good, 0, 9000, None),
            ((Paused, 10), inconclusive(), 0, 9000, None),
            ((Paused, 10), worse(), 0, 9000, Some((RolledBack, 0))),
            ((Promoted, 100), worse(), 0, 9000, None),
            ((RolledBack, 0), CanaryVerdict::Good, 0, 9000, None),
        ] {
            let next = next_state(&rollout(before.0, before.1), verdict, elected, now);
            assert_eq!(next.map(|next| (next.phase, next.weight)), after, "{before:?} at {now}");
        }
    }

    #[test]
    fn a_canary_that_never_starts_is_rolled_back_at_the_deadline() {
        let mut waiting =
            RolloutDescription { canary_endpoints: 0, state: RolloutState::default(), ..rollout(Pending, 0) };
        waiting.state = next_state(&waiting, CanaryVerdict::Good, 0, 1000).expect("its start is stored");
        let phases = [1599, 1600].map(|now| next_state(&waiting, CanaryVerdict::Good, 0, now).map(|next| next.phase));
        assert_eq!(phases, [None, Some(RolledBack)]);
    }
}

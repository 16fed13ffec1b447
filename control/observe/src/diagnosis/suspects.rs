//! Correlates the start of an incident with the configuration changes that may have caused it.
//!
//! - A revision is a suspect only while it is in effect, and only if a plan shows that it affects calls to the cause.
//! - Metrics tell the start only to within a step. A change in that step may be the cause, or a reaction to the
//!   incident.
//! - So a change is ruled out if a recorded failure precedes it. Otherwise the summary does not claim that it came
//!   first.

use std::{collections::HashSet, fmt, ops::Range};

use proto::mesh::{AccessLogEntry, Outcome, RecordedRequestsRequest, TapFilter, affected_call::Effect};

use super::{
    health::Symptom,
    source::{DiagnosisSource, RevisionQuery},
};
use crate::history::MINUTE;

/// The revisions that a summary names: the newest.
const NAMED_MAX: usize = 3;
/// The revisions that are planned for one incident. Each plan compiles the configuration.
const PLANS_MAX: usize = 10;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// How long a change usually takes to show in the metrics.
const CLOSE_MICROS: i64 = 3 * MICROS_PER_SECOND;

/// What is known of the start of an incident.
pub(super) struct Fault {
    /// The host name of the service whose calls show it.
    pub(super) host: String,
    pub(super) symptom: Symptom,
    /// Whether the application is down or unreachable.
    pub(super) is_absent: bool,
    /// The time range in which the incident began, in seconds of Unix time.
    pub(super) step: Range<u64>,
}

impl Fault {
    /// The revisions that may have caused it. `None` without any.
    pub(super) async fn suspects(&self, source: &impl DiagnosisSource) -> Option<Suspects> {
        let micros = |seconds| i64::try_from(seconds).ok()?.checked_mul(MICROS_PER_SECOND);
        let history = source.changes_since(micros(self.step.start.saturating_sub(MINUTE))?).await;
        let mut start = micros(self.step.start)?..micros(self.step.end)?;
        if let Some(time) = self.first_failure(source).await {
            start = start.start.min(time)..start.end.min(time);
        }
        let mut changed_later = HashSet::new();
        let mut candidates = Vec::new();
        for entry in &history {
            let changed = entry.changes.iter().filter_map(|change| change.resource.as_ref());
            let in_effect = changed.filter(|one| changed_later.insert((&one.kind, &one.namespace, &one.name))).count();
            if in_effect > 0 && entry.time < start.end {
                candidates.push((entry, in_effect));
            }
        }
        let is_for_replies = matches!(self.symptom, Symptom::Replies(_));
        let mut changes = Vec::new();
        for (entry, resources) in candidates.into_iter().take(PLANS_MAX) {
            let query = RevisionQuery { revision: entry.revision, resources, host: self.host.clone(), is_for_replies };
            if source.effects(query).await?.into_iter().any(|effect| self.can_follow_from(effect)) {
                changes.push((entry.revision, entry.time));
                if entry.time < start.start {
                    break;
                }
            }
        }
        Suspects::new(&changes, &start)
    }

    fn can_follow_from(&self, effect: Effect) -> bool {
        match effect {
            Effect::Fails => true,
            // A changed route or policy cannot explain an application that is down or unreachable.
            _ if self.is_absent => false,
            Effect::Denied => matches!(self.symptom, Symptom::Replies(_)),
            Effect::Rerouted => !matches!(
                self.symptom,
                Symptom::Replies(Outcome::Denied | Outcome::Unauthenticated | Outcome::ProviderFailed)
            ),
            Effect::NotEvaluated => true,
        }
    }

    /// When the first recorded request with the symptom has completed, in microseconds of Unix time.
    async fn first_failure(&self, source: &impl DiagnosisSource) -> Option<i64> {
        let Self { host, symptom, step, .. } = self;
        let query = RecordedRequestsRequest {
            filter: Some(TapFilter { service: host.clone(), failed: true, ..TapFilter::default() }),
            until: i64::try_from(step.end).ok()?,
            // The query covers one more second, because a request counts in the step of its report, which follows
            // within a second.
            seconds: u32::try_from(step.end - step.start + 1).ok()?,
            limit: u32::MAX,
            ..RecordedRequestsRequest::default()
        };
        let recorded = source.requests(query).await.into_iter().filter(|request| shows(*symptom, request));
        recorded.map(|request| request.time.saturating_add_unsigned(request.duration_micros)).min()
    }
}

/// The revisions that may have caused an incident. It displays as a sentence.
#[derive(Debug)]
pub(super) struct Suspects {
    /// At least one, in ascending order.
    revisions: Vec<i64>,
    /// The longest time that can lie between one of them and the start, in seconds.
    pub(super) distance: u64,
    /// Whether all of them certainly precede the start.
    precede: bool,
}

impl Suspects {
    /// `changes`: revisions with their times, the newest first. `start`: the times between which the incident began.
    fn new(changes: &[(i64, i64)], start: &Range<i64>) -> Option<Self> {
        let uncertain = changes.iter().take_while(|(_, time)| *time >= start.start).count();
        // The last change that certainly precedes the start is a suspect if it is close, or the only one.
        let is_suspect = |(_, time): &(i64, i64)| uncertain == 0 || start.start - time <= CLOSE_MICROS;
        let named = &changes[..uncertain + usize::from(changes.get(uncertain).is_some_and(is_suspect))];
        let named = &named[..named.len().min(NAMED_MAX)];
        let (_, oldest) = named.last()?;
        Some(Self {
            revisions: named.iter().rev().map(|(revision, _)| *revision).collect(),
            distance: start.end.abs_diff(start.start.min(*oldest)).div_ceil(MICROS_PER_SECOND.unsigned_abs()),
            precede: uncertain == 0,
        })
    }

    /// The newest of the suspected revisions.
    pub(super) fn revision(&self) -> i64 {
        self.revisions.last().copied().unwrap_or_default()
    }
}

impl fmt::Display for Suspects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let relation = if self.precede { "after" } else { "of" };
        let noun = if self.revisions.len() == 1 { "revision" } else { "revisions" };
        let revisions: Vec<_> = self.revisions.iter().map(i64::to_string).collect();
        write!(f, "It began within {} s {relation} {noun} {}.", self.distance, revisions.join(", "))
    }
}

/// Whether a recorded request shows a symptom. The recorder cannot tell that for latency or retries.
fn shows(symptom: Symptom, request: &AccessLogEntry) -> bool {
    match symptom {
        Symptom::Replies(outcome) => request.outcome() == outcome,
        _ if request.outcome().is_reply() => false,
        Symptom::ClientErrors => request.is_client_error(),
        Symptom::Errors | Symptom::Slo | Symptom::Endpoints => request.has_failed() && !request.is_client_error(),
        Symptom::None | Symptom::Slow(_) | Symptom::Hung | Symptom::Retries => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_before_the_step_is_said_to_precede_the_incident() {
        let sentence = |changes: &[(i64, i64)]| {
            let changes: Vec<_> =
                changes.iter().map(|(revision, time)| (*revision, time * MICROS_PER_SECOND)).collect();
            let suspects = Suspects::new(&changes, &(100 * MICROS_PER_SECOND..105 * MICROS_PER_SECOND));
            suspects.map_or_default(|suspects| (suspects.revision(), suspects.to_string()))
        };
        assert_eq!(sentence(&[(9, 104), (8, 103), (7, 102), (6, 101)]).1, "It began within 5 s of revisions 7, 8, 9.");
        assert_eq!(sentence(&[]), (0, String::new()));
        assert_eq!(sentence(&[(7, 90), (6, 80)]), (7, "It began within 15 s after revision 7.".into()));
        assert_eq!(sentence(&[(7, 104), (6, 80)]), (7, "It began within 5 s of revision 7.".into()));
        assert_eq!(sentence(&[(8, 104), (7, 99), (6, 80)]), (8, "It began within 6 s of revisions 7, 8.".into()));
    }
}

//! Correlates the start of an incident with the configuration changes that may have caused it.
//!
//! - Metrics tell the start only to within a step. A change in that step may be the cause, or a reaction to the
//!   incident.
//! - So a change is ruled out if a recorded failure precedes it. Otherwise the summary does not claim that it came
//!   first.

use std::{fmt, ops::Range};

use compiler::ResourceDescription;
use proto::mesh::{
    AccessLogEntry, Change, GetRequest, HistoryEntry, HistoryRequest, RecordedRequestsRequest, TapFilter,
    change::Action,
};

use super::health::Symptom;
use crate::{Observer, history::MINUTE};

/// The kinds whose resources each apply to some services only.
const SERVICE_KINDS: [&str; 8] = [
    "Service",
    "VirtualService",
    "DestinationRule",
    "HTTPRoute",
    "GRPCRoute",
    "Ingress",
    "AuthorizationPolicy",
    "Objective",
];
/// The revisions that a summary names: the newest.
const NAMED_MAX: usize = 3;
/// The earlier versions of resources that are read for one incident. Any further change counts as a suspect.
const READS_MAX: usize = 10;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// How long a change usually takes to show in the metrics.
const CLOSE_MICROS: i64 = 3 * MICROS_PER_SECOND;

/// The revisions that may have caused an incident. It displays as a sentence.
#[derive(Debug)]
pub(crate) struct Suspects {
    /// At least one, in ascending order.
    revisions: Vec<i64>,
    /// The longest time that can lie between one of them and the start, in seconds.
    distance: u64,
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

    /// The newest one.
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
        Symptom::Denials => request.is_denied(),
        Symptom::ClientErrors => request.is_client_error(),
        Symptom::Errors | Symptom::Slo | Symptom::Endpoints => request.has_failed() && !request.is_client_error(),
        Symptom::None | Symptom::Slow(_) | Symptom::Hung | Symptom::Retries => false,
    }
}

impl Observer {
    /// The suspects for an incident of the service `host`, which began in `step`, in seconds of Unix time. `None`
    /// without any.
    pub(super) async fn suspects(&self, host: &str, symptom: Symptom, step: Range<u64>) -> Option<Suspects> {
        let micros = |seconds| i64::try_from(seconds).ok()?.checked_mul(MICROS_PER_SECOND);
        let since = micros(step.start.saturating_sub(MINUTE))?;
        let request = HistoryRequest { since, limit: 200, ..HistoryRequest::default() };
        let history = self.clients.mesh_api.history_for(&self.viewer(), request).await.ok()?;
        let mut start = micros(step.start)?..micros(step.end)?;
        if let Some(failure) = self.first_failure(host, symptom, &step).await {
            start = start.start.min(failure)..start.end.min(failure);
        }
        let applied = self.description.resources(host);
        let mut reads_left = READS_MAX;
        let mut changes = Vec::new();
        for entry in history.entries.iter().filter(|entry| entry.time < start.end) {
            if self.may_affect(entry, host, &applied, &mut reads_left).await {
                changes.push((entry.revision, entry.time));
                if entry.time < start.start {
                    break;
                }
            }
        }
        Suspects::new(&changes, &start)
    }

    /// When the first recorded request of `step` that shows the symptom has completed, in microseconds of Unix time.
    async fn first_failure(&self, host: &str, symptom: Symptom, step: &Range<u64>) -> Option<i64> {
        let query = RecordedRequestsRequest {
            filter: Some(TapFilter { service: host.to_owned(), failed: true, ..TapFilter::default() }),
            until: i64::try_from(step.end).ok()?,
            // A request counts in the step of its report, which follows within a second.
            seconds: u32::try_from(step.end - step.start + 1).ok()?,
            limit: u32::MAX,
            ..RecordedRequestsRequest::default()
        };
        let recorded = self.recorded_requests(query, Some(&self.viewer())).await.ok()?;
        let failures = recorded.iter().filter(|request| shows(symptom, request));
        failures.map(|request| request.time.saturating_add_unsigned(request.duration_micros)).min()
    }

    /// Whether a revision can have affected `host`, to which `applied` applies now. Telemetry cannot, nor can the
    /// routes and policies of other services.
    async fn may_affect(
        &self,
        entry: &HistoryEntry,
        host: &str,
        applied: &[ResourceDescription],
        reads_left: &mut usize,
    ) -> bool {
        if entry.changes_count as usize > entry.changes.len() {
            return true;
        }
        for change @ Change { resource, .. } in &entry.changes {
            let Some(changed) = resource.as_ref().filter(|changed| !changed.kind.starts_with("Telemetry")) else {
                continue;
            };
            let id = (&changed.kind, &changed.namespace, &changed.name);
            if !SERVICE_KINDS.contains(&&*changed.kind)
                || applied.iter().any(|one| (&one.kind, &one.namespace, &one.name) == id)
            {
                return true;
            }
            // It does not apply now, but the version that this revision wrote, or the one that it replaced, may have.
            let written = (change.action() != Action::Deleted).then_some(entry.revision);
            let replaced = (change.action() != Action::Created).then_some(entry.revision - 1);
            for revision in written.into_iter().chain(replaced) {
                let Some(left) = reads_left.checked_sub(1) else { return true };
                *reads_left = left;
                let request = GetRequest {
                    kind: changed.kind.clone(),
                    namespace: changed.namespace.clone(),
                    name: changed.name.clone(),
                    revision,
                };
                let Ok(found) = self.clients.mesh_api.get_for(&self.viewer(), request).await else { return true };
                if found.resources.iter().any(|earlier| self.description.would_apply(earlier, host)) {
                    return true;
                }
            }
        }
        false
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
            suspects.map(|suspects| (suspects.revision(), suspects.to_string())).unwrap_or_default()
        };
        assert_eq!(sentence(&[(9, 104), (8, 103), (7, 102), (6, 101)]).1, "It began within 5 s of revisions 7, 8, 9.");
        assert_eq!(sentence(&[]), (0, String::new()));
        assert_eq!(sentence(&[(7, 90), (6, 80)]), (7, "It began within 15 s after revision 7.".into()));
        assert_eq!(sentence(&[(7, 104), (6, 80)]), (7, "It began within 5 s of revision 7.".into()));
        assert_eq!(sentence(&[(8, 104), (7, 99), (6, 80)]), (8, "It began within 6 s of revisions 7, 8.".into()));
    }
}

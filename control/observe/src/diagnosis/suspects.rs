//! Correlates the start of an incident with the configuration changes that may have caused it.
//!
//! - A revision is a suspect only for a resource that it was the last to change, and that can cause the symptom. That
//!   resource must apply to the service, or have applied to it, or have sent the reply.
//! - Metrics tell the start only to within a step. A change in that step may be the cause, or a reaction to the
//!   incident.
//! - So a change is ruled out if a recorded failure precedes it. Otherwise the summary does not claim that it came
//!   first.

use std::{collections::HashSet, fmt, ops::Range};

use compiler::ResourceDescription;
use proto::mesh::{
    AccessLogEntry, GetRequest, HistoryEntry, HistoryRequest, Outcome, RecordedRequestsRequest, Resource, TapFilter,
    change::Action,
};

use super::health::Symptom;
use crate::{Observer, history::MINUTE};

/// The revisions that a summary names: the newest.
const NAMED_MAX: usize = 3;
/// The earlier versions of resources that are read for one incident.
const READS_MAX: usize = 10;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// How long a change usually takes to show in the metrics.
const CLOSE_MICROS: i64 = 3 * MICROS_PER_SECOND;

/// What is known of the start of an incident.
pub(crate) struct Fault {
    /// The host name of the service whose calls show it.
    pub(crate) host: String,
    pub(crate) symptom: Symptom,
    /// Whether the application is down or unreachable.
    pub(crate) is_absent: bool,
    /// It began in this time range, in seconds of Unix time.
    pub(crate) step: Range<u64>,
}

impl Fault {
    /// Removes the changes that a later revision has replaced or rolled back, and those that cannot cause this fault.
    /// `history` has the newest entry first. `source`: the resource that has sent the reply, if one is known.
    pub(crate) fn retain_possible_causes(&self, history: &mut [HistoryEntry], source: &str) {
        let mut changed_later = HashSet::new();
        for entry in history {
            entry.changes.retain(|change| {
                change.resource.as_ref().is_some_and(|resource| {
                    let name = full_name(resource);
                    let is_possible = name == source || self.can_follow_from(&resource.kind);
                    changed_later.insert(name) && is_possible
                })
            });
        }
    }

    fn can_follow_from(&self, kind: &str) -> bool {
        match self.symptom {
            // No route or policy stops an application or drops packets. But a service can name wrong endpoints.
            _ if self.is_absent => matches!(kind, "Service" | "ServiceEntry" | "ServiceImport"),
            Symptom::Replies(Outcome::Denied | Outcome::ProviderFailed) => {
                matches!(
                    kind,
                    "AuthorizationPolicy" | "PeerAuthentication" | "RequestAuthentication" | "TrafficExtension"
                )
            }
            // These only reply, or only observe.
            _ => !matches!(kind, "AuthorizationPolicy" | "RateLimit" | "Telemetry" | "Objective"),
        }
    }
}

/// Formats `KIND NAMESPACE/NAME`, as proxies name the source of a reply.
fn full_name(Resource { kind, namespace, name, .. }: &Resource) -> String {
    format!("{kind} {namespace}/{name}")
}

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
    pub(crate) fn new(changes: &[(i64, i64)], start: &Range<i64>) -> Option<Self> {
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
        Symptom::Replies(outcome) => request.outcome() == outcome,
        _ if request.outcome().is_reply() => false,
        Symptom::ClientErrors => request.is_client_error(),
        Symptom::Errors | Symptom::Slo | Symptom::Endpoints => request.has_failed() && !request.is_client_error(),
        Symptom::None | Symptom::Slow(_) | Symptom::Hung | Symptom::Retries => false,
    }
}

/// When a request has completed, in microseconds of Unix time.
fn completion(request: &AccessLogEntry) -> i64 {
    request.time.saturating_add_unsigned(request.duration_micros)
}

impl Observer {
    /// The suspects for a fault. `None` without any.
    pub(super) async fn suspects(&self, fault: &Fault) -> Option<Suspects> {
        let Fault { host, step, .. } = fault;
        let micros = |seconds| i64::try_from(seconds).ok()?.checked_mul(MICROS_PER_SECOND);
        let since = micros(step.start.saturating_sub(MINUTE))?;
        let request = HistoryRequest { since, limit: 200, ..HistoryRequest::default() };
        let mut history = self.clients.mesh_api.history_for(&self.viewer(), request).await.ok()?.entries;
        let mut start = micros(step.start)?..micros(step.end)?;
        let failure = self.first_failure(fault).await;
        if let Some(time) = failure.as_ref().map(completion) {
            start = start.start.min(time)..start.end.min(time);
        }
        let source = failure.map(|request| request.denial_source).unwrap_or_default();
        fault.retain_possible_causes(&mut history, &source);
        let applied = self.description.resources(host);
        let mut reads_left = READS_MAX;
        let mut changes = Vec::new();
        for entry in history.iter().filter(|entry| entry.time < start.end) {
            let is_on_path = |changed: &Resource| full_name(changed) == source || is_among(changed, &applied);
            let applies = entry.changes.iter().any(|change| change.resource.as_ref().is_some_and(is_on_path));
            if applies || self.has_applied_before(entry, host, &mut reads_left).await {
                changes.push((entry.revision, entry.time));
                if entry.time < start.start {
                    break;
                }
            }
        }
        Suspects::new(&changes, &start)
    }

    /// The first recorded request that shows the symptom of a fault at its start.
    async fn first_failure(&self, fault: &Fault) -> Option<AccessLogEntry> {
        let Fault { host, symptom, step, .. } = fault;
        let query = RecordedRequestsRequest {
            filter: Some(TapFilter { service: host.clone(), failed: true, ..TapFilter::default() }),
            until: i64::try_from(step.end).ok()?,
            // A request counts in the step of its report, which follows within a second.
            seconds: u32::try_from(step.end - step.start + 1).ok()?,
            limit: u32::MAX,
            ..RecordedRequestsRequest::default()
        };
        let recorded = self.recorded_requests(query, Some(&self.viewer())).await.ok()?;
        recorded.into_iter().filter(|request| shows(*symptom, request)).min_by_key(completion)
    }

    /// Whether a resource that a revision has replaced or deleted applied to `host` until then.
    async fn has_applied_before(&self, entry: &HistoryEntry, host: &str, reads_left: &mut usize) -> bool {
        for change in &entry.changes {
            let Some(changed) = &change.resource else { continue };
            if change.action() == Action::Created || *reads_left == 0 {
                continue;
            }
            *reads_left -= 1;
            let request = GetRequest {
                kind: changed.kind.clone(),
                namespace: changed.namespace.clone(),
                name: changed.name.clone(),
                revision: entry.revision - 1,
            };
            let found = self.clients.mesh_api.get_for(&self.viewer(), request).await.unwrap_or_default();
            if found.resources.iter().any(|earlier| self.description.would_apply(earlier, host)) {
                return true;
            }
        }
        false
    }
}

/// Whether a changed resource is one of those that apply to a service. A step of a rollout changes only its state.
fn is_among(changed: &Resource, applied: &[ResourceDescription]) -> bool {
    let kind = if changed.kind == "RolloutState" { "Rollout" } else { changed.kind.as_str() };
    applied.iter().any(|one| one.kind == kind && one.namespace == changed.namespace && one.name == changed.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_must_be_in_effect_and_able_to_cause_the_symptom() {
        let denied = Symptom::Replies(Outcome::Denied);
        let cases: [(&[&str], Symptom, bool, &[i64]); 6] = [
            (&["RolloutState", "AuthorizationPolicy"], denied, false, &[2]),
            (&["RolloutState", "AuthorizationPolicy"], Symptom::Errors, false, &[1]),
            (&["VirtualService", "VirtualService"], Symptom::Errors, false, &[2]),
            (&["Service", "VirtualService", "AuthorizationPolicy"], Symptom::Errors, true, &[1]),
            (&["RouteSettings", "Telemetry"], denied, false, &[1]),
            (&["Telemetry", "Objective"], Symptom::Hung, false, &[]),
        ];
        for (kinds, symptom, is_absent, expected) in cases {
            let entry = |(revision, kind): (i64, &&str)| {
                let resource = Resource { kind: (*kind).into(), name: "web".into(), ..Resource::default() };
                let change = proto::mesh::Change { resource: Some(resource), ..Default::default() };
                HistoryEntry { revision, changes: vec![change], ..HistoryEntry::default() }
            };
            let mut history: Vec<_> = (1..).zip(kinds).map(entry).collect();
            history.reverse();
            let fault = Fault { host: String::new(), symptom, is_absent, step: 0..5 };
            fault.retain_possible_causes(&mut history, "RouteSettings /web");
            let left: Vec<_> = history.iter().filter(|one| !one.changes.is_empty()).map(|one| one.revision).collect();
            assert_eq!(left, expected, "{kinds:?} for {symptom:?}");
        }
    }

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

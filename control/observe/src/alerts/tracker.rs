//! The lifecycle of an alert: pending, firing, resolved, and deleted once all receivers are notified.
//!
//! - It has no clock and does no I/O. All times are seconds of Unix time.
//! - Only [`Alert`]s are stored. After a failover `keep_firing_for` starts again, which delays a notification but loses
//!   none.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::problems::{Labels, Problem, Problems, kinds};

/// The firing alerts of one kind. They can outnumber its problems, since an alert resolves only after its problem.
const FIRING_MAX: usize = 100;
/// The resolved alerts that wait for an unavailable receiver. The oldest are dropped.
const RESOLVED_MAX: usize = 200;

/// An alert that has fired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Alert {
    pub(super) labels: Labels,
    /// The annotations, from when it fired.
    pub(super) summary: String,
    pub(super) description: String,
    pub(super) starts_at: u64,
    /// When the alert has resolved. `None` while it fires.
    pub(super) ends_at: Option<u64>,
    /// The receivers that have accepted its present state.
    pub(super) notified: BTreeSet<String>,
}

impl Alert {
    /// The FNV-1a hash of its labels. Source: Prometheus' `model.LabelSet.Fingerprint`.
    pub(super) fn fingerprint(&self) -> String {
        let texts = self.labels.iter().flat_map(<[_; 2]>::from);
        let bytes = texts.flat_map(|text: &String| text.bytes().chain([0xff]));
        let hash =
            bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        format!("{hash:016x}")
    }

    pub(super) fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    pub(super) fn next_step(&self) -> &'static str {
        kinds::named(self.label("alertname")).map_or("", |kind| kind.next_step)
    }

    pub(super) fn is_firing(&self) -> bool {
        self.ends_at.is_none()
    }
}

/// Alerts by an ID that begins with their start. So the resolution of an alert is sent before it fires again.
pub(super) type Alerts = BTreeMap<String, Alert>;

/// All alerts, and their timers.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    pub(super) alerts: Alerts,
    /// Since when the problems of firing alerts are over, by the alert's ID.
    keep_firing_since: BTreeMap<String, u64>,
}

impl Tracker {
    pub(super) fn new(alerts: Alerts) -> Self {
        Self { alerts, ..Self::default() }
    }

    /// Fires the alerts of the problems that are due and that `may_fire` allows, and resolves the alerts whose problems
    /// are over.
    pub(super) fn update(&mut self, found: &Problems, may_fire: impl Fn(&Problem) -> bool) {
        for problem in found.active.iter().filter(|problem| problem.is_due(found.now) && may_fire(problem)) {
            self.fire(problem, found.now);
        }
        self.resolve(found, found.now);
    }

    fn fire(&mut self, problem: &Problem, now: u64) {
        let Problem { kind, labels, summary, description, .. } = problem;
        let firing = self.alerts.values().filter(|alert| alert.is_firing() && alert.label("alertname") == kind.name);
        if firing.clone().any(|alert| alert.labels == *labels) || firing.count() >= FIRING_MAX {
            return;
        }
        warn!(alert = kind.name, %summary, "alert is firing");
        let alert = Alert {
            labels: labels.clone(),
            summary: summary.clone(),
            description: description.clone(),
            starts_at: now,
            ..Alert::default()
        };
        self.alerts.insert(format!("{now:010}-{}", alert.fingerprint()), alert);
    }

    fn resolve(&mut self, found: &Problems, now: u64) {
        let before = std::mem::take(&mut self.keep_firing_since);
        for (id, alert) in
            self.alerts.iter_mut().filter(|(_, alert)| alert.is_firing() && found.is_resolved(&alert.labels))
        {
            let since = before.get(id).copied().unwrap_or(now);
            let kind = kinds::named(alert.label("alertname"));
            if kind.is_some_and(|kind| now.saturating_sub(since) < kind.keep_firing_seconds) {
                self.keep_firing_since.insert(id.clone(), since);
            } else {
                info!(alert = alert.label("alertname"), summary = %alert.summary, "alert is resolved");
                // Alertmanager rejects an end before the start, and the clocks of members differ.
                alert.ends_at = Some(now.max(alert.starts_at));
                alert.notified.clear();
            }
        }
    }

    /// Drops deleted receivers, and the alerts whose resolution all others have accepted.
    pub(super) fn prune(&mut self, receivers: &BTreeSet<&String>) {
        self.alerts.retain(|_, alert| {
            alert.notified.retain(|name| receivers.contains(name));
            alert.is_firing() || alert.notified.len() < receivers.len()
        });
        let resolved = self.alerts.iter().filter_map(|(id, alert)| Some((alert.ends_at?, id.clone())));
        for (_, id) in resolved.collect::<BTreeSet<_>>().into_iter().rev().skip(RESOLVED_MAX) {
            self.alerts.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Replaces `last` by an evaluation that finds these services without endpoints. `None`: the state is unknown.
    fn update(tracker: &mut Tracker, last: &mut Problems, services: Option<Range<u64>>, now: u64) {
        let mut found = Problems::new("", now);
        if services.is_none() {
            found.mark_unknown(&[kinds::NO_ENDPOINTS]);
        }
        for service in services.unwrap_or_default() {
            found.add(kinds::NO_ENDPOINTS, &[("service", &service.to_string())], "");
        }
        *last = found.following(last);
        tracker.update(last, |_| true);
    }

    fn times(tracker: &Tracker) -> Vec<(u64, Option<u64>)> {
        tracker.alerts.values().map(|alert| (alert.starts_at, alert.ends_at)).collect()
    }

    #[test]
    fn an_alert_does_not_flap_and_an_unknown_state_does_not_resolve_it() {
        let mut tracker = Tracker::default();
        let mut last = Problems::default();
        let firing: &[(u64, Option<u64>)] = &[(35, None)];
        for (now, services, expected) in [
            (0, Some(1), &[][..]),
            (10, Some(0), &[]),
            (20, Some(1), &[]),
            (35, Some(1), firing),
            (40, Some(0), firing),
            (60, Some(1), firing),
            (70, Some(0), firing),
            (100, None, firing),
            (900, None, firing),
            (910, Some(0), firing),
            (940, Some(0), &[(35, Some(940))]),
            (950, Some(1), &[(35, Some(940))]),
            (965, Some(1), &[(35, Some(940)), (965, None)]),
        ] {
            update(&mut tracker, &mut last, services.map(|count| 0..count), now);
            assert_eq!(times(&tracker), expected, "at {now}");
        }
    }

    #[test]
    fn a_successor_changes_nothing_and_a_resolution_waits_for_all_receivers() {
        let mut tracker = Tracker::default();
        let mut last = Problems::default();
        for now in [0, 15] {
            update(&mut tracker, &mut last, Some(0..1), now);
        }
        let mut successor = Tracker::new(tracker.alerts.clone());
        for now in [20, 100] {
            update(&mut successor, &mut last, Some(0..1), now);
        }
        assert_eq!(successor.alerts, tracker.alerts);
        for now in [110, 140] {
            update(&mut successor, &mut last, Some(0..0), now);
        }
        let receivers = ["a".to_owned(), "b".to_owned()];
        for (receiver, left) in receivers.iter().zip([1, 0]) {
            successor.alerts.values_mut().next().expect("an alert").notified.insert(receiver.clone());
            successor.prune(&receivers.iter().collect());
            assert_eq!(successor.alerts.len(), left);
        }
    }

    #[test]
    fn the_number_of_alerts_is_bounded() {
        let mut tracker = Tracker::default();
        let mut last = Problems::default();
        for start in (0..1000).step_by(15) {
            for now in [start, start + 15] {
                update(&mut tracker, &mut last, Some(start * 100..start * 100 + 50), now);
            }
            tracker.prune(&[&"unavailable".to_owned()].into());
            assert!(tracker.alerts.len() <= FIRING_MAX + RESOLVED_MAX);
        }
    }
}

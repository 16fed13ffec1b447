//! `Objective`: how well a service has to answer.
//!
//! Members compare it with the traffic that they see. A rollout may be bound to it: if a change of a `VirtualService` spends
//! the error budget, the members set it back.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{ConfigKind, Kind, Names, virtual_service::VirtualService};
use crate::{
    mesh::{Catalog, Stored, full_name},
    model::{GoDuration, Id, field::message},
    telemetry::{Goal, ObjectiveSettings},
    validate::{Check, MeshIndex, References, did_you_mean},
};

message! {
    /// How well a service has to answer. It has either `availability` or `latency`.
    Objective {
        /// The name of a Service in the same namespace, or a host.
        service: String,
        availability: Option<Availability>,
        latency: Option<Latency>,
        /// The time in which the target holds, such as `30d`, which is the default.
        window: Option<Window>,
        rollback: Option<Rollback>,
    }
}

message! {
    /// Good requests have a response below 500, and by gRPC the status OK.
    Availability {
        /// The share of good requests, in percent, such as 99.9.
        target: f64,
    }
}

message! {
    /// Good requests are answered in time.
    Latency {
        /// One of 1, 5, 10, 25, 50, 100, 250 and 500 milliseconds, 1, 2.5, 5, 10, 30 and 60 seconds. Proxies count by these.
        threshold: Option<GoDuration>,
        /// The share of good requests, in percent, such as 99.
        target: f64,
    }
}

message! {
    /// Sets a `VirtualService` back if a change of it spends the error budget.
    Rollback {
        /// `NAME` in the same namespace, or `NAMESPACE/NAME`.
        virtual_service: String,
    }
}

/// A time that may have days: `30d`, `36h`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window(Duration);

const DAY: Duration = Duration::from_hours(24);
const WINDOW: Duration = Duration::from_hours(30 * 24);
const WINDOW_MIN: Duration = Duration::from_hours(1);
const WINDOW_MAX: Duration = Duration::from_hours(90 * 24);
/// The thresholds in milliseconds that the proxies' histograms have.
const THRESHOLDS_MS: [u64; 14] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000];

impl Serialize for Window {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.as_secs().is_multiple_of(DAY.as_secs()) && self.0.subsec_nanos() == 0 {
            return serializer.collect_str(&format_args!("{}d", self.0.as_secs() / DAY.as_secs()));
        }
        GoDuration(self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Window {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        /// A type of its own, so that `docs/mesh.md` can tell durations from other text.
        #[derive(Deserialize)]
        struct DurationText(String);
        let DurationText(text) = DurationText::deserialize(deserializer)?;
        let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
        if let Some(window) = days.and_then(|days| DAY.checked_mul(days)) {
            return Ok(Self(window));
        }
        let invalid =
            || de::Error::custom(format_args!("{text:?} is not a duration: write it like \"30d\" or \"36h\""));
        GoDuration::parse(&text).map(|GoDuration(window)| Self(window)).ok_or_else(invalid)
    }
}

impl ConfigKind for Objective {
    const NAMES: Names =
        Names { kind: "Objective", group: "meshstore.io", versions: &["v1"], plural: "objectives", short: &["slo"] };

    fn validate(&self, check: &mut Check) {
        check.host("spec.service", &self.service);
        match (&self.availability, &self.latency) {
            (Some(Availability { target }), None) => validate_target("spec.availability.target", *target, check),
            (None, Some(latency)) => latency.validate(check),
            _ => check.issue("spec", "exactly one of availability and latency is required", "write two objectives"),
        }
        if let Some(Window(window)) = self.window
            && !(WINDOW_MIN..=WINDOW_MAX).contains(&window)
        {
            check.issue("spec.window", "the window must be between 1h and 90d", "");
        }
        if self.rollback.as_ref().is_some_and(|rollback| rollback.virtual_service.is_empty()) {
            check.issue("spec.rollback.virtualService", "the name of a VirtualService is required", "");
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        let id = stored.id();
        match self.host(id, mesh.catalog) {
            Ok(declared) => references.uses(id, &declared),
            Err(name) => {
                let message = format!("there is no Service or ServiceEntry with host {name:?}");
                references.issue(id, "spec.service", message, did_you_mean(&name, mesh.catalog.names()));
            }
        }
        let Some(service) = self.rollback_id(id) else { return };
        if mesh.snapshot.get(&service).is_some() {
            references.uses(id, &service);
            return;
        }
        let known = mesh.snapshot.all::<VirtualService>().map(|(stored, _)| &*stored.id().name);
        let message = format!("there is no VirtualService {}/{}", service.namespace, service.name);
        references.issue(id, "spec.rollback.virtualService", message, did_you_mean(&service.name, known));
    }
}

fn validate_target(field: &str, target: f64, check: &mut Check) {
    if !(target > 0.0 && target < 100.0) {
        let message = format!("{target} is not a target: it has to be above 0 and below 100 percent");
        check.issue(field, message, "without any allowed failure there is no error budget: use 99.9");
    }
}

impl Latency {
    fn validate(&self, check: &mut Check) {
        validate_target("spec.latency.target", self.target, check);
        let Some(GoDuration(threshold)) = self.threshold else {
            return check.issue("spec.latency.threshold", "a latency objective needs a threshold", "for example 250ms");
        };
        if !THRESHOLDS_MS.map(Duration::from_millis).contains(&threshold) {
            let next = THRESHOLDS_MS.map(Duration::from_millis).into_iter().find(|known| *known > threshold);
            let next = next.unwrap_or(Duration::from_mins(1));
            let message = "proxies do not count requests by this threshold";
            check.issue("spec.latency.threshold", message, format!("use {next:?}"));
        }
    }
}

impl Objective {
    /// The resource that declares the service, or the name that nothing declares.
    fn host(&self, id: &Id, catalog: &Catalog) -> Result<Id, String> {
        let name = full_name(&self.service, &id.namespace);
        catalog.find(&name, &id.namespace).map(|host| host.stored.id().clone()).ok_or(name)
    }

    fn rollback_id(&self, id: &Id) -> Option<Id> {
        let name = &self.rollback.as_ref()?.virtual_service;
        let (namespace, name) = name.split_once('/').unwrap_or((&id.namespace, name));
        Some(Id { kind: Kind::VirtualService, namespace: namespace.to_owned(), name: name.to_owned() })
    }

    /// The settings for members.
    pub(crate) fn settings(&self, id: &Id) -> Option<ObjectiveSettings> {
        let (goal, target) = match (&self.availability, &self.latency) {
            (Some(Availability { target }), _) => (Goal::Availability, target),
            (None, Some(Latency { threshold, target })) => (Goal::Latency(threshold.as_ref()?.0), target),
            (None, None) => return None,
        };
        Some(ObjectiveSettings {
            host: full_name(&self.service, &id.namespace),
            goal,
            target: target / 100.0,
            window: self.window.map_or(WINDOW, |Window(window)| window),
            rollback: self.rollback_id(id).map(|id| (id.namespace, id.name)),
        })
    }

    /// For example `99.9 % of requests succeed in 30 days`.
    pub(crate) fn goal(&self) -> String {
        let Window(window) = self.window.unwrap_or(Window(WINDOW));
        let hours = window.as_secs() / 3600;
        let window = if hours.is_multiple_of(24) { format!("{} days", hours / 24) } else { format!("{hours} hours") };
        match (&self.availability, &self.latency) {
            (Some(Availability { target }), _) => format!("{target} % of requests succeed in {window}"),
            (None, Some(Latency { threshold, target })) => {
                let threshold = threshold.map(|GoDuration(threshold)| threshold).unwrap_or_default();
                format!("{target} % of requests are answered within {threshold:?} in {window}")
            }
            (None, None) => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{BOOKINFO, mesh, problems};

    fn objective(spec: &str) -> String {
        format!("apiVersion: meshstore.io/v1\nkind: Objective\nmetadata: {{name: reviews}}\nspec: {{{spec}}}\n")
    }

    #[test]
    fn an_objective_can_be_missed_and_measured() {
        for (spec, fields) in [
            ("service: reviews, availability: {target: 99.9}, window: 30d", vec![]),
            ("service: reviews, latency: {threshold: 250ms, target: 99}, rollback: {virtualService: reviews}", vec![]),
            ("service: books.example.com, availability: {target: 99}, window: 36h", vec![]),
            ("service: reviws, availability: {target: 99.9}", vec!["spec.service"]),
            ("service: reviews", vec!["spec"]),
            ("service: reviews, availability: {target: 100}", vec!["spec.availability.target"]),
            ("service: reviews, latency: {threshold: 200ms, target: 99}", vec!["spec.latency.threshold"]),
            ("service: reviews, latency: {target: 99}", vec!["spec.latency.threshold"]),
            ("service: reviews, availability: {target: 99}, window: 1m", vec!["spec.window"]),
            (
                "service: reviews, availability: {target: 99}, rollback: {virtualService: other/reviews}",
                vec!["spec.rollback.virtualService"],
            ),
        ] {
            let found = problems(&mesh(BOOKINFO), &objective(spec));
            let found: Vec<_> = found.into_iter().map(|problem| problem.field).collect();
            assert_eq!(found, fields, "{spec}");
        }
    }

    #[test]
    fn days_are_kept_as_they_were_written() {
        let mesh = mesh(&format!(
            "{BOOKINFO}---\n{}",
            objective("service: reviews, availability: {target: 99.9}, window: 7d")
        ));
        let (stored, objective) = mesh.all::<Objective>().next().expect("stored");
        assert!(stored.resource.to_json().contains(r#""window":"7d""#));
        assert_eq!(objective.goal(), "99.9 % of requests succeed in 7 days");
        let settings = objective.settings(stored.id()).expect("settings");
        assert_eq!((settings.window, settings.host.as_str()), (DAY * 7, "reviews.default.svc.cluster.local"));
        assert!((settings.target - 0.999).abs() < 1e-9);
    }
}

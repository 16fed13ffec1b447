//! `Objective`: a service level objective (SLO).
//!
//! The control plane evaluates it against the request metrics that proxies report.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{ConfigKind, KindNames, StoredResource, check::ResourceCheck};
use crate::document::{GoDuration, field::message};

message! {
    /// A service level objective (SLO) for availability or latency, with an error budget.
    ///
    /// Set exactly one of `availability` and `latency`.
    Objective {
        /// Required. The name of a Service in the same namespace, or a fully qualified host name.
        service: String,
        /// An SLO on the share of successful requests.
        availability: Option<Availability>,
        /// An SLO on the share of fast requests.
        latency: Option<Latency>,
        /// The rolling window of the SLO, from `1h` to `90d`. Default: `30d`.
        window: Option<Window>,
    }
}

message! {
    /// A request is good if its status is below 500. A gRPC call is good with `OK` or a client error, such as
    /// `NOT_FOUND`.
    Availability {
        /// Required. The percentage of good requests, above 0 and below 100, such as 99.9.
        target: f64,
    }
}

message! {
    /// A request is good if it completes within the threshold.
    Latency {
        /// Required. From 1ms to 1h. Latencies are counted in buckets, so a request may exceed it by up to 6 % and be
        /// good.
        threshold: Option<GoDuration>,
        /// Required. The percentage of good requests, above 0 and below 100, such as 99.
        target: f64,
    }
}

/// A duration that may have days: `30d`, `36h`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window(Duration);

const DAY: Duration = Duration::from_hours(24);
const WINDOW: Duration = Duration::from_hours(30 * 24);
const WINDOW_MIN: Duration = Duration::from_hours(1);
const WINDOW_MAX: Duration = Duration::from_hours(90 * 24);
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
        /// The decoder recognizes this name, and suggests a unit for a bare number.
        #[derive(Deserialize)]
        struct DurationText(String);
        let DurationText(text) = DurationText::deserialize(deserializer)?;
        let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
        if let Some(window) = days.and_then(|days| DAY.checked_mul(days)) {
            return Ok(Self(window));
        }
        let invalid =
            || de::Error::custom(format_args!("{text:?} is not a duration: write it like \"30d\" or \"36h\""));
        types::parse_duration(&text).map(Self).map_err(|_| invalid())
    }
}

impl ConfigKind for Objective {
    const NAMES: KindNames = KindNames::meshstore("Objective", "objectives", &["slo"]);

    fn validate(&self, check: &mut ResourceCheck) {
        check.host("spec.service", &self.service);
        match (&self.availability, &self.latency) {
            (Some(Availability { target }), None) => validate_target("spec.availability.target", *target, check),
            (None, Some(latency)) => latency.validate(check),
            _ => check.error("spec", "exactly one of availability and latency is required", "write two SLOs"),
        }
        if let Some(Window(window)) = self.window
            && !(WINDOW_MIN..=WINDOW_MAX).contains(&window)
        {
            check.error("spec.window", "the window must be between 1h and 90d", "");
        }
    }
}

fn validate_target(field: &str, target: f64, check: &mut ResourceCheck) {
    if !(target > 0.0 && target < 100.0) {
        let message = format!("{target} is not a target: it has to be above 0 and below 100 percent");
        check.error(field, message, "without any allowed failure there is no error budget: use 99.9");
    }
}

impl Latency {
    fn validate(&self, check: &mut ResourceCheck) {
        validate_target("spec.latency.target", self.target, check);
        let Some(GoDuration(threshold)) = self.threshold else {
            return check.error("spec.latency.threshold", "a latency SLO needs a threshold", "for example 250ms");
        };
        if !(Duration::from_millis(1)..=Duration::from_hours(1)).contains(&threshold) {
            check.error("spec.latency.threshold", "the threshold must be between 1ms and 1h", "for example 250ms");
        }
    }
}

impl Objective {
    /// The settings for the SLO evaluator.
    pub fn settings(&self, stored: &StoredResource) -> Option<SloSettings> {
        let (sli, target) = match (&self.availability, &self.latency) {
            (Some(Availability { target }), _) => (Sli::Availability, target),
            (None, Some(Latency { threshold, target })) => (Sli::Latency(threshold.as_ref()?.0), target),
            (None, None) => return None,
        };
        Some(SloSettings {
            host: stored.fqdn(&self.service),
            sli,
            target: target / 100.0,
            window: self.window.map_or(WINDOW, |Window(window)| window),
        })
    }

    /// For example `99.9 % of requests succeed in 30 days`.
    pub fn summary(&self) -> String {
        let Window(window) = self.window.unwrap_or(Window(WINDOW));
        let hours = window.as_secs() / 3600;
        let window = if hours.is_multiple_of(24) { format!("{} days", hours / 24) } else { format!("{hours} hours") };
        match (&self.availability, &self.latency) {
            (Some(Availability { target }), _) => format!("{target} % of requests succeed in {window}"),
            (None, Some(Latency { threshold, target })) => {
                let threshold = threshold.map_or_default(|GoDuration(threshold)| threshold);
                format!("{target} % of requests complete within {threshold:?} in {window}")
            }
            (None, None) => String::new(),
        }
    }
}

/// An `Objective`.
#[derive(Clone, Debug, PartialEq)]
pub struct SloSettings {
    /// The host name of the service.
    pub host: String,
    /// Which requests are good.
    pub sli: Sli,
    /// The ratio of good requests, from 0 to 1.
    pub target: f64,
    /// The rolling window of the target.
    pub window: Duration,
}

/// The service level indicator (SLI): which requests an SLO counts as good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sli {
    /// Requests with a response below 500, and by gRPC with the status OK.
    Availability,
    /// Requests that complete within this time.
    Latency(Duration),
}

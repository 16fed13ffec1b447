//! The metrics of this member's proxies, for backends.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio::time::{MissedTickBehavior, interval};

use super::{
    Backend,
    exporter::{Metrics, TelemetryData},
};
use crate::{Observer, series::Series};

/// Metrics in one message. A histogram has some twenty samples.
const SERIES_MAX: usize = 200;
/// The minimum export interval.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Reads the metrics.
#[derive(Clone)]
pub(crate) struct MetricsSource {
    /// The name of the member.
    pub(crate) member: String,
    pub(crate) read: Arc<dyn Fn() -> Vec<Series> + Send + Sync>,
}

/// Puts the metrics into the queue of a backend, at its interval, until dropped.
pub(super) async fn run(backend: Arc<Backend>, source: MetricsSource) {
    let start_time = SystemTime::now();
    let mut ticks = interval(backend.settings.metrics_interval.max(INTERVAL_MIN));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let time = SystemTime::now();
        for series in (source.read)().chunks(SERIES_MAX) {
            let metrics = Metrics { member: source.member.clone(), start_time, time, series: series.to_vec() };
            backend.push(&TelemetryData::Metrics(&metrics));
        }
    }
}

impl Observer {
    /// The metrics that this member sends to backends.
    pub(crate) fn own_series(&self) -> Vec<Series> {
        let of_objectives = crate::objectives::series(&self.own_objectives().unwrap_or_default());
        self.series().into_iter().chain(of_objectives).chain([self.build_series()]).collect()
    }
}

//! What a diagnosis reads: the clock, the history of traffic, and the configuration.
//!
//! A member reads them from its cluster. Tests read them from recordings.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use proto::mesh::{
    AccessLogEntry, HistoryEntry, ObserveRequest, RecordedRequestsRequest, TrafficResponse, affected_call::Effect,
};
use tonic::Status;

use super::{
    catalog::{Catalog, NamespacedName},
    sums::TrafficSums,
};
use crate::{ResponseCache, edges::counted_once};

/// The earlier time ranges that latencies are compared with: the age of the end, the length, and the multiple that the
/// end is rounded down to, so that the range can be cached. All in seconds. A slowdown shows until all of these
/// baselines include it. The last one starts so early that it is read from six hourly buckets, which is cheap.
const BASELINES: [(u64, u32, u64); 5] =
    [(20, 60, 10), (60, 180, 30), (180, 480, 60), (600, 3600, 300), (3600, 21_600, 3600)];

/// The end and the length of a time range, in seconds; 0 for now and for a minute.
pub type TimeRange = (u64, u32);

/// The baselines that latencies are compared with.
pub(crate) type BaselineCache = ResponseCache<TimeRange, Option<Arc<TrafficSums>>>;

/// Asks what a revision does to the calls to a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RevisionQuery {
    pub(crate) revision: i64,
    /// How many of its resources no later revision has changed. If that number falls, the answer may change.
    pub(crate) resources: usize,
    /// The host name of the service.
    pub(crate) host: String,
    /// Whether the fault is in the replies of a proxy, and not in the responses of the application.
    pub(crate) is_for_replies: bool,
}

/// The input of `diagnose`.
pub(crate) trait DiagnosisSource {
    /// The time since the Unix epoch.
    fn now(&self) -> Duration;

    /// The traffic as each proxy has reported it.
    async fn reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status>;

    fn baseline_cache(&self) -> &BaselineCache;

    fn service_host(&self, service: &NamespacedName) -> String;

    /// The requests of the flight recorder; empty if they cannot be read.
    async fn requests(&self, query: RecordedRequestsRequest) -> Vec<AccessLogEntry>;

    /// The changes of the configuration since a time in microseconds, the newest first; empty if they cannot be read.
    async fn changes_since(&self, since: i64) -> Vec<HistoryEntry>;

    /// The effects that a plan finds. `None` if it has failed, or is not finished yet.
    async fn effects(&self, query: RevisionQuery) -> Option<Vec<Effect>>;
}

/// Reads the traffic of a time range, summed by node. `None` if the range cannot be read.
pub(super) async fn read_sums(
    source: &impl DiagnosisSource,
    catalog: &Catalog,
    (until, seconds): TimeRange,
) -> Option<TrafficSums> {
    let request = ObserveRequest { until: i64::try_from(until).ok()?, seconds, ..ObserveRequest::default() };
    let edges = counted_once(source.reports(request).await.ok()?).edges;
    Some(TrafficSums { seconds: seconds.into(), ..TrafficSums::new(catalog, &edges) })
}

/// The traffic before a time, in seconds of Unix time. A range that cannot be read is empty.
pub(super) async fn baselines(source: &impl DiagnosisSource, catalog: &Catalog, before: u64) -> Vec<Arc<TrafficSums>> {
    let ranges = BASELINES
        .into_iter()
        .map(|(age, seconds, multiple)| (before.saturating_sub(age) / multiple * multiple, seconds));
    let all = ranges.filter(|(until, _)| *until > 0).map(|range| {
        let read = Box::pin(async move { read_sums(source, catalog, range).await.map(Arc::new) });
        source.baseline_cache().get(range, read)
    });
    join_all(all).await.into_iter().map(|sums| sums.ok().flatten().unwrap_or_default()).collect()
}

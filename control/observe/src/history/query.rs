//! A query for the traffic of a time range, and its evaluation on the segments of one origin.

use std::{ops::Range, sync::Arc, time::Duration};

use proto::mesh::{Edge, ObserveRequest, Step, Traffic, TrafficPeer, TrafficResponse};

use super::{
    Capacity, EdgeKey,
    rollup::{Grouping, Rollup},
    segment::Segment,
    tiers::{HOUR, MINUTE, RAW_RESOLUTION, TRAFFIC_RETENTION, resolution},
};

/// The shortest time that a rate is computed over, so that a single request causes no spike.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(5);

/// The time range and the step of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryRange {
    /// Seconds of Unix time.
    pub from: u64,
    /// Since the Unix epoch.
    pub until: Duration,
    /// The query's step in seconds; 0 for none.
    pub step: u64,
}

/// The time range of a request, rounded outward to whole buckets. `now`: since the Unix epoch.
pub fn query_range(request: &ObserveRequest, now: Duration) -> QueryRange {
    let times = requested_times(request, now);
    let unit = resolution(&times, now.as_secs());
    let end = Duration::from_secs(times.end.next_multiple_of(unit));
    QueryRange {
        from: times.start - times.start % unit,
        until: if request.until > 0 { end.min(now) } else { now },
        step: u64::from(request.step_seconds).next_multiple_of(unit),
    }
}

fn requested_times(request: &ObserveRequest, now: Duration) -> Range<u64> {
    let until = u64::try_from(request.until).ok().filter(|until| *until > 0).unwrap_or(u64::MAX);
    let end = until.min(now.as_secs()).next_multiple_of(RAW_RESOLUTION);
    let length = if request.seconds == 0 { MINUTE } else { u64::from(request.seconds) };
    end.saturating_sub(length.min(TRAFFIC_RETENTION.as_secs()).next_multiple_of(RAW_RESOLUTION))..end
}

/// A request for traffic, at the time of its evaluation.
#[derive(Debug)]
pub(crate) struct TrafficQuery {
    request: ObserveRequest,
    /// Namespace and name of the workloads behind the request's service.
    callers: Vec<(String, String)>,
    pub(crate) range: QueryRange,
    /// Seconds of the longest buckets that it may read.
    pub(crate) resolution: u64,
    /// The starts of the buckets that count.
    pub(super) times: Range<u64>,
}

impl TrafficQuery {
    /// `now`: since the Unix epoch.
    pub(crate) fn new(request: ObserveRequest, callers: Vec<(String, String)>, now: Duration) -> Self {
        let range = query_range(&request, now);
        let resolution = resolution(&requested_times(&request, now), now.as_secs());
        // The current bucket may start in the future: after a restart, or if the clock jumped backward.
        let end = if range.until < now { range.until.as_secs() } else { u64::MAX };
        Self { request, callers, range, resolution, times: range.from..end }
    }

    pub(crate) fn wants(&self, edge: &EdgeKey) -> bool {
        let ObserveRequest { service, by_route, inbound_plaintext, merged, .. } = &self.request;
        if *by_route == edge.route.is_empty()
            || (*inbound_plaintext && (!edge.inbound || edge.mutual_tls))
            || (*merged && edge.inbound)
        {
            return false;
        }
        service.is_empty()
            || edge.destination.service == *service
            || self.callers.iter().any(|(namespace, name)| is_workload(&edge.source, namespace, name))
    }

    /// Aggregates the traffic of each edge in the segments of one origin, which come in the order of time. Edges
    /// without traffic are left out.
    pub(super) fn sum(&self, segments: impl Iterator<Item = Arc<Segment>>, capacity: Capacity) -> TrafficResponse {
        let grouping = match self.resolution {
            _ if self.request.merged => Grouping::Mesh,
            HOUR.. => Grouping::Workloads,
            _ => Grouping::Instances,
        };
        let mut rollup = Rollup::new(self.range.step, grouping, capacity);
        segments.for_each(|segment| rollup.add(&segment, &self.times, |key| self.wants(key)));
        let dropped_edges = rollup.dropped_edges;
        let first_bucket = rollup.first_bucket.unwrap_or_default();
        let Segment { keys, blocks } = rollup.finish();
        let mut edges: Vec<Edge> = keys.iter().map(|key| key.edge()).collect();
        for block in &blocks {
            for (index, counts) in block.edges() {
                let edge = &mut edges[index];
                counts.add_to(edge.traffic.get_or_insert_default());
                if self.range.step > 0 {
                    let mut traffic = Traffic::default();
                    counts.add_to(&mut traffic);
                    edge.steps.push(Step { start: block.start.cast_signed(), traffic: Some(traffic) });
                }
            }
        }
        // The time before the first report does not lower the rates.
        let seconds = blocks.first().map_or(0.0, |first| {
            let since = Duration::from_millis(first.since_millis).max(Duration::from_secs(self.range.from));
            self.range.until.saturating_sub(since).max(RATE_WINDOW_MIN).as_secs_f64()
        });
        TrafficResponse { edges, dropped_edges, seconds, first_bucket, ..TrafficResponse::default() }
    }
}

/// Whether the peer is the workload with this name, or has it as its label `app`.
fn is_workload(traffic_peer: &TrafficPeer, namespace: &str, name: &str) -> bool {
    traffic_peer.namespace == namespace && (traffic_peer.workload == name || traffic_peer.app == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_ranges_are_aligned_to_the_stored_buckets() {
        const START: u64 = 1_799_992_800;
        let now = Duration::from_millis((START + 7203) * 1000 + 500);
        let at = |seconds| Duration::from_secs(START + seconds);
        let requested = |until: u64, seconds, step_seconds| {
            let request = ObserveRequest { until: until.cast_signed(), seconds, step_seconds, ..Default::default() };
            let QueryRange { from, until, step } = query_range(&request, now);
            (from.cast_signed() - START.cast_signed(), until, step)
        };
        assert_eq!(requested(0, 0, 0), (7145, now, 0), "by default the last minute, with the current bucket");
        assert_eq!(requested(0, 900, 7), (6305, now, 10));
        assert_eq!(requested(START + 3590, 60, 5), (3480, at(3600), 60), "an hour ago there are only minutes");
        assert_eq!(requested(START + 9000, 60, 5), (7145, now, 5), "the future is not known");
        assert_eq!(requested(0, 6 * 3600, 5), (-4 * 3600, now, 60));
        assert_eq!(requested(START + 10, 24 * 3600, 5), (-24 * 3600, at(3600), 3600));
        assert_eq!(requested(0, u32::MAX, 5), (-30 * 24 * 3600, now, 6 * 3600), "the retention");
    }
}

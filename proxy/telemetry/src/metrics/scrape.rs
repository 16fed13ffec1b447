//! Writes all metrics in Prometheus' exposition formats.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use types::prometheus::Exposition;
use xds::{Labels, Metric};

use super::{Counts, Histogram, KeyedCounts, RequestCounts, StreamCounts, TcpCounts};
use crate::{Telemetry, tags::Tags};

/// Counts by their labels.
struct Series<C> {
    plain: BTreeMap<Labels, C>,
    /// The series whose labels depend on the metric.
    tagged: Vec<(Arc<Tags>, Labels, C)>,
}

impl<C: Counts> Series<C> {
    /// Groups counts into series. Counts of different keys are added up if they have the same labels.
    fn new(counts: impl IntoIterator<Item = (Option<Arc<Tags>>, Labels, C)>) -> Self {
        let mut series = Self { plain: BTreeMap::new(), tagged: Vec::new() };
        for (tags, labels, counts) in counts {
            match tags {
                Some(tags) => series.tagged.push((tags, labels, counts)),
                None => series.plain.entry(labels).or_default().merge(&counts),
            }
        }
        series
    }

    /// The counts as one metric labels them.
    fn of(&self, metric: Metric) -> Cow<'_, BTreeMap<Labels, C>> {
        if self.tagged.is_empty() {
            return Cow::Borrowed(&self.plain);
        }
        let mut series = self.plain.clone();
        for (tags, labels, counts) in &self.tagged {
            if let Some(labels) = tags.overrides.apply(metric, &tags.values, labels) {
                series.entry(labels).or_default().merge(counts);
            }
        }
        Cow::Owned(series)
    }

    /// Writes the families, with the counts that their series have carried over.
    fn write(&self, exposition: &mut Exposition, families: &[Family<C>], carried_over: &ByFamily<C>) {
        for &(metric, name, help, value) in families {
            let mut series = self.of(metric);
            for (labels, counts) in carried_over.get(name).into_iter().flatten() {
                series.to_mut().get_mut(labels).into_iter().for_each(|sum| sum.merge(counts));
            }
            family(exposition, name, help, &series, value);
        }
    }

    /// Adds the `expired` counts to `carried_over` for the series that still exist, and drops the counts of all other
    /// series.
    fn carry_over(&self, expired: &Self, families: &[Family<C>], carried_over: &mut ByFamily<C>) {
        for &(metric, name, ..) in families {
            let sums = carried_over.entry(name).or_default();
            for (labels, counts) in expired.of(metric).into_owned() {
                sums.entry(labels).or_default().merge(&counts);
            }
            let remaining = self.of(metric);
            sums.retain(|labels, _| remaining.contains_key(labels));
        }
    }
}

/// The series of all of Istio's metrics.
struct AllSeries {
    requests: Series<RequestCounts>,
    grpc: Series<StreamCounts>,
    attempts: Series<StreamCounts>,
    connections: Series<TcpCounts>,
}

/// The counts of expired keys whose series go on.
///
/// A series is the sum of several keys: one for each worker, route and instance. If it lost the counts of a replaced
/// instance, its counter would fall, and Prometheus would read that as a restart.
#[derive(Default)]
pub(crate) struct CarriedOver {
    requests: ByFamily<RequestCounts>,
    streams: ByFamily<StreamCounts>,
    connections: ByFamily<TcpCounts>,
}

/// Counts by the name of their metric family, and by their labels there.
type ByFamily<C> = BTreeMap<&'static str, BTreeMap<Labels, C>>;

impl Telemetry {
    /// All metrics, in the format of `exposition`.
    pub fn render(&self, mut exposition: Exposition) -> String {
        let carried_over = self.carried_over.lock();
        let series = self.labelled(self.counts());
        series.requests.write(&mut exposition, &REQUEST_FAMILIES, &carried_over.requests);
        series.grpc.write(&mut exposition, &GRPC_FAMILIES, &carried_over.streams);
        series.attempts.write(&mut exposition, &ATTEMPT_FAMILIES, &carried_over.streams);
        series.connections.write(&mut exposition, &TCP_FAMILIES, &carried_over.connections);
        self.write_proxy_stats(&mut exposition);
        self.supervisor.write_metrics(&mut exposition);
        exposition.into_text()
    }

    /// Adds the `expired` counts to those series that one of the `remaining` keys continues.
    pub(super) fn carry_over(&self, expired: KeyedCounts, remaining: KeyedCounts, sums: &mut CarriedOver) {
        let expired = self.labelled(expired);
        let remaining = self.labelled(remaining);
        remaining.requests.carry_over(&expired.requests, &REQUEST_FAMILIES, &mut sums.requests);
        remaining.grpc.carry_over(&expired.grpc, &GRPC_FAMILIES, &mut sums.streams);
        remaining.attempts.carry_over(&expired.attempts, &ATTEMPT_FAMILIES, &mut sums.streams);
        remaining.connections.carry_over(&expired.connections, &TCP_FAMILIES, &mut sums.connections);
    }

    /// The counts of all workers.
    pub(super) fn counts(&self) -> KeyedCounts {
        let mut counts = KeyedCounts::default();
        for shard in &self.shards {
            shard.lock().copy_counts(&mut counts);
        }
        counts
    }

    fn labelled(&self, KeyedCounts { requests, streams, connections }: KeyedCounts) -> AllSeries {
        let requests =
            requests.into_iter().map(|(key, counts)| (self.tags_with(key.tags), self.request_labels(key), counts));
        let streams_with = |is_used: fn(&StreamCounts) -> bool| {
            let used = streams.iter().filter(|(_, counts)| is_used(counts));
            Series::new(used.map(|(key, counts)| (self.tags_with(key.tags), self.stream_labels(*key), *counts)))
        };
        let connections =
            connections.into_iter().map(|(key, counts)| (self.tags_with(key.tags), self.tcp_labels(key), counts));
        AllSeries {
            requests: Series::new(requests),
            grpc: streams_with(|counts| counts.request_messages + counts.response_messages > 0),
            attempts: streams_with(|_| true),
            connections: Series::new(connections),
        }
    }
}

/// The value of one series.
enum Sample<'a> {
    Counter(u64),
    Gauge(u64),
    Histogram(&'a Histogram),
}

/// Name, help text and value of a metric family.
type Family<C> = (Metric, &'static str, &'static str, fn(&C) -> Sample<'_>);
const REQUEST_FAMILIES: [Family<RequestCounts>; 4] = [
    (Metric::RequestCount, "istio_requests_total", "Requests.", |counts| Sample::Counter(counts.duration.count())),
    (
        Metric::RequestDuration,
        "istio_request_duration_milliseconds",
        "Request duration, without a stream's lifetime.",
        |counts| Sample::Histogram(&counts.duration),
    ),
    (Metric::RequestSize, "istio_request_bytes", "Request body sizes.", |counts| Sample::Histogram(&counts.received)),
    (Metric::ResponseSize, "istio_response_bytes", "Response body sizes.", |counts| Sample::Histogram(&counts.sent)),
];
/// Two metrics that Istio does not have. The `Telemetry` overrides of Istio's request count apply to them.
const ATTEMPT_FAMILIES: [Family<StreamCounts>; 2] = [
    (Metric::RequestCount, "meshstore_requests_active", "Requests in flight.", |counts| Sample::Gauge(counts.active)),
    (Metric::RequestCount, "meshstore_request_retries_total", "Failed attempts that were retried.", |counts| {
        Sample::Counter(counts.retried)
    }),
];
const GRPC_FAMILIES: [Family<StreamCounts>; 2] = [
    (Metric::GrpcRequestMessages, "istio_request_messages_total", "Messages in gRPC requests.", |counts| {
        Sample::Counter(counts.request_messages)
    }),
    (Metric::GrpcResponseMessages, "istio_response_messages_total", "Messages in gRPC responses.", |counts| {
        Sample::Counter(counts.response_messages)
    }),
];
const TCP_FAMILIES: [Family<TcpCounts>; 4] = [
    (Metric::TcpOpenedConnections, "istio_tcp_connections_opened_total", "TCP connections opened.", |counts| {
        Sample::Counter(counts.opened)
    }),
    (Metric::TcpClosedConnections, "istio_tcp_connections_closed_total", "TCP connections closed.", |counts| {
        Sample::Counter(counts.closed)
    }),
    (Metric::TcpReceivedBytes, "istio_tcp_received_bytes_total", "Bytes received over TCP connections.", |counts| {
        Sample::Counter(counts.received)
    }),
    (Metric::TcpSentBytes, "istio_tcp_sent_bytes_total", "Bytes sent over TCP connections.", |counts| {
        Sample::Counter(counts.sent)
    }),
];

/// Writes nothing for a metric without series.
fn family<C>(
    exposition: &mut Exposition,
    name: &str,
    help: &str,
    series: &BTreeMap<Labels, C>,
    value: fn(&C) -> Sample<'_>,
) {
    let mut family = match series.values().next().map(value) {
        None => return,
        Some(Sample::Counter(_)) => exposition.counter(name, help),
        Some(Sample::Gauge(_)) => exposition.gauge(name, help),
        Some(Sample::Histogram(_)) => exposition.histogram(name, help),
    };
    for (labels, counts) in series {
        let labels: Vec<_> = labels.iter().map(|(name, value)| (&**name, value.as_str())).collect();
        match value(counts) {
            Sample::Counter(count) | Sample::Gauge(count) => _ = family.with(&labels, count),
            Sample::Histogram(histogram) => histogram.write(&mut family, &labels),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use filters::{Direction, ResponseFlags};
    use proto::mesh::Outcome;

    use super::*;
    use crate::{LocalWorkload, PeerLabelsId, RequestKey, RequestProtocol, RequestStats, TagsId};
    use agent::Config;

    fn telemetry() -> Arc<Telemetry> {
        let telemetry = Telemetry::new(LocalWorkload::default(), &Config::default()).expect("there is no log");
        let key = RequestKey {
            direction: Direction::Inbound,
            source: PeerLabelsId::UNKNOWN,
            destination: PeerLabelsId::UNKNOWN,
            protocol: RequestProtocol::Grpc,
            status: 200,
            grpc_status: Some(0),
            flags: ResponseFlags::default(),
            tags: TagsId::default(),
            outcome: Outcome::Answered,
            routes: [0; 2],
        };
        let request_stats =
            RequestStats { duration: Duration::from_hours(2), request_messages: 3, ..RequestStats::default() };
        telemetry.shard(0).request(None, key, ["", ""], &request_stats);
        Arc::new(telemetry)
    }

    #[test]
    fn the_last_bucket_has_no_upper_bound() {
        let text = telemetry().render(Exposition::open_metrics());
        let bucket = text.lines().rfind(|line| line.starts_with("istio_request_duration_milliseconds_bucket"));
        assert!(bucket.is_some_and(|line| line.contains("le=\"+Inf\"") && line.ends_with(" 1")), "{bucket:?}");
        assert!(text.contains(",le=\"1.0\"} 0\n"), "{text}");
    }

    #[test]
    fn counters_are_named_as_the_format_requires() {
        for (exposition, name, end) in [
            (Exposition::default(), "istio_request_messages_total", 0),
            (Exposition::open_metrics(), "istio_request_messages", 1),
        ] {
            let text = telemetry().render(exposition);
            assert!(text.contains(&format!("# TYPE {name} counter\n")), "{text}");
            assert!(text.contains("\nistio_request_messages_total{reporter=\"destination\""), "{text}");
            assert_eq!(text.lines().filter(|line| *line == "# EOF").count(), end);
        }
    }
}

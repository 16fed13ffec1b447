//! Writes all metrics in Prometheus' exposition formats.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use types::prometheus::Exposition;
use xds::{Labels, Metric};

use super::{Counts, Histogram, RequestCounts, StreamCounts, TcpCounts};
use crate::{Telemetry, tags::Tags};

/// Counts by their labels.
struct Series<C> {
    plain: BTreeMap<Labels, C>,
    /// The series whose labels depend on the metric.
    tagged: Vec<(Arc<Tags>, Labels, C)>,
}

impl<C: Counts> Series<C> {
    /// Different keys may have the same labels.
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
}

impl Telemetry {
    /// All metrics, in the format of `exposition`.
    pub fn render(&self, mut exposition: Exposition) -> String {
        let mut requests = Vec::new();
        let mut streams = Vec::new();
        let mut connections = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.count_open();
            requests.extend(shard.requests.iter().map(|(key, entry)| (*key, entry.counts.clone())));
            streams.extend(shard.streams.iter().map(|(key, entry)| (*key, entry.counts)));
            connections.extend(shard.connections.iter().map(|(key, entry)| (*key, entry.counts)));
        }
        let requests =
            requests.into_iter().map(|(key, counts)| (self.tags_with(key.tags), self.request_labels(key), counts));
        let requests = Series::new(requests);
        for (metric, name, help, value) in REQUEST_FAMILIES {
            family(&mut exposition, name, help, &requests.of(metric), value);
        }
        let labelled = |is_used: fn(&StreamCounts) -> bool| {
            let used = streams.iter().filter(|(_, counts)| is_used(counts));
            Series::new(used.map(|(key, counts)| (self.tags_with(key.tags), self.stream_labels(*key), *counts)))
        };
        let grpc = labelled(|counts| counts.request_messages + counts.response_messages > 0);
        for (metric, name, help, value) in GRPC_FAMILIES {
            family(&mut exposition, name, help, &grpc.of(metric), value);
        }
        for (metric, name, help, value) in ATTEMPT_FAMILIES {
            family(&mut exposition, name, help, &labelled(|_| true).of(metric), value);
        }
        let connections = connections.into_iter();
        let connections =
            Series::new(connections.map(|(key, counts)| (self.tags_with(key.tags), self.tcp_labels(key), counts)));
        for (metric, name, help, value) in TCP_FAMILIES {
            family(&mut exposition, name, help, &connections.of(metric), value);
        }
        self.write_proxy_stats(&mut exposition);
        self.supervisor.write_metrics(&mut exposition);
        exposition.into_text()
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
/// Istio has neither. They follow the overrides of its request count.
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
            is_denied: false,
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

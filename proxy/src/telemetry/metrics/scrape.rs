//! Writes all metrics in Prometheus' formats.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    fmt::{self, Write},
    sync::Arc,
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, text::encode},
    metrics::{MetricType, counter::ConstCounter},
    registry::Registry,
};
use xds::{Labels, Metric};

use super::{Counts, Histogram, RequestCounts, RequestKey, RequestProtocol, TcpCounts, TcpKey};
use crate::telemetry::{Telemetry, tags::Tags};

/// The form of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextFormat {
    /// Prometheus' own.
    Prometheus,
    OpenMetrics,
}

/// Counts by their labels.
struct Series<C> {
    plain: BTreeMap<Labels, C>,
    /// Those whose labels depend on the metric.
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
    /// All metrics.
    pub(crate) fn render(self: &Arc<Self>, format: TextFormat) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Scrape(self.clone())));
        let mut text = String::new();
        encode(&mut text, &registry)?;
        match format {
            TextFormat::Prometheus => classic(&text),
            TextFormat::OpenMetrics => Ok(text),
        }
    }

    fn requests(&self) -> HashMap<RequestKey, RequestCounts> {
        let mut merged = HashMap::<_, RequestCounts>::new();
        for shard in &self.shards {
            shard.lock().requests().for_each(|(key, counts)| merged.entry(*key).or_default().merge(counts));
        }
        merged
    }

    fn connections(&self) -> HashMap<TcpKey, TcpCounts> {
        let mut merged = HashMap::<_, TcpCounts>::new();
        for shard in &self.shards {
            shard.lock().connections().for_each(|(key, counts)| merged.entry(*key).or_default().merge(counts));
        }
        merged
    }
}

/// In Prometheus' own format, the families of counters have the names of their samples.
fn classic(text: &str) -> Result<String, fmt::Error> {
    let mut classic = String::with_capacity(text.len());
    let mut lines = text.lines().filter(|line| *line != "# EOF").peekable();
    while let Some(line) = lines.next() {
        let head = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' '));
        match head {
            Some((name, help)) if lines.next_if_eq(&&*format!("# TYPE {name} counter")).is_some() => {
                writeln!(classic, "# HELP {name}_total {help}\n# TYPE {name}_total counter")?;
            }
            _ => writeln!(classic, "{line}")?,
        }
    }
    Ok(classic)
}

#[derive(Debug)]
struct Scrape(Arc<Telemetry>);

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry").field("own", &self.own).finish_non_exhaustive()
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Self(telemetry) = self;
        let labelled =
            |(key, counts): (RequestKey, _)| (telemetry.tags_with(key.tags), telemetry.request_labels(key), counts);
        let requests = telemetry.requests();
        let grpc = requests.iter().filter(|(key, _)| key.protocol == RequestProtocol::Grpc);
        let grpc = Series::new(grpc.map(|(key, counts)| labelled((*key, counts.clone()))));
        let requests = Series::new(requests.into_iter().map(labelled));
        for (metric, name, help, value) in REQUEST_FAMILIES {
            family(&mut encoder, name, help, &requests.of(metric), value)?;
        }
        for (metric, name, help, value) in GRPC_FAMILIES {
            family(&mut encoder, name, help, &grpc.of(metric), value)?;
        }
        let connections = telemetry.connections().into_iter();
        let connections = Series::new(
            connections.map(|(key, counts)| (telemetry.tags_with(key.tags), telemetry.tcp_labels(key), counts)),
        );
        for (metric, name, help, value) in TCP_FAMILIES {
            family(&mut encoder, name, help, &connections.of(metric), value)?;
        }
        telemetry.encode_gauges(&mut encoder)
    }
}

/// The value of one series.
enum Sample<'a> {
    Counter(u64),
    Histogram(&'a Histogram),
}

/// Name, description and value of a metric.
type Family<C> = (Metric, &'static str, &'static str, fn(&C) -> Sample<'_>);
const REQUEST_FAMILIES: [Family<RequestCounts>; 4] = [
    (Metric::RequestCount, "istio_requests", "Requests.", |counts| Sample::Counter(counts.duration.count())),
    (Metric::RequestDuration, "istio_request_duration_milliseconds", "Time until the response was sent.", |counts| {
        Sample::Histogram(&counts.duration)
    }),
    (Metric::RequestSize, "istio_request_bytes", "Request body sizes.", |counts| Sample::Histogram(&counts.received)),
    (Metric::ResponseSize, "istio_response_bytes", "Response body sizes.", |counts| Sample::Histogram(&counts.sent)),
];
const GRPC_FAMILIES: [Family<RequestCounts>; 2] = [
    (Metric::GrpcRequestMessages, "istio_request_messages", "Messages in gRPC requests.", |counts| {
        Sample::Counter(counts.request_messages)
    }),
    (Metric::GrpcResponseMessages, "istio_response_messages", "Messages in gRPC responses.", |counts| {
        Sample::Counter(counts.response_messages)
    }),
];
const TCP_FAMILIES: [Family<TcpCounts>; 4] = [
    (Metric::TcpOpenedConnections, "istio_tcp_connections_opened", "TCP connections opened.", |counts| {
        Sample::Counter(counts.opened)
    }),
    (Metric::TcpClosedConnections, "istio_tcp_connections_closed", "TCP connections closed.", |counts| {
        Sample::Counter(counts.closed)
    }),
    (Metric::TcpReceivedBytes, "istio_tcp_received_bytes", "Bytes received over TCP connections.", |counts| {
        Sample::Counter(counts.received)
    }),
    (Metric::TcpSentBytes, "istio_tcp_sent_bytes", "Bytes sent over TCP connections.", |counts| {
        Sample::Counter(counts.sent)
    }),
];

fn family<C>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    series: &BTreeMap<Labels, C>,
    value: fn(&C) -> Sample<'_>,
) -> fmt::Result {
    let Some(first) = series.values().next() else { return Ok(()) };
    let mut family = encoder.encode_descriptor(name, help, None, value(first).metric_type())?;
    for (labels, counts) in series {
        value(counts).encode(family.encode_family(labels)?)?;
    }
    Ok(())
}

impl EncodeMetric for Sample<'_> {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Counter(count) => ConstCounter::new(*count).encode(encoder),
            Self::Histogram(histogram) => histogram.encode(encoder),
        }
    }

    fn metric_type(&self) -> MetricType {
        match self {
            Self::Counter(_) => MetricType::Counter,
            Self::Histogram(_) => MetricType::Histogram,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use xds::{Direction, Flags};

    use super::*;
    use crate::{
        settings::Limits,
        telemetry::{Measured, OwnWorkload, PeerLabelsId, RequestKey, TagsId},
    };

    fn telemetry() -> Arc<Telemetry> {
        let telemetry = Telemetry::new(OwnWorkload::default(), &Limits::default(), None).expect("there is no log");
        let key = RequestKey {
            direction: Direction::Inbound,
            source: PeerLabelsId::UNKNOWN,
            destination: PeerLabelsId::UNKNOWN,
            protocol: RequestProtocol::Grpc,
            status: 200,
            grpc_status: Some(0),
            flags: Flags::default(),
            tags: TagsId::default(),
        };
        let measured = Measured { duration: Duration::from_hours(2), request_messages: 3, ..Measured::default() };
        telemetry.request(0, key, &measured);
        Arc::new(telemetry)
    }

    #[test]
    fn the_last_bucket_has_no_upper_bound() {
        let text = telemetry().render(TextFormat::OpenMetrics).expect("a text");
        let bucket = text.lines().rfind(|line| line.starts_with("istio_request_duration_milliseconds_bucket"));
        assert!(bucket.is_some_and(|line| line.contains("le=\"+Inf\"") && line.ends_with(" 1")), "{bucket:?}");
    }

    #[test]
    fn counters_are_named_as_the_format_asks() {
        let (prometheus, open) = (TextFormat::Prometheus, TextFormat::OpenMetrics);
        for (format, name, end) in
            [(prometheus, "istio_request_messages_total", 0), (open, "istio_request_messages", 1)]
        {
            let text = telemetry().render(format).expect("a text");
            assert!(text.contains(&format!("# TYPE {name} counter\n")), "{text}");
            assert!(text.contains("\nistio_request_messages_total{reporter=\"destination\""), "{text}");
            assert_eq!(text.lines().filter(|line| *line == "# EOF").count(), end);
        }
    }
}

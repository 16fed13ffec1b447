//! Prometheus' remote write protocol, version 1.0. It carries only metrics.
//!
//! - Write requests are queued compressed, which is much smaller: most labels repeat. So each is sent alone.

use std::{collections::BTreeMap, time::SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use proto::prometheus::{Label, Sample, TimeSeries, WriteRequest};

use super::{
    exporter::{ExportAck, ExportError, Exporter, Metrics, SettingsError, Signal, TelemetryData},
    http_endpoint::HttpEndpoint,
};
use crate::{
    counts::number,
    series::{self, Series},
};

pub(super) struct RemoteWrite(HttpEndpoint);

impl RemoteWrite {
    /// `endpoint`: for example `http://prometheus:9090/api/v1/write`.
    pub(super) fn new(endpoint: &str, headers: &BTreeMap<String, String>) -> Result<Self, SettingsError> {
        let protocol = [
            ("content-encoding", "snappy"),
            ("content-type", "application/x-protobuf"),
            ("x-prometheus-remote-write-version", "0.1.0"),
        ];
        HttpEndpoint::new(endpoint, headers, &protocol).map(Self)
    }
}

impl Exporter for RemoteWrite {
    fn encode(&self, data: &TelemetryData<'_>) -> Option<Bytes> {
        let TelemetryData::Metrics(metrics) = data else { return None };
        let compressed = snap::raw::Encoder::new().compress_vec(&request(metrics).encode_to_vec());
        compressed.ok().map(Bytes::from)
    }

    fn batch_bytes(&self) -> usize {
        0
    }

    fn send(&self, _signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>> {
        Box::pin(self.0.post(batch))
    }
}

fn request(metrics: &Metrics) -> WriteRequest {
    let since = metrics.time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let timestamp = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
    let timeseries = metrics.series.iter().flat_map(|series| samples(series, timestamp));
    WriteRequest { timeseries: timeseries.collect() }
}

/// The samples of one metric: one, or those of a histogram's buckets with sum and count.
fn samples(series: &Series, timestamp: i64) -> Vec<TimeSeries> {
    let one = |suffix: &str, bound: Option<f64>, value: f64| {
        let mut labels: Vec<_> = series.labels.iter().map(|(name, value)| label(name, value)).collect();
        labels.push(label("__name__", &format!("{}{suffix}", series.name)));
        labels.extend(bound.map(|bound| label("le", &series::bound_text(bound))));
        labels.retain(|label| !label.value.is_empty());
        labels.sort_by(|left, right| left.name.cmp(&right.name));
        TimeSeries { labels, samples: vec![Sample { value, timestamp }] }
    };
    match &series.value {
        series::Sample::Counter(value) | series::Sample::Gauge(value) => vec![one("", None, *value)],
        series::Sample::Histogram(histogram) => {
            let buckets = histogram.cumulative().map(|(bound, count)| one("_bucket", Some(bound), number(count)));
            let totals = [one("_sum", None, histogram.sum), one("_count", None, number(histogram.count()))];
            buckets.chain(totals).collect()
        }
    }
}

fn label(name: &str, value: &str) -> Label {
    Label { name: name.to_owned(), value: value.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::Histogram;

    #[test]
    fn a_histogram_is_written_as_its_buckets() {
        let value = Histogram { bounds: vec![0.5, 1.0], counts: vec![1, 0, 2], sum: 9.5 };
        let labels = vec![("reporter", "source".to_owned()), ("app", String::new())];
        let series = Series { name: "duration", help: "", labels, value: series::Sample::Histogram(value) };
        let written: Vec<_> = samples(&series, 7)
            .into_iter()
            .map(|series| {
                let labels = series.labels.iter().map(|label| format!("{}={}", label.name, label.value));
                (labels.collect::<Vec<_>>().join(" "), series.samples[0].value)
            })
            .collect();
        let expected = [
            ("__name__=duration_bucket le=0.5 reporter=source", 1.0),
            ("__name__=duration_bucket le=1 reporter=source", 1.0),
            ("__name__=duration_bucket le=+Inf reporter=source", 3.0),
            ("__name__=duration_sum reporter=source", 9.5),
            ("__name__=duration_count reporter=source", 3.0),
        ];
        assert_eq!(written, expected.map(|(labels, value)| (labels.to_owned(), value)));
    }
}

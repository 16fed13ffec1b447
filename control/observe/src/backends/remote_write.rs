//! Prometheus' remote write protocol, version 1.0. It carries only metrics.
//!
//! - Write requests are queued compressed, which is much smaller: most labels repeat. So each is sent alone.

use std::{collections::BTreeMap, time::SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri};
use net::{Connector, HttpClient, read_body};
use prost::Message;
use proto::prometheus::{Label, Sample, TimeSeries, WriteRequest};

use super::{
    exporter::{Data, ExportAck, ExportError, Exporter, SettingsError, Signal},
    metrics::Metrics,
    secrets::{sensitive_headers, url},
};
use crate::series::{self, Series};

/// Maximum number of bytes that are read of an error response's body.
const ERROR_BYTES_MAX: usize = 4 << 10;

pub(super) struct RemoteWrite {
    uri: Uri,
    headers: HeaderMap,
    client: HttpClient,
}

impl RemoteWrite {
    /// `endpoint`: for example `http://prometheus:9090/api/v1/write`.
    pub(super) fn new(endpoint: &str, headers: &BTreeMap<String, String>) -> Result<Self, SettingsError> {
        let uri = url(endpoint)?;
        let connector = Connector::for_url(&uri, &[b"http/1.1"])?;
        let mut all = sensitive_headers(headers)?;
        for (name, value) in [
            ("content-encoding", "snappy"),
            ("content-type", "application/x-protobuf"),
            ("x-prometheus-remote-write-version", "0.1.0"),
            ("user-agent", concat!("meshstore/", env!("CARGO_PKG_VERSION"))),
        ] {
            all.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        Ok(Self { uri, headers: all, client: HttpClient::new(connector) })
    }

    async fn write(&self, body: Bytes) -> Result<(), ExportError> {
        let mut request = Request::new(body);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        let response = self.client.send(request).await.map_err(|error| ExportError::Retryable(error.to_string()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = read_body(response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let text = format!("{status} {}", String::from_utf8_lossy(&body).trim()).trim_end().to_owned();
        Err(if is_retryable(status) { ExportError::Retryable(text) } else { ExportError::Permanent(text) })
    }
}

/// Wrong credentials can be fixed, and so can a wrong path; until then the batch stays queued.
fn is_retryable(status: StatusCode) -> bool {
    let temporary =
        [StatusCode::TOO_MANY_REQUESTS, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND];
    status.is_server_error() || temporary.contains(&status)
}

impl Exporter for RemoteWrite {
    fn encode(&self, data: &Data<'_>) -> Option<Bytes> {
        let Data::Metrics(metrics) = data else { return None };
        let compressed = snap::raw::Encoder::new().compress_vec(&request(metrics).encode_to_vec());
        compressed.ok().map(Bytes::from)
    }

    fn batch_bytes(&self) -> usize {
        0
    }

    fn send(&self, _signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>> {
        Box::pin(async move { self.write(batch).await.map(|()| ExportAck::default()) })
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
            let buckets =
                histogram.cumulative().map(|(bound, count)| one("_bucket", Some(bound), series::number(count)));
            let totals = [one("_sum", None, histogram.sum), one("_count", None, series::number(histogram.count()))];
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

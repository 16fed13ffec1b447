//! Prometheus' remote write protocol, version 1.0. It takes only metrics.
//!
//! - Requests wait in their compressed form, which is much smaller: most labels repeat. So each is sent alone.

use std::{collections::BTreeMap, time::SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use net::Connector;
use prost::Message;
use proto::prometheus::{Label, Sample, TimeSeries, WriteRequest};
use tls::web::{Trust, client_config};
use tokio::task::JoinSet;
use tower::Service;

use super::{
    exporter::{Data, ExportError, Exporter, Signal, Taken},
    metrics::Metrics,
    secrets::url,
};
use crate::series::{self, Series};

/// Bytes of an error's text that are read.
const ERROR_BYTES_MAX: usize = 4 << 10;

pub(super) struct RemoteWrite {
    uri: Uri,
    headers: HeaderMap,
    connector: Connector,
}

impl RemoteWrite {
    /// `endpoint`: for example `http://prometheus:9090/api/v1/write`.
    pub(super) fn new(endpoint: &str, headers: &BTreeMap<String, String>) -> Result<Self, String> {
        let uri = url(endpoint)?;
        let connector = match uri.scheme_str() {
            Some("http") => Connector::plain(),
            Some("https") => {
                Connector::tls(client_config(&Trust::System, None, &[b"http/1.1"]).map_err(|error| error.to_string())?)
            }
            _ => return Err("the URL begins neither with http:// nor with https://".to_owned()),
        };
        let mut all = HeaderMap::new();
        for (name, value) in headers {
            let key = HeaderName::try_from(name).map_err(|_| format!("{name:?} is no name of a header"))?;
            let mut value = HeaderValue::try_from(value)
                .map_err(|_| format!("the value of the header {name} has characters that are not allowed"))?;
            value.set_sensitive(true);
            all.insert(key, value);
        }
        let host = uri.authority().and_then(|authority| HeaderValue::try_from(authority.as_str()).ok());
        all.insert(header::HOST, host.ok_or("the URL has no host")?);
        for (name, value) in [
            ("content-encoding", "snappy"),
            ("content-type", "application/x-protobuf"),
            ("x-prometheus-remote-write-version", "0.1.0"),
            ("user-agent", concat!("meshstore/", env!("CARGO_PKG_VERSION"))),
        ] {
            all.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        Ok(Self { uri, headers: all, connector })
    }

    async fn write(&self, body: Bytes) -> Result<(), ExportError> {
        let failed = |error: &(dyn std::error::Error + 'static)| ExportError::Failed(net::connect_error(error));
        let stream = self.connector.clone().call(self.uri.clone()).await.map_err(|error| failed(&error))?;
        let (mut sender, connection) = http1::handshake(stream).await.map_err(|error| failed(&error))?;
        // Ends with this function.
        let mut connections = JoinSet::new();
        connections.spawn(connection);
        let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = path.parse().map_err(|_| ExportError::Refused("the URL has no usable path".to_owned()))?;
        *request.headers_mut() = self.headers.clone();
        let response = sender.send_request(request).await.map_err(|error| failed(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let text = Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await;
        let text = text.map(|text| String::from_utf8_lossy(&text.to_bytes()).trim().to_owned()).unwrap_or_default();
        let text = format!("{status} {text}").trim_end().to_owned();
        Err(if may_succeed_later(status) { ExportError::Failed(text) } else { ExportError::Refused(text) })
    }
}

/// Wrong credentials can be mended, and so can a wrong path; until then the batch waits.
fn may_succeed_later(status: StatusCode) -> bool {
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

    fn send(&self, _signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<Taken, ExportError>> {
        Box::pin(async move { self.write(batch).await.map(|()| Taken::default()) })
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

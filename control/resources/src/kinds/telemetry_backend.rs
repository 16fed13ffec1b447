//! `TelemetryBackend`: where members send traces, metrics and access logs.
//!
//! - `Telemetry` resources name a backend by its name, which is unique in the mesh.
//! - Headers may hold tokens. They are encrypted at rest, and the mesh API redacts them.
//! - A file lies below the directory `telemetry` in the data directory of each member. So an administrator of the mesh
//!   cannot write to other files on the members' hosts.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Component, Path, PathBuf},
    time::Duration,
};

use super::{ConfigKind, Names, check::Check, secret::SecretString};
use crate::document::{
    GoDuration,
    field::{enumeration, message},
};

message! {
    /// Exports traces, metrics and access logs by OTLP, by Prometheus remote write, or to a file.
    ///
    /// Set exactly one of `otlp`, `prometheusRemoteWrite` and `file`. Proxies report to the control plane, which
    /// exports. `Telemetry` resources refer to a backend by its name, which must be unique across namespaces.
    TelemetryBackend {
        /// Exports by the OpenTelemetry protocol (OTLP) over gRPC.
        otlp: Option<Otlp>,
        /// Exports metrics by Prometheus remote write, version 1.
        prometheus_remote_write: Option<RemoteWrite>,
        /// Writes JSON lines to a file on each control plane member.
        file: Option<FileTarget>,
        /// What to export. Default: everything that the backend supports, except `audit`.
        signals: Vec<Signal>,
        /// The time between exports of metrics. Default: `15s`.
        metrics_interval: Option<GoDuration>,
        /// The timeout of one export request. Default: `10s`.
        timeout: Option<GoDuration>,
        /// The buffer for data that is not exported yet. Default: 16 MiB.
        queue: Option<Queue>,
    }
}

message! {
    /// An OTLP receiver.
    Otlp {
        /// Required. An `http` or `https` URL, such as `http://collector.example.com:4317`.
        endpoint: String,
        /// Headers for each request, such as credentials. They are encrypted at rest and always redacted.
        headers: BTreeMap<String, SecretString>,
    }
}

message! {
    /// A Prometheus remote write receiver.
    RemoteWrite {
        /// Required. An `http` or `https` URL, such as `http://prometheus.example.com:9090/api/v1/write`.
        url: String,
        /// Headers for each request, such as credentials. They are encrypted at rest and always redacted.
        headers: BTreeMap<String, SecretString>,
    }
}

message! {
    /// A file on each control plane member.
    FileTarget {
        /// Required. A relative path below the directory `telemetry` in the member's data directory. At 100 MiB the
        /// file is rotated to `PATH.1`, which replaces the one before.
        path: String,
    }
}

message! {
    /// The export buffer of each control plane member.
    Queue {
        /// Required. Its size in bytes, from 64 KiB to 1 GiB. When it is full, the oldest data is dropped.
        max_bytes: u32,
    }
}

enumeration! {
    /// A type of telemetry.
    Signal {
        /// Spans of sampled requests.
        Traces = "traces",
        /// The metrics of the whole mesh.
        Metrics = "metrics",
        /// Access logs.
        Logs = "logs",
        /// The audit log: each entry of `meshstore mesh history`, as a log record.
        Audit = "audit",
    }
}

/// Envoys log under this name for the dashboard, so no backend can have it.
pub const DASHBOARD: &str = "meshstore";

const METRICS_INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_BYTES: usize = 16 << 20;
/// The sizes that a queue may have.
const QUEUE_BYTES_MIN: u32 = 64 << 10;
const QUEUE_BYTES_MAX: u32 = 1 << 30;

impl ConfigKind for TelemetryBackend {
    const NAMES: Names = Names::meshstore("TelemetryBackend", "telemetrybackends", &[]);

    const IS_ENCRYPTED_AT_REST: bool = true;

    fn redact_secrets(&mut self) {
        let otlp = self.otlp.as_mut().map(|otlp| &mut otlp.headers);
        let write = self.prometheus_remote_write.as_mut().map(|write| &mut write.headers);
        otlp.into_iter().chain(write).flat_map(BTreeMap::values_mut).for_each(SecretString::redact);
    }

    fn validate(&self, check: &mut Check) {
        if check.id().name == DASHBOARD {
            check.error(
                "metadata.name",
                format!("{DASHBOARD} is reserved for the dashboard's access log"),
                "use another name",
            );
        }
        let Self { otlp, prometheus_remote_write, file, .. } = self;
        let targets = [otlp.is_some(), prometheus_remote_write.is_some(), file.is_some()];
        if targets.into_iter().filter(|given| *given).count() != 1 {
            let message = "exactly one of otlp, prometheusRemoteWrite and file is required";
            check.error("spec", message, "write a TelemetryBackend for each");
        }
        if let Some(Otlp { endpoint, headers }) = otlp {
            url("spec.otlp.endpoint", endpoint, "http://collector.example.com:4317", check);
            self::headers("spec.otlp.headers", headers, check);
        }
        if let Some(RemoteWrite { url, headers }) = prometheus_remote_write {
            let example = "http://prometheus.example.com:9090/api/v1/write";
            self::url("spec.prometheusRemoteWrite.url", url, example, check);
            self::headers("spec.prometheusRemoteWrite.headers", headers, check);
            for (index, signal) in self.signals.iter().enumerate().filter(|(_, signal)| **signal != Signal::Metrics) {
                let message = format!("Prometheus does not accept {}", signal.name());
                check.error(format_args!("spec.signals[{index}]"), message, "use otlp or file");
            }
        }
        if let Some(FileTarget { path }) = file {
            self::file("spec.file.path", path, check);
        }
        check.duration("spec.metricsInterval", self.metrics_interval);
        check.duration("spec.timeout", self.timeout);
        if let Some(Queue { max_bytes }) = self.queue
            && !(QUEUE_BYTES_MIN..=QUEUE_BYTES_MAX).contains(&max_bytes)
        {
            let message = format!("{max_bytes} is not a valid size: use {QUEUE_BYTES_MIN} to {QUEUE_BYTES_MAX}");
            check.error("spec.queue.maxBytes", message, "");
        }
    }
}

impl TelemetryBackend {
    /// The signals that it receives.
    pub fn signals(&self) -> Vec<Signal> {
        if !self.signals.is_empty() {
            self.signals.clone()
        } else if self.prometheus_remote_write.is_some() {
            vec![Signal::Metrics]
        } else {
            vec![Signal::Traces, Signal::Metrics, Signal::Logs]
        }
    }

    /// The settings for members.
    pub fn settings(&self) -> Option<BackendSettings> {
        let plaintext = |headers: &BTreeMap<String, SecretString>| {
            headers.iter().map(|(name, value)| (name.clone(), value.text().to_owned())).collect()
        };
        let target = match self {
            Self { otlp: Some(Otlp { endpoint, headers }), .. } => {
                BackendTarget::Otlp { endpoint: endpoint.clone(), headers: plaintext(headers) }
            }
            Self { prometheus_remote_write: Some(RemoteWrite { url, headers }), .. } => {
                BackendTarget::PrometheusRemoteWrite { url: url.clone(), headers: plaintext(headers) }
            }
            Self { file: Some(FileTarget { path }), .. } => BackendTarget::File { path: PathBuf::from(path) },
            _ => return None,
        };
        let queue = self.queue.as_ref().and_then(|queue| usize::try_from(queue.max_bytes).ok());
        Some(BackendSettings {
            metrics_interval: self.metrics_interval.map_or(METRICS_INTERVAL, |GoDuration(interval)| interval),
            timeout: self.timeout.map_or(TIMEOUT, |GoDuration(timeout)| timeout),
            queue_bytes_max: queue.unwrap_or(QUEUE_BYTES),
            ..settings_for(target, &self.signals())
        })
    }
}

/// The default settings for a target.
pub fn settings_for(target: BackendTarget, signals: &[Signal]) -> BackendSettings {
    BackendSettings {
        target,
        traces: signals.contains(&Signal::Traces),
        metrics: signals.contains(&Signal::Metrics),
        logs: signals.contains(&Signal::Logs),
        audit: signals.contains(&Signal::Audit),
        queue_bytes_max: QUEUE_BYTES,
        timeout: TIMEOUT,
        metrics_interval: METRICS_INTERVAL,
    }
}

fn url(field: &str, text: &str, example: &str, check: &mut Check) {
    let valid = text.parse::<http::Uri>().ok().filter(|url| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|name| !name.as_str().contains('@'))
    });
    if valid.is_none() {
        check.error(
            field,
            format!("{text:?} is not an http or https URL without credentials"),
            format!("write {example}"),
        );
    }
}

fn headers(field: &str, headers: &BTreeMap<String, SecretString>, check: &mut Check) {
    for (name, value) in headers {
        let field = format!("{field}.{name}");
        if value.is_redacted() {
            let message = "'meshstore mesh get' redacts this value, so its output cannot be applied";
            check.error(&field, message, "apply the original file");
        }
        check.header_name(&field, name);
        check.header_text(&field, value.text());
    }
}

/// A path that stays below its directory.
fn file(field: impl Display, path: &str, check: &mut Check) {
    let mut parts = Path::new(path).components();
    if path.is_empty() || path.ends_with('/') || !parts.all(|part| matches!(part, Component::Normal(_))) {
        let message = format!("{path:?} is not a relative path within the member's telemetry directory");
        check.error(field, message, "write a name, such as \"traces.json\"");
    }
}

/// A `TelemetryBackend`.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the signals are independent of each other")]
pub struct BackendSettings {
    /// Where data goes.
    pub target: BackendTarget,
    /// Receives the spans that `Telemetry` resources send to it.
    pub traces: bool,
    /// Receives the metrics of the whole mesh.
    pub metrics: bool,
    /// Receives the access logs that `Telemetry` resources send to it.
    pub logs: bool,
    /// Receives the audit log.
    pub audit: bool,
    /// The capacity of its queue in each member. More are dropped, the oldest first.
    pub queue_bytes_max: usize,
    /// The timeout of one export request.
    pub timeout: Duration,
    /// The interval between exports of metrics.
    pub metrics_interval: Duration,
}

/// Where a backend is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendTarget {
    /// OTLP by gRPC.
    Otlp {
        /// For example `http://collector:4317`.
        endpoint: String,
        /// Sent with each request.
        headers: BTreeMap<String, String>,
    },
    /// Prometheus' remote write protocol, version 1. Carries only metrics.
    PrometheusRemoteWrite {
        /// For example `http://prometheus:9090/api/v1/write`.
        url: String,
        /// Sent with each request.
        headers: BTreeMap<String, String>,
    },
    /// A file on each member, in JSON Lines.
    File {
        /// Its path below the member's directory for telemetry.
        path: PathBuf,
    },
}

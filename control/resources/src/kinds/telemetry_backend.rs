//! `TelemetryBackend`: where the control plane sends traces, metrics, access logs and alerts.
//!
//! - `Telemetry` resources name a backend by its name, which is unique in the mesh.
//! - Headers and the URL of a webhook may hold tokens. They are encrypted at rest, and the mesh API redacts them.
//! - A file lies below the directory `telemetry` in the data directory of each member. So an administrator of the mesh
//!   cannot write to other files on the members' hosts.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Component, Path, PathBuf},
    time::Duration,
};

use super::{
    ConfigKind, Id, Kind, KindNames,
    check::ResourceCheck,
    secret::{Secret, SecretString},
};
use crate::{
    ROOT_NAMESPACE,
    document::{
        GoDuration,
        field::{enumeration, message},
    },
};

message! {
    /// Exports traces, metrics and access logs by OTLP, by Prometheus remote write, or to a file. Or receives the
    /// mesh's alerts.
    ///
    /// Set exactly one of `otlp`, `prometheusRemoteWrite`, `file`, `alertmanager` and `webhook`. Proxies report to the
    /// control plane, which exports. `Telemetry` resources refer to a backend by its name, which must be unique across
    /// namespaces.
    TelemetryBackend {
        /// Exports by the OpenTelemetry protocol (OTLP) over gRPC.
        otlp: Option<Otlp>,
        /// Exports metrics by Prometheus remote write, version 1.
        prometheus_remote_write: Option<RemoteWrite>,
        /// Writes JSON lines to a file on each control plane member.
        file: Option<FileTarget>,
        /// Sends alerts to Prometheus Alertmanager, by its API v2.
        alertmanager: Option<Alertmanager>,
        /// Sends a notification when an alert fires, and when it is resolved.
        webhook: Option<Webhook>,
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
    /// A Prometheus Alertmanager.
    Alertmanager {
        /// Required. Its `http` or `https` URL without `/api/v2/alerts`, such as
        /// `http://alertmanager.example.com:9093`.
        url: String,
        /// Headers for each request, such as credentials. They are encrypted at rest and always redacted.
        headers: BTreeMap<String, SecretString>,
    }
}

message! {
    /// A webhook for alerts. Set exactly one of `url` and `urlSecretName`.
    Webhook {
        /// An `http` or `https` URL. It is encrypted at rest and always redacted.
        url: Option<SecretString>,
        /// A Secret in `istio-system` whose key `webhook-url` holds the URL.
        url_secret_name: String,
        /// The format of the request body. Default: `Alertmanager`.
        format: WebhookFormat,
        /// Headers for each request, such as credentials. They are encrypted at rest and always redacted.
        headers: BTreeMap<String, SecretString>,
    }
}

enumeration! {
    /// The format of a webhook's request body.
    WebhookFormat {
        /// The JSON of Alertmanager's own webhook, version 4, with one alert in each request.
        Alertmanager = "Alertmanager",
        /// A message for Slack's incoming webhooks.
        Slack = "Slack",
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
        /// Alerts: the only signal of `alertmanager` and `webhook`.
        Alerts = "alerts",
    }
}

/// Envoys log under this name for the dashboard, so no backend can have it.
pub const DASHBOARD: &str = "meshstore";

const IS_REDACTED: &str = "'meshstore mesh get' redacts this value, so its output cannot be applied";
const METRICS_INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_BYTES: usize = 16 << 20;
/// The sizes that a queue may have.
const QUEUE_BYTES_MIN: u32 = 64 << 10;
const QUEUE_BYTES_MAX: u32 = 1 << 30;

impl ConfigKind for TelemetryBackend {
    const NAMES: KindNames = KindNames::meshstore("TelemetryBackend", "telemetrybackends", &[]);

    const IS_ENCRYPTED_AT_REST: bool = true;

    fn redact_secrets(&mut self) {
        let otlp = self.otlp.as_mut().map(|otlp| &mut otlp.headers);
        let write = self.prometheus_remote_write.as_mut().map(|write| &mut write.headers);
        let alertmanager = self.alertmanager.as_mut().map(|alertmanager| &mut alertmanager.headers);
        let (webhook, url) = self.webhook.as_mut().map(|webhook| (&mut webhook.headers, &mut webhook.url)).unzip();
        let headers = [otlp, write, alertmanager, webhook].into_iter().flatten().flat_map(BTreeMap::values_mut);
        headers.chain(url.into_iter().flatten()).for_each(SecretString::redact);
    }

    fn validate(&self, check: &mut ResourceCheck) {
        if check.id().name == DASHBOARD {
            check.error(
                "metadata.name",
                format!("{DASHBOARD} is reserved for the dashboard's access log"),
                "use another name",
            );
        }
        let Self { otlp, prometheus_remote_write, file, alertmanager, webhook, .. } = self;
        let targets = [
            otlp.is_some(),
            prometheus_remote_write.is_some(),
            file.is_some(),
            alertmanager.is_some(),
            webhook.is_some(),
        ];
        if targets.into_iter().filter(|given| *given).count() != 1 {
            let message = "exactly one of otlp, prometheusRemoteWrite, file, alertmanager and webhook is required";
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
        }
        if let Some(Alertmanager { url, headers }) = alertmanager {
            self::url("spec.alertmanager.url", url, "http://alertmanager.example.com:9093", check);
            self::headers("spec.alertmanager.headers", headers, check);
        }
        if let Some(webhook) = webhook {
            webhook.validate(check);
        }
        let supported = self.supported_signals();
        for (index, signal) in self.signals.iter().enumerate().filter(|(_, signal)| !supported.contains(signal)) {
            let message = format!("this type of backend does not accept {}", signal.name());
            let other = if *signal == Signal::Alerts { "use alertmanager or webhook" } else { "use otlp or file" };
            check.error(format_args!("spec.signals[{index}]"), message, other);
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

impl Webhook {
    /// Validates the backend. No error message quotes the URL, which is a credential.
    fn validate(&self, check: &mut ResourceCheck) {
        match &self.url {
            url if url.is_some() != self.url_secret_name.is_empty() => {
                check.error("spec.webhook", "exactly one of url and urlSecretName is required", "");
            }
            Some(url) if url.is_redacted() => check.error("spec.webhook.url", IS_REDACTED, "apply the original file"),
            Some(url) if !is_url(url.text()) => {
                let message = "this is not an http or https URL without a user and a password";
                check.error("spec.webhook.url", message, "write https://hooks.example.com/PATH");
            }
            _ => {}
        }
        headers("spec.webhook.headers", &self.headers, check);
    }
}

impl TelemetryBackend {
    fn supported_signals(&self) -> &'static [Signal] {
        if self.alertmanager.is_some() || self.webhook.is_some() {
            &[Signal::Alerts]
        } else if self.prometheus_remote_write.is_some() {
            &[Signal::Metrics]
        } else {
            &[Signal::Traces, Signal::Metrics, Signal::Logs, Signal::Audit]
        }
    }

    /// The Secret with the URL of its webhook. It is in the root namespace, so that an editor of another one cannot
    /// redirect the alerts.
    pub fn url_secret(&self) -> Option<Id> {
        let name = self.webhook.as_ref().map(|webhook| &webhook.url_secret_name).filter(|name| !name.is_empty())?;
        Some(Id::new(Kind::Secret, ROOT_NAMESPACE, name))
    }

    /// The signals that it receives.
    pub fn signals(&self) -> Vec<Signal> {
        if self.signals.is_empty() {
            self.supported_signals().iter().copied().filter(|signal| *signal != Signal::Audit).collect()
        } else {
            self.signals.clone()
        }
    }

    /// The settings for its exporter. `url_secret`: the one that [`url_secret`](Self::url_secret) names.
    pub fn settings(&self, url_secret: Option<&Secret>) -> Option<BackendSettings> {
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
            Self { alertmanager: Some(Alertmanager { url, headers }), .. } => {
                let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
                let url = format!("{}/api/v2/alerts{query}", base.trim_end_matches('/'));
                BackendTarget::Alerts { url, headers: plaintext(headers), protocol: AlertProtocol::Alertmanager }
            }
            Self { webhook: Some(Webhook { url, format, headers, .. }), .. } => {
                let url = url.as_ref().map(|url| url.text().to_owned()).or_else(|| url_secret?.webhook_url());
                let protocol = match format {
                    WebhookFormat::Alertmanager => AlertProtocol::Webhook,
                    WebhookFormat::Slack => AlertProtocol::Slack,
                };
                BackendTarget::Alerts { url: url.unwrap_or_default(), headers: plaintext(headers), protocol }
            }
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

fn is_url(text: &str) -> bool {
    text.parse::<http::Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|name| !name.as_str().contains('@'))
    })
}

fn url(field: &str, text: &str, example: &str, check: &mut ResourceCheck) {
    if !is_url(text) {
        check.error(
            field,
            format!("{text:?} is not an http or https URL without credentials"),
            format!("write {example}"),
        );
    }
}

fn headers(field: &str, headers: &BTreeMap<String, SecretString>, check: &mut ResourceCheck) {
    for (name, value) in headers {
        let field = format!("{field}.{name}");
        if value.is_redacted() {
            check.error(&field, IS_REDACTED, "apply the original file");
        }
        check.header_name(&field, name);
        check.header_text(&field, value.text());
    }
}

/// A path that stays below its directory.
fn file(field: impl Display, path: &str, check: &mut ResourceCheck) {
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
    /// A receiver of alerts.
    Alerts {
        /// Where they are posted; empty if its Secret is missing.
        url: String,
        /// Sent with each request.
        headers: BTreeMap<String, String>,
        /// What the receiver expects.
        protocol: AlertProtocol,
    },
}

/// How a receiver gets alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertProtocol {
    /// Alertmanager's API v2.
    Alertmanager,
    /// Alertmanager's webhook, version 4.
    Webhook,
    /// Slack's incoming webhook.
    Slack,
}

//! The interface that every kind of telemetry backend implements.

use std::{path::PathBuf, time::SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::opentelemetry::collector::{logs::v1::ExportLogsServiceRequest, trace::v1::ExportTraceServiceRequest};

use crate::series::Series;

pub(super) use resources::kinds::telemetry_backend::Signal;

/// Data for a backend.
pub(super) enum TelemetryData<'a> {
    Traces(&'a ExportTraceServiceRequest),
    Metrics(&'a Metrics),
    Logs(&'a ExportLogsServiceRequest),
}

impl TelemetryData<'_> {
    pub(super) fn signal(&self) -> Signal {
        match self {
            Self::Traces(_) => Signal::Traces,
            Self::Metrics(_) => Signal::Metrics,
            Self::Logs(_) => Signal::Logs,
        }
    }

    /// The number of spans, data points or log records.
    pub(super) fn count(&self) -> u64 {
        let count: usize = match self {
            Self::Traces(spans) => {
                spans.resource_spans.iter().flat_map(|of| &of.scope_spans).map(|of| of.spans.len()).sum()
            }
            Self::Metrics(metrics) => metrics.series.len(),
            Self::Logs(logs) => {
                logs.resource_logs.iter().flat_map(|of| &of.scope_logs).map(|of| of.log_records.len()).sum()
            }
        };
        count as u64
    }
}

/// The metrics of one member at one time.
pub(super) struct Metrics {
    /// Different members count different requests of the same workloads.
    pub(super) member: String,
    /// The start time of the cumulative metrics.
    pub(super) start_time: SystemTime,
    pub(super) time: SystemTime,
    pub(super) series: Vec<Series>,
}

/// Why the settings of a backend are unusable. No variant holds the URL or the value of a header, which may be secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("the Secret of urlSecretName is missing, or has no key webhook-url")]
    NoUrl,
    #[error("the URL is malformed")]
    MalformedUrl,
    #[error("the URL has no host")]
    NoHost,
    #[error("credentials belong in a header, not in the URL")]
    CredentialsInUrl,
    #[error("the URL must start with http:// or https://")]
    Scheme,
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    #[error("the value of the header {0} has characters that are not allowed")]
    HeaderValue(String),
    #[error("{} is not a path below {}", path.display(), directory.display())]
    Path { path: PathBuf, directory: PathBuf },
    #[error(transparent)]
    Tls(#[from] tls::CredentialsError),
}

/// Why a backend did not accept a batch.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ExportError {
    /// A retry may succeed.
    #[error("{0}")]
    Retryable(String),
    /// A permanent error: the batch must not be retried.
    #[error("{0}")]
    Permanent(String),
}

/// A backend's acknowledgement of a batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ExportAck {
    /// The number of spans, data points or log records that it rejected.
    pub(super) rejected: u64,
    /// Why it rejected them.
    pub(super) reason: String,
}

/// Encodes data in the format of a backend, and sends it.
pub(super) trait Exporter: Send + Sync {
    /// Encodes data. A batch is the concatenation of what this returns. `None` if the backend does not support the
    /// signal.
    fn encode(&self, data: &TelemetryData<'_>) -> Option<Bytes>;

    /// Maximum batch size in bytes, unless a single queue entry is larger. 0 disables batching.
    fn batch_bytes(&self) -> usize {
        1 << 20
    }

    /// Sends a batch. Cancel-safe: the batch is then sent again.
    fn send(&self, signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>>;
}

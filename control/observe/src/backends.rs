//! Telemetry backends: where members send spans, access logs, metrics and alerts.
//!
//! Owns: the queue of each backend, and the task that drains it.
//! In:   the settings of the configuration; spans and access log entries from `requests`; the metrics of this member's
//!       proxies.
//! Out:  the backends, and their state for `mesh status`.
//!
//! - Each backend has a queue of its own, so an unavailable one blocks no other.
//! - Nothing is lost that fits the queue: a batch leaves it only after the backend has accepted it.
//! - The values of headers and the URLs of webhooks are secrets. They appear in no log, error or response.
//!
//! **A new kind of backend** is one file here that implements [`Exporter`], a variant of
//! `resources::kinds::telemetry_backend::BackendTarget` and a line in [`exporter`].

mod audit;
mod delivery;
mod exporter;
mod file;
mod http_endpoint;
pub(crate) mod messages;
mod metrics;
mod otlp;
mod queue;
mod receiver;
mod remote_write;
mod secrets;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use compiler::TelemetrySettings;
use parking_lot::RwLock;
use proto::{
    mesh::{AccessLogEntry, BackendState},
    opentelemetry::collector::trace::v1::ExportTraceServiceRequest,
};
use resources::kinds::telemetry_backend::{BackendSettings, BackendTarget};
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use types::prometheus::{Exposition, Family};

pub(crate) use self::metrics::MetricsSource;
use self::{
    delivery::DeliveryStatus,
    exporter::{Exporter, SettingsError, TelemetryData},
    file::File,
    otlp::Otlp,
    queue::Queue,
    receiver::AlertReceiver,
    remote_write::RemoteWrite,
    secrets::Secrets,
};

/// How long the queue of a removed backend is drained.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// The settings that all backends of a member share.
#[derive(Clone, Debug)]
pub(crate) struct ExportSettings {
    /// The name of the member.
    pub(crate) member: String,
    /// The directory for the files of backends.
    pub(crate) directory: PathBuf,
    /// The maximum backoff between retries.
    pub(crate) backoff_max: Duration,
}

/// A backend, as the configuration has it now.
struct Backend {
    name: String,
    settings: BackendSettings,
    /// Sends data to the backend. `None` if the settings cannot be used.
    exporter: Option<Box<dyn Exporter>>,
    secrets: Secrets,
    queue: Arc<Queue>,
    health: DeliveryStatus,
}

/// The backends of one member.
pub(crate) struct Backends {
    settings: ExportSettings,
    current: RwLock<Arc<BTreeMap<String, Arc<Backend>>>>,
}

impl Backends {
    pub(crate) fn new(settings: ExportSettings) -> Self {
        Self { settings, current: RwLock::default() }
    }

    fn current(&self) -> Arc<BTreeMap<String, Arc<Backend>>> {
        Arc::clone(&self.current.read())
    }

    /// Sends spans to these backends, or to all that accept traces. Returns the most bytes that one of them gets.
    pub(crate) fn trace(&self, names: Option<&[String]>, spans: &ExportTraceServiceRequest) -> usize {
        let mut bytes = 0;
        for (name, backend) in &*self.current() {
            if backend.settings.traces && names.is_none_or(|names| names.contains(name)) {
                bytes = bytes.max(backend.push(&TelemetryData::Traces(spans)));
            }
        }
        bytes
    }

    /// Sends access log entries to the backends that they name. Returns the most bytes that one of them gets.
    pub(crate) fn log(&self, requests: &[AccessLogEntry]) -> usize {
        let mut bytes = 0;
        for (name, backend) in self.current().iter().filter(|(_, backend)| backend.settings.logs) {
            let named = requests.iter().filter(|request| request.providers.contains(name));
            let named: Vec<_> = named.collect();
            if !named.is_empty() {
                bytes = bytes.max(backend.push(&TelemetryData::Logs(&messages::logs(&named))));
            }
        }
        bytes
    }

    /// The state of each backend.
    pub(crate) fn states(&self) -> Vec<BackendState> {
        self.current().values().map(|backend| backend.state(&self.settings.member)).collect()
    }

    /// Writes this member's metrics of the backends.
    pub(crate) fn write_metrics(&self, exposition: &mut Exposition) {
        let states = self.states();
        let write = |mut family: Family<'_>, value: fn(&BackendState) -> u64| {
            for state in &states {
                family.with(&[("backend", state.name.as_str())], value(state));
            }
        };
        write(
            exposition
                .gauge("meshstore_telemetry_backend_up", "0 while deliveries to a TelemetryBackend fail, else 1."),
            |state| u64::from(state.error.is_empty()),
        );
        write(exposition.gauge("meshstore_telemetry_backend_queue_bytes", "Bytes that wait for a backend."), |state| {
            state.queued
        });
        write(
            exposition.counter(
                "meshstore_telemetry_backend_sent_total",
                "Spans, log records and data points that a backend has accepted.",
            ),
            |state| state.sent,
        );
        write(
            exposition.counter(
                "meshstore_telemetry_backend_dropped_total",
                "Spans, log records and data points that a backend has rejected, or its queue has dropped.",
            ),
            |state| state.dropped,
        );
    }

    /// Watches the configuration until dropped.
    pub(crate) async fn run(&self, mut settings: watch::Receiver<Arc<TelemetrySettings>>, metrics: MetricsSource) {
        let mut running = BTreeMap::new();
        let mut draining = JoinSet::new();
        loop {
            let desired = Arc::clone(&settings.borrow_and_update());
            running = self.reconcile(running, &desired.backends, &metrics, &mut draining);
            let current = running.iter().map(|(name, running)| (name.clone(), Arc::clone(&running.backend)));
            *self.current.write() = Arc::new(current.collect());
            while draining.try_join_next().is_some() {}
            tokio::select! {
                // An error means that the member is stopping. The queues are still drained.
                Ok(()) = settings.changed() => {}
                () = tasks::propagate_failure(running.values_mut().flat_map(RunningBackend::tasks).collect()) => {}
            }
        }
    }

    /// Starts, replaces and stops backends. The queue of a removed one is drained by a task in `draining`.
    fn reconcile(
        &self,
        mut before: BTreeMap<String, RunningBackend>,
        desired: &BTreeMap<String, BackendSettings>,
        metrics: &MetricsSource,
        draining: &mut JoinSet<()>,
    ) -> BTreeMap<String, RunningBackend> {
        let mut now = BTreeMap::new();
        for (name, settings) in desired {
            let running = match before.remove(name) {
                Some(old) if old.backend.settings == *settings => old,
                // A changed backend of the same kind keeps its queue, whose data is already encoded for that kind.
                Some(old) if is_same_kind(&old.backend.settings.target, &settings.target) => {
                    let queue = Arc::clone(&old.backend.queue);
                    drop(old);
                    self.start(name, settings, queue, metrics)
                }
                old => {
                    old.map(|old| draining.spawn(old.drain()));
                    self.start(name, settings, Arc::default(), metrics)
                }
            };
            now.insert(name.clone(), running);
        }
        for old in before.into_values() {
            draining.spawn(old.drain());
        }
        now
    }

    fn start(
        &self,
        name: &str,
        settings: &BackendSettings,
        queue: Arc<Queue>,
        metrics: &MetricsSource,
    ) -> RunningBackend {
        queue.resize(settings.queue_bytes_max);
        let secrets = Secrets::of(&settings.target);
        let health = DeliveryStatus::default();
        let exporter = exporter(&settings.target, &self.settings.directory).map_err(|problem| {
            let problem = secrets.redact(&problem.to_string());
            warn!(backend = name, %problem, "invalid telemetry backend configuration");
            health.set(0, problem);
        });
        let name = name.to_owned();
        let settings = settings.clone();
        let backend = Arc::new(Backend { name, exporter: exporter.ok(), secrets, queue, health, settings });
        let delivery = tokio::spawn(delivery::run(Arc::clone(&backend), self.settings.backoff_max));
        let metrics =
            backend.settings.metrics.then(|| tokio::spawn(metrics::run(Arc::clone(&backend), metrics.clone())));
        RunningBackend {
            backend,
            delivery: AbortOnDropHandle::new(delivery),
            metrics: metrics.map(AbortOnDropHandle::new),
        }
    }

    /// Waits until all queues are empty, or for `limit`.
    pub(crate) async fn flush(&self, limit: Duration) {
        let all = async {
            for backend in self.current().values() {
                backend.queue.wait_until_empty().await;
            }
        };
        let _timed_out = timeout(limit, all).await;
    }
}

/// A backend with its tasks.
struct RunningBackend {
    backend: Arc<Backend>,
    delivery: AbortOnDropHandle<()>,
    metrics: Option<AbortOnDropHandle<()>>,
}

impl RunningBackend {
    fn tasks(&mut self) -> impl Iterator<Item = &mut AbortOnDropHandle<()>> {
        self.metrics.iter_mut().chain([&mut self.delivery])
    }

    /// Drains the queue, then stops the tasks.
    async fn drain(self) {
        drop(self.metrics);
        let _timed_out = timeout(DRAIN_TIMEOUT, self.backend.queue.wait_until_empty()).await;
        info!(backend = %self.backend.name, lost_bytes = self.backend.queue.bytes(), "telemetry backend removed");
        drop(self.delivery);
    }
}

impl Backend {
    /// Puts data into the queue, if the backend supports the signal. Returns its encoded length.
    fn push(&self, data: &TelemetryData<'_>) -> usize {
        let Some(bytes) = self.exporter.as_ref().and_then(|exporter| exporter.encode(data)) else { return 0 };
        let length = bytes.len();
        self.queue.push(data.signal(), data.count(), bytes);
        length
    }

    fn state(&self, member: &str) -> BackendState {
        let queue = self.queue.stats();
        let (state, error) = self.health.summary();
        BackendState {
            name: self.name.clone(),
            member: member.to_owned(),
            state: state.to_string(),
            error,
            queued: queue.bytes as u64,
            queue_max: queue.bytes_max as u64,
            sent: queue.sent,
            dropped: queue.dropped,
        }
    }
}

/// Whether both use the same encoding.
fn is_same_kind(one: &BackendTarget, other: &BackendTarget) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

fn exporter(target: &BackendTarget, directory: &Path) -> Result<Box<dyn Exporter>, SettingsError> {
    Ok(match target {
        BackendTarget::Otlp { endpoint, headers } => Box::new(Otlp::new(endpoint, headers)?),
        BackendTarget::PrometheusRemoteWrite { url, headers } => Box::new(RemoteWrite::new(url, headers)?),
        BackendTarget::File { path } => Box::new(File::new(directory, path)?),
        BackendTarget::Alerts { url, headers, .. } => Box::new(AlertReceiver::new(url, headers)?),
    })
}

#[cfg(test)]
mod tests;

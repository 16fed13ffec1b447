//! Exports the mesh's history to the backends that have the signal `audit`.
//!
//! - One member exports for the cluster. The store has the last revision that each backend has accepted, so delivery is
//!   at least once, in order, over restarts and for as long as the history keeps an entry.
//! - It bypasses the backend's queue, which drops its oldest data when access logs fill it.

use std::{convert::Infallible, sync::Arc, time::Duration};

use client::{Client, ClientError, Get, Op, Tenure, Txn};
use compiler::TelemetrySettings;
use control::History;
use futures_util::future::try_join_all;
use proto::mesh::HistoryEntry;
use resources::kinds::telemetry_backend::BackendTarget;
use tasks::Backoff;
use tokio::sync::watch;
use tracing::warn;

use super::{
    Backends,
    delivery::{BACKOFF_MIN, send},
    exporter::{ExportAck, ExportError, Signal, TelemetryData},
    messages,
};
use crate::wait_for_settings;

const LOCK: &str = "/mesh/audit-export/leader";
/// The TTL of the exporter's lock. After this time, another member takes over.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// The key prefix for the last revision that each backend has accepted. `NAME/DESTINATION` of the backend follows. So a
/// new destination gets all entries, and an earlier one gets those that it has missed.
const EXPORTED: &str = "/mesh/audit-export/revisions/";

impl Backends {
    /// Exports while a backend has the signal `audit` and this member is the leader for it. Runs until dropped.
    pub(crate) async fn export_audit_log(&self, store: &Client, settings: watch::Receiver<Arc<TelemetrySettings>>) {
        let needed = || wait_for_settings(settings.clone(), |settings| !audit_sinks(settings).is_empty());
        let work = |tenure| self.export_to_all(store, tenure, settings.clone());
        store.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
    }

    /// Returns when the set of receiving backends has changed.
    async fn export_to_all(
        &self,
        store: &Client,
        tenure: Tenure,
        mut settings: watch::Receiver<Arc<TelemetrySettings>>,
    ) -> Result<(), ClientError> {
        let wanted = audit_sinks(&settings.borrow());
        let exports = try_join_all(wanted.iter().map(|sink| self.export_to(sink, store, &tenure)));
        let changed = async { drop(settings.wait_for(|settings| audit_sinks(settings) != wanted).await) };
        tokio::select! {
            failed = exports => failed.map(drop),
            () = changed => Ok(()),
        }
    }

    async fn export_to(&self, sink: &AuditSink, store: &Client, tenure: &Tenure) -> Result<Infallible, ClientError> {
        let _exporting = Exporting(self, sink);
        let history = History::new(store.clone());
        let key = format!("{EXPORTED}{}/{}", sink.name, sink.destination);
        let stored = store.get(Get::key(key.clone())).await?.kvs.pop();
        let mut exported = stored.and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok()).unwrap_or(0);
        loop {
            let entries = history.next_entries(exported).await?;
            let mut backoff = Backoff::new(BACKOFF_MIN, self.settings.backoff_max);
            while !self.deliver_entries(sink, &entries).await {
                tenure.report(false);
                backoff.sleep().await;
            }
            tenure.report(true);
            exported = entries.last().map_or(exported, |entry| entry.revision);
            store.txn(Txn::new().when(tenure.fence.clone()).then(Op::put(key.clone(), exported.to_string()))).await?;
        }
    }

    /// Whether the backend has accepted the entries. A permanent error is retried too: a wrong credential must lose no
    /// entry.
    async fn deliver_entries(&self, sink: &AuditSink, entries: &[HistoryEntry]) -> bool {
        let name = sink.name.as_str();
        let backend = self.current().get(name).cloned();
        let Some(backend) = backend.filter(|backend| destination(&backend.settings.target) == sink.destination) else {
            return false;
        };
        let Some(exporter) = &backend.exporter else { return false };
        let Some(batch) = exporter.encode(&TelemetryData::Logs(&messages::audit_log(entries))) else { return false };
        match send(&backend, &**exporter, Signal::Audit, batch).await {
            Ok(ExportAck { rejected, reason }) => {
                if rejected > 0 {
                    let reason = backend.secrets.redact(&reason);
                    warn!(backend = name, rejected, %reason, "telemetry backend rejected entries of the audit log");
                }
                backend.health.set(0, String::new());
                true
            }
            Err(ExportError::Retryable(error) | ExportError::Permanent(error)) => {
                let error = backend.secrets.redact(&error);
                if backend.health.set(1, error.clone()) == 0 {
                    warn!(backend = name, %error, "cannot export the audit log, will retry");
                }
                false
            }
        }
    }
}

/// Clears the failure of a backend when this member stops exporting to it, since no later delivery may do that.
struct Exporting<'a>(&'a Backends, &'a AuditSink);

impl Drop for Exporting<'_> {
    fn drop(&mut self) {
        if let Some(backend) = self.0.current().get(&self.1.name).filter(|backend| backend.exporter.is_some()) {
            backend.health.set(0, String::new());
        }
    }
}

/// A backend that gets the audit log.
#[derive(PartialEq, Eq)]
struct AuditSink {
    name: String,
    destination: String,
}

fn audit_sinks(settings: &TelemetrySettings) -> Vec<AuditSink> {
    let backends = settings.backends.iter().filter(|(_, backend)| backend.audit);
    backends
        .map(|(name, backend)| AuditSink { name: name.clone(), destination: destination(&backend.target) })
        .collect()
}

/// Where a backend is, without the query of its URL, which may hold a credential.
fn destination(target: &BackendTarget) -> String {
    match target {
        BackendTarget::Otlp { endpoint: url, .. } | BackendTarget::PrometheusRemoteWrite { url, .. } => {
            url.split('?').next().unwrap_or_default().to_owned()
        }
        BackendTarget::File { path } => path.display().to_string(),
        BackendTarget::Alerts { .. } => String::new(),
    }
}

//! The backends that receive alerts.
//!
//! - Notifications bypass the backend's queue. The store has what is not delivered yet: see [`crate::alerts`].

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use resources::kinds::telemetry_backend::BackendTarget;
use tracing::{info, warn};

use super::{
    Backends,
    delivery::send,
    exporter::{ExportAck, ExportError, Exporter, SettingsError, Signal, TelemetryData},
    http_endpoint::HttpEndpoint,
};
use crate::states::DeliveryState;

pub(super) struct AlertReceiver(HttpEndpoint);

impl AlertReceiver {
    pub(super) fn new(url: &str, headers: &BTreeMap<String, String>) -> Result<Self, SettingsError> {
        if url.is_empty() {
            return Err(SettingsError::NoUrl);
        }
        HttpEndpoint::new(url, headers, &[("content-type", "application/json")]).map(Self)
    }
}

impl Exporter for AlertReceiver {
    fn encode(&self, _data: &TelemetryData<'_>) -> Option<Bytes> {
        None
    }

    fn send(&self, _signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>> {
        Box::pin(self.0.post(batch))
    }
}

impl Backends {
    /// Whether the receiver has accepted a notification. No error is permanent: a wrong URL or credential must lose no
    /// alert.
    pub(crate) async fn notify(&self, name: &str, body: Bytes) -> bool {
        let backend = self.current().get(name).cloned();
        let Some(backend) = backend.filter(|backend| is_receiver(&backend.settings.target)) else { return false };
        let Some(exporter) = &backend.exporter else { return false };
        let Err(error) = send(&backend, &**exporter, Signal::Alerts, body).await else {
            if backend.health.set(0, String::new()) > 0 {
                info!(backend = name, "alert receiver recovered");
            }
            return true;
        };
        let error = backend.secrets.redact(&error.to_string());
        if backend.health.set(1, error.clone()) == 0 {
            warn!(backend = name, %error, "cannot deliver alerts, will retry");
        }
        false
    }

    /// Whether the last delivery to each of these backends has failed.
    pub(crate) fn are_all_failing(&self, mut names: impl Iterator<Item = String>) -> bool {
        let backends = self.current();
        names
            .all(|name| backends.get(&name).is_some_and(|backend| backend.health.summary().0 != DeliveryState::Working))
    }

    /// Clears the failed deliveries to receivers, since this member no longer retries them.
    pub(crate) fn reset_receivers(&self) {
        for backend in self.current().values() {
            if is_receiver(&backend.settings.target) && backend.exporter.is_some() {
                backend.health.set(0, String::new());
            }
        }
    }
}

fn is_receiver(target: &BackendTarget) -> bool {
    matches!(target, BackendTarget::Alerts { .. })
}

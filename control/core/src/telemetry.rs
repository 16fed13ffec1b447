//! Publishes the telemetry backends and the SLOs of the newest configuration, for the crate `observe`.

use std::sync::Arc;

use compiler::{CompiledMesh, TelemetrySettings};
use tokio::sync::watch;

/// Publishes the settings whenever they change.
pub(crate) async fn watch(
    mut compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    publish: watch::Sender<Arc<TelemetrySettings>>,
) {
    compiled.mark_changed();
    while compiled.changed().await.is_ok() {
        let Some(current) = compiled.borrow_and_update().clone() else { continue };
        let settings = TelemetrySettings::new(&current);
        publish.send_if_modified(|known| {
            let is_new = **known != settings;
            if is_new {
                *known = Arc::new(settings);
            }
            is_new
        });
    }
}

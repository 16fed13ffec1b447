//! The back ends for telemetry and the objectives that the configuration declares.
//!
//! In:   the compiled configuration of this member.
//! Out:  [`TelemetrySettings`], which the room `observe` follows.

use std::sync::Arc;

use config::{Compiled, TelemetrySettings};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Publishes the settings whenever they change, until `stop`.
pub(crate) async fn follow(
    mut compiled: watch::Receiver<Option<Arc<Compiled>>>,
    publish: watch::Sender<Arc<TelemetrySettings>>,
    stop: CancellationToken,
) {
    while let Some(Ok(())) = stop.run_until_cancelled(compiled.changed()).await {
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

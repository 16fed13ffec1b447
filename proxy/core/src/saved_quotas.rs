//! Keeps what a gateway knows of quotas across its restart.
//!
//! Otherwise a restart during an outage would give each client a new quota, and the tokens of the outage would never be
//! settled.
//!
//! - The file is deleted before its content is used, so no token is settled twice.
//! - In a hot restart the old process exits after the new one has started. So a gateway keeps looking for the file.

use std::{io, time::Duration};

use agent::StateDir;
use limiter::{Limiter, SavedQuotas};
use prost::Message;
use tokio::time::sleep;

use crate::saved_usage::blocking;

const FILE: &str = "quotas.pb";
/// The time between two looks for the file.
const INTERVAL: Duration = Duration::from_secs(2);

/// Saves the limiter's quotas in the state directory. The limiter must have stopped.
pub(crate) async fn save(dir: &StateDir, limiter: &Limiter) {
    let Some(quotas) = limiter.save_quotas() else { return };
    if let Err(error) = blocking(dir, move |dir| dir.write(FILE, &quotas.encode_to_vec())).await {
        tracing::warn!(path = ?dir.path(), %error, "cannot save the state of quotas");
    }
}

/// Restores the file that another process has left, or leaves later. Never returns.
pub(crate) async fn run(dir: &StateDir, limiter: &Limiter) {
    loop {
        match blocking(dir, take).await {
            Ok(Some(quotas)) => limiter.restore_quotas(quotas),
            Ok(None) => {}
            Err(error) => tracing::warn!(path = ?dir.path(), %error, "cannot restore the state of quotas"),
        }
        sleep(INTERVAL).await;
    }
}

fn take(dir: &StateDir) -> io::Result<Option<SavedQuotas>> {
    let Some(bytes) = dir.read(FILE)? else { return Ok(None) };
    dir.remove(FILE)?;
    Ok(Some(SavedQuotas::decode(&*bytes)?))
}

//! Keeps registrations from expiring while the control plane is late.
//!
//! A registration expires when its proxy's keep-alives stop, which is meant to detect a dead workload. But they also stop when
//! a member is too busy to read them, or hangs until its proxies have failed over. Removing those healthy workloads would
//! break traffic, and registering them again would add to the load. So a member that finds the control plane late renews all
//! registrations itself.
//!
//! - A workload that dies meanwhile stays registered for longer. Its callers retry at other instances, as they do before any expiry.

use std::time::Duration;

use client::{Client, ClientError, Get};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::{directory::Directory, sync_admission::SyncAdmission};

/// How often the member checks whether the control plane is late.
const INTERVAL: Duration = Duration::from_millis(500);
/// The member is late if its timers or its new streams wait this long.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Renews all registrations while the control plane is late, until the member stops. `ttl` is their time to live.
pub(super) async fn run(client: Client, directory: Directory, admission: SyncAdmission, ttl: Duration) {
    let mut renewed = None::<Instant>;
    loop {
        let started = Instant::now();
        sleep(INTERVAL).await;
        let delay = started.elapsed().saturating_sub(INTERVAL).max(admission.take_longest_wait());
        let is_late = delay > DELAY_MAX || directory.is_another_member_late();
        match renewed {
            Some(last) if last.elapsed() < ttl / 3 => {}
            Some(last) if !is_late && last.elapsed() > ttl => {
                info!("the control plane has caught up, registrations expire again");
                renewed = None;
            }
            _ if !is_late => {}
            _ => match renew_all(&client).await {
                Ok(()) if renewed.replace(Instant::now()).is_none() => {
                    warn!("a member is overloaded or does not respond, no registration expires meanwhile");
                }
                Ok(()) => {}
                // A new leader extends all leases by itself.
                Err(error) => debug!(%error, "cannot renew the registrations"),
            },
        }
    }
}

async fn renew_all(client: &Client) -> Result<(), ClientError> {
    let entries = Get { keys_only: true, serializable: true, ..Get::prefix(resources::KEY_PREFIX) };
    let leases: Vec<_> = client.get(entries).await?.kvs.iter().filter_map(|kv| kv.lease).collect();
    client.lease_keep_alive_all(&leases).await.map(drop)
}

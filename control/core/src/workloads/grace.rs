//! Keeps registrations from expiring while the control plane is late.
//!
//! A registration expires when its proxy's keep-alives stop, which is meant to detect a dead workload. But they also
//! stop when a member is too busy to read them, or hangs until its proxies have failed over. Removing those healthy
//! workloads would break traffic, and registering them again would add to the load. So a member that finds the control
//! plane late renews all registrations itself.
//!
//! - A workload that dies meanwhile stays registered for longer. Its callers retry at other instances, as they do
//!   before any expiry.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError, Get};
use resources::{Id, Kind};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{Config, WorkloadsState};
use crate::sync_admission::SyncAdmission;

/// How often the member checks whether the control plane is late.
const INTERVAL: Duration = Duration::from_millis(500);
/// The member is late if its timers, its new streams or its renewals wait this long.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Renews all registrations while the control plane is late, until the member stops.
pub(super) async fn run(shared: Arc<WorkloadsState>, admission: SyncAdmission) {
    let Config { client, directory, limits, .. } = &shared.config;
    let mut renewed_at = None::<Instant>;
    // Whether the control plane has been late at any time since the last renewal.
    let mut was_late = false;
    loop {
        let started = Instant::now();
        sleep(INTERVAL).await;
        let delays = [
            started.elapsed().saturating_sub(INTERVAL),
            admission.take_longest_wait(),
            shared.renewals.take_longest_wait(),
        ];
        was_late |= delays.iter().any(|delay| *delay > DELAY_MAX) || directory.is_another_member_late();
        if !was_late && renewed_at.take_if(|at| at.elapsed() > limits.workload_ttl).is_some() {
            info!("the control plane has caught up, registrations expire again");
        }
        if !was_late || renewed_at.is_some_and(|at| at.elapsed() < limits.workload_ttl / 3) {
            continue;
        }
        if let Err(error) = renew_all(client).await {
            // Without a quorum nothing expires, and the leader renews all leases when it has one again.
            debug!(%error, "cannot renew the registrations");
            continue;
        }
        was_late = false;
        if renewed_at.replace(started).is_none() {
            warn!("a member is overloaded or does not respond, no registration expires meanwhile");
        }
    }
}

async fn renew_all(client: &Client) -> Result<(), ClientError> {
    let entries = Get { keys_only: true, serializable: true, ..Get::prefix(resources::KEY_PREFIX) };
    // The entry of a late member has to expire, so that applications stop calling that member.
    let members = Id::new(Kind::WorkloadEntry, types::SYSTEM_NAMESPACE, "").key();
    let mut kvs = client.get(entries).await?.kvs;
    kvs.retain(|kv| !kv.key.starts_with(members.as_bytes()));
    let leases: Vec<_> = kvs.iter().filter_map(|kv| kv.lease).collect();
    client.lease_keep_alive_all(&leases).await.map(drop)
}

//! Registers this member as an endpoint of the Service by which applications call the store.
//!
//! Owns: this member's `WorkloadEntry`, and its lease.
//!
//! - Only a voter registers. It renews the lease only while it can serve a linearizable read. So the entry of a member
//!   that is down, frozen, partitioned or far behind expires.
//! - Without a `StoreGrant`, the member writes nothing.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError};
use compiler::{CompiledMesh, store_service};
use resources::{Author, Resource};
use tasks::TaskGroup;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use crate::{
    config_store::{Change, ConfigStore, Mode},
    directory::LocalServer,
};

/// How long a failed member stays an endpoint.
const TTL: Duration = Duration::from_secs(5);
/// The pause between two renewals.
const INTERVAL: Duration = Duration::from_secs(1);
/// A renewal that waits for a frozen leader must leave time for another attempt within the TTL.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the task that keeps this member registered.
pub(crate) fn start(
    local: &LocalServer,
    client: &Client,
    config_store: &ConfigStore,
    compiled: &watch::Receiver<Option<Arc<CompiledMesh>>>,
    tasks: &TaskGroup,
) {
    let endpoint = StoreEndpoint {
        entry: entry(local),
        client: client.clone(),
        config_store: config_store.clone(),
        compiled: compiled.clone(),
    };
    tasks.spawn_restarting("store-endpoint", move || endpoint.clone().run());
}

#[derive(Clone)]
struct StoreEndpoint {
    entry: Resource,
    client: Client,
    config_store: ConfigStore,
    compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
}

impl StoreEndpoint {
    async fn run(mut self) {
        let is_needed =
            |now: &Option<Arc<CompiledMesh>>| now.as_ref().is_some_and(|now| store_service::exists(&now.snapshot));
        let mut was_failing = false;
        while self.compiled.wait_for(is_needed).await.is_ok() {
            let failure = match timeout(RENEWAL_TIMEOUT, self.register_or_renew()).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(elapsed) => Some(elapsed.to_string()),
            };
            if let Some(error) = failure.as_ref().filter(|_| !was_failing) {
                warn!(%error, "cannot register this member as an endpoint of the store's Service, will try again");
            }
            was_failing = failure.is_some();
            sleep(INTERVAL).await;
        }
        // The member is stopping. A task that returns by itself would count as failed.
        std::future::pending::<()>().await;
    }

    async fn register_or_renew(&self) -> Result<(), ClientError> {
        let found = self.config_store.get(&self.entry.id, None).await?;
        let same = found.filter(|record| record.content.as_ref().is_ok_and(|stored| *stored == self.entry));
        if let Some(lease) = same.and_then(|record| record.version.lease) {
            return self.client.lease_keep_alive_once(lease).await.map(drop);
        }
        if self.client.status().await?.is_learner {
            return Ok(());
        }
        let lease = self.client.lease_grant(TTL, None).await?.id;
        let change = Change::put(self.entry.clone()).with_lease(lease);
        let outcome = self.config_store.commit(vec![change], Author::Workload(String::new()), Mode::PER_OBJECT).await?;
        outcome.into_result()?;
        info!(%lease, "registered this member as an endpoint of the store's Service");
        Ok(())
    }
}

/// A malformed address gives an invalid entry, which the commit reports.
fn entry(local: &LocalServer) -> Resource {
    let (host, port) = local.server.address.rsplit_once(':').unwrap_or_default();
    store_service::member_entry(&local.member, host.trim_matches(['[', ']']), port.parse().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::ServerEntry;

    #[test]
    fn each_form_of_an_advertised_address_gives_an_entry_without_warnings() {
        for address in ["127.0.0.1:15012", "[fd00::1]:15012", "Server-1.example.:443"] {
            let server = ServerEntry { name: "a".to_owned(), address: address.to_owned() };
            let diagnostics = entry(&LocalServer { member: "8e9e05c52164694d".to_owned(), server }).validate();
            assert!(diagnostics.iter().all(Vec::is_empty), "{address}: {diagnostics:?}");
        }
    }
}

//! Evicts the workloads, and revokes the certificates, that a revocation, a changed `HostGrant` or a changed
//! `RegistrationEntry` no longer allows.
//!
//! - The registration of a revoked certificate or of a drained host is removed immediately, not when its lease expires.
//! - A certificate that no grant covers any more is revoked, and so is that of a host without a grant.
//! - The certificate for an OIDC token is revoked if its entry would no longer accept that token's claims.
//! - Every member does this, so that it needs no leader. Each step is idempotent, and decides by the store and the CA
//!   log themselves, because the compiled configuration may be behind.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use client::{ClientError, Code};
use compiler::{CompiledMesh, Snapshot, have_entries_changed};
use resources::{
    Id, Kind, Record, Resource, Typed,
    kinds::{host_grant::HostGrant, registration_entry::RegistrationEntry, workload_entry::WorkloadEntry},
};
use tokio::{sync::watch, time::sleep};
use tonic::Status;
use tracing::{debug, info};
use types::SpiffeId;

use super::Hosts;
use crate::{
    certificates::{IssuedCertificate, RevokeTarget},
    jwt_attestor::still_allows,
    status::status,
    trust_bundle::TrustBundleSecret,
    workloads::{HOST, serial_of},
};

/// The delay before a step is retried: after a failure, and for a request that was in flight during a change.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The most serial numbers that one revocation may name. Each revocation sends a new CRL to all proxies.
const SERIALS_MAX: usize = 256;

impl Hosts {
    /// Watches revocations and grants. Runs until it is dropped.
    pub(crate) async fn watch(
        self,
        mut compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
        mut trust_bundle: watch::Receiver<TrustBundleSecret>,
    ) {
        let mut known = None::<Arc<CompiledMesh>>;
        // The hosts with a changed grant.
        let mut unchecked = BTreeSet::<String>::new();
        // The number of remaining passes that also search the CA log. The first passes do, because any grant may have
        // changed before the start.
        let mut searches = 2_u8;
        let mut passes = 2_u8;
        loop {
            let current = compiled.borrow_and_update().clone();
            if let Some(current) = &current {
                if let Some(known) = known.replace(current.clone()) {
                    let changed = changed_hosts(&known.snapshot, &current.snapshot);
                    if !changed.is_empty() || have_entries_changed(&known, current) {
                        unchecked.extend(changed);
                        searches = 2;
                        passes = 2;
                    }
                }
                if passes > 0 {
                    let outcome = self.pass(&current.snapshot, (searches > 0).then_some(&unchecked)).await;
                    if let Err(error) = outcome {
                        debug!(error = error.message(), "cannot enforce a revocation yet, trying again");
                    } else {
                        passes -= 1;
                        searches = searches.saturating_sub(1);
                    }
                    if searches == 0 {
                        unchecked.clear();
                    }
                }
            }
            tokio::select! {
                Ok(()) = trust_bundle.changed() => passes = 2,
                () = sleep(RETRY_DELAY), if passes > 0 => {}
                Ok(()) = compiled.changed(), if passes == 0 || current.is_none() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn pass(&self, snapshot: &Snapshot, unchecked: Option<&BTreeSet<String>>) -> Result<(), Status> {
        self.evict(snapshot).await?;
        if let Some(changed) = unchecked {
            self.revoke_ungranted(changed).await?;
            self.revoke_unaccepted().await?;
        }
        Ok(())
    }

    /// Deregisters the workloads of revoked certificates and of drained hosts.
    pub(super) async fn evict(&self, snapshot: &Snapshot) -> Result<(), Status> {
        let must_evict = |entry: &Resource| {
            let host = entry.annotations.get(HOST);
            let grant = host.and_then(|host| snapshot.get(&Id::new(Kind::HostGrant, &entry.id.namespace, host)));
            grant.and_then(|grant| grant.spec::<HostGrant>()).is_some_and(|grant| grant.drained)
                || serial_of(entry).is_some_and(|serial| self.ca_log.is_revoked(&serial))
        };
        let entries = snapshot.all::<WorkloadEntry>().filter(|(stored, _)| must_evict(&stored.resource));
        let ids: Vec<_> = entries.map(|(stored, _)| stored.id().clone()).collect();
        for id in ids {
            // The entry is read again from the store, because the workload may have registered again with another
            // certificate.
            let record = self.config_store.get(&id, None).await.map_err(|error| status(&error))?;
            let record = record.filter(|record| record.content.as_ref().is_ok_and(must_evict));
            let Some(lease) = record.and_then(|record| record.version.lease) else { continue };
            match self.client.lease_revoke(lease).await {
                Ok(_) => info!(workload = %id, "workload evicted: its certificate is revoked, or its host is drained"),
                Err(ClientError::Rejected { code: Code::NotFound, .. }) => {}
                Err(error) => return Err(status(&error)),
            }
        }
        Ok(())
    }

    /// Revokes what no grant covers. `changed`: hosts that may have only an unused join token.
    async fn revoke_ungranted(&self, changed: &BTreeSet<String>) -> Result<(), Status> {
        // The certificates are read before the grants, so that the grant of each certificate is found if it still
        // exists.
        let certificates = self.ca_log.of_hosts().await?;
        let grants = self.grants().await?;
        let server = SpiffeId::server(self.trust_domain.clone());
        let joined = certificates.iter().filter_map(|certificate| certificate.host_name());
        let mut hosts: BTreeSet<_> = joined.chain(changed.iter().map(String::as_str)).collect();
        for grant in &grants {
            hosts.remove(grant.key.name.as_str());
        }
        for identity in hosts.iter().flat_map(|host| self.identity(host)).collect::<Vec<_>>() {
            self.ca_log
                .revoke(RevokeTarget::Identity(identity), "the host has no HostGrant".to_owned(), &server)
                .await?;
        }
        for certificate in certificates.iter().filter(|certificate| certificate.is_granted) {
            let Some(host) = certificate.host_name().filter(|host| !hosts.contains(host)) else { continue };
            if !grants.iter().any(|grant| may_cover(grant, host, &certificate.spiffe_id)) {
                let reason = format!("no HostGrant lets the host {host} run it");
                self.ca_log.revoke(RevokeTarget::Serial(certificate.serial), reason, &server).await?;
            }
        }
        Ok(())
    }

    /// Revokes the certificates whose OIDC tokens their entry would no longer accept.
    async fn revoke_unaccepted(&self) -> Result<(), Status> {
        let mut by_entry = BTreeMap::<Id, Vec<IssuedCertificate>>::new();
        for certificate in self.ca_log.of_jwts().await? {
            if let Some(id) = certificate.entry() {
                by_entry.entry(id).or_default().push(certificate);
            }
        }
        let server = SpiffeId::server(self.trust_domain.clone());
        for (id, mut certificates) in by_entry {
            if let Some(record) = self.config_store.get(&id, None).await.map_err(|error| status(&error))? {
                // A revocation cannot be undone, so an entry that this member cannot decode revokes nothing.
                let Some(entry) = record.content.as_ref().ok().and_then(|one| RegistrationEntry::of(&one.spec)) else {
                    continue;
                };
                certificates
                    .retain(|one| one.jwt.as_ref().is_some_and(|jwt| !still_allows(entry, &one.spiffe_id, jwt)));
            }
            for batch in certificates.chunks(SERIALS_MAX) {
                let serials = batch.iter().map(|certificate| certificate.serial).collect();
                let reason = format!("the {id} no longer accepts its token");
                self.ca_log.revoke(RevokeTarget::Serials(serials), reason, &server).await?;
            }
        }
        Ok(())
    }
}

/// A revocation cannot be undone, so a grant that this member cannot decode counts as covering.
fn may_cover(grant: &Record, host: &str, identity: &SpiffeId) -> bool {
    let Some((namespace, service_account)) = identity.service_account() else { return false };
    let spec = grant.content.as_ref().ok().and_then(|resource| HostGrant::of(&resource.spec));
    grant.key.name == host
        && grant.key.namespace == namespace.as_str()
        && spec.is_none_or(|spec| spec.covers(service_account.as_str()))
}

/// The hosts of the grants that were changed or deleted.
fn changed_hosts(before: &Snapshot, after: &Snapshot) -> Vec<String> {
    let grants = before.all::<HostGrant>().map(|(stored, _)| stored);
    let changed = grants.filter(|old| after.get(old.id()).is_none_or(|new| new.modified != old.modified));
    changed.map(|stored| stored.id().name.clone()).collect()
}

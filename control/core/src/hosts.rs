//! The hosts that have joined the mesh: lists, drains and removes them.
//!
//! In:   `HostGrant` resources, and the CA log.
//! Out:  changed grants and revocations. [`eviction`] removes the registrations that they concern.

mod eviction;

use std::collections::BTreeMap;

use client::{Client, Get};
use compiler::Snapshot;
use proto::mesh::{
    DrainHostRequest, DrainHostResponse, JoinedHost, ListHostsRequest, ListHostsResponse, RemoveHostRequest,
    RemoveHostResponse, hosts_server,
};
use resources::{
    Author, Id, Kind, Record, Spec,
    kinds::{host_grant::HostGrant, workload_entry::WorkloadEntry},
};
use tonic::{Request, Response, Status};
use types::{HOSTS_NAMESPACE, SpiffeId, TrustDomain};

use crate::{
    certificates::{RevokeTarget, SharedCertificateLog},
    config_store::{Change, ConfigStore, Mode},
    peer,
    status::status,
    workloads::HOST,
};

/// The service that manages joined hosts. Source: `proto/meshstore/mesh.proto`.
#[derive(Clone, Debug)]
pub struct Hosts {
    pub(crate) client: Client,
    pub(crate) config_store: ConfigStore,
    pub(crate) ca_log: SharedCertificateLog,
    pub(crate) trust_domain: TrustDomain,
}

#[tonic::async_trait]
impl hosts_server::Hosts for Hosts {
    async fn list_hosts(&self, request: Request<ListHostsRequest>) -> Result<Response<ListHostsResponse>, Status> {
        peer::require_role(&request, types::UserRole::Administrator)?;
        let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
        let certificates = self.ca_log.of_hosts().await?;
        let mut hosts = BTreeMap::<&str, JoinedHost>::new();
        for (stored, grant) in compiled.snapshot.all::<HostGrant>() {
            let Id { namespace, name, .. } = stored.id();
            let host = hosts.entry(name).or_default();
            host.service_accounts
                .extend(grant.service_accounts.iter().map(|service_account| format!("{namespace}/{service_account}")));
            host.drained |= grant.drained;
        }
        for certificate in &certificates {
            if let Some(name) = certificate.spiffe_id.host() {
                let host = hosts.entry(name).or_default();
                if !self.ca_log.is_ca_removed(&certificate.serial) {
                    host.expires_at = host.expires_at.max(certificate.expires_at);
                }
                host.locked_out = host.expires_at == 0;
            }
        }
        for (name, workload) in workloads(&compiled.snapshot) {
            hosts.entry(name).or_default().workloads.push(workload);
        }
        let hosts = hosts.into_iter().map(|(name, host)| JoinedHost { name: name.to_owned(), ..host }).collect();
        Ok(Response::new(ListHostsResponse { hosts }))
    }

    async fn drain_host(&self, request: Request<DrainHostRequest>) -> Result<Response<DrainHostResponse>, Status> {
        let administrator = peer::require_role(&request, types::UserRole::Administrator)?;
        let DrainHostRequest { name, uncordon } = request.into_inner();
        let mut changes = Vec::new();
        for record in self.grants().await?.into_iter().filter(|record| record.key.name == name) {
            // An unreadable grant needs no change, because it already lets no workload register.
            let Ok(mut resource) = record.content else { continue };
            if let Spec::HostGrant(grant) = &mut resource.spec {
                grant.drained = !uncordon;
            }
            changes.push(Change::put(resource).if_revision(Some(record.version.modified)));
        }
        if changes.is_empty() {
            return Err(unknown(&name));
        }
        let workloads = if uncordon { Vec::new() } else { self.workloads_of(&name).await? };
        self.commit(changes, &administrator).await?;
        Ok(Response::new(DrainHostResponse { workloads }))
    }

    async fn remove_host(&self, request: Request<RemoveHostRequest>) -> Result<Response<RemoveHostResponse>, Status> {
        let administrator = peer::require_role(&request, types::UserRole::Administrator)?;
        let RemoveHostRequest { name, reason } = request.into_inner();
        let workloads = self.workloads_of(&name).await?;
        let event = format!("removed the host {name}: {reason}");
        // The revocation comes first: it is what removes the host's access, and a retry does the rest.
        let revoked = self.ca_log.revoke(RevokeTarget::Identity(self.identity(&name)?), reason, &administrator).await?;
        let own = self.grants().await?.into_iter().filter(|record| record.key.name == name);
        let changes: Vec<_> = own.map(|record| Change::delete(record.key).ignore_not_found(true)).collect();
        if changes.is_empty() && revoked.is_none() {
            return Err(unknown(&name));
        }
        let grants = u32::try_from(changes.len()).unwrap_or(u32::MAX);
        self.commit(changes, &administrator).await?;
        Ok(proto::audited(RemoveHostResponse { certificates: revoked.unwrap_or(0), grants, workloads }, event))
    }
}

impl Hosts {
    fn identity(&self, name: &str) -> Result<SpiffeId, Status> {
        let id = SpiffeId::parse(&format!("spiffe://{}/ns/{HOSTS_NAMESPACE}/sa/{name}", self.trust_domain));
        id.ok().filter(|id| id.host().is_some()).ok_or_else(|| unknown(name))
    }

    /// All grants, as the store has them now.
    async fn grants(&self) -> Result<Vec<Record>, Status> {
        let key = Id::new(Kind::HostGrant, "", "").key();
        let prefix = format!("{}/", key.trim_end_matches('/'));
        self.config_store.read(Get::prefix(prefix)).await.map_err(|error| status(&error))
    }

    async fn workloads_of(&self, name: &str) -> Result<Vec<String>, Status> {
        let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
        Ok(workloads(&compiled.snapshot).filter(|(host, _)| *host == name).map(|(_, workload)| workload).collect())
    }

    /// Changes grants, and returns when the registrations that they no longer allow are removed.
    async fn commit(&self, changes: Vec<Change>, administrator: &SpiffeId) -> Result<(), Status> {
        let author = Author::Administrator(administrator.to_string());
        let mode = Mode::AllOrNothing { dry_run: false, require_references: false };
        let outcome = self.config_store.commit(changes, author, mode).await.map_err(|error| status(&error))?;
        if let Some(error) = outcome.errors.first() {
            return Err(Status::aborted(error.message.clone()));
        }
        let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
        self.evict(&compiled.snapshot).await
    }
}

/// The registered workloads of hosts: the host's name, and `NAMESPACE/NAME`.
fn workloads(snapshot: &Snapshot) -> impl Iterator<Item = (&str, String)> {
    snapshot.all::<WorkloadEntry>().filter_map(|(stored, _)| {
        let host = stored.resource.annotations.get(HOST)?;
        Some((host.as_str(), format!("{}/{}", stored.id().namespace, stored.id().name)))
    })
}

fn unknown(name: &str) -> Status {
    Status::not_found(format!("the mesh has no host {name:?}: 'meshstore host list' shows the hosts"))
}

//! One `Register` stream: stores its workload's entry, renews its lease, and removes it.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError, Code, Get};
use compiler::{CompiledMesh, complete_entry, grant_of};
use proto::mesh::{RegisterRequest, RegisterResponse, Workload, register_request};
use resources::{Author, Record, Resource, kinds::workload_entry::WorkloadEntry};
use tls::PeerInfo;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Request, Status, Streaming};
use tracing::{info, warn};
use types::{LeaseId, Revision, SpiffeId};

use super::{
    HOST, SERIAL, WorkloadsState,
    address::{self, check_address, check_own_address},
    instance_names, is_gateway, own_service,
    owner::check_owner,
    resource,
};
use crate::{
    certificates::IssuedCertificate,
    config_store::{Change, Mode, Outcome},
    status::status,
    stream_limiter::OpenStream,
};

/// How long the creation of a Service blocks the next, until the configuration has it.
const COMPILATION_WAIT: Duration = Duration::from_secs(3);
/// The attempts of a registration that conflicts because another client changed its key.
const ATTEMPTS: usize = 8;

/// The minimum interval between two messages of a stream. Proxies send one every few seconds.
const MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A registered workload.
struct RegisteredWorkload {
    /// As the proxy describes it.
    described: Resource,
    /// As it is stored, merged with its `WorkloadGroup`.
    resource: Resource,
    lease: LeaseId,
}

/// The state of one `Register` stream.
pub(super) struct Registration {
    shared: Arc<WorkloadsState>,
    stream: OpenStream,
    /// The CA log's record of the proxy's certificate. `None` without a CA log.
    certificate: Option<IssuedCertificate>,
    info: Option<PeerInfo>,
    requests: Streaming<RegisterRequest>,
    /// When the next message is read.
    next_message: Instant,
    registered: Option<RegisteredWorkload>,
    /// Whether the workload keeps its `InstanceName`s up to date.
    has_name: bool,
    /// The revision of an entry that the current request has written.
    written_at: Option<Revision>,
}

impl Registration {
    pub(super) fn new(
        shared: Arc<WorkloadsState>,
        stream: OpenStream,
        certificate: Option<IssuedCertificate>,
        request: Request<Streaming<RegisterRequest>>,
    ) -> Self {
        Self {
            shared,
            certificate,
            stream,
            info: request.extensions().get::<PeerInfo>().cloned(),
            requests: request.into_inner(),
            next_message: Instant::now(),
            registered: None,
            has_name: false,
            written_at: None,
        }
    }

    /// The response to the next request; `None` if the proxy closed the stream.
    pub(super) async fn response(&mut self) -> Result<Option<RegisterResponse>, Status> {
        let next = async {
            sleep_until(self.next_message).await;
            self.requests.message().await
        };
        let next = tokio::select! {
            closed = self.stream.closed() => return Err(closed),
            next = next => next,
        };
        let Some(request) = next? else { return Ok(None) };
        self.next_message = Instant::now() + MESSAGE_INTERVAL_MIN;
        let ttl = match (request.request, &self.registered) {
            (Some(register_request::Request::Workload(workload)), _) => match self.update(workload).await? {
                Some(ttl) => ttl,
                None => return self.deregister().await.map(Some),
            },
            (Some(register_request::Request::KeepAlive(_)), Some(_)) => self.renew().await?,
            (Some(register_request::Request::Deregister(_)), _) => return self.deregister().await.map(Some),
            (Some(register_request::Request::KeepAlive(_)), None) => {
                return Err(Status::failed_precondition("the first message must register the workload"));
            }
            (None, _) => return Err(Status::invalid_argument("the request is empty")),
        };
        self.keep_name().await;
        let ttl_seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        Ok(Some(RegisterResponse { ttl_seconds, revision: self.written_at.take().map_or(0, Revision::get) }))
    }

    /// Registers the workload, or changes its entry. `None` if it has to be deregistered instead.
    async fn update(&mut self, workload: Workload) -> Result<Option<Duration>, Status> {
        let is_terminating = workload.is_terminating;
        // A terminating workload stops updating its `InstanceName`s, because its successor may have the name already.
        self.has_name = workload.has_stable_name && !is_terminating;
        match self.register(workload).await {
            // A terminating workload whose update fails is deregistered instead. Its callers must stop sending
            // requests, even if its service account has used up its write quota.
            Err(_) if is_terminating && self.registered.is_some() => Ok(None),
            registered => registered.map(Some),
        }
    }

    /// Stores the workload's `InstanceName`s. This runs with each message, since a Service may be applied after its
    /// workloads have registered.
    async fn keep_name(&self) {
        if let Some(registered) = self.registered.as_ref().filter(|_| self.has_name)
            && let Err(error) = instance_names::create_or_update(&self.shared, &self.stream, &registered.resource).await
            && self.may_log()
        {
            warn!(workload = %registered.resource.id, error = error.message(), "cannot store the name of an instance, will try again");
        }
    }

    fn client(&self) -> &Client {
        &self.shared.config.client
    }

    /// The proxy's SPIFFE ID.
    fn peer(&self) -> &SpiffeId {
        self.stream.spiffe_id()
    }

    fn may_log(&self) -> bool {
        self.shared.config.log.allows(self.stream.quota_identity())
    }

    async fn register(&mut self, mut workload: Workload) -> Result<Duration, Status> {
        if !self.peer().has_service_account(&workload.namespace, &workload.service_account) {
            let service_account = format!("{}/{}", workload.namespace, workload.service_account);
            let text = format!("{} cannot register a workload of service account {service_account}", self.peer());
            return Err(Status::permission_denied(text));
        }
        if workload.address.parse::<std::net::IpAddr>().is_err() {
            return Err(Status::invalid_argument(format!("spec.address: {:?} is not an IP address", workload.address)));
        }
        check_address(&workload.address, self.info.as_ref().map(|peer| peer.addr))?;
        if is_gateway(&workload) {
            check_own_address(&workload.address, self.info.as_ref().map(|peer| peer.addr))?;
        }
        if !address::is_verified(&workload.address, self.info.as_ref().map(|peer| peer.addr)) {
            workload.labels.insert(types::names::UNVERIFIED_ADDRESS_LABEL.to_owned(), "true".to_owned());
        }
        let mut resource = resource(workload)?;
        if let Some(certificate) = &self.certificate {
            resource.annotations.insert(SERIAL.to_owned(), format!("{:032x}", u128::from_be_bytes(certificate.serial)));
            resource.annotations.extend(certificate.host_name().map(|host| (HOST.to_owned(), host.to_owned())));
        }
        let [errors, _] = resource.validate();
        if let Some(error) = errors.into_iter().next() {
            return Err(Status::invalid_argument(format!("{}: {}", error.field, error.message)));
        }
        self.replace(resource).await
    }

    /// Checks that the workload may be registered with these labels now.
    async fn authorize(&self, described: &Resource) -> Result<(), Status> {
        let Some(certificate) = &self.certificate else { return Ok(()) };
        let compiled = self.shared.config.check_labels(certificate, &described.labels).await?;
        let (Some(host), Some((namespace, service_account))) = (certificate.host_name(), self.peer().service_account())
        else {
            return Ok(());
        };
        if grant_of(&compiled.snapshot, host, namespace.as_str(), service_account.as_str())
            .is_some_and(|grant| grant.drained)
        {
            let text = format!("the host {host} is drained: run 'meshstore host uncordon {host}'");
            return Err(Status::failed_precondition(text));
        }
        Ok(())
    }

    /// The workload merged with its current `WorkloadGroup`.
    fn with_group(&self, described: Resource) -> Resource {
        let compiled = self.shared.config.compiled.borrow().clone();
        match compiled {
            Some(compiled) => complete_entry(&compiled.snapshot, described),
            None => described,
        }
    }

    /// Stores the workload in place of the one that the stream has registered.
    async fn replace(&mut self, described: Resource) -> Result<Duration, Status> {
        let earlier = self.registered.as_ref().map(|registered| registered.lease);
        let ttl = self.store(described).await?;
        if let Some(earlier) = earlier
            && self.registered.as_ref().is_some_and(|registered| registered.lease != earlier)
        {
            self.revoke(earlier).await;
        }
        Ok(ttl)
    }

    /// Writes the workload with a new lease. If it is registered unchanged, by this or another member, its lease
    /// is reused.
    async fn store(&mut self, described: Resource) -> Result<Duration, Status> {
        self.authorize(&described).await?;
        let resource = self.with_group(described.clone());
        let found = self.entry(&resource).await?;
        if let Some((lease, ttl)) = self.unchanged(&resource, found.as_ref()).await? {
            if self.may_log() {
                info!(peer = %self.peer(), workload = %resource.id, %lease, "resumed a registration");
            }
            self.registered = Some(RegisteredWorkload { described, resource, lease });
            return Ok(ttl);
        }
        self.allow(&resource, found.as_ref())?;
        if let Some(service) = own_service::wanted(&resource) {
            self.create_missing(service).await?;
        }
        let granted = self.client().lease_grant(self.shared.config.limits.workload_ttl, None).await;
        let granted = granted.map_err(|error| status(&error))?;
        match self.put(&resource, found, granted.id).await {
            Ok(revision) => self.written_at = revision,
            Err(error) => {
                self.revoke(granted.id).await;
                return Err(error);
            }
        }
        if self.may_log() {
            info!(peer = %self.peer(), workload = %resource.id, lease = %granted.id, "workload registered");
        }
        self.registered = Some(RegisteredWorkload { described, resource, lease: granted.id });
        Ok(granted.ttl)
    }

    /// Creates the workload's Service, unless it exists.
    async fn create_missing(&self, service: Resource) -> Result<(), Status> {
        let config = &self.shared.config;
        if config.newest().await?.snapshot.get(&service.id).is_some() {
            return Ok(());
        }
        let _permit = self.shared.service_creation.acquire().await;
        let compiled = config.newest().await?;
        // The instances of a new service start together, and the first has created it.
        if compiled.snapshot.get(&service.id).is_some() {
            return Ok(());
        }
        own_service::check_quota(&service, &compiled.snapshot)?;
        // If the Service has been created meanwhile, the commit leaves it as it is and reports an error, which is
        // ignored.
        if let Some(revision) = self.commit(Change::put(service).if_revision(None)).await?.revision {
            let has_it =
                |compiled: &Option<Arc<CompiledMesh>>| compiled.as_ref().is_some_and(|one| one.revision() >= revision);
            let _compiled = timeout(COMPILATION_WAIT, config.compiled.clone().wait_for(has_it)).await.is_ok();
        }
        Ok(())
    }

    /// The entry that the store has under the workload's name.
    async fn entry(&self, resource: &Resource) -> Result<Option<Record>, Status> {
        self.shared.config.store.get(&resource.id, None).await.map_err(|error| status(&error))
    }

    async fn commit(&self, change: Change) -> Result<Outcome, Status> {
        let author = Author::Workload(self.peer().to_string());
        self.shared.config.store.commit(vec![change], author, Mode::PER_OBJECT).await.map_err(|error| status(&error))
    }

    /// The lease of the workload's entry, renewed, if the entry exists with the same content.
    async fn unchanged(
        &self,
        resource: &Resource,
        found: Option<&Record>,
    ) -> Result<Option<(LeaseId, Duration)>, Status> {
        let same = found.filter(|record| record.content.as_ref().is_ok_and(|stored| stored == resource));
        let Some(lease) = same.and_then(|record| record.version.lease) else { return Ok(None) };
        let ttl = self.shared.renewals.renew(lease).await.map_err(|error| status(&error))?;
        Ok(ttl.map(|ttl| (lease, ttl)))
    }

    /// Checks, before anything is written, that the service account may write this entry now.
    fn allow(&self, resource: &Resource, found: Option<&Record>) -> Result<(), Status> {
        let limits = &self.shared.config.limits;
        let bytes = resource.to_json().len();
        let max = limits.workload_bytes_max;
        if bytes > max {
            let text = format!("the workload takes {bytes} bytes with its labels and ports, and the limit is {max}");
            return Err(Status::invalid_argument(text));
        }
        match found {
            Some(found) => check_owner(found, resource)?,
            None => self.check_count(resource)?,
        }
        self.shared.charge(&self.stream, bytes)
    }

    /// Checks that the service account or the host may have one more workload. A member counts those that it has seen.
    fn check_count(&self, resource: &Resource) -> Result<(), Status> {
        let (Some(service_account), max) =
            (self.peer().service_account(), self.shared.config.limits.account_workloads_max)
        else {
            return Ok(());
        };
        let compiled = self.shared.config.compiled.borrow().clone();
        let Some(compiled) = compiled else { return Ok(()) };
        let snapshot = &compiled.snapshot;
        let count = if let Some(host) = resource.annotations.get(HOST) {
            snapshot
                .all::<WorkloadEntry>()
                .filter(|(stored, _)| stored.resource.annotations.get(HOST) == Some(host))
                .count()
        } else {
            let entries = snapshot.all_in::<WorkloadEntry>(&resource.id.namespace).filter_map(|stored| stored.spec());
            entries.filter(|entry: &&WorkloadEntry| entry.service_account == service_account.1.as_str()).count()
        };
        if count < max {
            return Ok(());
        }
        let text = format!(
            "{} has {max} workloads: stop some, or raise --limit account-workloads-max",
            self.stream.quota_identity()
        );
        Err(Status::resource_exhausted(text))
    }

    /// Writes the workload's entry, unless it belongs to another workload. `found`: the entry that the store has.
    async fn put(
        &self,
        resource: &Resource,
        mut found: Option<Record>,
        lease: LeaseId,
    ) -> Result<Option<Revision>, Status> {
        for _ in 0..ATTEMPTS {
            if let Some(found) = &found {
                check_owner(found, resource)?;
            }
            let seen = found.as_ref().map(|record| record.version.modified);
            let outcome = self.commit(Change::put(resource.clone()).with_lease(lease).if_revision(seen)).await?;
            let Some(error) = outcome.errors.first() else { return Ok(outcome.revision) };
            found = self.entry(resource).await?;
            if found.as_ref().map(|record| record.version.modified) == seen {
                return Err(Status::failed_precondition(format!("{}: {}", error.field, error.message)));
            }
        }
        Err(Status::aborted("another client kept changing the registration at the same time, try again"))
    }

    /// Renews the lease. If the workload's entry is missing, because its lease expired or an administrator deleted it,
    /// the workload is registered again. The same happens after a change of its `WorkloadGroup`.
    async fn renew(&mut self) -> Result<Duration, Status> {
        if let Some(registered) = &self.registered
            && self.with_group(registered.described.clone()) != registered.resource
        {
            return self.replace(registered.described.clone()).await;
        }
        let Some(registered) = self.registered.take() else {
            return Err(Status::internal("no workload is registered on this stream"));
        };
        if let Err(error) = self.authorize(&registered.described).await {
            self.revoke(registered.lease).await;
            return Err(error);
        }
        match self.renew_entry(&registered).await {
            Ok(Some(ttl)) => {
                self.registered = Some(registered);
                Ok(ttl)
            }
            Ok(None) => {
                if self.may_log() {
                    warn!(workload = %registered.resource.id, lease = %registered.lease, "the entry of a workload is missing, registering it again");
                }
                self.store(registered.described).await
            }
            Err(error) => {
                self.registered = Some(registered);
                Err(status(&error))
            }
        }
    }

    /// Renews the lease of the workload's entry, and returns its TTL. `None` if the workload has no entry.
    async fn renew_entry(&self, registered: &RegisteredWorkload) -> Result<Option<Duration>, ClientError> {
        let id = &registered.resource.id;
        let is_compiled =
            self.shared.config.compiled.borrow().as_ref().is_some_and(|one| one.snapshot.get(id).is_some());
        // The configuration may not have a new entry yet. This member has applied it, so a serializable read is enough.
        let entry = Get { serializable: true, count_only: true, ..Get::key(id.key()) };
        if !is_compiled && self.client().get(entry).await?.count == 0 {
            return Ok(None);
        }
        self.shared.renewals.renew(registered.lease).await
    }

    /// Removes the workload. The response has the revision that removed it, unless it had already expired.
    async fn deregister(&mut self) -> Result<RegisterResponse, Status> {
        let Some(registered) = self.registered.take() else { return Ok(RegisterResponse::default()) };
        let revision = match self.client().lease_revoke(registered.lease).await {
            Ok((_, revision)) => Some(revision),
            Err(ClientError::Rejected { code: Code::NotFound, .. }) => None,
            Err(error) => return Err(status(&error)),
        };
        if self.may_log() {
            info!(peer = %self.peer(), workload = %registered.resource.id, "workload deregistered");
        }
        Ok(RegisterResponse { ttl_seconds: 0, revision: revision.map_or(0, Revision::get) })
    }

    /// Revokes a lease. If that fails, the lease expires by itself.
    async fn revoke(&self, lease: LeaseId) {
        if let Err(error) = self.client().lease_revoke(lease).await {
            warn!(%lease, %error, "cannot revoke a lease, it will expire by itself");
        }
    }
}

//! The registration of workloads by their proxies.
//!
//! Owns: the lease of each registration.
//! In:   one stream for each proxy: first its workload, then keep-alive messages.
//! Out:  `WorkloadEntry` resources with leases, and the [`instance_names`] that outlive them.
//!
//! - A proxy can register only workloads of its own service account, with labels that an administrator has bound: see
//!   [`crate::bindings`].
//! - An entry names the certificate and the host that registered it, so that a revocation or a drain can evict it.
//! - A workload's name is unique within its service account: see [`owner`]. So no other one can take it.
//! - An unchanged or rejected registration writes nothing. The size and rate of a service account's writes are limited.
//! - Its address identifies the same host for all clients: see [`address`].
//! - A registration belongs to the workload, not to a stream. After a stream closes, the workload stays registered
//!   until its lease expires. If the proxy reconnects before, to this or another member, the registration continues.
//! - If the proxy deregisters, the workload is removed immediately. So is one that is terminating, if that cannot be stored.

mod address;
mod instance_names;
mod own_service;
mod owner;
mod registration_entries;
mod termination;
mod watch_stream;

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use client::{Client, ClientError, Code, Get};
use config::{CompiledMesh, TLS_MODE_LABEL, complete_entry, grant_of};
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use proto::mesh::{
    AwaitProxiesRequest, AwaitProxiesResponse, AwaitTerminationRequest, ProbesRequest, ProbesResponse, RegisterRequest,
    RegisterResponse, RegistrationEntriesRequest, RegistrationEntriesResponse, Server, ServersRequest, ServersResponse,
    Workload, register_request, workloads_server,
};
use resources::kinds::workload_entry::{GATEWAY_TLS_MODE, TERMINATING_LABEL};
use resources::{Author, Id, Kind, Record, Resource, Spec, kinds::workload_entry::WorkloadEntry};
use tasks::TaskGroup;
use tls::PeerInfo;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};
use types::{LeaseId, RateLimiter, Revision, SpiffeId, is_dns_name};

use crate::{
    Limits,
    bindings::{certificate_of, check_claims},
    certificates::{IssuedCertificate, SharedCertificateLog},
    config_store::{Change, ConfigStore, Mode, Outcome},
    directory::{Directory, NO_LEADER, ServerEntry},
    rebalancer::Rebalancer,
    registry::Registry,
    status::status,
    stream_limiter::{KEYS_MAX, LogLimiter, OpenStream, StreamLimiter, rate_limited, stopping},
};
use address::{address_labels, check_address, check_own_address, check_secondary_labels};
use owner::{INSTANCE, check_owner};
use watch_stream::Watchers;

pub use registration_entries::RegistrationAuthorizer;

/// How long the creation of a Service blocks the next, until the configuration has it.
const COMPILATION_WAIT: Duration = Duration::from_secs(3);
/// The attempts of a registration that conflicts because another client changed its key.
const ATTEMPTS: usize = 8;

/// The annotation of an entry with the joined host of its workload.
pub(crate) const HOST: &str = "meshstore.io/host";
/// The annotation of an entry with the serial number of the certificate that registered it.
const SERIAL: &str = "meshstore.io/certificate";

/// The minimum interval between two messages of a stream. Proxies send one every few seconds.
const MESSAGE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// How often, and how long, the proxies' ACKs are polled.
const PROXIES_INTERVAL: Duration = Duration::from_millis(10);
const PROXIES_TIMEOUT: Duration = Duration::from_secs(10);

/// The service that registers workloads. Source: `proto/meshstore/mesh.proto`.
#[derive(Clone, Debug)]
pub struct Workloads(Arc<WorkloadsState>);

/// What the service needs.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) client: Client,
    pub(crate) store: ConfigStore,
    pub(crate) limits: Limits,
    pub(crate) compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    pub(crate) directory: Directory,
    pub(crate) registry: Registry,
    pub(crate) ca_log: Option<SharedCertificateLog>,
    pub(crate) log: LogLimiter,
    pub(crate) stop: CancellationToken,
}

impl Config {
    /// The configuration that this member has compiled. Waits for the first one.
    async fn newest(&self) -> Result<Arc<CompiledMesh>, Status> {
        let mut compiled = self.compiled.clone();
        let newest = compiled.wait_for(Option::is_some).await;
        newest.ok().and_then(|newest| newest.clone()).ok_or_else(stopping)
    }

    /// Checks a workload's labels, and returns the configuration that allows them. A proxy exits when it is denied, so a denial
    /// must not come from an outdated `HostGrant`.
    async fn check_labels(
        &self,
        certificate: &IssuedCertificate,
        labels: &BTreeMap<String, String>,
    ) -> Result<Arc<CompiledMesh>, Status> {
        let compiled = self.newest().await?;
        match check_claims(certificate, &compiled.snapshot, labels, false) {
            Err(status) if status.code() == Code::PermissionDenied && certificate.is_granted => {
                let compiled = self.store.caught_up().await;
                let compiled = compiled.ok_or_else(|| Status::unavailable("this member lags behind the cluster"))?;
                check_claims(certificate, &compiled.snapshot, labels, false).map(|()| compiled)
            }
            checked => checked.map(|()| compiled),
        }
    }
}

#[derive(Debug)]
struct WorkloadsState {
    config: Config,
    registrations: StreamLimiter,
    server_lists: StreamLimiter,
    identities: StreamLimiter,
    probes: StreamLimiter,
    proxy_waits: StreamLimiter,
    watchers: Watchers,
    rebalancer: Rebalancer,
    /// The bytes that each service account has written.
    written: Mutex<RateLimiter<SpiffeId>>,
    /// One at a time, so that the quota of each new Service counts those before it.
    service_creation: Semaphore,
}

impl WorkloadsState {
    /// Counts bytes that the service account or the host of a stream is about to write, unless they exceed its quota.
    fn charge(&self, stream: &OpenStream, bytes: usize) -> Result<(), Status> {
        let quota_identity = stream.quota_identity();
        let written = self.written.lock().take(quota_identity, bytes as u64, std::time::Instant::now());
        written.map_err(|wait| rate_limited(quota_identity, "has changed too many registrations", wait))
    }
}

impl Workloads {
    pub(crate) fn new(config: Config) -> Self {
        let streams = || StreamLimiter::new(&config.limits, &config.stop).by_host(config.ca_log.clone());
        let written = config.limits.account_registration_bytes_max;
        Self(Arc::new(WorkloadsState {
            service_creation: Semaphore::new(1),
            registrations: streams(),
            server_lists: streams(),
            identities: streams(),
            probes: streams(),
            proxy_waits: streams(),
            watchers: Watchers::default(),
            rebalancer: Rebalancer::default(),
            written: Mutex::new(RateLimiter::new(written, Duration::from_hours(1), KEYS_MAX)),
            config,
        }))
    }

    /// Starts the tasks that notify its streams of changes, delete orphaned instance names, and redirect proxies to other members.
    pub(crate) fn start(&self, xds_streams: StreamLimiter, tasks: &TaskGroup) {
        let state = self.0.clone();
        tasks.spawn_restarting("agent-settings", move || state.watchers.clone().run(state.config.compiled.clone()));
        let state = self.0.clone();
        tasks.spawn_restarting("orphaned-instance-names", move || {
            instance_names::delete_orphaned(state.config.store.clone(), state.config.compiled.clone())
        });
        let state = self.0.clone();
        tasks.spawn_restarting("proxy-rebalancer", move || {
            let Config { directory, limits, .. } = &state.config;
            state.rebalancer.clone().run(directory.clone(), xds_streams.clone(), limits.rebalanced_proxies_max)
        });
    }
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl workloads_server::Workloads for Workloads {
    type RegisterStream = Responses<RegisterResponse>;
    type ProbesStream = Responses<ProbesResponse>;
    type ServersStream = Responses<ServersResponse>;
    type RegistrationEntriesStream = Responses<RegistrationEntriesResponse>;

    async fn register(
        &self,
        request: Request<Streaming<RegisterRequest>>,
    ) -> Result<Response<Self::RegisterStream>, Status> {
        let stream = self.0.registrations.open(&request)?;
        let certificate = certificate_of(self.0.config.ca_log.as_ref(), &stream).await?;
        if certificate.as_ref().is_some_and(IssuedCertificate::is_of_pod) {
            return Err(Status::permission_denied("a pod does not register: start its proxy with --pod"));
        }
        let registration = Registration {
            shared: self.0.clone(),
            certificate,
            stream,
            info: request.extensions().get::<PeerInfo>().cloned(),
            requests: request.into_inner(),
            next_message: Instant::now(),
            registered: None,
            last_workload: None,
            pending_update: None,
            written_at: None,
        };
        let responses = stream::try_unfold(registration, |mut registration| async move {
            Ok(registration.response().await?.map(|response| (response, registration)))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn servers(&self, request: Request<ServersRequest>) -> Result<Response<Self::ServersStream>, Status> {
        let open = self.0.server_lists.open(&request)?;
        let directory = &self.0.config.directory;
        let leader_lost = Box::pin(directory.clone().leader_lost());
        let redirected = Box::pin(self.0.rebalancer.redirected(&open));
        let state = (directory.clone(), BTreeMap::new(), leader_lost, redirected, open);
        let responses = stream::unfold(Some(state), |state| async {
            let (mut directory, known, mut leader_lost, mut redirected, open) = state?;
            let servers = tokio::select! {
                closed = open.closed() => return Some((Err(closed), None)),
                () = &mut leader_lost => return Some((Err(Status::unavailable(NO_LEADER)), None)),
                redirect = &mut redirected => return Some((Err(redirect), None)),
                servers = directory.changed(&known) => servers,
            };
            let wire = |server: &ServerEntry| Server { name: server.name.clone(), address: server.address.clone() };
            let response = ServersResponse { servers: servers.values().map(wire).collect() };
            Some((Ok(response), Some((directory, servers, leader_lost, redirected, open))))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn registration_entries(
        &self,
        request: Request<RegistrationEntriesRequest>,
    ) -> Result<Response<Self::RegistrationEntriesStream>, Status> {
        let open = self.0.identities.open(&request)?;
        Ok(Response::new(registration_entries::watch(&self.0, open)))
    }

    async fn probes(&self, request: Request<ProbesRequest>) -> Result<Response<Self::ProbesStream>, Status> {
        let open = self.0.probes.open(&request)?;
        let max = self.0.config.limits.workload_bytes_max;
        if prost::Message::encoded_len(request.get_ref()) > max {
            return Err(Status::invalid_argument(format!("the labels take more than {max} bytes")));
        }
        let labels = BTreeMap::from_iter(request.into_inner().labels);
        let certificate = certificate_of(self.0.config.ca_log.as_ref(), &open).await?;
        if let Some(certificate) = &certificate {
            self.0.config.check_labels(certificate, &labels).await?;
        }
        Ok(Response::new(watch_stream::watch(&self.0, open, move |compiled, proxy| {
            // If its labels are no longer bound, the proxy calls again, and is denied above.
            if let Some(certificate) = &certificate {
                check_claims(certificate, &compiled.snapshot, &labels, false)
                    .map_err(|status| Status::failed_precondition(status.message()))?;
            }
            let probe = proxy.service_account().and_then(|(namespace, service_account)| {
                config::probe_of(compiled, namespace.as_str(), service_account.as_str(), &labels)
            });
            Ok(ProbesResponse { probe })
        })))
    }

    async fn await_proxies(
        &self,
        request: Request<AwaitProxiesRequest>,
    ) -> Result<Response<AwaitProxiesResponse>, Status> {
        let open = self.0.proxy_waits.open(&request)?;
        let revision = Revision::new(request.get_ref().revision);
        let revision = revision.ok_or_else(|| Status::invalid_argument("the revision must be positive"))?;
        self.acknowledged(&open, std::future::ready(Ok(revision))).await
    }

    async fn await_termination(
        &self,
        request: Request<AwaitTerminationRequest>,
    ) -> Result<Response<AwaitProxiesResponse>, Status> {
        let open = self.0.proxy_waits.open(&request)?;
        let certificate = certificate_of(self.0.config.ca_log.as_ref(), &open).await?;
        self.acknowledged(&open, termination::revision(self.0.config.compiled.clone(), certificate)).await
    }
}

impl Workloads {
    /// Waits for a revision, and until all proxies of this member have its endpoints.
    async fn acknowledged(
        &self,
        open: &OpenStream,
        revision: impl Future<Output = Result<Revision, Status>>,
    ) -> Result<Response<AwaitProxiesResponse>, Status> {
        let acked = async {
            let revision = revision.await?;
            while !self.0.config.registry.have_endpoints(revision) {
                sleep(PROXIES_INTERVAL).await;
            }
            Ok::<_, Status>(Response::new(AwaitProxiesResponse {}))
        };
        tokio::select! {
            closed = open.closed() => Err(closed),
            acked = timeout(PROXIES_TIMEOUT, acked) => match acked {
                Ok(response) => response,
                Err(_) => Err(Status::deadline_exceeded("some proxies have not acknowledged the change")),
            },
        }
    }
}

/// A registered workload.
struct RegisteredWorkload {
    /// As the proxy describes it.
    described: Resource,
    /// As it is stored, merged with its `WorkloadGroup`.
    resource: Resource,
    lease: LeaseId,
}

struct Registration {
    shared: Arc<WorkloadsState>,
    stream: OpenStream,
    /// `None` without a CA log.
    certificate: Option<IssuedCertificate>,
    info: Option<PeerInfo>,
    requests: Streaming<RegisterRequest>,
    /// When the next message is read.
    next_message: Instant,
    registered: Option<RegisteredWorkload>,
    /// The last workload that the proxy has sent, without its secondary and bound addresses.
    last_workload: Option<Workload>,
    /// New addresses that could not be stored. The next keep-alive tries again.
    pending_update: Option<Workload>,
    /// The revision of an entry that the current request has written.
    written_at: Option<Revision>,
}

impl Registration {
    /// The response to the next request; `None` if the proxy closed the stream.
    async fn response(&mut self) -> Result<Option<RegisterResponse>, Status> {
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
        let request = match (request.request, self.pending_update.take()) {
            (Some(register_request::Request::KeepAlive(_)), Some(update)) => {
                Some(register_request::Request::Workload(update))
            }
            (request, _) => request,
        };
        let ttl = match (request, &self.registered) {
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
        let without_addresses =
            Workload { secondary_addresses: Vec::new(), bound_addresses: Vec::new(), ..workload.clone() };
        let is_address_update = self.last_workload.as_ref() == Some(&without_addresses);
        self.last_workload = Some(without_addresses);
        match self.register(workload.clone()).await {
            // Its callers must stop sending requests, also if its service account has used up its write quota.
            Err(_) if workload.is_terminating && self.registered.is_some() => Ok(None),
            // A failover of a floating IP must not remove its instances while the store is full.
            Err(error) if is_address_update && error.code() == Code::ResourceExhausted => {
                self.pending_update = Some(workload);
                self.renew().await.map(Some)
            }
            registered => registered.map(Some),
        }
    }

    /// Runs with each message, since a Service may be applied after its workloads have registered.
    async fn keep_name(&self) {
        // The successor of a terminating workload may have the name already.
        let has_name = self.last_workload.as_ref().is_some_and(|last| last.has_stable_name && !last.is_terminating);
        if let Some(registered) = self.registered.as_ref().filter(|_| has_name)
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
        if let Spec::WorkloadEntry(entry) = &resource.spec {
            check_secondary_labels(entry)?;
        }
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
        // A Service that exists by now stays, which the commit reports as an error.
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
        let renewed = self.client().lease_keep_alive_once(lease).await;
        match renewed {
            Ok(renewed) => Ok(Some((lease, renewed.ttl))),
            Err(ClientError::Rejected { code: Code::NotFound, .. }) => Ok(None),
            Err(error) => Err(status(&error)),
        }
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

    /// `None` if the workload has no entry.
    async fn renew_entry(&self, registered: &RegisteredWorkload) -> Result<Option<Duration>, ClientError> {
        // This member has applied the registration, so a serializable read is enough.
        let entry = Get { serializable: true, count_only: true, ..Get::key(registered.resource.id.key()) };
        if self.client().get(entry).await?.count == 0 {
            return Ok(None);
        }
        match self.client().lease_keep_alive_once(registered.lease).await {
            Ok(renewed) => Ok(Some(renewed.ttl)),
            Err(ClientError::Rejected { code: Code::NotFound, .. }) => Ok(None),
            Err(error) => Err(error),
        }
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

/// The serial number of the certificate that registered an entry.
pub(crate) fn serial_of(entry: &Resource) -> Option<[u8; 16]> {
    u128::from_str_radix(entry.annotations.get(SERIAL)?, 16).ok().map(u128::to_be_bytes)
}

/// A gateway has no ports of its own. Its Gateway resources say where it listens, and where it expects TLS.
fn is_gateway(workload: &Workload) -> bool {
    workload.ports.is_empty() && workload.labels.get(TLS_MODE_LABEL).is_some_and(|mode| mode == GATEWAY_TLS_MODE)
}

/// The entry of a workload. It is named after workload and service account, `reviews-v1.reviews`.
pub(crate) fn resource(workload: Workload) -> Result<Resource, Status> {
    if !is_dns_name(&workload.name) {
        let text = format!("{:?} is not a valid --name: use a-z, 0-9 and '-'", workload.name);
        return Err(Status::invalid_argument(text));
    }
    // Service accounts may have dots. With dots in both, `a.b` of the service account `c` would be
    // `a` of the service account `b.c`.
    let name = format!("{}.{}", workload.name.replace('.', "-"), workload.service_account);
    let tls_mode = if is_gateway(&workload) { GATEWAY_TLS_MODE } else { "istio" };
    let addresses = address_labels(&workload)?;
    let id = Id { kind: Kind::WorkloadEntry, namespace: workload.namespace, name };
    let mut labels: BTreeMap<_, _> = workload.labels.into_iter().collect();
    labels.insert(TLS_MODE_LABEL.to_owned(), tls_mode.to_owned());
    let terminating = workload.is_terminating.then(|| TERMINATING_LABEL.to_owned());
    labels.extend(addresses.into_iter().chain(terminating).map(|label| (label, "true".to_owned())));
    let annotations = Some((INSTANCE.to_owned(), workload.instance)).filter(|(_, instance)| !instance.is_empty());
    let spec = WorkloadEntry {
        address: workload.address,
        ports: workload.ports.into_iter().collect(),
        labels: labels.clone(),
        service_account: workload.service_account,
        ..WorkloadEntry::default()
    };
    Ok(Resource { id, labels, annotations: annotations.into_iter().collect(), spec: Spec::WorkloadEntry(spec) })
}

#[cfg(test)]
mod tests;

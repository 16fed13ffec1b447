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
//! - If the proxy deregisters, the workload is removed immediately. So is one that is terminating, if that cannot be
//!   stored.

mod address;
mod grace;
mod instance_names;
mod own_service;
mod owner;
mod registration;
mod registration_entries;
mod renewals;
mod service;
mod standby;
mod termination;
mod watch_stream;

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use client::{Client, Code};
use compiler::{CompiledMesh, TLS_MODE_LABEL};
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use proto::mesh::{
    AwaitProxiesRequest, AwaitProxiesResponse, AwaitTerminationRequest, ProbesRequest, ProbesResponse, RegisterRequest,
    RegisterResponse, RegistrationEntriesRequest, RegistrationEntriesResponse, Server, ServersRequest, ServersResponse,
    StandbyRequest, StandbyResponse, Workload, workloads_server,
};
use resources::kinds::workload_entry::{GATEWAY_TLS_MODE, SIDECAR_TLS_MODE, TERMINATING_LABEL};
use resources::{Id, Kind, Resource, Spec, kinds::workload_entry::WorkloadEntry};
use tasks::TaskGroup;
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use types::{RateLimiter, Revision, SpiffeId, is_dns_name};

use crate::{
    Limits,
    bindings::{certificate_of, check_claims},
    certificates::{IssuedCertificate, SharedCertificateLog},
    config_store::ConfigStore,
    directory::{Directory, NO_LEADER, ServerEntry},
    rebalancer::Rebalancer,
    registry::Registry,
    stream_limiter::{KEYS_MAX, LogLimiter, OpenStream, StreamLimiter, rate_limited, stopping},
    sync_admission::SyncAdmission,
};
use owner::INSTANCE;
use registration::Registration;
use watch_stream::Watchers;

pub use registration_entries::RegistrationAuthorizer;

/// The annotation of an entry with the joined host of its workload.
pub(crate) const HOST: &str = "meshstore.io/host";
/// The annotation of an entry with the serial number of the certificate that registered it.
const SERIAL: &str = "meshstore.io/certificate";

/// How often, and how long, the proxies' ACKs are polled.
const PROXIES_INTERVAL: Duration = Duration::from_millis(10);
const PROXIES_TIMEOUT: Duration = Duration::from_secs(10);

/// The service that registers workloads. Source: `proto/meshstore/internal/workloads.proto`.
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

    /// Checks a workload's labels, and returns the configuration that allows them. A proxy exits when it is denied, so
    /// a denial must not come from an outdated `HostGrant` or `RegistrationEntry`.
    async fn check_labels(
        &self,
        certificate: &IssuedCertificate,
        labels: &BTreeMap<String, String>,
    ) -> Result<Arc<CompiledMesh>, Status> {
        let compiled = self.newest().await?;
        match check_claims(certificate, &compiled.snapshot, labels, false) {
            Err(status) if status.code() == Code::PermissionDenied && certificate.has_changeable_labels() => {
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
    standby_streams: StreamLimiter,
    standby: Arc<standby::StandbyQueue>,
    renewals: Arc<renewals::Renewals>,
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
            standby_streams: streams(),
            standby: Arc::default(),
            renewals: Arc::default(),
            watchers: Watchers::default(),
            rebalancer: Rebalancer::default(),
            written: Mutex::new(RateLimiter::new(written, Duration::from_hours(1), KEYS_MAX)),
            config,
        }))
    }

    /// Starts its background tasks.
    pub(crate) fn start(&self, xds_streams: StreamLimiter, admission: SyncAdmission, tasks: &TaskGroup) {
        let state = self.0.clone();
        tasks
            .spawn_restarting("registration-renewals", move || state.renewals.clone().run(state.config.client.clone()));
        let state = self.0.clone();
        tasks.spawn_restarting("registration-grace", move || grace::run(state.clone(), admission.clone()));
        let state = self.0.clone();
        tasks.spawn_restarting("agent-settings", move || state.watchers.clone().run(state.config.compiled.clone()));
        let state = self.0.clone();
        tasks.spawn_restarting("standby-configuration", move || {
            state.standby.clone().run(state.config.compiled.clone())
        });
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
    type StandbyStream = Responses<StandbyResponse>;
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
        let registration = Registration::new(self.0.clone(), stream, certificate, request);
        let responses = stream::try_unfold(registration, |mut registration| async move {
            Ok(registration.response().await?.map(|response| (response, registration)))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn servers(&self, request: Request<ServersRequest>) -> Result<Response<Self::ServersStream>, Status> {
        let open = self.0.server_lists.open(&request)?;
        let certificate = certificate_of(self.0.config.ca_log.as_ref(), &open).await?;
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
        let mut response = Response::<Self::ServersStream>::new(Box::pin(responses));
        if certificate.is_some_and(|certificate| !certificate.is_recorded) {
            response.metadata_mut().insert(types::pod::UNRECORDED_CERTIFICATE_HEADER, 1.into());
        }
        Ok(response)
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
            // If the workload's labels are no longer allowed, the stream fails with a retryable status. The proxy then
            // calls again, and the check above denies it.
            if let Some(certificate) = &certificate {
                check_claims(certificate, &compiled.snapshot, &labels, false)
                    .map_err(|status| Status::failed_precondition(status.message()))?;
            }
            let probe = proxy.service_account().and_then(|(namespace, service_account)| {
                compiler::probe_of(compiled, namespace.as_str(), service_account.as_str(), &labels)
            });
            Ok(ProbesResponse { probe })
        })))
    }

    async fn standby(&self, request: Request<StandbyRequest>) -> Result<Response<Self::StandbyStream>, Status> {
        let open = self.0.standby_streams.open(&request)?;
        Ok(Response::new(standby::watch(self.0.clone(), open, request.into_inner())))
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
    let tls_mode = if is_gateway(&workload) { GATEWAY_TLS_MODE } else { SIDECAR_TLS_MODE };
    let id = Id { kind: Kind::WorkloadEntry, namespace: workload.namespace, name };
    let mut labels: BTreeMap<_, _> = workload.labels.into_iter().collect();
    labels.insert(TLS_MODE_LABEL.to_owned(), tls_mode.to_owned());
    let terminating = workload.is_terminating.then(|| TERMINATING_LABEL.to_owned());
    labels.extend(terminating.map(|label| (label, "true".to_owned())));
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

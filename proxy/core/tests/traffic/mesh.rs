//! A fake control plane: delta ADS, Istio's CSR API and the workload registry on one mTLS port.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use futures_util::{Stream, StreamExt};
use prost::{Message, Name};
use proto::{
    envoy::service::discovery::v3::{
        DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
        aggregated_discovery_service_server::{AggregatedDiscoveryService, AggregatedDiscoveryServiceServer},
    },
    google::protobuf::Any,
    istio_ca::{
        IstioCertificateRequest, IstioCertificateResponse,
        istio_certificate_service_server::{IstioCertificateService, IstioCertificateServiceServer},
    },
    mesh::{
        AwaitProxiesRequest, AwaitProxiesResponse, AwaitTerminationRequest, Probe, ProbesRequest, ProbesResponse,
        RegisterRequest, RegisterResponse, RegistrationEntriesRequest, RegistrationEntriesResponse, Server,
        ServersRequest, ServersResponse, StandbyRequest, StandbyResponse, Workload,
        observe_server::ObserveServer,
        register_request,
        workloads_server::{Workloads, WorkloadsServer},
    },
    opentelemetry::collector::trace::v1::trace_service_server::TraceServiceServer,
};
use proxy::{Config, JoinToken, Limits};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType,
};
use tempfile::TempDir;
use tokio::{
    runtime::Runtime,
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use types::{Namespace, SpiffeId};

use crate::{
    app::{free_port, get},
    observer::Observed,
};

const SERVER: &str = "spiffe://cluster.local/ns/meshstore-system/sa/server";
/// Resource types in the order in which a control plane should send them.
const ORDER: [&str; 6] = [
    "type.googleapis.com/envoy.config.cluster.v3.Cluster",
    "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
    "type.googleapis.com/envoy.config.listener.v3.Listener",
    "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
    "type.googleapis.com/envoy.config.route.v3.VirtualHost",
    "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
];

/// By type and name: version, the proxy that gets the resource (`None` is all), and content.
type ResourcesByType = BTreeMap<String, BTreeMap<String, (u64, Option<String>, Any)>>;

/// The CA and the state of the control plane.
pub(crate) struct ControlPlaneState {
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// Issues the certificates of workloads after a rotation.
    successor: OnceLock<CertifiedIssuer<'static, KeyPair>>,
    lifetime: Duration,
    tokens: Mutex<HashMap<String, SpiffeId>>,
    resources: Mutex<ResourcesByType>,
    revision: watch::Sender<u64>,
    /// The type URLs of the responses that have got an ACK.
    pub(crate) acks: Mutex<Vec<String>>,
    pub(crate) nacks: Mutex<Vec<String>>,
    pub(crate) registered: Mutex<Vec<Workload>>,
    /// How often a workload has deregistered.
    pub(crate) deregistered: AtomicUsize,
    /// The readiness probe of all workloads.
    pub(crate) probe: watch::Sender<Option<Probe>>,
    /// The control plane ports that proxies discover.
    pub(crate) servers: Mutex<Vec<SocketAddr>>,
    pub(crate) issued: watch::Sender<u64>,
    pub(crate) observed: Observed,
}

/// A running server.
pub(crate) struct Mesh {
    pub(crate) state: Arc<ControlPlaneState>,
    pub(crate) address: SocketAddr,
    /// The control plane's own runtime. Its shutdown closes all connections.
    runtime: Option<Runtime>,
}

impl Drop for Mesh {
    fn drop(&mut self) {
        self.kill();
    }
}

impl ControlPlaneState {
    fn new_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![uri("spiffe://cluster.local")];
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn new(lifetime: Duration) -> Self {
        Self {
            issuer: Self::new_ca("test root"),
            successor: OnceLock::new(),
            lifetime,
            tokens: Mutex::default(),
            resources: Mutex::default(),
            revision: watch::Sender::new(1),
            acks: Mutex::default(),
            nacks: Mutex::default(),
            registered: Mutex::default(),
            deregistered: AtomicUsize::new(0),
            probe: watch::Sender::default(),
            servers: Mutex::default(),
            issued: watch::Sender::new(0),
            observed: Observed::default(),
        }
    }

    fn profile(&self, mut params: CertificateParams, id: &str) -> CertificateParams {
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.subject_alt_names = vec![uri(id)];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_before = (SystemTime::now() - Duration::from_secs(1)).into();
        let lifetime = if id == SERVER { Duration::from_hours(1) } else { self.lifetime };
        params.not_after = (SystemTime::now() + lifetime).into();
        params
    }

    /// New credentials for an identity.
    pub(crate) fn credentials(&self, id: &str) -> tls::Credentials {
        self.sign(&self.profile(CertificateParams::default(), id))
    }

    /// New credentials with another lifetime than that of the proxies' certificates.
    pub(crate) fn expiring_credentials(&self, id: &str, lifetime: Duration) -> tls::Credentials {
        let mut params = self.profile(CertificateParams::default(), id);
        params.not_after = (SystemTime::now() + lifetime).into();
        self.sign(&params)
    }

    fn sign(&self, params: &CertificateParams) -> tls::Credentials {
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let svid = tls::Svid::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
        let bundle = tls::TrustBundle::from_pem(self.issuer.pem().as_bytes()).unwrap();
        tls::Credentials::new(bundle, Some(svid)).unwrap()
    }

    /// The root, PEM.
    pub(crate) fn root(&self) -> String {
        self.issuer.pem()
    }

    /// Activates a second CA, and returns its root.
    pub(crate) fn rotate(&self) -> String {
        self.successor.get_or_init(|| Self::new_ca("next root")).pem()
    }

    /// Stores a resource for all proxies.
    pub(crate) fn put<M: Message + Name>(&self, name: &str, message: &M) {
        self.store(None, name, message);
    }

    /// Stores a resource for one proxy.
    pub(crate) fn put_for<M: Message + Name>(&self, proxy: &str, name: &str, message: &M) {
        self.store(Some(proxy.to_owned()), name, message);
    }

    fn store<M: Message + Name>(&self, proxy: Option<String>, name: &str, message: &M) {
        let any = Any { type_url: M::type_url(), value: message.encode_to_vec() };
        self.change(|resources, revision| {
            resources.entry(M::type_url()).or_default().insert(name.to_owned(), (revision, proxy, any));
        });
    }

    pub(crate) fn delete<M: Message + Name>(&self, name: &str) {
        self.change(|resources, _| {
            resources.entry(M::type_url()).or_default().remove(name);
        });
    }

    fn change(&self, change: impl FnOnce(&mut ResourcesByType, u64)) {
        self.revision.send_modify(|revision| {
            *revision += 1;
            change(&mut self.resources.lock().unwrap(), *revision);
        });
    }
}

fn uri(uri: &str) -> SanType {
    SanType::URI(uri.try_into().unwrap())
}

impl Mesh {
    pub(crate) fn start() -> Self {
        Self::with_lifetime(Duration::from_hours(1))
    }

    /// A control plane that issues certificates with this lifetime.
    pub(crate) fn with_lifetime(lifetime: Duration) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_test_writer()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .try_init();
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut mesh = Self { state: Arc::new(ControlPlaneState::new(lifetime)), address, runtime: None };
        mesh.resume();
        mesh
    }

    /// Another control plane replica with the same state.
    pub(crate) fn another(&self) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut mesh = Self { state: self.state.clone(), address, runtime: None };
        mesh.resume();
        mesh
    }

    /// Stops the control plane and closes its connections. Its state stays.
    pub(crate) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // On a thread of its own, because a runtime cannot wait for the shutdown of another.
            std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(5))).join().unwrap();
        }
    }

    /// Starts the control plane again at the same address.
    pub(crate) fn resume(&mut self) {
        let server = self.state.credentials(SERVER);
        let config = tls::server_config(&server, tls::ClientAuth::Optional, tls::ExpectedPeer::OwnTrustDomain, tls::H2);
        let state = self.state.clone();
        let address = self.address;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let security = net::Security::Mesh(config);
            let incoming = net::Incoming::bind(address, security, net::Limits::default()).await.unwrap();
            let service = || FakeControlPlane(state.clone());
            tonic::transport::Server::builder()
                .add_service(AggregatedDiscoveryServiceServer::new(service()))
                .add_service(IstioCertificateServiceServer::new(service()))
                .add_service(WorkloadsServer::new(service()))
                .add_service(ObserveServer::new(service()))
                .add_service(TraceServiceServer::new(service()))
                .serve_with_incoming(incoming)
                .await
                .unwrap();
        });
        self.runtime = Some(runtime);
    }

    /// Settings of a proxy with a new join token.
    pub(crate) fn config(&self, name: &str, dir: &TempDir) -> Config {
        let id = SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{name}")).unwrap();
        let token = format!("token-of-{name}");
        self.state.tokens.lock().unwrap().insert(token.clone(), id);
        Config {
            servers: vec![self.address.into()],
            trust_bundle: self.state.issuer.pem().into_bytes(),
            token: Some(JoinToken::new(&token)),
            name: name.to_owned(),
            namespace: Namespace::parse("default").unwrap(),
            service_account: name.parse().unwrap(),
            state_dir: dir.path().join(name),
            admin: Some(SocketAddr::from(([127, 0, 0, 1], free_port()))),
            limits: Limits {
                workers: 2,
                warming_timeout: Duration::from_secs(1),
                drain_delay: Duration::ZERO,
                drain_timeout: Some(Duration::from_secs(2)),
                reconnect_timeout: Duration::from_secs(2),
                drain_idle_timeout: Duration::from_secs(1),
                ..Limits::default()
            },
            ..Config::default()
        }
    }
}

/// A proxy that runs inside the test.
pub(crate) struct Proxy {
    pub(crate) admin: SocketAddr,
    /// Cancelling it notifies the proxy that a hot restart has replaced it.
    pub(crate) replaced: CancellationToken,
    stop: CancellationToken,
    task: JoinHandle<Result<(), proxy::ProxyError>>,
}

impl Proxy {
    pub(crate) fn start(config: Config) -> Self {
        let admin = config.admin.unwrap();
        let stop = CancellationToken::new();
        let replaced = config.hot_restart.replaced.clone();
        let task = tokio::spawn(proxy::run(config, stop.clone()));
        Self { admin, replaced, stop, task }
    }

    /// Starts a proxy and waits until it is ready.
    pub(crate) async fn ready(config: Config) -> Self {
        let proxy = Self::start(config);
        eventually("the proxy is ready", async || get(proxy.admin, "/ready", &[]).await.is_ok_and(|r| r.status == 200))
            .await;
        proxy
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }

    /// Waits until the proxy exits by itself.
    pub(crate) async fn failure(self) -> proxy::ProxyError {
        self.task.await.unwrap().unwrap_err()
    }

    pub(crate) async fn metrics(&self) -> String {
        get(self.admin, "/metrics", &[]).await.unwrap().body
    }
}

/// Waits until `check` returns true.
pub(crate) async fn eventually(what: &str, check: impl AsyncFn() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while !check().await {
        assert!(tokio::time::Instant::now() < deadline, "not within 20 s: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) struct FakeControlPlane(pub(crate) Arc<ControlPlaneState>);

type Responses = Pin<Box<dyn Stream<Item = Result<DeltaDiscoveryResponse, Status>> + Send>>;

#[tonic::async_trait]
impl AggregatedDiscoveryService for FakeControlPlane {
    type StreamAggregatedResourcesStream = Pin<Box<dyn Stream<Item = Result<DiscoveryResponse, Status>> + Send>>;
    type DeltaAggregatedResourcesStream = Responses;

    async fn stream_aggregated_resources(
        &self,
        _request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        Err(Status::unimplemented("delta only"))
    }

    async fn delta_aggregated_resources(
        &self,
        request: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let peer = request.extensions().get::<tls::PeerInfo>().and_then(|peer| peer.spiffe_id.clone());
        peer.ok_or_else(|| Status::unauthenticated("no certificate"))?;
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(serve_stream(self.0.clone(), request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

#[derive(Default)]
struct Subscription {
    wildcard: bool,
    names: BTreeSet<String>,
    sent: BTreeMap<String, u64>,
    reported_missing: HashSet<String>,
    has_responded: bool,
}

async fn serve_stream(
    state: Arc<ControlPlaneState>,
    mut requests: Streaming<DeltaDiscoveryRequest>,
    responses: mpsc::Sender<Result<DeltaDiscoveryResponse, Status>>,
) {
    let mut revisions = state.revision.subscribe();
    let mut subscriptions: BTreeMap<String, Subscription> = BTreeMap::new();
    let mut proxy = String::new();
    loop {
        tokio::select! {
            request = requests.next() => match request {
                Some(Ok(request)) => {
                    if let Some(node) = &request.node {
                        let name = node.id.split('~').nth(2).unwrap_or_default();
                        name.split('.').next().unwrap_or_default().clone_into(&mut proxy);
                    }
                    handle_request(&state, &mut subscriptions, request);
                }
                _ => return,
            },
            changed = revisions.changed() => if changed.is_err() { return },
        }
        for type_url in ORDER {
            if let Some(response) =
                subscriptions.get_mut(type_url).and_then(|sub| next_response(&state, &proxy, type_url, sub))
                && responses.send(Ok(response)).await.is_err()
            {
                return;
            }
        }
    }
}

fn handle_request(
    state: &ControlPlaneState,
    subscriptions: &mut BTreeMap<String, Subscription>,
    request: DeltaDiscoveryRequest,
) {
    if let Some(error) = request.error_detail {
        state.nacks.lock().unwrap().push(error.message);
    } else if !request.response_nonce.is_empty() {
        state.acks.lock().unwrap().push(request.type_url.clone());
    }
    let first = !subscriptions.contains_key(&request.type_url);
    let subscription = subscriptions.entry(request.type_url.clone()).or_default();
    if first {
        subscription.wildcard = request.resource_names_subscribe.iter().all(|name| name == "*");
    }
    for (name, version) in request.initial_resource_versions {
        subscription.sent.insert(name, version.parse().unwrap_or(0));
    }
    for name in request.resource_names_unsubscribe {
        subscription.names.remove(&name);
        subscription.sent.remove(&name);
    }
    subscription.names.extend(request.resource_names_subscribe.into_iter().filter(|name| name != "*"));
}

fn next_response(
    state: &ControlPlaneState,
    proxy: &str,
    type_url: &str,
    subscription: &mut Subscription,
) -> Option<DeltaDiscoveryResponse> {
    // Read this before taking the lock below, because a change takes the two in this order as well.
    let nonce = state.revision.borrow().to_string();
    let resources = state.resources.lock().unwrap();
    let empty = BTreeMap::new();
    let mut known = resources.get(type_url).unwrap_or(&empty).clone();
    known.retain(|_, (_, only, _)| only.as_ref().is_none_or(|only| only == proxy));
    let mut response = DeltaDiscoveryResponse { type_url: type_url.to_owned(), nonce, ..Default::default() };
    for (name, (version, _, any)) in &known {
        let wanted = subscription.wildcard || subscription.names.contains(name);
        if wanted && subscription.sent.insert(name.clone(), *version) != Some(*version) {
            let name = name.clone();
            let version = version.to_string();
            response.resources.push(Resource { name, version, resource: Some(any.clone()), ..Default::default() });
        }
    }
    let removed: Vec<_> = subscription.sent.keys().filter(|name| !known.contains_key(*name)).cloned().collect();
    for name in removed {
        subscription.sent.remove(&name);
        response.removed_resources.push(name);
    }
    for name in &subscription.names {
        if !known.contains_key(name) && subscription.reported_missing.insert(name.clone()) {
            response.removed_resources.push(name.clone());
        }
    }
    let is_first = !std::mem::replace(&mut subscription.has_responded, true);
    (is_first || !response.resources.is_empty() || !response.removed_resources.is_empty()).then_some(response)
}

#[tonic::async_trait]
impl IstioCertificateService for FakeControlPlane {
    async fn create_certificate(
        &self,
        request: Request<IstioCertificateRequest>,
    ) -> Result<Response<IstioCertificateResponse>, Status> {
        let bearer = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let token = bearer.and_then(|value| value.strip_prefix("Bearer "));
        let id = match token {
            Some(token) => self.0.tokens.lock().unwrap().remove(token),
            None => request.extensions().get::<tls::PeerInfo>().and_then(|peer| peer.spiffe_id.clone()),
        };
        let id = id.ok_or_else(|| Status::unauthenticated("token used or unknown"))?;
        let mut csr = CertificateSigningRequestParams::from_pem(&request.get_ref().csr)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        csr.params = self.0.profile(csr.params, &id.to_string());
        let issuer = self.0.successor.get().unwrap_or(&self.0.issuer);
        let leaf = csr.signed_by(issuer).map_err(|error| Status::internal(error.to_string()))?;
        self.0.issued.send_modify(|issued| *issued += 1);
        Ok(Response::new(IstioCertificateResponse { cert_chain: vec![leaf.pem(), issuer.pem()] }))
    }
}

#[tonic::async_trait]
impl Workloads for FakeControlPlane {
    type RegisterStream = Pin<Box<dyn Stream<Item = Result<RegisterResponse, Status>> + Send>>;

    async fn register(
        &self,
        request: Request<Streaming<RegisterRequest>>,
    ) -> Result<Response<Self::RegisterStream>, Status> {
        let state = self.0.clone();
        let responses = request.into_inner().map(move |request| {
            let ttl_seconds = match request?.request {
                Some(register_request::Request::Workload(workload)) => {
                    state.registered.lock().unwrap().push(workload);
                    3
                }
                Some(register_request::Request::Deregister(_)) => {
                    state.deregistered.fetch_add(1, Relaxed);
                    0
                }
                _ => 3,
            };
            Ok(RegisterResponse { ttl_seconds, revision: 0 })
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn await_proxies(&self, _: Request<AwaitProxiesRequest>) -> Result<Response<AwaitProxiesResponse>, Status> {
        Ok(Response::new(AwaitProxiesResponse {}))
    }

    async fn await_termination(
        &self,
        _: Request<AwaitTerminationRequest>,
    ) -> Result<Response<AwaitProxiesResponse>, Status> {
        Ok(Response::new(AwaitProxiesResponse {}))
    }

    type RegistrationEntriesStream = Pin<Box<dyn Stream<Item = Result<RegistrationEntriesResponse, Status>> + Send>>;

    async fn registration_entries(
        &self,
        _: Request<RegistrationEntriesRequest>,
    ) -> Result<Response<Self::RegistrationEntriesStream>, Status> {
        let none = futures_util::stream::iter([Ok(RegistrationEntriesResponse::default())]);
        Ok(Response::new(Box::pin(none.chain(futures_util::stream::pending()))))
    }

    type ProbesStream = Pin<Box<dyn Stream<Item = Result<ProbesResponse, Status>> + Send>>;

    async fn probes(&self, _: Request<ProbesRequest>) -> Result<Response<Self::ProbesStream>, Status> {
        let mut probes = self.0.probe.subscribe();
        probes.mark_changed();
        Ok(Response::new(Box::pin(futures_util::stream::unfold(probes, |mut probes| async {
            probes.changed().await.ok()?;
            let probe = probes.borrow_and_update().clone();
            Some((Ok(ProbesResponse { probe }), probes))
        }))))
    }

    type StandbyStream = Pin<Box<dyn Stream<Item = Result<StandbyResponse, Status>> + Send>>;

    async fn standby(&self, _: Request<StandbyRequest>) -> Result<Response<Self::StandbyStream>, Status> {
        Err(Status::unimplemented("as a server of an earlier release"))
    }

    type ServersStream = Pin<Box<dyn Stream<Item = Result<ServersResponse, Status>> + Send>>;

    async fn servers(&self, _: Request<ServersRequest>) -> Result<Response<Self::ServersStream>, Status> {
        let others = self.0.servers.lock().unwrap().clone();
        let server = |address: &SocketAddr| Server { name: String::new(), address: address.to_string() };
        let response = ServersResponse { servers: others.iter().map(server).collect() };
        let responses = futures_util::stream::iter([Ok(response)]).chain(futures_util::stream::pending());
        Ok(Response::new(Box::pin(responses)))
    }
}

//! Builds clusters from their configuration. Unchanged endpoints keep their state.

use std::{
    collections::HashMap,
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::{Arc, LazyLock},
    time::Instant,
};

use agent::{Limits, WorkloadNetwork};
use codecs::http2::{WindowBudget, Windows};
use filters::{PeerLabels, Service};
use net::AddressFilter;
use quick_cache::sync::Cache;
use telemetry::{InternedPeer, Telemetry};
use tls::Credentials;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use xds::{ClusterConfig, Discovery, DnsType, EndpointConfig, EndpointId, Transport, hash_of_ip};

use super::{
    CircuitBreakers, ClientAddresses, ConnectFailure, Endpoint, LoadBalancer,
    balancer::{LbEndpoint, LoadBalancerContext},
    connect::Connected,
    connector::{ConnectionSettings, Connector, ConnectorTls},
    health_check::{EndpointHealthChecker, HealthChanges},
    outlier::{RequestResult, may_eject, sweep},
    tls_origination,
    tls_origination::ClientCertificates,
    tunnel,
};
use crate::{downstream::Instance, overload::UpstreamBudget};

/// How many connectors without TLS are kept for further clusters. Most clusters have the default settings.
const PLAINTEXT_CONNECTORS_MAX: usize = 32;

/// One active xDS cluster.
#[derive(derive_more::Debug)]
#[debug("Cluster {{ name: {:?}, endpoints: {}, .. }}", config.name, endpoints.len())]
pub(crate) struct Cluster {
    pub(crate) config: Arc<ClusterConfig>,
    /// All endpoints, including the terminating ones, which `balancer` lacks.
    pub(crate) endpoints: Arc<Vec<EndpointConfig>>,
    pub(crate) balancer: LoadBalancer,
    /// The terminating endpoints, which only the calls to an instance reach.
    terminating: HashMap<SocketAddr, Arc<Endpoint>>,
    pub(crate) breakers: Arc<CircuitBreakers>,
    /// The service, as telemetry labels it until an endpoint is chosen.
    pub(crate) labels: InternedPeer,
}

impl Cluster {
    /// Records a result for outlier detection, and ejects the endpoint if it has failed too often.
    pub(super) fn record_result(&self, endpoint: &Endpoint, result: RequestResult) {
        let Some(outlier) = &self.config.outlier else { return };
        if outlier.failure_percentage.is_some() && endpoint.health.is_sweep_due(outlier, Instant::now()) {
            let states = self.balancer.endpoints().map(|one| (one, &one.health));
            for failing in sweep(outlier, states, Instant::now()) {
                self.eject(failing, outlier);
            }
        }
        if endpoint.health.record_result(outlier, result) {
            self.eject(endpoint, outlier);
        }
    }

    /// Ejects an endpoint, unless too many are ejected already.
    fn eject(&self, endpoint: &Endpoint, outlier: &xds::OutlierDetection) {
        let (all, ejected) = self.health();
        if may_eject(outlier, ejected, all) {
            endpoint.health.eject(outlier, Instant::now());
            self.balancer.changes.notify();
            tracing::info!(cluster = %self.config.name, endpoint = %endpoint.address, "endpoint ejected");
        }
    }

    /// Records a response.
    pub(super) fn record_response(&self, endpoint: &Endpoint, head: &message::ResponseHead) {
        if self.config.outlier.is_some() {
            self.record_result(endpoint, RequestResult::of_response(head, self.config.http.error_statuses.as_deref()));
        }
    }

    /// Records that an endpoint did not respond to a request.
    pub(crate) fn record_no_response(&self, id: EndpointId) {
        if let Some(endpoint) = self.balancer.endpoints().find(|endpoint| endpoint.id() == id) {
            self.record_result(endpoint, RequestResult::NoResponse);
        }
    }

    /// The endpoint of an instance, whatever its health: the request is addressed to that instance.
    pub(crate) fn instance(&self, instance: &Instance) -> Option<&Arc<Endpoint>> {
        let id = self.endpoint_of(instance)?.id();
        self.balancer.endpoints().find(|endpoint| endpoint.id() == id).or(self.terminating.get(&id.address))
    }

    /// Whether this proxy may call an endpoint. Only its peers may call a terminating one.
    pub(crate) fn is_callable(&self, endpoint: &EndpointConfig) -> bool {
        !endpoint.is_terminating || self.terminating.contains_key(&endpoint.address)
    }

    /// The endpoints that this proxy may have connections to.
    pub(crate) fn all_endpoints(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.balancer.endpoints().chain(self.terminating.values())
    }

    /// Whether a call to an instance needs the endpoint to confirm its name. An endpoint without an `InstanceName` is
    /// exempt, because its name changes with each restart.
    pub(crate) fn checks_name(&self, instance: Option<&Instance>, endpoint: &Endpoint) -> bool {
        instance.is_some() && self.config.instance_names.contains(&endpoint.workload.name)
    }

    /// What EDS says about an instance.
    pub(crate) fn endpoint_of(&self, instance: &Instance) -> Option<&EndpointConfig> {
        match instance {
            Instance::Named(name) => self.instances().find(|one| one.instance_name() == **name),
            Instance::At(address) => self.instances().find(|one| one.address == *address),
        }
    }

    /// The endpoints that an application can call one by one. An endpoint behind an east-west gateway needs a name for
    /// that.
    pub(crate) fn instances(&self) -> impl Iterator<Item = &EndpointConfig> {
        self.endpoints.iter().filter(|one| !one.is_remote_gateway() || one.hostname.is_some())
    }

    /// Chooses the endpoint of a connection that is not HTTP, for the client at `source`. Those in `tried` come last.
    pub(crate) async fn choose_for(&self, source: IpAddr, tried: &[EndpointId]) -> Option<&Arc<Endpoint>> {
        let hash = self.config.tcp.hashes_source.then(|| hash_of_ip(source));
        self.balancer.choose(LoadBalancerContext { hash, tried, ..LoadBalancerContext::default() }).await
    }

    /// Opens a connection for opaque TCP, and records the result.
    pub(crate) async fn open_stream(
        &self,
        endpoint: &Endpoint,
        client: Option<ClientAddresses>,
    ) -> Result<Connected, ConnectFailure> {
        let open = async {
            let mut connected = endpoint.connect(None, client).await?;
            if let Some(target) = &self.config.tcp.tunnel {
                let opened = timeout(self.config.connect_timeout, tunnel::open(&mut connected.io, target)).await;
                opened.map_err(|_| ConnectFailure::Timeout)??;
            }
            Ok(connected)
        };
        let opened = open.await;
        self.record_result(endpoint, if opened.is_ok() { RequestResult::Success } else { RequestResult::NoResponse });
        opened
    }

    /// Closes connections that have been idle for too long, on every worker.
    pub(crate) fn sweep(&self, now: Instant) {
        for endpoint in self.all_endpoints() {
            endpoint.pools.iter().filter_map(LazyLock::get).for_each(|pool| pool.sweep(now, &endpoint.connector));
        }
    }

    /// The endpoint of a `LOGICAL_DNS` cluster, if `config` has the same DNS settings.
    fn logical(&self, config: &ClusterConfig) -> Option<&Arc<Endpoint>> {
        match (&self.config.discovery, &config.discovery) {
            (Discovery::Dns(old), Discovery::Dns(new)) if old.kind == DnsType::Logical && old == new => {
                self.balancer.endpoints().next()
            }
            _ => None,
        }
    }

    /// The endpoints that get no requests now, or are deprioritized, with the reason.
    pub(crate) fn unhealthy(&self, now: Instant) -> impl Iterator<Item = (SocketAddr, String)> {
        self.balancer
            .lb_endpoints
            .iter()
            .filter_map(move |lb_endpoint| Some((lb_endpoint.endpoint.address, lb_endpoint.reason(now)?)))
    }

    /// The numbers of all endpoints and of ejected ones, for the admin server.
    pub(crate) fn health(&self) -> (usize, usize) {
        let now = Instant::now();
        let ejected = self.balancer.endpoints().filter(|endpoint| endpoint.health.is_ejected(now)).count();
        (self.balancer.lb_endpoints.len(), ejected)
    }
}

/// Builds clusters.
#[derive(Clone)]
pub(crate) struct ClusterBuilder {
    pub(crate) certificates: ClientCertificates,
    pub(crate) window_budget: WindowBudget,
    pub(crate) upstream_budget: Arc<UpstreamBudget>,
    credentials: Credentials,
    telemetry: Arc<Telemetry>,
    limits: Limits,
    epoch: Instant,
    /// The network namespace of the workload.
    app: WorkloadNetwork,
    plaintext_connectors: Arc<Cache<ConnectionSettings, Arc<Connector>>>,
}

impl ClusterBuilder {
    pub(crate) fn new(credentials: Credentials, telemetry: Arc<Telemetry>, limits: Limits, role: agent::Role) -> Self {
        Self {
            certificates: ClientCertificates::default(),
            window_budget: WindowBudget::new(limits.h2_window_growth_bytes_max),
            upstream_budget: UpstreamBudget::new(&limits, role),
            credentials,
            telemetry,
            limits,
            epoch: Instant::now(),
            app: WorkloadNetwork::default(),
            plaintext_connectors: Arc::new(Cache::new(PLAINTEXT_CONNECTORS_MAX)),
        }
    }

    /// The workload is in this network namespace.
    pub(crate) fn with_app(self, app: WorkloadNetwork) -> Self {
        Self { app, ..self }
    }

    /// The cluster of this configuration: `old` itself if nothing has changed.
    pub(crate) fn cluster(
        &self,
        config: &Arc<ClusterConfig>,
        endpoints: &Arc<Vec<EndpointConfig>>,
        old: Option<&Arc<Cluster>>,
    ) -> Arc<Cluster> {
        self.cluster_of_host(config, endpoints, old, || false)
    }

    /// As [`Self::cluster`]. `is_own`: whether its host selects this proxy's workload, which can then call terminating
    /// endpoints. Other clients have to fail over before the application gets its signal, or their requests would
    /// arrive while it closes its port.
    pub(crate) fn cluster_of_host(
        &self,
        config: &Arc<ClusterConfig>,
        endpoints: &Arc<Vec<EndpointConfig>>,
        old: Option<&Arc<Cluster>>,
        is_own: impl FnOnce() -> bool,
    ) -> Arc<Cluster> {
        if let Some(old) = old
            && (Arc::ptr_eq(&old.config, config) || old.config == *config)
            && (Arc::ptr_eq(&old.endpoints, endpoints) || old.endpoints == *endpoints)
        {
            return old.clone();
        }
        let changes: Arc<HealthChanges> = old.map_or_default(|old| old.balancer.changes.clone());
        changes.settings.lock().clone_from(&config.health_check);
        let mut builder = EndpointBuilder::new(self, config, old.map(Arc::as_ref));
        let lb_endpoints = builder.lb_endpoints(endpoints, &changes);
        let labels = PeerLabels { service: Service::clone(&config.service), ..PeerLabels::default() };
        Arc::new(Cluster {
            balancer: LoadBalancer::new(config.balancing, lb_endpoints, changes),
            terminating: if is_own() { builder.terminating_endpoints(endpoints) } else { HashMap::new() },
            breakers: old.map_or_default(|old| old.breakers.clone()),
            labels: self.telemetry.peer_labels(labels),
            config: config.clone(),
            endpoints: endpoints.clone(),
        })
    }

    fn endpoint(&self, config: &ClusterConfig, wire: &EndpointConfig, connector: Arc<Connector>) -> Arc<Endpoint> {
        let service = config.service.clone();
        let workload = wire.workload.clone();
        Arc::new(Endpoint::new(wire.id(), connector, service, workload, self.telemetry.clone(), self.epoch))
    }

    fn connection_settings(&self, config: &ClusterConfig, endpoint: &EndpointConfig) -> ConnectionSettings {
        let mut transport = config.transport_of(&endpoint.transport_labels).clone();
        if let (Transport::Tls(context), Some(name)) = (&mut transport, &endpoint.sni) {
            context.sni = Some(name.clone());
        }
        ConnectionSettings {
            address_filter: config.address_limits.clone().map_or(AddressFilter::Any, AddressFilter::Limited),
            fallback_ip: endpoint.second_ip.filter(|_| !endpoint.is_proxy()),
            is_proxy: endpoint.is_proxy() && !endpoint.is_proxyless() && matches!(transport, Transport::Tls(_)),
            takes_half_close: transport == Transport::Plain && !endpoint.is_proxy() && !endpoint.is_plaintext_proxy,
            protocol: config.http.protocol,
            connect_timeout: config.connect_timeout,
            keepalive: config.keepalive,
            idle_timeout: config.http.idle_timeout.unwrap_or(self.limits.upstream_idle_timeout),
            idle_max: self.limits.upstream_idle_max,
            proxy_protocol: config.proxy_protocol.filter(|_| transport == config.transport),
            transport,
            requests_per_connection: config.http.requests_per_connection,
            max_connection_duration: config.http.max_connection_duration,
            h2_keepalive: config.http.http2.keepalive,
            h2_streams_max: config
                .http
                .http2
                .max_concurrent_streams
                .unwrap_or(u32::MAX)
                .min(self.limits.upstream_h2_streams_max),
            h2_windows: Windows::initial(self.limits.h2_window_bytes, self.limits.upstream_h2_streams_max),
            head_bytes_max: self.limits.h1_header_bytes_max,
        }
    }

    /// An outbound connector without TLS depends only on its settings, so clusters share it.
    fn connector(&self, settings: ConnectionSettings, is_inbound: bool) -> Arc<Connector> {
        if is_inbound || settings.transport != Transport::Plain {
            return Arc::new(self.new_connector(settings, is_inbound));
        }
        let new = || Ok::<_, Infallible>(Arc::new(self.new_connector(settings.clone(), is_inbound)));
        let Ok(shared) = self.plaintext_connectors.get_or_insert_with(&settings, new);
        shared
    }

    fn new_connector(&self, settings: ConnectionSettings, is_inbound: bool) -> Connector {
        let tls = match &settings.transport {
            Transport::Plain => ConnectorTls::Plain,
            Transport::Origination(context) => {
                ConnectorTls::Origination(Arc::new(tls_origination::client(context, &self.certificates)))
            }
            Transport::Tls(context) => {
                let alpn: Vec<&[u8]> = context.alpn.iter().map(Vec::as_slice).collect();
                let client = tls::client_config(&self.credentials, context.peers.expect(), &alpn);
                let name = context.sni.clone().and_then(|sni| ServerName::try_from(sni).ok());
                // The peer is verified by its SPIFFE ID, not by this name. An IP address is not sent as SNI.
                let name = name.unwrap_or_else(|| ServerName::from(IpAddr::from([127, 0, 0, 1])));
                ConnectorTls::Mesh((TlsConnector::from(client), name))
            }
        };
        let network = if is_inbound { self.app.clone() } else { WorkloadNetwork::default() };
        Connector {
            settings,
            tls,
            credentials: self.credentials.clone(),
            network,
            window_budget: self.window_budget.clone(),
            upstream_budget: self.upstream_budget.clone(),
        }
    }
}

/// Builds the endpoints of one version of a cluster. It reuses those of the `old` version.
struct EndpointBuilder<'a> {
    clusters: &'a ClusterBuilder,
    config: &'a ClusterConfig,
    old: Option<&'a Cluster>,
    known: HashMap<EndpointId, &'a Arc<Endpoint>>,
    connectors: HashMap<ConnectionSettings, Arc<Connector>>,
}

impl<'a> EndpointBuilder<'a> {
    fn new(clusters: &'a ClusterBuilder, config: &'a ClusterConfig, old: Option<&'a Cluster>) -> Self {
        let known = old.into_iter().flat_map(Cluster::all_endpoints).map(|one| (one.id(), one)).collect();
        Self { clusters, config, old, known, connectors: HashMap::new() }
    }

    fn lb_endpoints(&mut self, endpoints: &[EndpointConfig], changes: &Arc<HealthChanges>) -> Vec<LbEndpoint> {
        let balanced = self.old.into_iter().flat_map(|old| &old.balancer.lb_endpoints);
        let balanced: HashMap<_, _> = balanced.map(|lb_endpoint| (lb_endpoint.endpoint.id(), lb_endpoint)).collect();
        let now = Instant::now();
        let lb_endpoint = |wire: &EndpointConfig| {
            let before = balanced.get(&wire.id()).copied();
            let endpoint = self.endpoint(wire);
            if self.old.is_some_and(|old| old.config.outlier != self.config.outlier) {
                endpoint.health.uneject();
            }
            LbEndpoint {
                checker: checker(self.config, &endpoint, before, changes),
                endpoint,
                weight: wire.weight,
                locality: wire.locality,
                healthy: wire.healthy,
                added_at: before.map_or(now, |lb_endpoint| lb_endpoint.added_at),
            }
        };
        endpoints.iter().filter(|wire| !wire.is_terminating).map(lb_endpoint).collect()
    }

    fn terminating_endpoints(&mut self, endpoints: &[EndpointConfig]) -> HashMap<SocketAddr, Arc<Endpoint>> {
        endpoints.iter().filter(|wire| wire.is_terminating).map(|wire| (wire.address, self.endpoint(wire))).collect()
    }

    fn endpoint(&mut self, wire: &EndpointConfig) -> Arc<Endpoint> {
        let Self { clusters, config, .. } = *self;
        let settings = clusters.connection_settings(config, wire);
        if !settings.address_filter.allows(wire.address) {
            // The address filter is enforced when connecting. The warning is logged here, because there it would repeat
            // for each request.
            tracing::warn!(cluster = %config.name, address = %wire.address, "a tenant's host resolves to a refused address");
        }
        let is_same = |endpoint: &&Arc<Endpoint>| {
            endpoint.connector.settings == settings
                && endpoint.workload == wire.workload
                && endpoint.service == config.service
        };
        match self.known.get(&wire.id()).copied().or_else(|| self.old?.logical(config)).filter(is_same) {
            Some(kept) if kept.address == wire.address => kept.clone(),
            Some(kept) => Arc::new(kept.with_address(wire.address, clusters.epoch)),
            None => {
                let connector = self.connectors.entry(settings.clone());
                let connector = connector.or_insert_with(|| clusters.connector(settings, config.is_inbound()));
                clusters.endpoint(config, wire, connector.clone())
            }
        }
    }
}

/// The health checks of an endpoint. Those of `before` continue if nothing has changed.
fn checker(
    config: &ClusterConfig,
    endpoint: &Arc<Endpoint>,
    before: Option<&LbEndpoint>,
    changes: &Arc<HealthChanges>,
) -> Option<Arc<EndpointHealthChecker>> {
    let settings = config.health_check.as_ref()?;
    let running = before
        .filter(|lb_endpoint| Arc::ptr_eq(&lb_endpoint.endpoint, endpoint))
        .and_then(|lb_endpoint| lb_endpoint.checker.clone());
    let start = || Arc::new(EndpointHealthChecker::start(settings.clone(), endpoint.clone(), changes.clone()));
    Some(running.filter(|checker| checker.settings() == settings).unwrap_or_else(start))
}

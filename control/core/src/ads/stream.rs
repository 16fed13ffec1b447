//! One xDS stream: connects the session's state machine with the transport.

use std::{collections::VecDeque, iter, pin::Pin, sync::Arc, time::Duration};

use compiler::{Client, CompiledMesh, NodeType, Proxy, ResourceType, recording};
use futures_util::{Stream, future::OptionFuture, stream};
use prost::Message;
use proto::envoy::config::core::v3::Node;
use resources::{Id, Kind, kinds::workload_entry::WorkloadEntry};
use tokio::{
    sync::{mpsc, watch},
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Status, Streaming};
use tracing::{debug, info, warn};
use types::{
    RateLimiter, SpiffeId,
    names::{RESPONSE_PARTS_FEATURE, service_of_host},
};

use super::{
    Config,
    pacing::PushPacing,
    proxyless::ProxylessStream,
    retention::RetainedHosts,
    session::{ResourceNames, Session},
    wire::{Messages, XdsVariant},
};
use crate::{
    bindings::{certificate_of, check_claims, pod_of},
    certificates::IssuedCertificate,
    directory::NO_LEADER,
    registry::{Inspection, Protocol, ProxyHandle},
    stream_limiter::{OpenStream, stopping},
    trust_bundle::TrustBundleSecret,
};

/// Maximum number of unsent responses to requests for unsupported types. After that, the stream is closed.
const UNSUPPORTED_MAX: usize = 64;
/// The size of one part of a large response. A stream encodes only the part that it sends, and the next one.
const PART_BYTES: usize = 2 << 20;
/// The longest reason of a rejection that is kept, in characters.
const REASON_LENGTH_MAX: usize = 1024;
/// The longest ID of an xDS node. It consists of DNS names and an address.
const NODE_ID_BYTES_MAX: usize = 1024;
/// The longest name and version of a client that is kept, in characters.
const CLIENT_VERSION_LENGTH_MAX: usize = 100;
/// The burst, and the rate per second, of requests on one stream. A proxy ACKs each response, and responses wait for
/// ACKs.
const REQUESTS_MAX: u64 = 200;
/// The estimated memory of one on-demand subscription that matches no host.
const BYTES_PER_UNKNOWN_NAME: usize = 4096;
/// Unmatched subscriptions per stream that do not count against its service account's limit.
/// The built-in sidecar keeps no more.
const UNKNOWN_NAMES_FREE: usize = 128;

/// How long listeners and routes wait for new clusters to warm. One whose DNS server does not respond must not delay a
/// policy.
const WARMING_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the stream of a pod waits until the kubelet has reported its address, and the pod is synced from the API
/// server.
const POD_TIMEOUT: Duration = Duration::from_secs(30);

/// The estimated memory of the listener and the cluster of one port of a proxy.
const BYTES_PER_PORT: usize = 8192;
/// Ports per stream that do not count against its service account's limit.
const PORTS_FREE: usize = 8;

/// The responses of one stream.
pub(super) fn responses<F: XdsVariant>(
    requests: Streaming<F::Request>,
    open: OpenStream,
    config: Arc<Config>,
) -> impl Stream<Item = Result<F::Response, Status>> + Send {
    let entry = config.metrics.registry.add(open.spiffe_id().clone(), F::PROTOCOL);
    let connection = Connection::<F> {
        requests,
        rate: RateLimiter::new(REQUESTS_MAX, Duration::from_secs(1), 1),
        next_request: Instant::now(),
        next_push: Instant::now(),
        pacing: PushPacing::default(),
        inspections: entry.inspections(),
        entry,
        open,
        compiled: config.compiled.clone(),
        trust_bundle: config.trust_bundle.clone(),
        leader_lost: Box::pin(config.directory.clone().leader_lost()),
        config,
        state: None,
        proxyless: None,
        certificate: None,
        warming_deadline: None,
        retention: RetainedHosts::default(),
        part_bytes: usize::MAX,
        unsent: Box::new(iter::empty()),
        unsupported: VecDeque::new(),
        unsupported_count: 0,
    };
    stream::try_unfold(connection, |mut connection| async move {
        Ok(connection.response().await?.map(|response| (response, connection)))
    })
}

struct Connection<F: XdsVariant> {
    requests: Streaming<F::Request>,
    rate: RateLimiter<()>,
    /// When the next request is read.
    next_request: Instant,
    /// When the next change is compiled.
    next_push: Instant,
    pacing: PushPacing,
    open: OpenStream,
    entry: ProxyHandle,
    inspections: mpsc::Receiver<Inspection>,
    config: Arc<Config>,
    compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    trust_bundle: watch::Receiver<TrustBundleSecret>,
    leader_lost: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The proxy and its xDS session. `None` until the first request, which has the xDS node.
    state: Option<(Proxy, Session)>,
    /// The state for proxyless gRPC. The first request sets it if the client is a gRPC library.
    proxyless: Option<ProxylessStream>,
    /// The CA log's record of the proxy's certificate. `None` before the first request, and without a CA log.
    certificate: Option<IssuedCertificate>,
    /// Until when listeners and routes wait for new clusters to warm. Further new clusters do not extend this deadline.
    warming_deadline: Option<Instant>,
    retention: RetainedHosts,
    /// The size of the parts into which a large response is split. It is unlimited unless the proxy says that it can
    /// join them.
    part_bytes: usize,
    /// The remaining parts of the last response. No other message may come between them.
    unsent: Messages<F::Response>,
    /// Responses to requests for unsupported types.
    unsupported: VecDeque<F::Response>,
    unsupported_count: u64,
}

impl<F: XdsVariant> Connection<F> {
    /// The next response; `None` closes the stream.
    async fn response(&mut self) -> Result<Option<F::Response>, Status> {
        loop {
            if let Some(response) = self.ready() {
                return Ok(Some(response));
            }
            let has_proxy = self.state.is_some();
            let warming = OptionFuture::from(self.warming_deadline.map(sleep_until));
            let drained = OptionFuture::from(self.retention.deadline().map(sleep_until));
            let request = async {
                not_before(self.next_request).await;
                self.requests.message().await
            };
            let invalidated = async {
                not_before(self.next_push).await;
                self.entry.invalidated().await;
            };
            tokio::select! {
                () = &mut self.leader_lost => return Err(Status::unavailable(NO_LEADER)),
                closed = self.open.closed() => return Err(closed),
                request = request => match request? {
                    Some(request) => self.request(request).await?,
                    None => return Ok(None),
                },
                () = invalidated => {
                    // While changes arrive faster than they compile, this loop never waits. Its thread also reads the
                    // sockets, so without this yield the proxies would get no response to their pings, and fail over.
                    yield_now().await;
                    self.recompile()?;
                }
                Some(()) = drained => self.recompile()?,
                Ok(()) = self.trust_bundle.changed(), if has_proxy => self.replace_trust_bundle(),
                Some(()) = warming => self.state.iter_mut().for_each(|(_, session)| session.end_warming()),
                Some(inspection) = self.inspections.recv() => {
                    // The send fails only if the query has timed out.
                    _ = inspection.send(self.state.as_ref().map_or_default(|(_, session)| session.sent()));
                }
            }
        }
    }

    /// The proxy's SPIFFE ID.
    fn peer(&self) -> &SpiffeId {
        self.open.spiffe_id()
    }

    fn ready(&mut self) -> Option<F::Response> {
        if let Some(response) = self.unsent.next().or_else(|| self.unsupported.pop_front()) {
            return Some(response);
        }
        let (proxy, session) = self.state.as_mut()?;
        let response = session.next();
        self.warming_deadline =
            session.is_warming().then(|| self.warming_deadline.unwrap_or_else(|| Instant::now() + WARMING_TIMEOUT));
        self.entry.update(session.ack_state(proxy.client == Client::Envoy), session.roots());
        let response = response?;
        let bytes = response.resources.iter().map(|resource| resource.body.value.len()).sum();
        self.config.metrics.pushed(response.resource_type, bytes);
        debug!(revision = %response.revision, resource_type = ?response.resource_type, resources = response.resources.len(), "sent xds resources");
        self.unsent = F::encode(response, self.part_bytes);
        self.unsent.next()
    }

    async fn request(&mut self, request: F::Request) -> Result<(), Status> {
        let now = Instant::now();
        if let Err(wait) = self.rate.take(&(), 1, now.into_std()) {
            self.next_request = now + wait;
        }
        if self.state.is_none() {
            self.start(F::node(&request)).await?;
        }
        let Some(resource_type) = ResourceType::of_url(F::type_url(&request)) else {
            return self.request_unsupported(request);
        };
        let mut request = F::decode(request);
        if let Some(reason) = &mut request.error {
            truncate(reason, REASON_LENGTH_MAX);
            self.config.metrics.rejected(resource_type);
            if self.config.log.allows(self.open.quota_identity()) {
                warn!(peer = %self.peer(), resource_type = ?resource_type, %reason, "a proxy rejected its configuration");
            }
        }
        if let (Some(grpc), Some((proxy, _))) = (&mut self.proxyless, &mut self.state) {
            if grpc.subscribe(proxy, resource_type, &request.names, &self.config.limits)? {
                self.recompile()?;
            }
        } else if resource_type == ResourceType::Route {
            self.keep_inline_virtual_hosts(&request.names)?;
            self.update_on_demand(&request.names)?;
        } else if resource_type == ResourceType::Cluster {
            self.resume_retention(&request.names)?;
        }
        if let Some((proxy, session)) = &mut self.state {
            session.request(resource_type, request);
            let unknown_names = session.config().unknown_names().saturating_sub(UNKNOWN_NAMES_FREE);
            let listeners = port_bytes(proxy) + self.proxyless.as_ref().map_or(0, ProxylessStream::bytes);
            self.open
                .set_retained_bytes(listeners + session.missing_bytes() + unknown_names * BYTES_PER_UNKNOWN_NAME)?;
            if self.retention.track_nacks(session) {
                self.recompile()?;
            }
        }
        Ok(())
    }

    fn resume_retention(&mut self, clusters: &ResourceNames) -> Result<(), Status> {
        let compiled = self.compiled.borrow().clone();
        if let ResourceNames::Change { client_resources, .. } = clusters
            && let (Some((proxy, session)), Some(compiled)) = (&self.state, compiled)
            && proxy.client == Client::Envoy
            && self.retention.resume(client_resources, session.config(), &compiled)
        {
            self.recompile()?;
        }
        Ok(())
    }

    /// Turns VHDS off for an Envoy that reconnects with another route table, as after an upgrade of the control plane.
    /// It would use the new table before it has the virtual hosts, and respond with 404.
    fn keep_inline_virtual_hosts(&mut self, tables: &ResourceNames) -> Result<(), Status> {
        let (ResourceNames::Change { client_resources, .. }, Some((proxy, session))) = (tables, &mut self.state) else {
            return Ok(());
        };
        let current = session.config().resources(ResourceType::Route);
        let differs =
            |(name, version): &(String, String)| current.get(name).is_some_and(|table| !table.version.matches(version));
        if proxy.uses_vhds && proxy.client == Client::Envoy && client_resources.iter().any(differs) {
            proxy.uses_vhds = false;
            self.recompile()?;
        }
        Ok(())
    }

    /// Compiles the hosts whose route configurations a sidecar subscribes to, before the session looks them up.
    fn update_on_demand(&mut self, tables: &ResourceNames) -> Result<(), Status> {
        let ResourceNames::Change { subscribe, unsubscribe, .. } = tables else { return Ok(()) };
        let Some((Proxy { node_type: NodeType::Sidecar, on_demand: Some(on_demand), .. }, _)) = &mut self.state else {
            return Ok(());
        };
        if !on_demand.change(subscribe, unsubscribe) {
            return Ok(());
        }
        let hosts = on_demand.hosts.len();
        let max = self.config.limits.proxy_hosts_max;
        if hosts > max {
            let text =
                format!("the proxy subscribes to {hosts} hosts, and the server's limit proxy-hosts-max is {max}");
            return Err(Status::resource_exhausted(text));
        }
        self.recompile()
    }

    fn request_unsupported(&mut self, request: F::Request) -> Result<(), Status> {
        self.unsupported_count += 1;
        if self.unsupported.len() >= UNSUPPORTED_MAX {
            return Err(Status::resource_exhausted("too many requests for unsupported resource types"));
        }
        self.unsupported.extend(F::unsupported(request, format!("u{}", self.unsupported_count)));
        Ok(())
    }

    /// Parses the node of the first request and compiles the proxy's first configuration. If no revision has been
    /// compiled yet, waits for it.
    async fn start(&mut self, node: Option<&Node>) -> Result<(), Status> {
        let node = node.ok_or_else(|| Status::invalid_argument("the first request must contain the node"))?;
        let metadata = node.metadata.as_ref().map_or(0, Message::encoded_len);
        let node_max = self.config.limits.node_bytes_max;
        for (part, bytes, max) in [("ID", node.id.len(), NODE_ID_BYTES_MAX), ("metadata", metadata, node_max)] {
            if bytes > max {
                let text = format!("the {part} of the xDS node takes {bytes} bytes, and the limit is {max}");
                return Err(Status::invalid_argument(text));
            }
        }
        let mut proxy = Proxy::of_node(node).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !self.peer().has_service_account(&proxy.namespace, &proxy.service_account) {
            let service_account = format!("{}/{}", proxy.namespace, proxy.service_account);
            let text = format!("the node claims {service_account}, but the certificate belongs to {}", self.peer());
            return Err(Status::permission_denied(text));
        }
        check_name(&proxy)?;
        proxy.uses_vhds &= F::PROTOCOL == Protocol::Delta;
        if node.client_features.iter().any(|feature| feature == RESPONSE_PARTS_FEATURE) {
            self.part_bytes = PART_BYTES;
        }
        self.open.set_retained_bytes(port_bytes(&proxy))?;
        self.certificate = certificate_of(self.config.ca_log.as_ref(), &self.open).await?;
        let compiled = self.first_configuration().await?;
        let (checked, checks) = recording(|| {
            sync_with_pod(self.certificate.as_ref(), &compiled, &mut proxy);
            check_node(self.certificate.as_ref(), &compiled, &proxy)
        });
        checked?;
        if self.config.log.allows(self.open.quota_identity()) {
            info!(peer = %self.peer(), node = %proxy.id, protocol = ?F::PROTOCOL, revision = %compiled.revision(), "proxy connected");
            let domain = &compiled.snapshot.domain;
            if proxy.pod.is_none()
                && service_of_host(&proxy.id).is_some()
                && !proxy.id.ends_with(&format!(".svc.{domain}"))
            {
                warn!(node = %proxy.id, %domain, "the proxy has another cluster domain than the mesh: start it with --cluster-domain");
            }
        }
        self.entry.set_node(&proxy.id, &client_version(node));
        self.entry.set_verified(self.peer(), &proxy);
        let secrets = self.trust_bundle.borrow_and_update().secrets.clone();
        self.proxyless = (proxy.client == Client::Grpc).then(|| ProxylessStream::new(&node.user_agent_name));
        let config = match &mut self.proxyless {
            Some(grpc) => grpc.compile(&compiled, &proxy),
            None => compiled.for_proxy(&proxy, None).with_shared_secrets(secrets),
        };
        self.entry.set_config(&config, &checks);
        self.state = Some((proxy, Session::new(F::PROTOCOL, Arc::new(config))));
        Ok(())
    }

    /// Waits for a configuration. For the proxy of a pod, it has to have that pod.
    async fn first_configuration(&mut self) -> Result<Arc<CompiledMesh>, Status> {
        let pod = self.certificate.as_ref().filter(|certificate| certificate.is_of_pod());
        let is_usable = |compiled: &Option<Arc<CompiledMesh>>| {
            compiled.as_ref().is_some_and(|now| pod.is_none_or(|pod| pod_of(pod, &now.snapshot).is_some()))
        };
        let usable = async { self.compiled.wait_for(is_usable).await.ok()?.clone() };
        let missing = |_| Status::failed_precondition("the API server has not reported this pod with an address");
        let usable = if pod.is_some() { timeout(POD_TIMEOUT, usable).await.map_err(missing)? } else { usable.await };
        usable.ok_or_else(stopping)
    }

    fn recompile(&mut self) -> Result<(), Status> {
        let Some(compiled) = self.compiled.borrow().clone() else { return Ok(()) };
        if let Some((proxy, session)) = &mut self.state {
            let (is_relabelled, checks) = recording(|| {
                let is_relabelled = sync_with_pod(self.certificate.as_ref(), &compiled, proxy);
                let certificate = self.certificate.as_ref().filter(|one| one.has_changeable_labels() || is_relabelled);
                check_node(certificate, &compiled, proxy).map(|()| is_relabelled)
            });
            if is_relabelled? {
                self.entry.set_verified(self.open.spiffe_id(), proxy);
            }
            let started = Instant::now();
            proxy.retained_hosts = self.retention.hosts();
            let mut config = match &mut self.proxyless {
                Some(grpc) => grpc.compile(&compiled, proxy),
                None => compiled.for_proxy(proxy, Some(session.config())),
            };
            let has_fixed_scope = proxy.client == Client::Envoy && proxy.on_demand.is_none();
            let unreferenced = if has_fixed_scope { session.config().unreferenced_in(&config) } else { Vec::new() };
            if !unreferenced.is_empty() {
                self.retention.drain(unreferenced);
                proxy.retained_hosts = self.retention.hosts();
                config = compiled.for_proxy(proxy, Some(&config));
            }
            self.config.metrics.compiled(started.elapsed());
            let changes = self.entry.set_config(&config, &checks);
            self.next_push = started + self.pacing.pause_after(changes, started.elapsed());
            session.set_config(Arc::new(config));
        }
        Ok(())
    }

    fn replace_trust_bundle(&mut self) {
        let secrets = self.trust_bundle.borrow_and_update().secrets.clone();
        if let Some((_, session)) = &mut self.state {
            let config = session.config().with_shared_secrets(secrets);
            session.set_config(Arc::new(config));
        }
    }
}

impl<F: XdsVariant> Drop for Connection<F> {
    fn drop(&mut self) {
        if let Some((Proxy { node_type: NodeType::Gateway, .. }, session)) = &self.state {
            self.entry.keep_for_reconnect(session.config().clone());
        }
    }
}

/// Unlike `sleep_until`, it does not wait for the timer's next tick if `instant` has passed.
async fn not_before(instant: Instant) {
    if instant > Instant::now() {
        sleep_until(instant).await;
    }
}

/// What the ports of a proxy count against its service account's limit.
fn port_bytes(proxy: &Proxy) -> usize {
    proxy.port_count().saturating_sub(PORTS_FREE) * BYTES_PER_PORT
}

/// Gives the proxy of a pod the pod's labels and ports. Returns whether they have changed. A deleted pod keeps its last
/// ones.
fn sync_with_pod(certificate: Option<&IssuedCertificate>, compiled: &CompiledMesh, proxy: &mut Proxy) -> bool {
    let Some((labels, pod)) = certificate.and_then(|one| pod_of(one, &compiled.snapshot)) else { return false };
    let has_changed = proxy.labels != labels || proxy.pod.as_ref() != Some(&pod);
    proxy.labels = labels;
    proxy.pod = Some(pod);
    has_changed
}

/// Checks the labels and the role of a node.
fn check_node(certificate: Option<&IssuedCertificate>, compiled: &CompiledMesh, proxy: &Proxy) -> Result<(), Status> {
    let Some(certificate) = certificate else { return Ok(()) };
    // A restored CA log may lack the record that ties this certificate to its pod. The proxy would then be configured
    // as a workload outside Kubernetes, without a listener for the pod's ports.
    if !certificate.is_recorded && names_pod(proxy, compiled) {
        return Err(Status::failed_precondition(
            "the restored CA log lacks this pod's certificate: it needs a new one",
        ));
    }
    check_claims(certificate, &compiled.snapshot, &proxy.labels, proxy.node_type == NodeType::Gateway)
}

/// Whether the node has the name and the service account of a pod.
fn names_pod(proxy: &Proxy, compiled: &CompiledMesh) -> bool {
    let Some((name, namespace)) = name_and_namespace(proxy) else { return false };
    let id = Id::new(Kind::WorkloadEntry, namespace, &types::pod::entry_name(name, &proxy.service_account));
    compiled.snapshot.get(&id).and_then(|stored| stored.spec()).is_some_and(WorkloadEntry::is_pod)
}

fn name_and_namespace(proxy: &Proxy) -> Option<(&str, &str)> {
    proxy.id.split('~').nth(2)?.rsplit_once('.')
}

/// Checks that the node's ID, by which administrators see the proxy, has the namespace of its certificate.
fn check_name(proxy: &Proxy) -> Result<(), Status> {
    let namespace = &proxy.namespace;
    match name_and_namespace(proxy) {
        Some((_, named)) if named == namespace => Ok(()),
        _ => Err(Status::permission_denied(format!(
            "the certificate is of the namespace {namespace}, so the node ID must be TYPE~IP~NAME.{namespace}~DOMAIN"
        ))),
    }
}

fn truncate(text: &mut String, length_max: usize) {
    if let Some((end, _)) = text.char_indices().nth(length_max) {
        text.truncate(end);
    }
}

/// The client's name and version: `envoy/1.40.0`.
fn client_version(node: &Node) -> String {
    use proto::envoy::config::core::v3::node::UserAgentVersionType;
    let version = match &node.user_agent_version_type {
        Some(UserAgentVersionType::UserAgentVersion(version)) => version.clone(),
        Some(UserAgentVersionType::UserAgentBuildVersion(build)) => build
            .version
            .as_ref()
            .map_or_default(|version| format!("{}.{}.{}", version.major_number, version.minor_number, version.patch)),
        None => String::new(),
    };
    let mut client = format!("{}/{version}", node.user_agent_name);
    truncate(&mut client, CLIENT_VERSION_LENGTH_MAX);
    client
}

//! The proxies that are connected to this member: their status, and which of them a change has to wake.
//!
//! A stream sleeps through the revisions that do not affect its proxy. If the proxy was up to date before, it counts as
//! having acknowledged those, too. For a proxy that lags or has disconnected, the registry lists the revisions that did
//! affect it. So that proxy holds up only those.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use compiler::{AffectedProxies, CompiledMesh, EncodedResource, Proxy, ProxyConfig, ReadSet, ResourceType};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use types::{Revision, SpiffeId};

/// The ranges of pending revisions of one proxy. Beyond that, the oldest are merged.
const PENDING_MAX: usize = 16;
/// How many closed streams are followed, and for how long. Afterwards every change counts as affecting their proxies.
const DEPARTED_MAX: usize = 1_000;
const DEPARTED_RETENTION: Duration = Duration::from_mins(10);
/// The number of departed gateways whose compiled configuration is kept for the same time.
const KEPT_MAX: usize = 8;

/// The two variants of the xDS protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Delta,
    StateOfTheWorld,
}

/// What a client has acknowledged of one type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AckState {
    pub(crate) sent: Option<Revision>,
    pub(crate) acknowledged: Option<Revision>,
    /// The revision of the client's last NACK, and the reason.
    pub(crate) rejected: Option<(Revision, String)>,
    /// Whether the client has acknowledged all resources of its stream's configuration.
    pub(crate) is_up_to_date: bool,
}

impl AckState {
    pub(crate) fn up_to_date(revision: Revision) -> Self {
        Self { sent: Some(revision), acknowledged: Some(revision), rejected: None, is_up_to_date: true }
    }
}

/// The resources of one type that a stream has sent to its proxy. They contain secrets.
#[derive(Clone, Debug)]
pub struct SentResources {
    /// The xDS type of the resources.
    pub resource_type: ResourceType,
    /// The resources that the proxy has, or will have when the responses in flight arrive.
    pub resources: Vec<Arc<EncodedResource>>,
    /// The revision that they were compiled from. `None` before the first response.
    pub revision: Option<Revision>,
    /// Whether the proxy waits for its first response, or has yet to ACK or NACK one.
    pub is_pending: bool,
    /// The reason of the proxy's unresolved NACK. It may quote any part of `resources` and of `rejected`.
    pub rejection: Option<String>,
    /// The resources in the response that the proxy has rejected.
    pub rejected: Vec<Arc<EncodedResource>>,
}

/// Asks a stream what it has sent. Only the stream's own task can read its session.
pub(crate) type Inspection = oneshot::Sender<Vec<SentResources>>;

/// The status of a connected proxy.
#[derive(Clone, Debug)]
pub(crate) struct ProxyStatus {
    /// The ID of the xDS node; empty until the first request.
    pub(crate) node: String,
    pub(crate) spiffe_id: SpiffeId,
    pub(crate) client_version: String,
    pub(crate) protocol: Protocol,
    pub(crate) types: BTreeMap<ResourceType, AckState>,
    /// The version of the mesh's trust bundle that the proxy has acknowledged.
    pub(crate) trust_bundle_version: Option<Revision>,
    /// The revisions that have affected the proxy since the last one that it has accepted in full, in order. They may
    /// include others.
    pub(crate) pending: VecDeque<RangeInclusive<Revision>>,
    /// The revision up to which `pending` is complete. `None` before the first configuration.
    pub(crate) pending_until: Option<Revision>,
    /// See [`ProxyConfig::unenforced`].
    pub(crate) unenforced: Vec<String>,
    /// See [`ProxyConfig::ignored`].
    pub(crate) ignored: Vec<String>,
}

impl ProxyStatus {
    /// Records that a change within `revisions` has affected the proxy.
    fn add_pending(&mut self, revisions: RangeInclusive<Revision>) {
        self.drop_accepted();
        if self.pending.len() >= PENDING_MAX
            && let Some((oldest, next)) = self.pending.pop_front().zip(self.pending.front_mut())
        {
            *next = *oldest.start()..=*next.end();
        }
        self.pending.push_back(revisions);
    }

    fn drop_accepted(&mut self) {
        let is_accepted = |revision: Revision, ack_state: &AckState| {
            ack_state.acknowledged >= Some(revision) && ack_state.rejected.as_ref().is_none_or(|(at, _)| *at > revision)
        };
        let types = &self.types;
        self.pending.retain(|range| types.is_empty() || !types.values().all(|one| is_accepted(*range.end(), one)));
    }
}

/// All connected proxies. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registry(Arc<Mutex<RegistryState>>);

#[derive(Debug, Default)]
struct RegistryState {
    last_key: u64,
    proxies: BTreeMap<u64, StreamState>,
    /// The proxies whose labels and role are verified, by their identity and their key.
    verified: HashMap<SpiffeId, BTreeMap<u64, Arc<Proxy>>>,
    affected: AffectedProxies,
    /// The revision of the newest configuration.
    revision: Option<Revision>,
    /// The proxies that may lack the endpoints of the newest configuration.
    lagging: BTreeSet<u64>,
    /// The proxies whose streams have closed. They stay in `affected`.
    departed: HashMap<u64, ProxyStatus>,
    /// The keys of the departed proxies, each with the time of its departure, in order.
    departures: VecDeque<(Instant, u64)>,
    /// The configurations of the gateways that have left last, the newest first.
    kept: VecDeque<(Instant, Arc<ProxyConfig>)>,
}

impl RegistryState {
    /// Records that a proxy's configuration is outdated after `revision`. Returns how to wake its stream, unless that
    /// is done.
    fn invalidate(&mut self, key: u64, revision: Revision, fan_out: usize) -> Option<Arc<Notify>> {
        // The same revision can be compiled twice, so `revision` may already be the newest.
        let newest = self.revision.unwrap_or(revision);
        let changed = revision.next().min(newest)..=newest;
        if let Some(departed) = self.departed.get_mut(&key) {
            departed.add_pending(changed);
            return None;
        }
        let stream = self.proxies.get_mut(&key)?;
        stream.status.add_pending(changed);
        stream.changes =
            PendingChanges { count: stream.changes.count + 1, fan_out: stream.changes.fan_out.max(fan_out) };
        stream.valid_until.is_none().then(|| {
            self.lagging.insert(key);
            stream.valid_until = Some(revision);
            stream.wake.clone()
        })
    }

    fn forget_old_departures(&mut self) {
        self.kept.retain(|(since, _)| since.elapsed() <= DEPARTED_RETENTION);
        while let Some(&(since, key)) = self.departures.front()
            && (self.departures.len() > DEPARTED_MAX || since.elapsed() > DEPARTED_RETENTION)
        {
            self.departures.pop_front();
            self.departed.remove(&key);
            self.affected.remove(key);
        }
    }
}

#[derive(Debug)]
struct StreamState {
    status: ProxyStatus,
    wake: Arc<Notify>,
    /// The channel by which the stream is asked what it has sent. [`ProxyHandle::inspections`] sets it.
    inspect: Option<mpsc::Sender<Inspection>>,
    /// The last revision for which the proxy's configuration holds. `None` if that is the newest.
    valid_until: Option<Revision>,
    /// The changes since then.
    changes: PendingChanges,
}

/// The changes that have affected a proxy since its last configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingChanges {
    /// The number of changes.
    pub(crate) count: usize,
    /// The largest number of proxies that one of them has affected.
    pub(crate) fan_out: usize,
}

impl StreamState {
    /// Its status with the revisions that have not affected the proxy.
    fn effective_status(&self, newest: Option<Revision>) -> ProxyStatus {
        let mut status = self.status.clone();
        status.types.values_mut().for_each(|ack_state| *ack_state = self.effective(ack_state, newest));
        status.drop_accepted();
        status.pending_until = status.pending_until.and(newest);
        status
    }

    /// `ack_state` with the revisions that have not affected the proxy.
    fn effective(&self, ack_state: &AckState, newest: Option<Revision>) -> AckState {
        let reached = self.valid_until.or(newest).max(ack_state.acknowledged);
        reached.filter(|_| ack_state.is_up_to_date).map_or_else(|| ack_state.clone(), AckState::up_to_date)
    }
}

impl Registry {
    /// Adds a proxy, until the returned entry is dropped.
    pub(crate) fn add(&self, spiffe_id: SpiffeId, protocol: Protocol) -> ProxyHandle {
        let node = String::new();
        let client_version = String::new();
        let types = BTreeMap::new();
        let status = ProxyStatus {
            node,
            spiffe_id,
            client_version,
            protocol,
            types,
            trust_bundle_version: None,
            pending: VecDeque::new(),
            pending_until: None,
            unenforced: Vec::new(),
            ignored: Vec::new(),
        };
        let mut proxies = self.0.lock();
        proxies.last_key += 1;
        let key = proxies.last_key;
        let wake = Arc::new(Notify::new());
        let changes = PendingChanges::default();
        let stream = StreamState { status, wake: wake.clone(), inspect: None, valid_until: None, changes };
        proxies.proxies.insert(key, stream);
        ProxyHandle { registry: self.clone(), key, wake }
    }

    /// Wakes the streams that a new configuration affects. They must be able to read it already.
    pub(crate) fn advance_to(&self, compiled: &CompiledMesh) {
        let mut connected = self.0.lock();
        connected.forget_old_departures();
        let affected = connected.affected.advance_to(compiled);
        let fan_out = affected.iter().filter(|key| connected.proxies.contains_key(key)).count();
        let previous = connected.revision.replace(compiled.revision()).unwrap_or(Revision::FIRST);
        let woken: Vec<_> = affected.iter().filter_map(|key| connected.invalidate(*key, previous, fan_out)).collect();
        // The lock is released first, because each woken stream needs it.
        drop(connected);
        for wake in woken {
            wake.notify_one();
        }
    }

    /// The number of connected proxies.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().proxies.len()
    }

    /// Whether all connected proxies have sent an ACK or NACK for the endpoints of `revision`, or later ones.
    pub(crate) fn have_endpoints(&self, revision: Revision) -> bool {
        let connected = self.0.lock();
        let has_them = |stream: &StreamState| {
            stream.status.types.get(&ResourceType::Endpoints).is_none_or(|ack_state| {
                let AckState { acknowledged, rejected, .. } = stream.effective(ack_state, connected.revision);
                acknowledged.max(rejected.map(|(revision, _)| revision)) >= Some(revision)
            })
        };
        if connected.revision < Some(revision) {
            return connected.proxies.values().all(has_them);
        }
        connected.lagging.iter().filter_map(|key| connected.proxies.get(key)).all(has_them)
    }

    /// Whether a connected proxy of this identity passes the test.
    pub(crate) fn any(&self, spiffe_id: &SpiffeId, test: impl Fn(&Proxy) -> bool) -> bool {
        self.0.lock().verified.get(spiffe_id).is_some_and(|proxies| proxies.values().any(|proxy| test(proxy)))
    }

    /// The connected proxies whose labels and role are verified.
    pub(crate) fn verified(&self) -> Vec<Arc<Proxy>> {
        self.0.lock().verified.values().flat_map(BTreeMap::values).cloned().collect()
    }

    /// A verified proxy, by its identity and the ID of its xDS node.
    pub(crate) fn find(&self, spiffe_id: &SpiffeId, node: &str) -> Option<Arc<Proxy>> {
        self.0.lock().verified.get(spiffe_id)?.values().rfind(|proxy| proxy.id == node).cloned()
    }

    /// All connected proxies, ordered by node ID.
    pub(crate) fn list(&self) -> Vec<ProxyStatus> {
        let connected = self.0.lock();
        let mut all: Vec<_> =
            connected.proxies.values().map(|stream| stream.effective_status(connected.revision)).collect();
        drop(connected);
        all.sort_by(|left, right| left.node.cmp(&right.node));
        all
    }

    /// The streams whose node ID passes the test, the newest first, each with the channel that inspects it.
    pub(crate) fn streams(&self, test: impl Fn(&str) -> bool) -> Vec<(ProxyStatus, mpsc::Sender<Inspection>)> {
        let connected = self.0.lock();
        let streams = connected.proxies.values().rev().filter(|stream| test(&stream.status.node));
        streams.filter_map(|stream| Some((stream.status.clone(), stream.inspect.clone()?))).collect()
    }

    /// The proxies whose streams have closed recently, in the order of their departure.
    pub(crate) fn departed(&self) -> Vec<ProxyStatus> {
        let connected = self.0.lock();
        let all = connected.departures.iter().filter_map(|(_, key)| connected.departed.get(key));
        all.map(|status| ProxyStatus { pending_until: connected.revision, ..status.clone() }).collect()
    }
}

/// A proxy's entry in the registry. Dropping it removes the proxy.
#[derive(Debug)]
pub(crate) struct ProxyHandle {
    registry: Registry,
    key: u64,
    wake: Arc<Notify>,
}

impl ProxyHandle {
    fn with(&self, change: impl FnOnce(&mut ProxyStatus)) {
        let RegistryState { proxies, lagging, .. } = &mut *self.registry.0.lock();
        let Some(stream) = proxies.get_mut(&self.key) else { return };
        change(&mut stream.status);
        let endpoints = stream.status.types.get(&ResourceType::Endpoints);
        if stream.valid_until.is_none() && endpoints.is_none_or(|ack_state| ack_state.is_up_to_date) {
            lagging.remove(&self.key);
        } else {
            lagging.insert(self.key);
        }
    }

    /// Records the proxy's new configuration. `checks`: what else the stream has read. Returns the changes that the
    /// configuration has.
    pub(crate) fn set_config(&self, config: &ProxyConfig, checks: &ReadSet) -> PendingChanges {
        let connected = &mut *self.registry.0.lock();
        let Some(stream) = connected.proxies.get_mut(&self.key) else { return PendingChanges::default() };
        // Until the session has compared its resources, nothing is known about this revision.
        let mut types = std::mem::take(&mut stream.status.types);
        for ack_state in types.values_mut() {
            *ack_state = AckState { is_up_to_date: false, ..stream.effective(ack_state, connected.revision) };
        }
        stream.status.types = types;
        stream.status.unenforced = config.unenforced();
        stream.status.ignored = config.ignored();
        if stream.status.pending_until.replace(config.revision).is_none() {
            stream.status.add_pending(Revision::FIRST..=config.revision);
        }
        stream.valid_until = None;
        let changes = std::mem::take(&mut stream.changes);
        connected.lagging.insert(self.key);
        if !connected.affected.insert(self.key, config, checks) {
            connected.invalidate(self.key, config.revision, changes.fan_out);
            self.wake.notify_one();
        }
        changes
    }

    /// Keeps the last configuration of a gateway whose stream has closed. The compiler shares only what is in use, and
    /// would otherwise compile all routes again when the gateway reconnects.
    pub(crate) fn keep_for_reconnect(&self, config: Arc<ProxyConfig>) {
        let kept = &mut self.registry.0.lock().kept;
        kept.truncate(KEPT_MAX - 1);
        kept.push_front((Instant::now(), config));
    }

    /// Waits until something has changed that the proxy's configuration was compiled from. Cancel safe.
    pub(crate) async fn invalidated(&self) {
        self.wake.notified().await;
    }

    /// The inspections that the stream has to answer. One is queued, and further ones wait.
    pub(crate) fn inspections(&self) -> mpsc::Receiver<Inspection> {
        let (inspect, inspections) = mpsc::channel(1);
        self.registry.0.lock().proxies.entry(self.key).and_modify(|stream| stream.inspect = Some(inspect));
        inspections
    }

    /// Records what the proxy has claimed, once that is verified.
    pub(crate) fn set_verified(&self, spiffe_id: &SpiffeId, proxy: &Proxy) {
        self.registry.0.lock().verified.entry(spiffe_id.clone()).or_default().insert(self.key, Arc::new(proxy.clone()));
    }

    pub(crate) fn set_node(&self, node: &str, client_version: &str) {
        self.with(|status| (status.node, status.client_version) = (node.to_owned(), client_version.to_owned()));
    }

    pub(crate) fn update(
        &self,
        ack_state: impl Iterator<Item = (ResourceType, AckState)>,
        trust_bundle_version: Option<Revision>,
    ) {
        self.with(|status| {
            status.trust_bundle_version = trust_bundle_version;
            for (resource_type, ack_state) in ack_state {
                // The higher revisions stay, because the session does not know the revisions that did not wake its
                // stream.
                let known = status.types.entry(resource_type).or_default();
                *known = AckState {
                    sent: known.sent.max(ack_state.sent),
                    acknowledged: known.acknowledged.max(ack_state.acknowledged),
                    ..ack_state
                };
            }
        });
    }
}

impl Drop for ProxyHandle {
    fn drop(&mut self) {
        let connected = &mut *self.registry.0.lock();
        connected.lagging.remove(&self.key);
        let Some(stream) = connected.proxies.remove(&self.key) else { return };
        let status = stream.effective_status(connected.revision);
        if let Some(of_identity) = connected.verified.get_mut(&status.spiffe_id) {
            of_identity.remove(&self.key);
            if of_identity.is_empty() {
                connected.verified.remove(&status.spiffe_id);
            }
        }
        if status.pending_until.is_none() {
            return connected.affected.remove(self.key);
        }
        connected.departed.insert(self.key, ProxyStatus { types: BTreeMap::new(), ..status });
        connected.departures.push_back((Instant::now(), self.key));
        connected.forget_old_departures();
    }
}

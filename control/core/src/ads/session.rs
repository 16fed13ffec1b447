//! The xDS protocol for one stream, as a state machine without IO.
//!
//! Owns: the client's subscriptions, the resources it has, the unacknowledged responses, and what to send next.
//! In:   [`Session::request`] for each request, [`Session::set_config`] for each new configuration.
//! Out:  [`Session::next`], until it returns `None`.
//!
//! - A resource is never sent before the resources it refers to, and these are removed last ("make before break"). If
//!   the client rejected listeners or routes, it keeps everything that its old configuration refers to.
//! - Listeners and routes wait for the ACK of new clusters. Envoy applies a route immediately, and responds with 503
//!   while its cluster warms, but delays that ACK until the cluster is warm.
//! - A resource is sent again only when its content changes or the client subscribes again, also after a NACK.
//! - After a changed cluster its endpoints are always sent again. Envoy waits for them while the cluster warms, and
//!   with delta xDS does not request them.
//! - In delta, a response says which requested names do not exist. In state-of-the-world they are just missing.
//! - A slow client does not get every revision, but the newest one as soon as it is ready.
//! - Virtual hosts change atomically, since Envoy rejects two with the same domain. Envoy gets all of them again after
//!   a NACK and a change. They are also sent again after their route table: Envoy does not subscribe again when it
//!   recreates that.
//! - The trust bundle is sent in its own response, so that its ACK shows that the client has it.
//! - Listeners count as acknowledged only when the client has responded to everything that their revision has led to.
//!   A client ACKs a listener at once, but binds its port only when it has the listener's routes and secrets.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use crate::registry::{AckState, Protocol, SentResources};
use compiler::{Client, EncodedResource, Feature, ProxyConfig, ResourceType, Resources, Stage};
use types::{
    Revision,
    names::{ClusterName, ROOTS_SECRET, table_of_virtual_host},
};

/// Maximum number of unacknowledged responses of one type. After that, sending waits for an ACK or NACK.
const UNACKED_MAX: usize = 32;
/// Maximum number of revisions among them. A slow client skips the following ones.
const UNACKED_REVISIONS_MAX: usize = 4;
/// Maximum number of bytes of resources in one delta response. gRPC clients usually accept messages of up to 4 MB.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Maximum number of names of changed resources that a session tracks. After that, it compares all resources.
const DIRTY_MAX: usize = 1000;
/// The estimated memory overhead of each name that a session keeps.
const BYTES_PER_NAME: usize = 100;
/// Nonces count the responses of a stream.
const FIRST_NONCE: &str = "1";
/// The name that subscribes to all resources of a type.
const WILDCARD: &str = "*";

/// A request of either protocol.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    /// The nonce of the response that this request ACKs or NACKs.
    pub(super) nonce: String,
    /// The `error_detail` of a NACK.
    pub(super) error: Option<String>,
    pub(super) names: ResourceNames,
}

/// The names of the resources in a request.
#[derive(Clone, Debug)]
pub(super) enum ResourceNames {
    /// Replaces the subscription.
    All(Vec<String>),
    /// Changes the subscription. `client_resources`: names and versions that the client has from an earlier stream.
    Change { subscribe: Vec<String>, unsubscribe: Vec<String>, client_resources: Vec<(String, String)> },
}

impl Default for ResourceNames {
    fn default() -> Self {
        Self::Change { subscribe: Vec::new(), unsubscribe: Vec::new(), client_resources: Vec::new() }
    }
}

/// A response of either protocol.
#[derive(Clone, Debug)]
pub(super) struct Response {
    pub(super) resource_type: ResourceType,
    pub(super) nonce: String,
    /// The revision of the configuration that the resources belong to.
    pub(super) revision: Revision,
    pub(super) resources: Vec<Arc<EncodedResource>>,
    pub(super) removed: Vec<String>,
    /// Whether these are listeners that the client should apply together with the next VHDS response.
    pub(super) precedes_virtual_hosts: bool,
}

/// A response that waits for its ACK or NACK.
#[derive(Clone, Debug)]
struct Unacked {
    nonce: String,
    revision: Revision,
    /// The oldest revision that the client may not run until it has this response.
    needed_by: Revision,
    resources: Vec<Arc<EncodedResource>>,
    removed: Vec<String>,
}

/// The name of a resource. If that exists, all sessions share its allocation.
type Name = Arc<str>;

fn intern(name: &str, resources: &Resources) -> Name {
    resources.get(name).map_or_else(|| name.into(), |resource| resource.name.clone())
}

/// The resource that a client has under a name, or will have when the responses in flight arrive. `None`: some other
/// content, from an earlier stream or subscription.
type ClientResource = Option<Arc<EncodedResource>>;

/// The subscription to one type.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Subscription {
    /// Whether the client has sent any request for the type.
    is_open: bool,
    wildcard: bool,
    names: BTreeSet<Name>,
    client_resources: BTreeMap<Name, ClientResource>,
    /// Whether `client_resources` may have names outside the subscription. Otherwise an ACK need not visit them.
    has_unsubscribed: bool,
    /// Names to send even if the client has their current content.
    resend: BTreeSet<Name>,
    /// The oldest revision that was not fully acknowledged when the client subscribed to the names in `resend`. A
    /// client subscribes to what a response refers to before it ACKs that response.
    resend_needed_by: Option<Revision>,
    /// Names that the client knows not to exist.
    reported_missing: BTreeSet<Name>,
    /// The memory that names of missing resources take.
    missing_bytes: usize,
    /// Whether the client waits for a response, even an empty one.
    needs_response: bool,
    /// The nonces and revisions of the responses without an ACK or NACK.
    unacked: VecDeque<Unacked>,
    unacked_revisions_max: usize,
    /// Whether the client keeps what it rejects, and each ACK or NACK is about all its resources of the type.
    judges_all: bool,
    /// The resources of the last NACK, until it is resolved.
    nacked: Vec<Arc<EncodedResource>>,
    /// The names that the same response removed.
    nacked_removals: Vec<String>,
    ack_state: AckState,
    /// The resources that were compared last. `None` if all resources have to be compared.
    compared: Option<DiffBase>,
}

/// The base for computing the next response. The client has, or will have, its subscribed part of `resources`, except
/// for the names in `dirty`.
#[derive(Debug)]
struct DiffBase {
    resources: Resources,
    dirty: BTreeSet<Name>,
}

/// The state of one stream.
#[derive(Debug)]
pub(super) struct Session {
    protocol: Protocol,
    config: Arc<ProxyConfig>,
    subscriptions: BTreeMap<ResourceType, Subscription>,
    nonces: u64,
    /// The nonce of the last response with the trust bundle, and its version.
    roots_sent: Option<(String, Revision)>,
    roots_acknowledged: Option<Revision>,
    /// The nonce of the last response with a new cluster.
    warming: Option<String>,
}

impl Session {
    pub(super) fn new(protocol: Protocol, config: Arc<ProxyConfig>) -> Self {
        let subscriptions = ResourceType::all()
            .map(|resource_type| (resource_type, Subscription::new(resource_type, config.client)))
            .collect();
        Self { protocol, config, subscriptions, nonces: 0, roots_sent: None, roots_acknowledged: None, warming: None }
    }

    /// The configuration that the client should have.
    pub(super) fn config(&self) -> &Arc<ProxyConfig> {
        &self.config
    }

    pub(super) fn set_config(&mut self, config: Arc<ProxyConfig>) {
        self.config = config;
        self.subscriptions.values_mut().for_each(|subscription| subscription.ack_state.is_up_to_date = false);
    }

    /// The sync status of each type that the client subscribed to.
    ///
    /// A starting Envoy subscribes to listeners only when its first clusters are warm. Its listeners are pending until
    /// then.
    pub(super) fn ack_state(&self, is_envoy: bool) -> impl Iterator<Item = (ResourceType, AckState)> {
        let needs_listeners = is_envoy && self.subscriptions[&ResourceType::Cluster].is_open;
        let open = self.subscriptions.iter().filter(move |(resource_type, subscription)| {
            subscription.is_open || (needs_listeners && **resource_type == ResourceType::Listener)
        });
        open.map(|(&resource_type, subscription)| {
            let mut ack_state = subscription.ack_state.clone();
            if resource_type == ResourceType::Listener
                && let Some(incomplete) = self.oldest_incomplete()
            {
                ack_state.acknowledged = ack_state.acknowledged.min(incomplete.previous());
                ack_state.is_up_to_date = false;
            }
            (resource_type, ack_state)
        })
    }

    /// What the session has sent of each type that the client subscribed to.
    pub(super) fn sent(&self) -> Vec<SentResources> {
        let open = self.subscriptions.iter().filter(|(_, subscription)| subscription.is_open);
        let sent = open.map(|(&resource_type, subscription)| SentResources {
            resource_type,
            resources: subscription.client_resources.values().flatten().cloned().collect(),
            revision: subscription.ack_state.sent,
            is_pending: subscription.ack_state.sent.is_none() || !subscription.unacked.is_empty(),
            rejection: subscription.ack_state.rejected.clone().map(|(_, reason)| reason),
            rejected: subscription.nacked.clone(),
        });
        sent.collect()
    }

    /// The oldest revision that needs a response which is unsent, or which has no ACK or NACK yet.
    fn oldest_incomplete(&self) -> Option<Revision> {
        let needing = self.subscriptions.values().flat_map(|subscription| {
            subscription.unacked.iter().map(|response| response.needed_by).chain(subscription.resend_needed_by)
        });
        needing.min()
    }

    /// The version of the trust bundle that the client has acknowledged.
    pub(super) fn roots(&self) -> Option<Revision> {
        self.roots_acknowledged
    }

    /// Handles a request.
    pub(super) fn request(&mut self, resource_type: ResourceType, request: Request) {
        if let Some((_, version)) = self.roots_sent.take_if(|(nonce, _)| *nonce == request.nonce)
            && request.error.is_none()
        {
            self.roots_acknowledged = Some(version);
        }
        let incomplete = self.oldest_incomplete();
        let resources = self.config.resources(resource_type);
        let subscription = self.subscriptions.get_mut(&resource_type).expect("every type has a subscription");
        subscription.handle_ack(&request);
        subscription.ack_state.is_up_to_date = false;
        let first = !std::mem::replace(&mut subscription.is_open, true);
        let requested_before = subscription.resend.len();
        match request.names {
            ResourceNames::All(names) => subscription.replace(first, resource_type, names, resources),
            ResourceNames::Change { subscribe, unsubscribe, client_resources } => {
                subscription.change(first, resource_type, &subscribe, &unsubscribe, resources);
                if first {
                    subscription.resume(client_resources, resources);
                    if let Some(Some(roots)) = subscription.client_resources.get(ROOTS_SECRET) {
                        self.roots_acknowledged = Some(roots.version.since());
                    }
                }
            }
        }
        if subscription.resend.len() > requested_before {
            subscription.resend_needed_by = incomplete;
        }
        subscription.count_missing(resources);
    }

    /// The memory that names of missing resources take. Names of resources that exist are shared.
    pub(super) fn missing_bytes(&self) -> usize {
        self.subscriptions.values().map(|subscription| subscription.missing_bytes).sum()
    }

    /// Whether the client uses old listeners or routes, since it has rejected the current ones.
    pub(super) fn has_rejected_referrers(&self) -> bool {
        ResourceType::of_stage(Stage::Referring)
            .any(|resource_type| self.subscriptions[&resource_type].ack_state.rejected.is_some())
    }

    /// The hosts of the clusters that the client has.
    pub(super) fn hosts(&self) -> BTreeSet<String> {
        let clusters = self.subscriptions[&ResourceType::Cluster].client_resources.values().flatten();
        clusters.filter_map(|cluster| host_of(&cluster.name)).collect()
    }

    /// Whether listeners and routes wait for the client to warm new clusters.
    pub(super) fn is_warming(&self) -> bool {
        let unacked = &self.subscriptions[&ResourceType::Cluster].unacked;
        self.warming.as_ref().is_some_and(|nonce| unacked.iter().any(|response| response.nonce == *nonce))
    }

    /// Stops waiting for the clusters that have been sent.
    pub(super) fn end_warming(&mut self) {
        self.warming = None;
    }

    /// The next response, if there is one to send now.
    pub(super) fn next(&mut self) -> Option<Response> {
        if let Some(response) =
            ResourceType::of_stage(Stage::Referenced).find_map(|resource_type| self.additions(resource_type))
        {
            return Some(response);
        }
        // While clusters, endpoints or secrets are still unsent, the listeners and routes that refer to them must wait.
        let has_unsent = |resource_type| {
            let subscription = &self.subscriptions[&resource_type];
            subscription.is_full() && !subscription.changed(self.config.resources(resource_type)).is_empty()
        };
        if self.is_warming() || ResourceType::of_stage(Stage::Referenced).any(has_unsent) {
            return None;
        }
        let additions =
            ResourceType::of_stage(Stage::Referring).find_map(|resource_type| self.additions(resource_type));
        let response =
            additions.or_else(|| ResourceType::all().rev().find_map(|resource_type| self.removals(resource_type)));
        if response.is_none() {
            self.mark_up_to_date();
        }
        response
    }

    fn subscription(&mut self, resource_type: ResourceType) -> &mut Subscription {
        self.subscriptions.get_mut(&resource_type).expect("every type has a subscription")
    }

    /// A response with new and changed resources.
    fn additions(&mut self, resource_type: ResourceType) -> Option<Response> {
        let config = self.config.clone();
        let protocol = self.protocol;
        let resources = config.resources(resource_type);
        let subscription = self.subscription(resource_type);
        subscription.compare_with(resources);
        if !subscription.may_send() || subscription.is_up_to_date() {
            return None;
        }
        let mut changed = subscription.changed(resources);
        let mut missing = if protocol == Protocol::Delta { subscription.missing(resources) } else { Vec::new() };
        // A proxy assembles these resources to a table or a listener. With only some changes of a revision, it would
        // serve a removed host under the filters that no longer protect that host.
        let is_atomic = resource_type == ResourceType::VirtualHost
            || resource_type == ResourceType::Listener && config.has_listener_parts;
        if is_atomic {
            missing.extend(subscription.take_stale(resources));
        }
        if changed.is_empty() && missing.is_empty() && !subscription.needs_response {
            return None;
        }
        if is_atomic {
            if subscription.ack_state.rejected.is_some() && !subscription.judges_all {
                changed = resources.iter().cloned().collect();
                let removed = subscription.nacked_removals.iter().filter(|name| resources.get(name).is_none());
                missing.extend(removed.map(|name| name.as_str().into()));
            }
        } else if let Some(roots) = changed.iter().find(|resource| *resource.name == *ROOTS_SECRET).cloned() {
            changed = vec![roots];
        } else if protocol == Protocol::Delta {
            truncate(&mut changed);
        }
        let has_new = changed.iter().any(|resource| !subscription.client_resources.contains_key(&resource.name));
        subscription.mark_sent(&changed);
        subscription.reported_missing.extend(missing.iter().cloned());
        if resource_type == ResourceType::Cluster {
            self.resend_endpoints(&changed);
        } else if resource_type == ResourceType::Route && !changed.is_empty() {
            self.subscription(ResourceType::VirtualHost).resend_hosts_of(&changed);
        }
        let subscription = self.subscription(resource_type);
        // A state-of-the-world response with listeners or clusters removes everything that it leaves out. So it keeps
        // the old resources until they may be removed.
        let resources = if protocol == Protocol::StateOfTheWorld && resource_type.is_wildcard() {
            subscription.client_resources.values().flatten().cloned().collect()
        } else {
            changed
        };
        let response = self.response(resource_type, resources, &missing);
        if resource_type == ResourceType::Cluster && has_new {
            self.warming = Some(response.nonce.clone());
        }
        Some(response)
    }

    /// Envoy uses a changed cluster only after it has received the cluster's endpoints again.
    fn resend_endpoints(&mut self, clusters: &[Arc<EncodedResource>]) {
        let config = self.config.clone();
        let endpoints = config.resources(ResourceType::Endpoints);
        let subscription = self.subscription(ResourceType::Endpoints);
        let waiting = clusters.iter().filter(|cluster| subscription.names.contains(&cluster.name));
        let waiting: Vec<_> = waiting.filter(|cluster| endpoints.get(&cluster.name).is_some()).collect();
        subscription.resend.extend(waiting.into_iter().map(|cluster| cluster.name.clone()));
    }

    /// A response that removes resources.
    fn removals(&mut self, resource_type: ResourceType) -> Option<Response> {
        let config = self.config.clone();
        let protocol = self.protocol;
        let resources = config.resources(resource_type);
        if resource_type.stage() == Stage::Referenced && !self.referrers_are_acked() {
            return None;
        }
        let subscription = self.subscription(resource_type);
        subscription.compare_with(resources);
        if !subscription.may_send() || subscription.is_up_to_date() {
            return None;
        }
        let removed = subscription.take_stale(resources);
        if removed.is_empty() {
            return None;
        }
        match protocol {
            Protocol::Delta => Some(self.response(resource_type, Vec::new(), &removed)),
            Protocol::StateOfTheWorld if resource_type.is_wildcard() => {
                let resources = subscription.client_resources.values().flatten().cloned().collect();
                Some(self.response(resource_type, resources, &[]))
            }
            // State-of-the-world xDS cannot remove resources of the other types. The client does not use them, since
            // nothing refers to them.
            Protocol::StateOfTheWorld => None,
        }
    }

    /// Whether the client has accepted all listeners and routes that were sent.
    fn referrers_are_acked(&self) -> bool {
        // A client that reconnects subscribes to all types before its first ACK. Until then, its routes may be unknown
        // and outdated.
        let mut oldest = self.subscriptions.values().filter_map(|subscription| subscription.unacked.front());
        !oldest.any(|response| response.nonce == FIRST_NONCE)
            && !self.has_rejected_referrers()
            && ResourceType::of_stage(Stage::Referring)
                .all(|resource_type| self.subscriptions[&resource_type].unacked.is_empty())
    }

    fn response(
        &mut self,
        resource_type: ResourceType,
        resources: Vec<Arc<EncodedResource>>,
        removed: &[Name],
    ) -> Response {
        let removed: Vec<_> = removed.iter().map(ToString::to_string).collect();
        self.nonces += 1;
        let nonce = self.nonces.to_string();
        let revision = self.config.revision;
        if let Some(roots) = resources.iter().find(|resource| *resource.name == *ROOTS_SECRET) {
            self.roots_sent = Some((nonce.clone(), roots.version.since()));
        }
        let subscription = self.subscription(resource_type);
        subscription.needs_response = false;
        subscription.unacked.push_back(Unacked {
            nonce: nonce.clone(),
            revision,
            needed_by: subscription.resend_needed_by.unwrap_or(revision),
            resources: resources.clone(),
            removed: removed.clone(),
        });
        if subscription.resend.is_empty() {
            subscription.resend_needed_by = None;
        }
        subscription.ack_state.is_up_to_date = false;
        subscription.ack_state.sent = Some(revision);
        let precedes_virtual_hosts = resource_type == ResourceType::Listener && self.promise_virtual_hosts();
        Response { resource_type, nonce, revision, resources, removed, precedes_virtual_hosts }
    }

    /// Whether the built-in proxy lacks some changes of virtual hosts. It then gets a response, even if a later
    /// revision undoes them.
    fn promise_virtual_hosts(&mut self) -> bool {
        let config = self.config.clone();
        let resources = config.resources(ResourceType::VirtualHost);
        let subscription = self.subscription(ResourceType::VirtualHost);
        if !subscription.is_open || !subscription.judges_all {
            return false;
        }
        subscription.compare_with(resources);
        subscription.needs_response |=
            !subscription.changed(resources).is_empty() || subscription.stale(resources).next().is_some();
        subscription.needs_response
    }

    /// Called when nothing is left to send. Types without unacknowledged responses are at the newest revision.
    fn mark_up_to_date(&mut self) {
        let config = self.config.clone();
        for (resource_type, subscription) in &mut self.subscriptions {
            // State-of-the-world has no response for a name that does not exist.
            if subscription.may_send() {
                subscription.resend_needed_by = None;
            }
            let resources = config.resources(*resource_type);
            let has_stale = subscription.stale(resources).next().is_some();
            if !subscription.is_open || !subscription.may_send() || has_stale {
                continue;
            }
            subscription.compared = Some(DiffBase { resources: resources.clone(), dirty: BTreeSet::new() });
            if subscription.unacked.is_empty() && subscription.ack_state.rejected.is_none() {
                subscription.ack_state = AckState::up_to_date(config.revision);
            }
        }
    }
}

/// The host of an outbound cluster.
pub(super) fn host_of(cluster: &str) -> Option<String> {
    if let ClusterName::Outbound { host, .. } = ClusterName::parse(cluster)? { Some(host.to_owned()) } else { None }
}

/// Limits resources to the size of one response. The rest follows in the next one.
fn truncate(resources: &mut Vec<Arc<EncodedResource>>) {
    let mut bytes = 0;
    let fits = resources.iter().take_while(|resource| {
        bytes += resource.body.value.len();
        bytes <= RESPONSE_BYTES_MAX
    });
    let fits = fits.count().max(1);
    resources.truncate(fits);
}

impl Subscription {
    fn new(resource_type: ResourceType, client: Client) -> Self {
        let judges_all = resource_type == ResourceType::VirtualHost && client.has(Feature::PartialUpdates);
        let unacked_revisions_max = match resource_type {
            // Envoy delays the ACKs of clusters while one of them warms. More revisions may be in flight for clusters,
            // so that listeners with new policies do not wait for that.
            ResourceType::Cluster => UNACKED_MAX,
            // Only one revision of virtual hosts may be in flight, because the next response depends on whether the
            // last was accepted.
            ResourceType::VirtualHost if !judges_all => 1,
            _ => UNACKED_REVISIONS_MAX,
        };
        Self { unacked_revisions_max, judges_all, ..Self::default() }
    }

    /// Sends the virtual hosts of these route tables again.
    fn resend_hosts_of(&mut self, tables: &[Arc<EncodedResource>]) {
        let tables: BTreeSet<_> = tables.iter().map(|table| &*table.name).collect();
        let hosts = self.client_resources.iter_mut().filter(|(name, _)| tables.contains(table_of_virtual_host(name)));
        hosts.for_each(|(_, resource)| *resource = None);
        self.compared = None;
    }

    fn may_send(&self) -> bool {
        self.is_open && !self.is_full()
    }

    /// Whether the client must ACK or NACK before it gets more.
    fn is_full(&self) -> bool {
        let revisions: BTreeSet<_> = self.unacked.iter().map(|response| response.revision).collect();
        self.unacked.len() >= UNACKED_MAX || revisions.len() >= self.unacked_revisions_max
    }

    /// Records what differs between `resources` and those that were compared last.
    fn compare_with(&mut self, resources: &Resources) {
        let Some(compared) = &mut self.compared else { return };
        compared.dirty.extend(resources.changed_since(&compared.resources));
        compared.resources = resources.clone();
        if compared.dirty.len() > DIRTY_MAX {
            self.compared = None;
        }
    }

    fn is_up_to_date(&self) -> bool {
        let is_clean = self.compared.as_ref().is_some_and(|compared| compared.dirty.is_empty());
        is_clean && self.resend.is_empty() && !self.needs_response
    }

    /// The names of resources that the client has and that do not exist any more.
    fn stale<'a>(&'a self, resources: &'a Resources) -> impl Iterator<Item = &'a Name> {
        let dirty = self.compared.iter().flat_map(|compared| &compared.dirty);
        let dirty = dirty.filter(|name| self.client_resources.contains_key(*name));
        let all = self.compared.is_none().then(|| self.client_resources.keys()).into_iter().flatten();
        dirty.chain(all).filter(|name| resources.get(name).is_none())
    }

    /// The same names, after recording that the client will remove them.
    fn take_stale(&mut self, resources: &Resources) -> Vec<Name> {
        let stale: Vec<_> = self.stale(resources).cloned().collect();
        for name in &stale {
            self.client_resources.remove(name);
            self.reported_missing.insert(name.clone());
        }
        stale
    }

    /// Handles the ACK or NACK in a request. An unknown or stale nonce is ignored.
    fn handle_ack(&mut self, request: &Request) {
        let Some(at) = self.unacked.iter().position(|response| response.nonce == request.nonce) else { return };
        // An ACK or NACK also covers earlier responses, which clients may leave unacknowledged.
        let Some(Unacked { revision, resources, removed, .. }) = self.unacked.drain(..=at).next_back() else { return };
        if let Some(reason) = &request.error {
            self.ack_state.rejected = Some((revision, reason.clone()));
            (self.nacked, self.nacked_removals) = (resources, removed);
            return;
        }
        self.ack_state.acknowledged = Some(revision);
        // A NACK does not say which resource is bad, so a change of any rejected resource may be the fix. An ACK of
        // other resources does not resolve the NACK.
        let is_unchanged = |nacked: &Arc<EncodedResource>| {
            self.client_resources
                .get(&nacked.name)
                .and_then(Option::as_ref)
                .is_some_and(|sent| sent.version == nacked.version)
        };
        let is_retried = |nacked: &Arc<EncodedResource>| resources.iter().any(|acked| acked.name == nacked.name);
        if self.judges_all
            || self.nacked.is_empty()
            || self.nacked.iter().any(|nacked| !is_unchanged(nacked) || is_retried(nacked))
        {
            self.ack_state.rejected = None;
            (self.nacked, self.nacked_removals) = (Vec::new(), Vec::new());
        }
    }

    /// Handles the names of a state-of-the-world request, which replace the subscription. An empty list is a legacy
    /// wildcard subscription to all resources, unless the client has named some before.
    fn replace(&mut self, first: bool, resource_type: ResourceType, mut names: Vec<String>, resources: &Resources) {
        let was_named = !self.names.is_empty();
        let implicit_wildcard =
            names.is_empty() && resource_type.is_wildcard() && (first || (self.wildcard && !was_named));
        let wildcard = implicit_wildcard || names.iter().any(|name| name == WILDCARD);
        names.retain(|name| name != WILDCARD);
        names.sort_unstable();
        self.needs_response |= first && wildcard;
        if wildcard != self.wildcard || names.iter().map(String::as_str).ne(self.names.iter().map(Name::as_ref)) {
            let names: BTreeSet<_> = names.iter().map(|name| intern(name, resources)).collect();
            self.resend.extend(names.difference(&self.names).cloned());
            self.has_unsubscribed = true;
            self.compared = None;
            (self.wildcard, self.names) = (wildcard, names);
        }
        self.remove_unsubscribed();
    }

    /// Handles the names of a delta request, which change the subscription.
    fn change(
        &mut self,
        first: bool,
        resource_type: ResourceType,
        subscribe: &[String],
        unsubscribe: &[String],
        resources: &Resources,
    ) {
        let implicit_wildcard = first && resource_type.is_wildcard() && subscribe.is_empty() && unsubscribe.is_empty();
        // A gateway subscribes to the endpoints and the certificate of each new host. If those exist, the other
        // resources need no comparison.
        if subscribe.iter().any(|name| resources.get(name).is_none()) || !unsubscribe.is_empty() || implicit_wildcard {
            self.compared = None;
        }
        for name in subscribe {
            if name == WILDCARD {
                self.needs_response = true;
                self.wildcard = true;
            } else {
                let name = intern(name, resources);
                self.reported_missing.remove(&name);
                self.resend.insert(name.clone());
                if let Some(compared) = &mut self.compared {
                    compared.dirty.insert(name.clone());
                }
                self.names.insert(name);
            }
        }
        // The first request for routes always gets a response. That shows a reconnecting client that its routes are
        // current, so it may drop the clusters of earlier routes.
        self.needs_response |= first && resource_type == ResourceType::Route;
        if implicit_wildcard {
            self.wildcard = true;
            self.needs_response = true;
        }
        self.has_unsubscribed |= !unsubscribe.is_empty();
        for name in unsubscribe {
            if name == WILDCARD {
                self.wildcard = false;
            } else {
                self.names.remove(name.as_str());
            }
        }
        self.remove_unsubscribed();
    }

    fn remove_unsubscribed(&mut self) {
        let names = &self.names;
        let wildcard = self.wildcard;
        self.resend.retain(|name| names.contains(name));
        self.reported_missing.retain(|name| names.contains(name));
        if !wildcard && self.has_unsubscribed {
            // If the client subscribes again before a response in flight arrives, it will keep the resources in it.
            let may_arrive = !self.unacked.is_empty();
            self.has_unsubscribed = may_arrive;
            self.client_resources.retain(|name, resource| {
                let is_wanted = names.contains(name);
                if !is_wanted {
                    *resource = None;
                }
                is_wanted || may_arrive
            });
        }
    }

    /// Handles the resources that a client has from an earlier stream. Unchanged ones are not sent again. Those that no
    /// longer exist are removed.
    fn resume(&mut self, client_resources: Vec<(String, String)>, resources: &Resources) {
        self.has_unsubscribed |= !client_resources.is_empty();
        for (name, version) in client_resources {
            let name = intern(&name, resources);
            let same = resources.get(&name).filter(|resource| resource.version.matches(&version)).cloned();
            if same.is_some() {
                self.resend.remove(&name);
            }
            self.client_resources.insert(name, same);
        }
    }

    /// The subscribed resources that the client does not have in their current content.
    fn changed(&self, resources: &Resources) -> Vec<Arc<EncodedResource>> {
        let differs = |resource: &&Arc<EncodedResource>| {
            let same = |sent: &Arc<EncodedResource>| sent.version.is_same_content(resource.version);
            let is_current = self.client_resources.get(&resource.name).and_then(Option::as_ref).is_some_and(same);
            !is_current || self.resend.contains(&resource.name)
        };
        if let Some(compared) = &self.compared {
            let names = compared.dirty.union(&self.resend);
            let subscribed = names.filter(|name| self.wildcard || self.names.contains(*name));
            return subscribed.filter_map(|name| resources.get(name)).filter(differs).cloned().collect();
        }
        if self.wildcard {
            return resources.iter().filter(differs).cloned().collect();
        }
        self.names.iter().filter_map(|name| resources.get(name)).filter(differs).cloned().collect()
    }

    /// The subscribed names that do not exist, if the client does not know that yet.
    fn missing(&self, resources: &Resources) -> Vec<Name> {
        let is_missing = |name: &&Name| {
            resources.get(name).is_none()
                && !self.reported_missing.contains(*name)
                && !self.client_resources.contains_key(*name)
        };
        if let Some(compared) = &self.compared {
            return compared.dirty.intersection(&self.names).filter(is_missing).cloned().collect();
        }
        self.names.iter().filter(is_missing).cloned().collect()
    }

    /// Counts the names of missing resources, if their number can have changed.
    fn count_missing(&mut self, resources: &Resources) {
        if self.missing_bytes > 0 || self.compared.is_none() {
            let kept = self.names.iter().chain(self.client_resources.keys());
            let missing = kept.filter(|name| resources.get(name).is_none());
            self.missing_bytes = missing.map(|name| name.len() + BYTES_PER_NAME).sum();
        }
    }

    /// Records that the client will have these resources, which are of the configuration that was compared last.
    fn mark_sent(&mut self, resources: &[Arc<EncodedResource>]) {
        for resource in resources {
            self.resend.remove(&resource.name);
            self.reported_missing.remove(&resource.name);
            if let Some(compared) = &mut self.compared {
                compared.dirty.remove(&resource.name);
            }
            self.client_resources.insert(resource.name.clone(), Some(resource.clone()));
        }
        let names = &self.names;
        let client_resources = &self.client_resources;
        self.resend.retain(|name| names.contains(name) && client_resources.contains_key(name));
    }
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;

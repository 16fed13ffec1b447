//! Tests a session with a client that follows the protocol but acts at random.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, LazyLock},
};

use compiler::{
    CompiledMesh, EncodedResource, NodeType, ProxyConfig, ResourceType,
    fuzzing::{mesh, proxy, trust_domain},
};

use super::{Protocol, Request, ResourceNames, Response, Session, WILDCARD};

/// More responses than a session ever sends without a change of the configuration.
const RESPONSES_MAX: usize = 200;

const SERVICES: &str =
    "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: b}, spec: {selector: {app: b}, ports: [{name: http, port: 80}]}}
---
";
const ENTRY: &str = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: a-1}, spec: {address: 127.0.0.1, labels: {app: a, security.istio.io/tlsMode: istio}, serviceAccount: a}}
---
";
const ROUTE: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: a}, spec: {hosts: [a], http: [{route: [{destination: {host: b}}]}]}}
---
";
const RULE: &str = "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: a}, spec: {host: a, trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}}}}}
---
";

/// The configurations of a sidecar at successive revisions.
static CONFIGS: LazyLock<Vec<Arc<ProxyConfig>>> = LazyLock::new(|| {
    let services: Vec<&str> = SERVICES.split_inclusive("---\n").collect();
    let meshes = [
        vec![],
        vec![SERVICES],
        vec![SERVICES, ENTRY],
        vec![SERVICES, ENTRY, ROUTE],
        vec![SERVICES, RULE],
        vec![services[0]],
        vec![SERVICES, ROUTE],
        vec![],
        vec![services[1], RULE],
        vec![SERVICES, ENTRY, ROUTE, RULE],
    ];
    let (mut compiled, mut configs): (Option<CompiledMesh>, Vec<Arc<ProxyConfig>>) = (None, Vec::new());
    for (number, documents) in meshes.iter().enumerate() {
        let snapshot = mesh(&documents.concat(), number);
        let next = CompiledMesh::new(snapshot, &trust_domain(), compiled.as_ref());
        let config = next.for_proxy(&proxy(NodeType::Sidecar), configs.last().map(Arc::as_ref));
        configs.push(Arc::new(config));
        compiled = Some(next);
    }
    configs
});

/// Runs a client that `bytes` control: its protocol, its requests, when it reads and ACKs or NACKs responses, when it
/// reconnects, and when the configuration changes. After it has acknowledged everything, it must have exactly the
/// resources that it subscribed to.
///
/// # Panics
/// If the client has other resources, or if the session never stops sending.
pub fn discovery(bytes: &[u8]) {
    let Some((first, steps)) = bytes.split_first() else { return };
    let protocol = if first % 2 == 0 { Protocol::Delta } else { Protocol::StateOfTheWorld };
    let mut client = Client::new(protocol);
    for step in steps.as_chunks::<2>().0 {
        client.step(step[0], step[1]);
    }
    client.finish();
}

/// A client's subscription to one type, and the resources it has.
#[derive(Default)]
struct ClientSubscription {
    is_open: bool,
    wildcard: bool,
    /// The client subscribed to all resources with an empty list of names.
    implicit_wildcard: bool,
    names: BTreeSet<String>,
    client_resources: BTreeMap<String, Arc<EncodedResource>>,
}

struct Client {
    protocol: Protocol,
    session: Session,
    config: usize,
    subscriptions: BTreeMap<ResourceType, ClientSubscription>,
    /// Responses that the client has not read yet.
    inbox: VecDeque<Response>,
}

impl Client {
    fn new(protocol: Protocol) -> Self {
        let subscriptions =
            ResourceType::all().map(|resource_type| (resource_type, ClientSubscription::default())).collect();
        Self {
            protocol,
            session: Session::new(protocol, CONFIGS[0].clone()),
            config: 0,
            subscriptions,
            inbox: VecDeque::new(),
        }
    }

    fn step(&mut self, action: u8, argument: u8) {
        let mut types = ResourceType::all().filter(|resource_type| *resource_type != ResourceType::ExtensionConfig);
        let resource_type = types.nth(usize::from(action / 8) % 4).expect("there are four types");
        match action % 8 {
            0 | 1 => self.subscribe(resource_type, chosen(resource_type, argument), action % 8 == 1),
            2 => self.inbox.extend(self.session.next()),
            3 => self.read(None),
            4 => self.read(Some("no")),
            5 => self.acknowledge(resource_type, "0", Some("late")),
            6 if self.config + 1 < CONFIGS.len() => {
                self.config = (self.config + 1 + usize::from(argument % 3)).min(CONFIGS.len() - 1);
                self.session.set_config(CONFIGS[self.config].clone());
            }
            7 => self.reconnect(),
            _ => {}
        }
    }

    /// Changes the subscription.
    fn subscribe(&mut self, resource_type: ResourceType, names: Vec<String>, is_unsubscribe: bool) {
        let subscription = self.subscriptions.get_mut(&resource_type).expect("every type");
        let first = !std::mem::replace(&mut subscription.is_open, true);
        let is_all = names.iter().any(|name| name == WILDCARD);
        let without_wildcard: BTreeSet<String> = names.iter().filter(|name| *name != WILDCARD).cloned().collect();
        let names = match self.protocol {
            Protocol::StateOfTheWorld => {
                let may_be_implicit =
                    resource_type.is_wildcard() && (first || (subscription.wildcard && subscription.names.is_empty()));
                subscription.implicit_wildcard = names.is_empty() && may_be_implicit;
                (subscription.wildcard, subscription.names) =
                    (is_all || subscription.implicit_wildcard, without_wildcard);
                ResourceNames::All(names)
            }
            Protocol::Delta if is_unsubscribe => {
                subscription.wildcard &= !is_all;
                subscription.names.retain(|name| !without_wildcard.contains(name));
                subscription.wildcard |= first && resource_type.is_wildcard() && names.is_empty();
                ResourceNames::Change { subscribe: Vec::new(), unsubscribe: names, client_resources: Vec::new() }
            }
            Protocol::Delta => {
                subscription.wildcard |= is_all || (first && resource_type.is_wildcard() && names.is_empty());
                subscription.names.extend(without_wildcard);
                ResourceNames::Change { subscribe: names, unsubscribe: Vec::new(), client_resources: Vec::new() }
            }
        };
        let wildcard = subscription.wildcard;
        let wanted = &subscription.names;
        subscription.client_resources.retain(|name, _| wildcard || wanted.contains(name));
        self.session.request(resource_type, Request { names, ..Request::default() });
    }

    /// ACKs or NACKs a response, without changing the subscription.
    fn acknowledge(&mut self, resource_type: ResourceType, nonce: &str, error: Option<&str>) {
        let subscription = &self.subscriptions[&resource_type];
        if !subscription.is_open {
            return;
        }
        let names = match self.protocol {
            Protocol::Delta => ResourceNames::default(),
            Protocol::StateOfTheWorld => ResourceNames::All(subscription.all()),
        };
        self.session
            .request(resource_type, Request { nonce: nonce.to_owned(), error: error.map(str::to_owned), names });
    }

    /// Reads the first response, and ACKs or NACKs it. The client keeps rejected resources, too, since they are not
    /// sent again.
    fn read(&mut self, error: Option<&str>) {
        let Some(response) = self.inbox.pop_front() else { return };
        let subscription = self.subscriptions.get_mut(&response.resource_type).expect("every type");
        if self.protocol == Protocol::StateOfTheWorld && response.resource_type.is_wildcard() {
            subscription.client_resources.clear();
        }
        for resource in response.resources {
            if subscription.wildcard || subscription.names.contains(&*resource.name) {
                subscription.client_resources.insert(resource.name.to_string(), resource);
            }
        }
        response.removed.iter().for_each(|name| drop(subscription.client_resources.remove(name)));
        self.acknowledge(response.resource_type, &response.nonce, error);
    }

    /// Opens another stream with the same subscriptions. In delta, the client also sends the versions that it has.
    fn reconnect(&mut self) {
        self.inbox.clear();
        self.session = Session::new(self.protocol, CONFIGS[self.config].clone());
        for (resource_type, subscription) in &mut self.subscriptions {
            if !subscription.wildcard && subscription.names.is_empty() {
                // An empty subscription is not sent again, because an empty list of names could mean all resources.
                *subscription = ClientSubscription::default();
                continue;
            }
            let names = match self.protocol {
                Protocol::Delta => {
                    let client_resources = subscription
                        .client_resources
                        .iter()
                        .map(|(name, resource)| (name.clone(), resource.version.to_string()))
                        .collect();
                    ResourceNames::Change { subscribe: subscription.all(), unsubscribe: Vec::new(), client_resources }
                }
                Protocol::StateOfTheWorld => {
                    subscription.client_resources.clear();
                    ResourceNames::All(subscription.all())
                }
            };
            self.session.request(*resource_type, Request { names, ..Request::default() });
        }
    }

    fn finish(mut self) {
        for sent in 0.. {
            assert!(sent < RESPONSES_MAX, "the session never stops sending");
            self.inbox.extend(self.session.next());
            if self.inbox.is_empty() {
                break;
            }
            self.read(None);
        }
        let is_rejected = |resource_type| self.session.subscriptions[&resource_type].ack_state.rejected.is_some();
        let keeps = is_rejected(ResourceType::Listener) || is_rejected(ResourceType::Route);
        for (resource_type, subscription) in self.subscriptions.iter().filter(|(_, subscription)| subscription.is_open)
        {
            let resources = CONFIGS[self.config].resources(*resource_type);
            let wanted =
                resources.iter().filter(|one| subscription.wildcard || subscription.names.contains(&*one.name));
            let wanted: BTreeMap<_, _> = wanted.map(|one| (&*one.name, one.version)).collect();
            for (name, version) in &wanted {
                let received = subscription.client_resources.get(*name);
                assert!(received.is_some(), "{resource_type:?} {name} was not sent");
                let is_same = received.is_some_and(|resource| resource.version.is_same_content(*version));
                assert!(is_same, "{resource_type:?} {name} is stale");
            }
            let is_named_only = self.protocol == Protocol::StateOfTheWorld && !resource_type.is_wildcard();
            let is_referenced = matches!(resource_type, ResourceType::Cluster | ResourceType::Endpoints);
            if !(is_named_only || keeps && is_referenced) {
                assert_eq!(
                    subscription.client_resources.keys().collect::<Vec<_>>(),
                    wanted.keys().collect::<Vec<_>>(),
                    "{resource_type:?}"
                );
            }
        }
    }
}

impl ClientSubscription {
    /// The names of the subscription in a request.
    fn all(&self) -> Vec<String> {
        let wildcard = (self.wildcard && !self.implicit_wildcard).then(|| WILDCARD.to_owned());
        self.names.iter().cloned().chain(wildcard).collect()
    }
}

/// Chooses some names of a type. Each bit selects a name.
fn chosen(resource_type: ResourceType, argument: u8) -> Vec<String> {
    let names = match resource_type {
        ResourceType::Cluster | ResourceType::Endpoints => [
            "outbound|80||a.default.svc.cluster.local",
            "outbound|80||b.default.svc.cluster.local",
            "nothing",
            WILDCARD,
        ],
        ResourceType::Listener => ["127.0.0.1_15001", "virtualInbound", "nothing", WILDCARD],
        ResourceType::Secret | ResourceType::ExtensionConfig => ["kubernetes://a", "a", "nothing", WILDCARD],
        ResourceType::Route | ResourceType::VirtualHost => ["http_proxy", "a", "nothing", WILDCARD],
    };
    let chosen = names.into_iter().enumerate().filter(|(bit, _)| argument >> bit & 1 == 1);
    chosen.map(|(_, name)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_configurations_have_the_chosen_names() {
        let has = |resource_type, bit: u8| {
            CONFIGS
                .iter()
                .any(|config| config.resources(resource_type).get(&chosen(resource_type, 1 << bit)[0]).is_some())
        };
        assert!(has(ResourceType::Cluster, 0) && has(ResourceType::Endpoints, 1), "services");
        assert!(has(ResourceType::Listener, 0) && has(ResourceType::Route, 0), "resources that refer to them");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(400))]

        #[test]
        fn a_client_gets_exactly_its_subscription(bytes in vec(any::<u8>(), 0..200)) {
            discovery(&bytes);
        }
    }
}

//! Tests of each rule of xDS, without a socket.

use compiler::{
    CompiledMesh, Snapshot,
    testing::{gateway, istio, mesh, sidecar, trust_domain, with},
};

use super::*;
use crate::trust_bundle::TrustBundleSecret;

const MESH: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {selector: {app: a}, ports: [{name: http, port: 80}]}\n---\napiVersion: v1\nkind: Service\nmetadata: {name: b}\nspec: {selector: {app: b}, ports: [{name: http, port: 80}]}\n";
const A: &str = "outbound|80||a.default.svc.cluster.local";
const B: &str = "outbound|80||b.default.svc.cluster.local";
const LISTENER: &str = "127.0.0.1_15001";

/// A configuration that changes, and a session that sends it.
struct Fixture {
    snapshot: Snapshot,
    compiled: CompiledMesh,
    proxy: compiler::Proxy,
    session: Session,
}

impl Fixture {
    fn new(protocol: Protocol) -> Self {
        let snapshot = mesh(MESH);
        let compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), None);
        let session = Session::new(protocol, Arc::new(compiled.for_proxy(&sidecar("x"), None)));
        Self { snapshot, compiled, proxy: sidecar("x"), session }
    }

    fn apply(&mut self, text: &str) {
        self.replace(with(&self.snapshot, text));
    }

    fn delete(&mut self, name: &str) {
        let mut after = self.snapshot.clone();
        let ids: Vec<_> = after.iter().map(|stored| stored.id().clone()).filter(|id| id.name == name).collect();
        for id in &ids {
            after.remove(id);
        }
        after.revision = after.revision.next();
        self.replace(after);
    }

    fn replace(&mut self, snapshot: Snapshot) {
        self.compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), Some(&self.compiled));
        self.snapshot = snapshot;
        let config = self.compiled.for_proxy(&self.proxy, Some(self.session.config()));
        self.session.set_config(Arc::new(config));
    }

    fn subscribe(&mut self, resource_type: ResourceType, names: &[&str]) {
        let names = names.iter().map(|&name| name.to_owned()).collect();
        let names = match self.session.protocol {
            Protocol::StateOfTheWorld => ResourceNames::All(names),
            Protocol::Delta => {
                ResourceNames::Change { subscribe: names, unsubscribe: Vec::new(), client_resources: Vec::new() }
            }
        };
        self.session.request(resource_type, Request { names, ..Request::default() });
    }

    fn acknowledge(&mut self, response: &Response, error: Option<&str>) {
        let names = match self.session.protocol {
            Protocol::Delta => ResourceNames::default(),
            Protocol::StateOfTheWorld => ResourceNames::All(
                self.session.subscriptions[&response.resource_type].names.iter().map(ToString::to_string).collect(),
            ),
        };
        let request = Request { nonce: response.nonce.clone(), error: error.map(str::to_owned), names };
        self.session.request(response.resource_type, request);
    }

    /// ACKs each response until the session has nothing left to send. Returns the responses, without the cluster that
    /// every sidecar has.
    fn ack_all(&mut self) -> Vec<(ResourceType, Vec<String>, Vec<String>)> {
        let mut sent = Vec::new();
        while let Some(response) = self.session.next() {
            self.acknowledge(&response, None);
            let names = response.resources.iter().map(|resource| resource.name.to_string());
            let names = names.filter(|name| name != types::names::PASSTHROUGH_CLUSTER).collect();
            sent.push((response.resource_type, names, response.removed));
        }
        sent
    }

    /// Subscribes like Envoy and ACKs all responses.
    fn start(&mut self) {
        self.subscribe(ResourceType::Cluster, &[]);
        self.ack_all();
        self.subscribe(ResourceType::Endpoints, &[A, B]);
        self.subscribe(ResourceType::Listener, &[]);
        self.ack_all();
        self.subscribe(ResourceType::Route, &["http_proxy"]);
        self.ack_all();
        assert!(self.ack_all().is_empty());
    }

    fn ack_state(&self, resource_type: ResourceType) -> AckState {
        self.session.subscriptions[&resource_type].ack_state.clone()
    }
}

const BOTH: [Protocol; 2] = [Protocol::Delta, Protocol::StateOfTheWorld];
const WORKLOAD: &str = "apiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {name: a-1}\nspec: {address: 127.0.0.1, labels: {app: a, security.istio.io/tlsMode: istio}, serviceAccount: a}\n";
const ROUTE: &str = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: a}\nspec: {hosts: [a], http: [{route: [{destination: {host: b}}]}]}\n";

#[test]
fn a_session_tells_what_it_has_sent_and_how_the_client_has_responded() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.subscribe(ResourceType::Endpoints, &[A]);
        let state = |fixture: &Fixture| {
            let [sent] = &fixture.session.sent()[..] else { panic!("one type is subscribed") };
            let names: Vec<_> = sent.resources.iter().map(|resource| resource.name.to_string()).collect();
            (names, sent.is_pending, sent.rejection.clone())
        };
        assert_eq!(state(&fixture), (names(&[]), true, None));
        let response = fixture.session.next().expect("the endpoints");
        assert_eq!(state(&fixture), (names(&[A]), true, None), "B is compiled, but not subscribed");
        fixture.acknowledge(&response, Some("no"));
        assert_eq!(state(&fixture), (names(&[A]), false, Some("no".to_owned())));
        fixture.apply(WORKLOAD);
        fixture.ack_all();
        assert_eq!(state(&fixture), (names(&[A]), false, None));
    }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

#[test]
fn every_resource_is_sent_once_and_in_order() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        assert!(fixture.session.next().is_none(), "nothing before it is requested");
        for resource_type in [ResourceType::Route, ResourceType::Listener, ResourceType::Cluster] {
            fixture.subscribe(resource_type, if resource_type == ResourceType::Route { &["http_proxy"] } else { &[] });
        }
        let sent = fixture.ack_all();
        assert_eq!(
            sent,
            [
                (ResourceType::Cluster, names(&[A, B]), vec![]),
                (ResourceType::Listener, names(&[LISTENER]), vec![]),
                (ResourceType::Route, names(&["http_proxy"]), vec![]),
            ]
        );
        assert!(fixture.ack_all().is_empty());
        assert_eq!(fixture.ack_state(ResourceType::Route), AckState::up_to_date(fixture.snapshot.revision));
    }
}

#[test]
fn endpoints_are_sent_again_after_a_changed_cluster() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.start();
        // Only the cluster's circuit breakers change; its endpoints stay as they are.
        fixture.apply("apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: a}\nspec: {host: a, trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}}}}\n");
        let sent = fixture.ack_all();
        let clusters = if protocol == Protocol::Delta { names(&[A]) } else { names(&[A, B]) };
        assert_eq!(
            sent,
            [(ResourceType::Cluster, clusters, vec![]), (ResourceType::Endpoints, names(&[A]), vec![])],
            "{protocol:?}"
        );
    }
}

#[test]
fn endpoints_do_not_wait_for_the_acknowledgement_of_their_cluster() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.start();
    fixture.apply(WORKLOAD);
    let cluster = fixture.session.next().expect("the identity is new");
    assert_eq!(cluster.resource_type, ResourceType::Cluster);
    let endpoints = fixture.session.next().expect("Envoy ACKs the cluster only after these");
    assert_eq!((endpoints.resource_type, &*endpoints.resources[0].name), (ResourceType::Endpoints, A));
    fixture.acknowledge(&endpoints, None);
    fixture.acknowledge(&cluster, None);
    assert!(fixture.session.next().is_none());
}

#[test]
fn a_route_waits_until_its_new_cluster_is_warm() {
    for (protocol, is_acked) in BOTH.into_iter().flat_map(|protocol| [(protocol, true), (protocol, false)]) {
        let mut fixture = Fixture::new(protocol);
        fixture.start();
        fixture.apply("{apiVersion: v1, kind: Service, metadata: {name: c}, spec: {ports: [{name: http, port: 80}]}}");
        let cluster = fixture.session.next().expect("the cluster");
        assert!(fixture.session.next().is_none() && fixture.session.is_warming());
        assert_ne!(fixture.ack_state(ResourceType::Route).acknowledged, Some(fixture.snapshot.revision));
        fixture.subscribe(ResourceType::Endpoints, &[A, B, "outbound|80||c.default.svc.cluster.local"]);
        assert_eq!(fixture.session.next().expect("its endpoints").resource_type, ResourceType::Endpoints);
        assert!(fixture.session.next().is_none());
        if is_acked {
            fixture.acknowledge(&cluster, None);
        } else {
            fixture.session.end_warming();
        }
        assert_eq!(fixture.session.next().expect("the route").resource_type, ResourceType::Route);
    }
}

#[test]
fn a_new_listener_is_acknowledged_only_with_its_routes() {
    let edge = |port: u16| {
        let server = format!("{{port: {{number: {port}, name: http, protocol: HTTP}}, hosts: ['*']}}");
        istio("Gateway", &format!("edge-{port}"), &format!("selector: {{istio: ingressgateway}}, servers: [{server}]"))
    };
    let listeners = |fixture: &Fixture| {
        let states: BTreeMap<_, _> = fixture.session.ack_state(false).collect();
        states[&ResourceType::Listener].acknowledged
    };
    for (protocol, is_overtaken) in BOTH.into_iter().flat_map(|protocol| [(protocol, true), (protocol, false)]) {
        let mut fixture = Fixture { proxy: gateway(), ..Fixture::new(protocol) };
        fixture.apply(&edge(8080));
        fixture.subscribe(ResourceType::Listener, &[]);
        fixture.subscribe(ResourceType::Route, &["http.8080"]);
        fixture.ack_all();

        fixture.apply(&edge(8081));
        let listener = fixture.session.next().expect("the new listener");
        assert!(fixture.session.next().is_none());
        if is_overtaken {
            fixture.apply(WORKLOAD);
        }
        fixture.subscribe(ResourceType::Route, &["http.8080", "http.8081"]);
        let routes = fixture.session.next().expect("its routes");
        fixture.acknowledge(&listener, None);
        assert!(fixture.session.next().is_none());
        assert!(listeners(&fixture) < Some(listener.revision), "the port is not bound yet");

        fixture.acknowledge(&routes, None);
        assert!(fixture.session.next().is_none());
        assert_eq!(listeners(&fixture), Some(fixture.snapshot.revision));
    }
}

#[test]
fn an_envoy_that_has_only_clusters_lacks_its_listeners() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.subscribe(ResourceType::Cluster, &[]);
    fixture.ack_all();
    let states: BTreeMap<_, _> = fixture.session.ack_state(true).collect();
    assert_eq!(states[&ResourceType::Listener].acknowledged, None);
}

#[test]
fn a_changed_route_sends_only_routes() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.start();
        fixture.apply(ROUTE);
        assert_eq!(fixture.ack_all(), [(ResourceType::Route, names(&["http_proxy"]), vec![])]);
        let at = Some(fixture.snapshot.revision);
        // A sidecar subscribes to no secrets, and only an Envoy uses ECDS and VHDS.
        let unused = [ResourceType::Secret, ResourceType::ExtensionConfig, ResourceType::VirtualHost];
        for resource_type in ResourceType::all().filter(|resource_type| !unused.contains(resource_type)) {
            assert_eq!(
                fixture.ack_state(resource_type).acknowledged,
                at,
                "{resource_type:?}: up to date, though nothing was sent"
            );
        }
    }
}

#[test]
fn clusters_are_removed_after_the_routes_to_them() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.start();
    fixture.delete("b");
    let route = fixture.session.next().expect("the route configuration lost a virtual host");
    assert_eq!(route.resource_type, ResourceType::Route);
    assert!(fixture.session.next().is_none(), "the cluster stays until the routes are ACKed");
    fixture.acknowledge(&route, None);
    let sent = fixture.ack_all();
    assert!(sent.contains(&(ResourceType::Cluster, vec![], names(&[B]))), "{sent:?}");
    assert!(sent.contains(&(ResourceType::Endpoints, vec![], names(&[B]))), "{sent:?}");
}

#[test]
fn state_of_the_world_responses_contain_old_clusters_until_then() {
    let mut fixture = Fixture::new(Protocol::StateOfTheWorld);
    fixture.start();
    fixture.delete("b");
    fixture.apply("apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: a}\nspec: {host: a, trafficPolicy: {loadBalancer: {simple: RANDOM}}}\n");
    let sent: Vec<_> =
        fixture.ack_all().into_iter().filter(|(resource_type, ..)| *resource_type == ResourceType::Cluster).collect();
    assert_eq!(sent, [(ResourceType::Cluster, names(&[A, B]), vec![]), (ResourceType::Cluster, names(&[A]), vec![])]);
}

#[test]
fn after_a_rejection_the_client_keeps_the_clusters_of_its_old_routes() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.start();
        let good = fixture.snapshot.revision;
        fixture.apply(ROUTE);
        let response = fixture.session.next().expect("a route");
        fixture.acknowledge(&response, Some("no"));
        assert!(fixture.session.next().is_none());
        let ack_state = fixture.ack_state(ResourceType::Route);
        assert_eq!(
            (ack_state.acknowledged, ack_state.rejected),
            (Some(good), Some((response.revision, "no".to_owned())))
        );
        fixture.delete("b");
        let next = fixture.session.next().expect("the next content");
        assert_eq!(next.resource_type, ResourceType::Route);
        fixture.acknowledge(&next, Some("still no"));
        assert!(fixture.session.next().is_none(), "the active routes may still point at b");
        fixture.apply("apiVersion: v1\nkind: Service\nmetadata: {name: c}\nspec: {ports: [{name: http, port: 80}]}\n");
        let sent = fixture.ack_all();
        assert!(sent.iter().any(|(resource_type, ..)| *resource_type == ResourceType::Route), "{sent:?}");
        assert_eq!(fixture.ack_state(ResourceType::Route).rejected, None);
    }
}

#[test]
fn the_ack_of_another_resource_does_not_resolve_a_nack() {
    let service = |name| {
        format!("{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{ports: [{{port: 80}}]}}}}")
    };
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.start();
    fixture.apply(&service("c"));
    let response = fixture.session.next().expect("a cluster");
    fixture.acknowledge(&response, Some("no"));
    fixture.ack_all();
    fixture.apply(&service("d"));
    fixture.ack_all();
    assert_eq!(fixture.ack_state(ResourceType::Cluster).rejected, Some((response.revision, "no".to_owned())));
    fixture.delete("c");
    fixture.ack_all();
    assert_eq!(fixture.ack_state(ResourceType::Cluster).rejected, None);
}

#[test]
fn only_delta_reports_missing_names() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.subscribe(ResourceType::Endpoints, &["nothing"]);
        let sent = fixture.ack_all();
        if protocol == Protocol::Delta {
            assert_eq!(sent, [(ResourceType::Endpoints, vec![], names(&["nothing"]))]);
            fixture.subscribe(ResourceType::Endpoints, &["nothing"]);
            assert_eq!(fixture.ack_all().len(), 1, "a repeated request gets a response again");
        } else {
            assert_eq!(sent, []);
        }
    }
}

#[test]
fn a_missing_resource_is_sent_when_it_exists() {
    let mut fixture = Fixture::new(Protocol::Delta);
    let c = "outbound|80||c.default.svc.cluster.local";
    fixture.subscribe(ResourceType::Endpoints, &[c]);
    fixture.ack_all();
    fixture.apply("apiVersion: v1\nkind: Service\nmetadata: {name: c}\nspec: {ports: [{name: http, port: 80}]}\n");
    assert_eq!(fixture.ack_all(), [(ResourceType::Endpoints, names(&[c]), vec![])]);
    fixture.delete("c");
    assert_eq!(fixture.ack_all(), [(ResourceType::Endpoints, vec![], names(&[c]))]);
}

#[test]
fn subscribing_again_sends_again() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.start();
        if protocol == Protocol::StateOfTheWorld {
            fixture.subscribe(ResourceType::Endpoints, &[B]);
            assert!(fixture.ack_all().is_empty(), "dropping a name requests nothing");
        }
        fixture.subscribe(ResourceType::Endpoints, &[A, B][..if protocol == Protocol::Delta { 1 } else { 2 }]);
        assert_eq!(fixture.ack_all(), [(ResourceType::Endpoints, names(&[A]), vec![])]);
    }
}

#[test]
fn a_stale_nonce_is_ignored_but_its_names_count() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        fixture.subscribe(ResourceType::Endpoints, &[A]);
        let first = fixture.session.next().expect("A");
        fixture.acknowledge(&first, None);
        let acknowledged = fixture.ack_state(ResourceType::Endpoints).acknowledged;
        fixture.apply(WORKLOAD);
        fixture.session.next().expect("A again");
        let names = match protocol {
            Protocol::Delta => {
                ResourceNames::Change { subscribe: names(&[B]), unsubscribe: vec![], client_resources: vec![] }
            }
            Protocol::StateOfTheWorld => ResourceNames::All(names(&[A, B])),
        };
        fixture
            .session
            .request(ResourceType::Endpoints, Request { nonce: first.nonce, error: Some("late".to_owned()), names });
        let ack_state = fixture.ack_state(ResourceType::Endpoints);
        assert_eq!((ack_state.acknowledged, ack_state.rejected), (acknowledged, None));
        let next = fixture.session.next().expect("B was requested");
        assert_eq!(next.resources.iter().map(|one| &*one.name).collect::<Vec<_>>(), [B]);
    }
}

#[test]
fn a_reconnected_client_gets_only_changes() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.start();
    let client_resources: Vec<_> = fixture
        .session
        .config()
        .resources(ResourceType::Cluster)
        .iter()
        .map(|resource| (resource.name.to_string(), resource.version.to_string()))
        .chain([("gone".to_owned(), "7-0000000000000000".to_owned())])
        .collect();
    fixture.apply(WORKLOAD);
    // Another member, which has compiled everything at another revision.
    let other = CompiledMesh::new(fixture.snapshot.clone(), &trust_domain(), None);
    fixture.session = Session::new(Protocol::Delta, Arc::new(other.for_proxy(&sidecar("x"), None)));
    let names_ = ResourceNames::Change { subscribe: names(&["*"]), unsubscribe: vec![], client_resources };
    fixture.session.request(ResourceType::Cluster, Request { names: names_, ..Request::default() });
    let sent = fixture.ack_all();
    assert_eq!(sent, [(ResourceType::Cluster, names(&[A]), vec![]), (ResourceType::Cluster, vec![], names(&["gone"]))]);
}

#[test]
fn a_resource_that_a_reconnected_client_has_is_removed() {
    let mut fixture = Fixture::new(Protocol::Delta);
    let client_resources = vec![(A.to_owned(), "7-0000000000000000".to_owned())];
    let names_ = ResourceNames::Change { subscribe: names(&["*"]), unsubscribe: vec![], client_resources };
    fixture.session.request(ResourceType::Cluster, Request { names: names_, ..Request::default() });
    fixture.delete("a");
    let sent = fixture.ack_all();
    assert_eq!(sent, [(ResourceType::Cluster, names(&[B]), vec![]), (ResourceType::Cluster, vec![], names(&[A]))]);
}

/// The client unsubscribes and subscribes again before the first response arrives.
#[test]
fn a_deleted_resource_that_is_in_flight_is_removed() {
    let change = |subscribe: &[&str], unsubscribe: &[&str]| ResourceNames::Change {
        subscribe: names(subscribe),
        unsubscribe: names(unsubscribe),
        client_resources: vec![],
    };
    let cases = [
        (Protocol::StateOfTheWorld, [ResourceNames::All(vec![]), ResourceNames::All(names(&[B]))], (vec![], vec![])),
        (Protocol::Delta, [change(&[], &[B]), change(&["*"], &[])], (vec![], names(&[B]))),
    ];
    for (protocol, requests, (resources, removed)) in cases {
        let mut fixture = Fixture::new(protocol);
        fixture.subscribe(ResourceType::Cluster, &[B]);
        let first = fixture.session.next().expect("B was requested");
        fixture.delete("b");
        for names in requests {
            fixture.session.request(ResourceType::Cluster, Request { names, ..Request::default() });
        }
        fixture.acknowledge(&first, None);
        assert_eq!(fixture.ack_all().pop(), Some((ResourceType::Cluster, resources, removed)), "{protocol:?}");
        assert!(fixture.ack_all().is_empty());
    }
}

#[test]
fn a_wildcard_without_resources_gets_an_empty_response() {
    for protocol in BOTH {
        let compiled = CompiledMesh::new(Snapshot::empty(Revision::FIRST), &trust_domain(), None);
        let mut session = Session::new(protocol, Arc::new(compiled.for_proxy(&gateway(), None)));
        let names = match protocol {
            Protocol::Delta => {
                ResourceNames::Change { subscribe: names(&["*"]), unsubscribe: vec![], client_resources: vec![] }
            }
            Protocol::StateOfTheWorld => ResourceNames::All(vec![]),
        };
        session.request(ResourceType::Cluster, Request { names, ..Request::default() });
        let response = session.next().expect("an empty response");
        assert!(response.resources.is_empty() && response.removed.is_empty());
        assert!(session.next().is_none());
    }
}

#[test]
fn after_a_list_of_names_an_empty_list_means_none() {
    let mut fixture = Fixture::new(Protocol::StateOfTheWorld);
    fixture.subscribe(ResourceType::Cluster, &[A]);
    assert_eq!(fixture.ack_all(), [(ResourceType::Cluster, names(&[A]), vec![])]);
    fixture.subscribe(ResourceType::Cluster, &[]);
    fixture.apply(WORKLOAD);
    assert!(fixture.ack_all().is_empty());
}

#[test]
fn a_slow_client_skips_revisions() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.start();
    let mut sent = 0;
    for weight in 1..200 {
        fixture.apply(&ROUTE.replace("host: b}", &format!("host: b}}, weight: {weight}")));
        sent += usize::from(fixture.session.next().is_some());
    }
    assert!(sent <= UNACKED_REVISIONS_MAX, "{sent}");
    let last = fixture.session.subscriptions[&ResourceType::Route].unacked.back().cloned();
    if let Some(Unacked { nonce, .. }) = last {
        fixture.session.request(ResourceType::Route, Request { nonce, ..Request::default() });
    }
    fixture.ack_all();
    assert_eq!(fixture.ack_state(ResourceType::Route).acknowledged, Some(fixture.snapshot.revision));
}

#[test]
fn the_trust_bundle_has_its_own_version() {
    for protocol in BOTH {
        let mut fixture = Fixture::new(protocol);
        let publish = |fixture: &mut Fixture, version, roots: &str| {
            let trust_bundle = TrustBundleSecret::new(Revision::new(version).expect("positive"), roots, "");
            let config = fixture.session.config().with_shared_secrets(trust_bundle.secrets);
            fixture.session.set_config(Arc::new(config));
        };
        publish(&mut fixture, 7, "one");
        fixture.subscribe(ResourceType::Secret, &[ROOTS_SECRET]);
        assert_eq!(fixture.session.roots(), None);
        assert_eq!(fixture.ack_all(), [(ResourceType::Secret, names(&[ROOTS_SECRET]), vec![])]);
        assert_eq!(fixture.session.roots(), Revision::new(7));
        publish(&mut fixture, 9, "two");
        let response = fixture.session.next().expect("the new roots");
        fixture.acknowledge(&response, Some("no PEM"));
        assert_eq!(fixture.session.roots(), Revision::new(7));
        publish(&mut fixture, 12, "three");
        fixture.ack_all();
        assert_eq!(fixture.session.roots(), Revision::new(12));
        fixture.apply(ROUTE);
        assert_eq!(fixture.ack_all(), []);
    }
}

#[test]
fn rejected_virtual_hosts_and_removals_are_repeated_with_the_next_change() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.proxy.uses_vhds = true;
    fixture.proxy.client = Client::Envoy;
    fixture.session = Session::new(Protocol::Delta, Arc::new(fixture.compiled.for_proxy(&fixture.proxy, None)));
    fixture.start();
    fixture.subscribe(ResourceType::VirtualHost, &[]);
    let all = fixture.ack_all().remove(0);
    fixture.subscribe(ResourceType::Route, &["http_proxy"]);
    assert_eq!(fixture.ack_all()[1], all, "they follow their route table");

    fixture.delete("b");
    let rejected = fixture.session.next().expect("a response");
    assert_eq!(rejected.removed, ["http_proxy/b.default.svc.cluster.local:80"]);
    fixture.acknowledge(&rejected, Some("no"));
    assert!(fixture.ack_all().is_empty());
    fixture.apply(&ROUTE.replace("host: b", "host: a"));
    let (_, sent, removed) = fixture.ack_all().remove(0);
    assert_eq!((sent.len(), removed), (all.1.len() - 1, rejected.removed));
    assert_eq!(fixture.ack_state(ResourceType::VirtualHost).rejected, None);
}

#[test]
fn endpoints_that_keep_a_slow_client_busy_do_not_starve_its_routes() {
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.apply(WORKLOAD);
    fixture.start();
    let mut unacked = Vec::new();
    for number in 0..2 * UNACKED_REVISIONS_MAX {
        fixture.apply(&WORKLOAD.replace("127.0.0.1", &format!("10.0.1.{number}")));
        unacked.extend(fixture.session.next());
    }
    assert_eq!(unacked.len(), UNACKED_REVISIONS_MAX);
    fixture.apply(ROUTE);
    fixture.acknowledge(&unacked[0], None);
    let sent: Vec<_> = std::iter::from_fn(|| fixture.session.next()).map(|response| response.resource_type).collect();
    assert_eq!(sent, [ResourceType::Endpoints, ResourceType::Route]);
}

#[test]
fn the_server_names_of_a_revision_change_in_one_response() {
    let serving = |host: &str| {
        let tls = "{mode: SIMPLE, serverCertificate: /a.crt, privateKey: /a.key}";
        istio(
            "Gateway",
            "web",
            &format!("servers: [{{port: {{number: 443, protocol: HTTPS}}, hosts: [{host}], tls: {tls}}}]"),
        )
    };
    let mut fixture = Fixture::new(Protocol::Delta);
    fixture.proxy = gateway();
    fixture.proxy.shares_filters = true;
    fixture.session = Session::new(Protocol::Delta, Arc::new(fixture.compiled.for_proxy(&fixture.proxy, None)));
    fixture.apply(&serving("old.test"));
    fixture.subscribe(ResourceType::Listener, &[]);
    fixture.ack_all();
    fixture.apply(&serving("new.test"));
    let [added, removed] = ["new", "old"].map(|host| vec![format!("0.0.0.0_443/{host}.test")]);
    assert_eq!(fixture.ack_all(), [(ResourceType::Listener, added, removed)]);
}

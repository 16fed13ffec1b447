//! Property test: after any sequence of changes, bursts, stalls and reconnects, each kind of client has exactly what a
//! new one gets from a new server. The streams are real, but in process and on a paused clock.

use std::collections::{BTreeMap, BTreeSet};

use compiler::{
    Stage,
    testing::{
        istio,
        variants::{RESOURCES, SPECS_MAX, changed},
    },
};
use futures_util::{StreamExt, stream::BoxStream};
use proptest::prelude::*;
use prost::Message;
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            core::v3::{BuildVersion, node::UserAgentVersionType},
            listener::v3::{Listener, filter::ConfigType},
            route::v3::{RouteConfiguration, VirtualHost, route::Action, route_action::ClusterSpecifier},
        },
        extensions::filters::network::http_connection_manager::v3::{
            HttpConnectionManager, http_connection_manager::RouteSpecifier,
        },
        service::discovery::v3::{DiscoveryResponse, Resource},
        r#type::v3::SemanticVersion,
    },
    google::protobuf::{Any, StringValue},
};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;

/// Longer than any pause of a stream.
const IDLE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
enum ClientKind {
    DeltaEnvoy,
    VhdsEnvoy,
    StateOfTheWorldEnvoy,
    Gateway,
    OnDemandSidecar,
    Grpc,
}
use ClientKind::*;

const KINDS: [ClientKind; 6] = [DeltaEnvoy, VhdsEnvoy, StateOfTheWorldEnvoy, Gateway, OnDemandSidecar, Grpc];
const CALLED: [&str; 3] = ["a", "a.other", "web.example.com"];

impl ClientKind {
    fn is_delta(self) -> bool {
        !matches!(self, StateOfTheWorldEnvoy | Grpc)
    }

    fn node(self) -> Node {
        let mut node = Node { user_agent_name: "envoy".to_owned(), ..node("bookinfo-ratings") };
        let fields = &mut node.metadata.as_mut().expect("set").fields;
        let labels = [("app", "a"), ("version", "v1"), ("istio", "ingressgateway")];
        let labels = Struct { fields: labels.map(|(name, value)| (name.to_owned(), text(value))).into() };
        fields.insert("LABELS".to_owned(), Value { kind: Some(Kind::StructValue(labels)) });
        match self {
            DeltaEnvoy => {}
            Grpc => "gRPC Go".clone_into(&mut node.user_agent_name),
            VhdsEnvoy | StateOfTheWorldEnvoy => {
                let version = Some(SemanticVersion { major_number: 1, minor_number: 40, patch: 0 });
                node.user_agent_version_type =
                    Some(UserAgentVersionType::UserAgentBuildVersion(BuildVersion { version, metadata: None }));
            }
            Gateway => node.id = node.id.replace("sidecar", "router"),
            OnDemandSidecar => {
                node.user_agent_name.clear();
                fields.insert("MESHSTORE_PRELOADED_HOSTS".to_owned(), text("3"));
            }
        }
        node
    }
}

/// An xDS client that subscribes to what its resources refer to.
struct Client {
    kind: ClientKind,
    resources: BTreeMap<(ResourceType, String), Resource>,
    subscriptions: BTreeMap<ResourceType, BTreeSet<String>>,
    /// A state-of-the-world client has all its names in `resource_names_subscribe`.
    requests: mpsc::UnboundedSender<DeltaDiscoveryRequest>,
    responses: BoxStream<'static, DeltaDiscoveryResponse>,
}

impl Client {
    async fn connect(kind: ClientKind, ads: &Ads, resources: BTreeMap<(ResourceType, String), Resource>) -> Self {
        fn authenticated<T>(message: T) -> Request<T> {
            let mut request = Request::new(message);
            let anonymous = PeerInfo::without_certificate((Ipv4Addr::LOCALHOST, 1).into());
            request.extensions_mut().insert(PeerInfo { spiffe_id: SpiffeId::parse(RATINGS).ok(), ..anonymous });
            request
        }
        let mut stub = AggregatedDiscoveryServiceClient::new(ads.clone());
        let (requests, outgoing) = mpsc::unbounded_channel();
        let outgoing = UnboundedReceiverStream::new(outgoing);
        let responses = if kind.is_delta() {
            let responses = stub.delta_aggregated_resources(authenticated(outgoing)).await;
            responses.expect("opened").into_inner().map(Result::unwrap).boxed()
        } else {
            let outgoing = outgoing.map(|request| DiscoveryRequest {
                node: request.node,
                type_url: request.type_url,
                resource_names: request.resource_names_subscribe,
                response_nonce: request.response_nonce,
                ..Default::default()
            });
            let responses = stub.stream_aggregated_resources(authenticated(outgoing)).await;
            responses.expect("opened").into_inner().map(Result::unwrap).map(as_delta).boxed()
        };
        let mut client = Self { kind, resources, subscriptions: BTreeMap::new(), requests, responses };
        client.subscribe();
        client
    }

    fn of_type(&self, wanted: ResourceType) -> impl Iterator<Item = &Resource> {
        self.resources.iter().filter(move |((resource_type, _), _)| *resource_type == wanted).map(|(_, one)| one)
    }

    fn decoded<M: Message + Default>(&self, resource_type: ResourceType) -> impl Iterator<Item = M> {
        self.of_type(resource_type).flat_map(|one| &one.resource).map(|any| M::decode(&*any.value).expect("valid"))
    }

    fn wanted(&self, resource_type: ResourceType) -> BTreeSet<String> {
        match resource_type {
            ResourceType::Listener if self.kind == Grpc => CALLED
                .iter()
                .chain(&["xds.istio.io/grpc/lds/inbound/0.0.0.0"])
                .map(|name| format!("{name}:80"))
                .collect(),
            ResourceType::Cluster if self.kind == Grpc => {
                self.decoded(ResourceType::Route).flat_map(cluster_names).collect()
            }
            ResourceType::Cluster | ResourceType::Listener => ["*".to_owned()].into(),
            ResourceType::Endpoints => self
                .decoded(ResourceType::Cluster)
                .filter_map(|one: Cluster| one.eds_cluster_config.map(|eds| eds.service_name))
                .collect(),
            ResourceType::Route => {
                let called =
                    CALLED.iter().filter(|_| self.kind == OnDemandSidecar).map(|name| format!("http_proxy/{name}"));
                self.decoded(ResourceType::Listener).flat_map(route_names).chain(called).collect()
            }
            ResourceType::VirtualHost => self
                .decoded(ResourceType::Route)
                .filter_map(|one: RouteConfiguration| one.vhds)
                .map(|_| "*".to_owned())
                .collect(),
            ResourceType::Secret | ResourceType::ExtensionConfig => BTreeSet::new(),
        }
    }

    fn subscribe(&mut self) {
        // When it reconnects, Envoy begins with the clusters.
        let first = (self.kind != OnDemandSidecar).then_some(Stage::Referenced);
        for resource_type in
            first.into_iter().chain([Stage::Referring, Stage::Referenced]).flat_map(ResourceType::of_stage)
        {
            let wanted = self.wanted(resource_type);
            self.resources
                .retain(|(of, name), _| *of != resource_type || wanted.contains("*") || wanted.contains(name));
            if wanted != *self.subscriptions.entry(resource_type).or_default() {
                self.request(resource_type, &wanted, String::new());
            }
        }
    }

    fn request(&mut self, resource_type: ResourceType, names: &BTreeSet<String>, response_nonce: String) {
        let before = self.subscriptions.insert(resource_type, names.clone());
        let before = before.filter(|_| self.kind.is_delta()).unwrap_or_default();
        let versions = self.of_type(resource_type).filter(|_| before.is_empty());
        let request = DeltaDiscoveryRequest {
            resource_names_subscribe: names.difference(&before).cloned().collect(),
            resource_names_unsubscribe: before.difference(names).cloned().collect(),
            initial_resource_versions: versions.map(|one| (one.name.clone(), one.version.clone())).collect(),
            response_nonce,
            ..delta(resource_type, &[], Some(self.kind.node()))
        };
        self.requests.send(request).expect("open");
    }

    /// Handles up to `count` responses. Returns the number of resources in them.
    async fn read(&mut self, count: usize) -> usize {
        let mut received = 0;
        for _ in 0..count {
            let Ok(response) = timeout(IDLE, self.responses.next()).await else { break };
            let response = response.expect("open");
            let resource_type = ResourceType::of_url(&response.type_url).expect("known");
            let replaces_all = !self.kind.is_delta() && resource_type.is_wildcard();
            let is_removed = |name| replaces_all || response.removed_resources.contains(&name);
            self.resources.retain(|(of, name), _| *of != resource_type || !is_removed(name.clone()));
            received += response.resources.len();
            self.resources.extend(response.resources.into_iter().map(|one| ((resource_type, one.name.clone()), one)));
            let mut domains = BTreeSet::new();
            for domain in self.decoded(ResourceType::VirtualHost).flat_map(|host: VirtualHost| host.domains) {
                assert_eq!(domains.replace(domain), None, "Envoy rejects a duplicate domain");
            }
            self.request(resource_type, &self.subscriptions[&resource_type].clone(), response.nonce);
            self.subscribe();
        }
        received
    }

    fn contents(&self) -> Vec<(&(ResourceType, String), &Option<Any>)> {
        self.resources.iter().map(|(key, one)| (key, &one.resource)).collect()
    }
}

fn as_delta(DiscoveryResponse { resources, type_url, nonce, .. }: DiscoveryResponse) -> DeltaDiscoveryResponse {
    // The first field of each type is its name.
    let name = |any: &Any| StringValue::decode(&*any.value).expect("valid").value;
    let resources =
        resources.into_iter().map(|any| Resource { name: name(&any), resource: Some(any), ..Default::default() });
    DeltaDiscoveryResponse { resources: resources.collect(), type_url, nonce, ..Default::default() }
}

fn route_names(listener: Listener) -> impl Iterator<Item = String> {
    let filters =
        listener.filter_chains.into_iter().flat_map(|chain| chain.filters).filter_map(|filter| filter.config_type);
    let filters = filters.filter_map(|config| if let ConfigType::TypedConfig(any) = config { Some(any) } else { None });
    let managers = filters
        .chain(listener.api_listener.and_then(|api| api.api_listener))
        .filter(|any| any.type_url.ends_with("HttpConnectionManager"));
    managers.filter_map(|any| match HttpConnectionManager::decode(&*any.value).ok()?.route_specifier? {
        RouteSpecifier::Rds(rds) => Some(rds.route_config_name),
        _ => None,
    })
}

fn cluster_names(table: RouteConfiguration) -> impl Iterator<Item = String> {
    table.virtual_hosts.into_iter().flat_map(|host| host.routes).flat_map(|route| {
        let Some(Action::Route(action)) = route.action else { return Vec::new() };
        match action.cluster_specifier {
            Some(ClusterSpecifier::Cluster(name)) => vec![name],
            Some(ClusterSpecifier::WeightedClusters(all)) => all.clusters.into_iter().map(|one| one.name).collect(),
            _ => Vec::new(),
        }
    })
}

#[derive(Clone, Debug)]
enum Step {
    Change(usize, Option<usize>),
    /// A client reads some responses. Without this step it is stalled.
    Read(usize, usize),
    Reconnect(usize),
    Compare,
}

async fn server(snapshot: Snapshot) -> Fixture {
    let limits = Limits { certificate_streams_max: 100, stream_opens_max: 10_000, ..Limits::default() };
    Fixture::with_snapshot(RATINGS, limits, snapshot).await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(first: Vec<Option<usize>>, steps: Vec<Step>) {
    let mut fixture = server(changed(&mesh(""), first.into_iter().enumerate())).await;
    let mut clients = Vec::new();
    for kind in KINDS {
        clients.push(Client::connect(kind, &fixture.ads, BTreeMap::new()).await);
    }
    for step in steps.into_iter().chain([Step::Compare]) {
        match step {
            Step::Change(row, spec) => fixture.publish(changed(&fixture.snapshot, [(row, spec)])),
            Step::Read(at, count) => _ = clients[at].read(count).await,
            Step::Reconnect(at) => {
                clients[at] = Client::connect(KINDS[at], &fixture.ads, clients[at].resources.clone()).await;
            }
            Step::Compare => compare(&fixture, &mut clients).await,
        }
    }
}

async fn compare(fixture: &Fixture, clients: &mut [Client]) {
    const RESPONSES_MAX: usize = 200;
    let converged = fixture.publish.borrow().as_ref().and_then(|compiled| compiled.converged());
    if let Some(converged) = converged {
        fixture.publish_compiled(converged);
    }
    let other = server(fixture.snapshot.clone()).await;
    for client in clients {
        client.read(RESPONSES_MAX).await;
        tokio::time::advance(retention::DRAIN_TIME).await;
        client.read(RESPONSES_MAX).await;
        let mut new = Client::connect(client.kind, &other.ads, BTreeMap::new()).await;
        new.read(RESPONSES_MAX).await;
        assert!(
            client.resources.keys().eq(new.resources.keys()),
            "{:?}: {:?}",
            client.kind,
            [client.resources.keys(), new.resources.keys()]
        );
        let stale = client.contents().into_iter().zip(new.contents()).find(|(old, new)| old != new);
        assert_eq!(stale.map(|((key, _), _)| key), None, "{:?}", client.kind);
        assert_eq!(new.of_type(ResourceType::VirtualHost).next().is_some(), client.kind == VhdsEnvoy);
        if client.kind.is_delta() {
            let mut moved = Client::connect(client.kind, &other.ads, client.resources.clone()).await;
            assert_eq!(moved.read(RESPONSES_MAX).await, 0, "{:?} lacks nothing on another member", client.kind);
        }
    }
    let revision = fixture.snapshot.revision;
    assert!(fixture.registry.have_endpoints(revision));
    for ack_state in fixture.registry.list().iter().flat_map(|proxy| proxy.types.values()) {
        assert_eq!(ack_state.acknowledged, Some(revision));
    }
    other.stop.cancel();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn each_kind_of_client_has_what_a_new_one_would_get(
        first in prop::collection::vec(prop::option::weighted(0.7, 0..SPECS_MAX), RESOURCES.len()),
        steps in prop::collection::vec(prop_oneof![
            6 => (0..RESOURCES.len(), prop::option::weighted(0.75, 0..SPECS_MAX)).prop_map(|(row, spec)| Step::Change(row, spec)),
            8 => (0..KINDS.len(), 1..8_usize).prop_map(|(at, count)| Step::Read(at, count)),
            2 => (0..KINDS.len()).prop_map(Step::Reconnect),
            1 => Just(Step::Compare),
        ], 1..60),
    ) {
        run(first, steps);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_proxy_lags_only_behind_changes_that_affect_it() {
    let mut fixture = server(scoped_to_reviews()).await;
    let mut client = Client::connect(VhdsEnvoy, &fixture.ads, BTreeMap::new()).await;
    client.read(100).await;
    fixture.publish(with(&fixture.snapshot, CIRCUIT_BREAKER));
    let unrelated = fixture.snapshot.revision;
    assert!(fixture.registry.have_endpoints(unrelated), "its stream has not even run");
    fixture.publish(with(&fixture.snapshot, FLIP));
    assert!(fixture.registry.have_endpoints(unrelated) && !fixture.registry.have_endpoints(fixture.snapshot.revision));
    assert_eq!(client.read(100).await, 1, "one virtual host");
    assert!(fixture.registry.have_endpoints(fixture.snapshot.revision));
}

/// A server whose sidecars import only `reviews`, which is routed to `details`.
async fn with_destination_outside_the_scope() -> (Fixture, Client) {
    let route =
        istio("VirtualService", "reviews", "hosts: [reviews], http: [{route: [{destination: {host: details}}]}]");
    let fixture = server(with(&scoped_to_reviews(), &route)).await;
    let mut client = Client::connect(DeltaEnvoy, &fixture.ads, BTreeMap::new()).await;
    client.read(100).await;
    (fixture, client)
}

fn scoped_to_reviews() -> Snapshot {
    with(
        &mesh(BOOKINFO),
        &istio("Sidecar", "default/own", "egress: [{hosts: ['./reviews.default.svc.cluster.local']}]"),
    )
}

#[tokio::test(start_paused = true)]
async fn the_destination_of_an_old_route_gets_endpoints_while_the_new_route_is_rejected() {
    let (mut fixture, mut client) = with_destination_outside_the_scope().await;
    fixture.publish(with(&fixture.snapshot, FLIP));
    let response_nonce = client.responses.next().await.expect("the route").nonce;
    let error_detail = Some(proto::google::rpc::Status::default());
    client
        .requests
        .send(DeltaDiscoveryRequest { response_nonce, error_detail, ..delta(ResourceType::Route, &[], None) })
        .expect("open");
    assert_eq!(client.read(100).await, 0);
    tokio::time::advance(retention::DRAIN_TIME).await;
    fixture.publish(with(
        &fixture.snapshot,
        &istio("WorkloadEntry", "new", "address: 10.0.0.7, ports: {http: 80}, labels: {app: details}"),
    ));
    assert!(client.read(100).await > 0 && fixture.registry.have_endpoints(fixture.snapshot.revision));
    fixture.publish(with(&fixture.snapshot, &FLIP.replace("v3", "v2")));
    compare(&fixture, &mut [client]).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_reconnect_a_cluster_outlives_the_route_that_refers_to_it() {
    let (mut fixture, client) = with_destination_outside_the_scope().await;
    fixture.publish(with(&fixture.snapshot, FLIP));
    let mut client = Client::connect(DeltaEnvoy, &fixture.ads, client.resources).await;
    for _ in 0..10 {
        client.read(1).await;
        for name in client.decoded(ResourceType::Route).flat_map(cluster_names) {
            assert!(client.of_type(ResourceType::Cluster).any(|cluster| cluster.name == name), "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_envoy_keeps_the_destination_of_an_old_route_while_it_drains() {
    let (mut fixture, mut client) = with_destination_outside_the_scope().await;
    fixture.publish(with(&fixture.snapshot, FLIP));
    for expected in [true, false] {
        client.read(100).await;
        assert_eq!(client.of_type(ResourceType::Cluster).any(|cluster| cluster.name.contains("details")), expected);
        tokio::time::advance(retention::DRAIN_TIME).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_envoy_is_not_switched_to_vhds() {
    let (fixture, client) = with_destination_outside_the_scope().await;
    let mut client = Client::connect(VhdsEnvoy, &fixture.ads, client.resources).await;
    assert_eq!(client.read(100).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_envoy_that_reconnects_keeps_its_previous_external_authorizer() {
    let provider = |name| {
        format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{mesh: \
             'extensionProviders: [{{name: opa, envoyExtAuthzGrpc: {{service: {name}.default.svc.cluster.local, port: 9080}}}}]'}}}}"
        )
    };
    let mut fixture = server(with(&scoped_to_reviews(), &provider("details"))).await;
    let mut client = Client::connect(DeltaEnvoy, &fixture.ads, BTreeMap::new()).await;
    client.read(100).await;
    fixture.publish(with(&fixture.snapshot, &provider("productpage")));
    client = Client::connect(DeltaEnvoy, &fixture.ads, client.resources).await;
    client.read(100).await;
    assert!(client.of_type(ResourceType::Cluster).any(|cluster| cluster.name.contains("details")));
    compare(&fixture, &mut [client]).await;
}

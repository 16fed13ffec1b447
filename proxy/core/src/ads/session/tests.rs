//! A gateway that gets its configuration as differences: what a change costs, and that no change is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

use agent::{Config, Identity, Role, StateDir};
use proptest::{collection::vec, prelude::*};
use proto::{
    envoy::{
        config::{
            listener::v3::{FilterChain, FilterChainMatch},
            route::v3::Vhds,
        },
        extensions::filters::network::http_connection_manager::v3::HttpConnectionManager,
        service::discovery::v3::Resource as WireResource,
    },
    google::protobuf::Any,
};
use types::names::TEMPLATE_CHAIN;
use xds::{InspectedConnection, TransportProtocol};

use super::*;
use crate::{
    ads::disk::{self, Log},
    fuzzing::{self, tests::resources as wire},
    listener::Listeners,
    worker::{ProxyShared, Workers},
};

const LISTENER: &str = "https";
const TABLE: &str = "routes";

/// A chain and its key, PEM.
static CERTIFICATE: LazyLock<[String; 2]> = LazyLock::new(|| {
    let certified = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    [certified.cert.pem(), certified.signing_key.serialize_pem()]
});

type Resource = (String, Any);
/// The resources of a control plane, by type URL and name.
type Mesh = BTreeMap<(String, String), Any>;

/// The xDS client of a gateway with its listeners and its disk. The test is its control plane.
struct Gateway {
    client: Client,
    session: Session,
    requests: mpsc::Receiver<DeltaDiscoveryRequest>,
    /// The type URL and the name of all that the requests so far have subscribed to.
    subscribed: BTreeSet<(String, String)>,
    /// What [`Self::sync`] has sent, and the gateway still subscribes to.
    sent: Mesh,
    dir: StateDir,
    log: Log,
    _parent: tempfile::TempDir,
}

impl Gateway {
    fn start() -> Self {
        let parent = tempfile::tempdir().unwrap();
        let trust_bundle = fuzzing::CREDENTIALS.bundle().to_pem().into();
        let mut config = Config { role: Role::Gateway, trust_bundle, ..Config::default() };
        config.limits.workers = 1;
        let dir = StateDir::open(&parent.path().join("state"), &config.hot_restart).unwrap();
        let identity = Identity::load(&config, dir.clone()).unwrap();
        let telemetry = fuzzing::TELEMETRY.clone();
        let clusters = fuzzing::cluster_builder();
        let shared =
            Arc::new(ProxyShared::new(&config, identity.credentials(), telemetry, fuzzing::resolver(), clusters));
        let workers = Arc::new(Workers::start(1, &config.supervisor).unwrap());
        let listeners = Listeners::new(shared.clone(), None, &config);
        let client =
            Client::new(config, fuzzing::builder(), listeners, workers, shared, identity.trust_store(), Arc::default());
        let (sender, requests) = mpsc::channel(REQUESTS_QUEUE);
        let session = Session::new(sender, Node::default());
        let mut gateway = Self {
            client,
            session,
            requests,
            subscribed: BTreeSet::new(),
            sent: Mesh::new(),
            dir,
            log: Log::default(),
            _parent: parent,
        };
        gateway.session.open(&mut gateway.client).unwrap();
        gateway
    }

    /// Sends the difference to `mesh`, until the gateway subscribes to nothing more.
    fn sync(&mut self, mesh: &Mesh) {
        loop {
            let before = (self.sent.clone(), self.subscribed.clone());
            for resource_type in &RESOURCE_TYPES {
                self.sync_type(mesh, resource_type);
            }
            if before.0 == self.sent && before.1 == self.subscribed {
                return;
            }
        }
    }

    fn sync_type(&mut self, mesh: &Mesh, resource_type: &ResourceType) {
        let type_url = resource_type.type_url.to_owned();
        let has_all = resource_type.names.is_none() || self.subscribed.contains(&(type_url.clone(), WILDCARD.into()));
        let wanted = mesh.iter().filter(|(key, _)| key.0 == type_url && (has_all || self.subscribed.contains(key)));
        let changed: Vec<_> = wanted.filter(|(key, any)| self.sent.get(key) != Some(any)).collect();
        let removed = self.sent.extract_if(.., |key, _| key.0 == type_url && !mesh.contains_key(key));
        let removed_resources: Vec<_> = removed.map(|((_, name), _)| name).collect();
        if !changed.is_empty() || !removed_resources.is_empty() {
            self.sent.extend(changed.iter().map(|(key, any)| ((*key).clone(), (*any).clone())));
            let changed = response(changed.into_iter().map(|((_, name), any)| (name.clone(), any.clone())));
            self.respond(DeltaDiscoveryResponse { type_url, removed_resources, ..changed });
        }
    }

    /// Sends resources of one type, which the gateway has to accept.
    fn send(&mut self, resources: impl IntoIterator<Item = Resource>) {
        assert_eq!(self.respond(response(resources)), None);
    }

    /// Lets the gateway apply and save a response. Returns the reason of its NACK.
    fn respond(&mut self, response: DeltaDiscoveryResponse) -> Option<String> {
        self.session.acknowledge(&mut self.client, response).unwrap();
        self.log.save(&self.dir, self.client.resources.take_changes(), tokio::time::Instant::now()).unwrap();
        let mut rejection = None;
        while let Ok(request) = self.requests.try_recv() {
            rejection = rejection.or(request.error_detail.map(|status| status.message));
            for name in request.resource_names_subscribe {
                assert!(self.subscribed.insert((request.type_url.clone(), name)));
            }
            for name in request.resource_names_unsubscribe {
                let key = (request.type_url.clone(), name);
                assert!(self.subscribed.remove(&key));
                self.sent.remove(&key);
            }
        }
        rejection
    }

    /// What the gateway does with a TLS connection and a request for `host`, once nothing is warming.
    fn describe(&mut self, host: &str) -> String {
        let built = self.client.builder.build(Instant::now() + Duration::from_hours(1));
        let server_name = Some(host.to_owned());
        let hello = InspectedConnection { protocol: TransportProtocol::Tls, server_name, ..Default::default() };
        let chain = built.listeners.first().and_then(|listener| listener.chain(&hello));
        let connection =
            chain.map(|chain| format!("{:?} hops={}", chain.tls, chain.http().unwrap().xff_num_trusted_hops));
        let routes = built.snapshot.routes.get(TABLE).into_iter().flat_map(|table| table.routes_of(host));
        let routes = routes.map(|route| {
            let clusters = route.action.cluster_entries().map(|entry| built.snapshot.clusters.get(&entry.cluster));
            let addresses = clusters.flatten().flat_map(|cluster| cluster.endpoints.iter().map(|one| one.address));
            format!("{:?} {:?}", route.request, addresses.collect::<Vec<_>>())
        });
        format!("{connection:?} {:?}", routes.collect::<Vec<_>>())
    }
}

/// A mesh in which each host has a Service, a certificate and a route.
fn mesh_with_hosts(count: usize) -> Mesh {
    let of_host = |index| {
        let host = &format!("host-{index}.test");
        [cluster(host), endpoints(host, 80), server_name(host, host), secret(host), virtual_host(host, host, host)]
    };
    (0..count).flat_map(of_host).chain([template(0, 0), settings(false)]).map(keyed).collect()
}

fn keyed((name, any): Resource) -> ((String, String), Any) {
    ((any.type_url.clone(), name), any)
}

fn response(resources: impl IntoIterator<Item = Resource>) -> DeltaDiscoveryResponse {
    let mut response = DeltaDiscoveryResponse::default();
    for (name, any) in resources {
        response.type_url.clone_from(&any.type_url);
        response.resources.push(WireResource {
            name,
            version: "1".to_owned(),
            resource: Some(any),
            ..Default::default()
        });
    }
    response
}

fn cluster(name: &str) -> Resource {
    (name.to_owned(), wire::any(&wire::cluster(name)))
}

fn endpoints(cluster: &str, port: u16) -> Resource {
    (cluster.to_owned(), wire::any(&wire::assignment(cluster, &[([10, 0, 0, 1], port).into()])))
}

fn secret(name: &str) -> Resource {
    (name.to_owned(), wire::any(&wire::secret(name, &CERTIFICATE[0], &CERTIFICATE[1])))
}

/// The listener of the TLS port, at any free port if `port` is 0. Its versions differ in `xff_num_trusted_hops`.
fn template(port: u16, xff_num_trusted_hops: u32) -> Resource {
    let manager = HttpConnectionManager { xff_num_trusted_hops, ..wire::manager("unused") };
    let mut listener = wire::http_listener(LISTENER, port, &manager);
    listener.filter_chains[0].filter_chain_match =
        Some(FilterChainMatch { transport_protocol: TEMPLATE_CHAIN.to_owned(), ..Default::default() });
    (LISTENER.to_owned(), wire::any(&listener))
}

fn server_name(host: &str, secret: &str) -> Resource {
    let manager = HttpConnectionManager { route_specifier: wire::manager(TABLE).route_specifier, ..Default::default() };
    let chain = FilterChain {
        filters: vec![wire::network_filter("http", wire::any(&manager))],
        ..wire::https_listener("", 0, TABLE, secret, None).filter_chains.remove(0)
    };
    let name = format!("{LISTENER}/{host}");
    (name.clone(), wire::any(&Listener { name, filter_chains: vec![chain], ..Default::default() }))
}

/// The RDS resource of the table. All routes inherit its removal of a header.
fn settings(removes_header: bool) -> Resource {
    let table = RouteConfiguration {
        name: TABLE.to_owned(),
        vhds: Some(Vhds::default()),
        request_headers_to_remove: Vec::from_iter(removes_header.then(|| "x-debug".to_owned())),
        ..Default::default()
    };
    (TABLE.to_owned(), wire::any(&table))
}

fn virtual_host(name: &str, domain: &str, cluster: &str) -> Resource {
    let name = format!("{TABLE}/{name}");
    let routes = vec![wire::route_to(cluster)];
    (name.clone(), wire::any(&VirtualHost { name, domains: vec![domain.to_owned()], routes, ..Default::default() }))
}

/// The responses for one round of each common change, by the name of the change.
fn common_changes(round: u16) -> [(&'static str, Vec<DeltaDiscoveryResponse>); 5] {
    let existing = format!("host-{round}.test");
    let [route, ingress, service] = ["route", "ingress", "service"].map(|kind| format!("{kind}-{round}.test"));
    let joint = DeltaDiscoveryResponse {
        system_version_info: VIRTUAL_HOSTS_FOLLOW.to_owned(),
        ..response([server_name(&ingress, &ingress)])
    };
    [
        ("route", vec![response([virtual_host(&route, &route, &existing)])]),
        ("Ingress", vec![joint, response([virtual_host(&ingress, &ingress, &existing)]), response([secret(&ingress)])]),
        ("endpoint", vec![response([endpoints(&existing, 81)])]),
        ("Service", vec![response([cluster(&service)]), response([endpoints(&service, 80)])]),
        ("policy", vec![response([template(0, u32::from(round) + 1)])]),
    ]
}

/// The bytes that each common change allocates. Single changes vary, because a node of a map may have to split.
fn mean_bytes(hosts: usize) -> BTreeMap<&'static str, u64> {
    const ROUNDS: u16 = 32;
    let mut gateway = Gateway::start();
    gateway.sync(&mesh_with_hosts(hosts));
    let mut bytes = BTreeMap::new();
    for (change, responses) in (0..ROUNDS).flat_map(common_changes) {
        let apply = || responses.into_iter().for_each(|response| assert_eq!(gateway.respond(response), None));
        *bytes.entry(change).or_default() += allocation_counter::measure(apply).bytes_total / u64::from(ROUNDS);
    }
    let description = gateway.describe("ingress-0.test");
    for expected in ["ingress-0.test", &format!("hops={ROUNDS}"), "10.0.0.1:81"] {
        assert!(description.contains(expected), "the changes are active: {description}");
    }
    bytes
}

#[tokio::test]
async fn a_change_allocates_the_same_in_a_gateway_of_any_size() {
    let small = mean_bytes(500);
    let large = mean_bytes(5_000);
    println!("bytes at 500 hosts: {small:?}\nbytes at 5,000 hosts: {large:?}");
    for (change, bytes) in large {
        assert!(2 * bytes <= 3 * small[change], "{change}: {bytes} bytes against {}", small[change]);
    }
}

/// A resource to put, or to remove if the flag is `false`. The last of 40 hosts stays, and so do the table and the
/// listener, because the gateway keeps the last version of an incomplete one.
fn any_change() -> impl Strategy<Value = (Resource, bool)> {
    let host = || prop_oneof![0..3, 0..39].prop_map(|index| format!("host-{index}.test"));
    let domain =
        || prop_oneof![3 => host(), 1 => prop::sample::select(&["*", "*.test", "*.a.test"]).prop_map(String::from)];
    let removable = prop_oneof![
        host().prop_map(|host| cluster(&host)),
        (host(), 80..83_u16).prop_map(|(host, port)| endpoints(&host, port)),
        host().prop_map(|host| secret(&host)),
        (domain(), host()).prop_map(|(name, secret)| server_name(&name, &secret)),
        (host(), domain(), host()).prop_map(|(name, domain, cluster)| virtual_host(&name, &domain, &cluster)),
    ];
    let permanent = prop_oneof![(0..3_u32).prop_map(|hops| template(0, hops)), any::<bool>().prop_map(settings)];
    prop_oneof![8 => (removable, any::<bool>()), 1 => (permanent, Just(true))]
}

/// All that can be observed of a gateway: its traffic, its subscriptions, its snapshot and its disk.
fn observe(mut gateway: Gateway) -> Vec<String> {
    let hosts = (0..40).map(|index| format!("host-{index}.test")).chain(["b.a.test", "other"].map(String::from));
    let mut seen: Vec<_> = hosts.map(|host| format!("{host}: {}", gateway.describe(&host))).collect();
    let snapshot = gateway.client.builder.build(Instant::now()).snapshot;
    seen.push(format!("{:?}", gateway.subscribed));
    seen.push(format!("{:?}", snapshot.clusters.keys().collect::<BTreeSet<_>>()));
    seen.push(format!("{:?}", snapshot.secrets.keys().collect::<BTreeSet<_>>()));
    seen.push(format!("{:?}", snapshot.routes[TABLE].clusters.keys().collect::<BTreeSet<_>>()));
    let saved = disk::load(&gateway.dir).unwrap().into_iter().map(|one| keyed((one.name, one.any)));
    assert!(saved.collect::<Mesh>() == gateway.sent, "the disk has what was sent");
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn differences_lead_to_the_same_gateway_as_a_fresh_start(revisions in vec(vec(any_change(), 1..8), 1..10)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _entered = runtime.enter();
        let mut mesh = mesh_with_hosts(40);
        let mut updated = Gateway::start();
        for changes in revisions {
            updated.sync(&mesh);
            for (resource, is_put) in changes {
                let (key, any) = keyed(resource);
                if is_put { mesh.insert(key, any) } else { mesh.remove(&key) };
            }
        }
        // A virtual host with a duplicate domain keeps its last version, which a fresh gateway lacks.
        let mut domains = BTreeSet::new();
        mesh.retain(|(type_url, _), any| {
            *type_url != VirtualHost::type_url() || domains.insert(VirtualHost::decode(&*any.value).unwrap().domains)
        });
        updated.sync(&mesh);
        let mut fresh = Gateway::start();
        fresh.sync(&mesh);
        for (updated, fresh) in observe(updated).into_iter().zip(observe(fresh)) {
            prop_assert_eq!(updated, fresh);
        }
    }
}

#[tokio::test]
async fn the_most_specific_server_name_gets_a_connection() {
    let mut gateway = Gateway::start();
    let names = [("*", "other"), ("*.test", "short"), ("*.a.test", "long"), ("b.a.test", "exact")];
    gateway.send(names.map(|(name, secret)| server_name(name, secret)).into_iter().chain([template(0, 0)]));
    for (host, secret) in [("b.a.test", "exact"), ("c.b.a.test", "long"), ("a.test", "short"), ("test", "other")] {
        assert!(gateway.describe(host).contains(secret), "{host}");
    }
}

#[tokio::test]
async fn a_tls_context_serves_until_its_last_server_name_is_removed() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let accepts = async |host: &'static str| {
        let config = tls::web::client_config_for(&[], &tls::web::ServerVerification::Insecure, None, &[]).unwrap();
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        tokio_rustls::TlsConnector::from(config).connect(host.try_into().unwrap(), stream).await.is_ok()
    };
    let mut gateway = Gateway::start();
    let mut mesh = mesh_with_hosts(1);
    mesh.extend([template(port, 0), secret("shared"), server_name("a.test", "shared")].map(keyed));
    gateway.sync(&mesh);
    assert_eq!([accepts("a.test").await, accepts("b.test").await], [true, false]);
    mesh.extend([keyed(server_name("b.test", "shared"))]);
    gateway.sync(&mesh);
    mesh.remove(&keyed(server_name("a.test", "shared")).0);
    gateway.sync(&mesh);
    assert_eq!([accepts("a.test").await, accepts("b.test").await], [false, true]);
}

#[tokio::test]
async fn a_connection_of_a_replaced_listener_finds_the_old_table_after_a_joint_update() {
    const HOST: &str = "host-0.test";
    let mut gateway = Gateway::start();
    gateway.sync(&mesh_with_hosts(1));
    let listener = |gateway: &mut Gateway| gateway.client.builder.build(Instant::now()).listeners.remove(0);
    let has_new_host = |gateway: &Gateway, listener: &xds::ListenerConfig| {
        let chain = listener.chain(&InspectedConnection { server_name: Some(HOST.into()), ..Default::default() });
        let routes = chain.unwrap().http().unwrap().routes.clone();
        gateway.client.shared.snapshot.load().route_table(&routes, HOST).unwrap().has_virtual_host("new.test")
    };
    let old = listener(&mut gateway);
    let system_version_info = VIRTUAL_HOSTS_FOLLOW.to_owned();
    gateway.respond(DeltaDiscoveryResponse { system_version_info, ..response([template(0, 1)]) });
    assert!(Arc::ptr_eq(&old, &listener(&mut gateway)), "the listener waits for its virtual hosts");
    let before_switch = Instant::now();
    gateway.send([virtual_host("new.test", "new.test", HOST)]);
    let new = listener(&mut gateway);
    assert_eq!([has_new_host(&gateway, &old), has_new_host(&gateway, &new)], [false, true]);

    let clusters = RESOURCE_TYPES.iter().find(|one| one.type_url == cluster(HOST).1.type_url).unwrap();
    let builder = &mut gateway.client.builder;
    builder.remove(clusters, HOST);
    let built = builder.build(before_switch);
    assert!(built.snapshot.clusters.contains_key(HOST), "the old table keeps a removed cluster");
    assert!(!builder.build(built.rebuild_at.unwrap()).snapshot.clusters.contains_key(HOST));
}

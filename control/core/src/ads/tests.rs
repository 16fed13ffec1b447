//! The discovery service over a socket, with a generated client and with an unmodified Envoy.

mod convergence;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use compiler::{
    ResourceType, Snapshot,
    testing::{BOOKINFO, mesh, trust_domain, with},
};
use proto::{
    envoy::{
        config::core::v3::Node,
        service::discovery::v3::{
            DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest,
            aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::protobuf::{ListValue, Struct, Value, value::Kind},
};
use tls::PeerInfo;
use tokio::{net::TcpListener, sync::mpsc, time::timeout};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use types::{Revision, SpiffeId};

use super::*;
use crate::{
    directory,
    registry::{ProxyStatus, Registry},
    testing::Store,
};

/// The timeout of every step.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An ADS server on loopback that authenticates every caller as one workload.
struct Fixture {
    snapshot: Snapshot,
    publish: watch::Sender<Option<Arc<CompiledMesh>>>,
    registry: Registry,
    stop: CancellationToken,
    addr: SocketAddr,
    ads: Ads,
}

impl Fixture {
    async fn start(caller: &str) -> Self {
        Self::with_limits(caller, Limits::default()).await
    }

    async fn with_limits(caller: &str, limits: Limits) -> Self {
        Self::with_snapshot(caller, limits, mesh(&BOOKINFO.replace("8080", &free_port().to_string()))).await
    }

    async fn with_snapshot(caller: &str, limits: Limits, snapshot: Snapshot) -> Self {
        let (publish, compiled) = watch::channel(None);
        let metrics = Metrics::default();
        let stop = CancellationToken::new();
        let directory =
            directory::watch(Store::new().client(), None, &tasks::Supervisor::default().group(stop.clone()));
        let log = LogLimiter::new(&limits);
        let trust_bundle = watch::channel(TrustBundleSecret::default()).1;
        let registry = metrics.registry.clone();
        let shutdown = stop.clone();
        let ads =
            Ads::new(Config { limits, compiled, trust_bundle, ca_log: None, directory, metrics, log, stop: shutdown });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let addr = listener.local_addr().expect("bound");
        let spiffe_id = Some(SpiffeId::parse(caller).expect("valid"));
        let authenticate = move |mut request: Request<()>| {
            request
                .extensions_mut()
                .insert(PeerInfo { spiffe_id: spiffe_id.clone(), ..PeerInfo::without_certificate(addr) });
            Ok(request)
        };
        let service = tonic::service::interceptor::InterceptedService::new(ads.clone(), authenticate);
        let serving = tonic::transport::Server::builder().add_service(service);
        let shutdown = stop.clone().cancelled_owned();
        tokio::spawn(serving.serve_with_incoming_shutdown(TcpListenerStream::new(listener), shutdown));
        let mut fixture = Self { snapshot, publish, registry, stop, addr, ads };
        fixture.publish(fixture.snapshot.clone());
        fixture
    }

    fn publish(&mut self, snapshot: Snapshot) {
        let earlier = self.publish.borrow().clone();
        self.snapshot = snapshot.clone();
        self.publish_compiled(CompiledMesh::new(snapshot, &trust_domain(), earlier.as_deref()));
    }

    fn publish_compiled(&self, compiled: CompiledMesh) {
        let compiled = Arc::new(compiled);
        self.publish.send_replace(Some(compiled.clone()));
        self.registry.advance_to(&compiled);
    }

    /// Waits until the proxy has acknowledged the newest revision of every type.
    async fn wait_until_up_to_date(&self) {
        let wanted = self.snapshot.revision;
        let wait = async {
            while !self.is_up_to_date(wanted) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("not up to date: {:#?}", self.registry.list()));
    }

    fn is_up_to_date(&self, wanted: Revision) -> bool {
        let proxies = self.registry.list();
        for (resource_type, ack_state) in proxies.iter().flat_map(|proxy| &proxy.types) {
            assert_eq!(ack_state.rejected, None, "{resource_type:?}");
        }
        let done = |proxy: &ProxyStatus| proxy.types.values().all(|ack_state| ack_state.acknowledged == Some(wanted));
        // No gateway has a certificate here, so no proxy subscribes to secrets. Only an Envoy uses ECDS.
        let is_subscribed = |proxy: &ProxyStatus| {
            let mut types = ResourceType::all()
                .filter(|one| !matches!(one, ResourceType::ExtensionConfig | ResourceType::VirtualHost));
            types.all(|one| proxy.types.contains_key(&one) == (one != ResourceType::Secret))
        };
        proxies.len() == 1 && is_subscribed(&proxies[0]) && proxies.iter().all(done)
    }
}

const RATINGS: &str = "spiffe://cluster.local/ns/default/sa/bookinfo-ratings";
const FLIP: &str = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: reviews}\nspec: {hosts: [reviews], http: [{route: [{destination: {host: reviews, subset: v3}}]}]}\n";
const CIRCUIT_BREAKER: &str = "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: details}\nspec: {host: details, trafficPolicy: {connectionPool: {tcp: {maxConnections: 3}}}}\n";

fn text(text: &str) -> Value {
    Value { kind: Some(Kind::StringValue(text.to_owned())) }
}

fn node(service_account: &str) -> Node {
    let fields = [
        ("NAMESPACE", text("default")),
        ("SERVICE_ACCOUNT", text(service_account)),
        ("HTTP_PROXY_PORT", text("15001")),
    ];
    let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let id = "sidecar~127.0.0.1~ratings.default~default.svc.cluster.local".to_owned();
    Node { id, metadata: Some(Struct { fields }), ..Default::default() }
}

fn delta(resource_type: ResourceType, names: &[&str], node: Option<Node>) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        node,
        type_url: resource_type.type_url().to_owned(),
        resource_names_subscribe: names.iter().map(|&name| name.to_owned()).collect(),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_change_reaches_a_client_that_subscribed() {
    let mut fixture = Fixture::start(RATINGS).await;
    let mut client =
        AggregatedDiscoveryServiceClient::connect(format!("http://{}", fixture.addr)).await.expect("connected");
    let (requests, outgoing) = mpsc::channel(8);
    requests.send(delta(ResourceType::Route, &["http_proxy"], Some(node("bookinfo-ratings")))).await.expect("sent");
    let mut responses =
        client.delta_aggregated_resources(ReceiverStream::new(outgoing)).await.expect("opened").into_inner();
    let first = timeout(TIMEOUT, responses.message()).await.expect("in time").expect("a response").expect("one");
    assert_eq!((first.resources.len(), &*first.resources[0].name), (1, "http_proxy"));
    assert_eq!(first.system_version_info, fixture.snapshot.revision.to_string());

    fixture.publish(with(&fixture.snapshot, FLIP));
    let second = timeout(TIMEOUT, responses.message()).await.expect("in time").expect("a response").expect("one");
    assert_ne!(second.resources[0].version, first.resources[0].version);
    assert_eq!(second.system_version_info, fixture.snapshot.revision.to_string());
    assert_eq!(fixture.registry.list().len(), 1);

    fixture.stop.cancel();
    assert!(timeout(TIMEOUT, responses.message()).await.expect("in time").is_err());
}

#[tokio::test]
async fn a_node_must_match_its_certificate() {
    let fixture = Fixture::start(RATINGS).await;
    let mut client =
        AggregatedDiscoveryServiceClient::connect(format!("http://{}", fixture.addr)).await.expect("connected");
    for (request, code) in [
        (delta(ResourceType::Cluster, &[], Some(node("bookinfo-reviews"))), tonic::Code::PermissionDenied),
        (delta(ResourceType::Cluster, &[], None), tonic::Code::InvalidArgument),
    ] {
        let (requests, outgoing) = mpsc::channel(8);
        requests.send(request).await.expect("sent");
        let outcome = client.delta_aggregated_resources(ReceiverStream::new(outgoing)).await;
        let status = match outcome {
            Ok(response) => response.into_inner().message().await.expect_err("rejected"),
            Err(status) => status,
        };
        assert_eq!(status.code(), code, "{status}");
    }
}

/// A proxy's side of a delta stream.
struct Proxy {
    requests: mpsc::Sender<DeltaDiscoveryRequest>,
    responses: Streaming<DeltaDiscoveryResponse>,
}

impl Proxy {
    async fn open(fixture: &Fixture, first: DeltaDiscoveryRequest) -> Result<Self, Status> {
        let mut client =
            AggregatedDiscoveryServiceClient::connect(format!("http://{}", fixture.addr)).await.expect("connected");
        let (requests, outgoing) = mpsc::channel(8);
        requests.send(first).await.expect("sent");
        let responses = client.delta_aggregated_resources(ReceiverStream::new(outgoing)).await?.into_inner();
        Ok(Self { requests, responses })
    }

    async fn next(&mut self) -> Result<DeltaDiscoveryResponse, Status> {
        Ok(timeout(TIMEOUT, self.responses.message()).await.expect("in time")?.expect("a response"))
    }
}

/// Regression test: while routes were added, a gateway's stream compiled without a pause, and its member responded to
/// no ping.
#[tokio::test]
async fn a_stream_that_never_catches_up_does_not_block_its_thread() {
    let fixture = Fixture::start(RATINGS).await;
    // Only the registry gets this change. So each configuration that the stream compiles is outdated at once.
    let published = fixture.publish.borrow().clone();
    fixture.registry.advance_to(&CompiledMesh::new(
        with(&fixture.snapshot, FLIP),
        &trust_domain(),
        published.as_deref(),
    ));
    let first = delta(ResourceType::Route, &["http_proxy"], Some(node("bookinfo-ratings")));
    Proxy::open(&fixture, first).await.expect("opened").next().await.expect("a response");
}

#[tokio::test]
async fn a_stream_tells_what_its_proxy_has_rejected() {
    let fixture = Fixture::start(RATINGS).await;
    let first = delta(ResourceType::Route, &["http_proxy"], Some(node("bookinfo-ratings")));
    let mut proxy = Proxy::open(&fixture, first).await.expect("opened");
    let response = proxy.responses.message().await.expect("open").expect("a response");
    let error_detail = Some(proto::google::rpc::Status { message: "no".to_owned(), ..Default::default() });
    let nack =
        DeltaDiscoveryRequest { response_nonce: response.nonce, error_detail, ..delta(ResourceType::Route, &[], None) };
    proxy.requests.send(nack).await.expect("open");
    let connected = crate::ConnectedProxies::new(fixture.registry.clone(), fixture.publish.subscribe());
    assert_eq!(connected.sent(|id| id.contains("reviews")).count(), 0);
    let rejected = async {
        loop {
            let (_, query) = connected.sent(|id| id.contains("ratings")).next().expect("the stream");
            if let Some(routes) = query.await.expect("an answer").into_iter().find(|sent| !sent.is_pending) {
                return routes;
            }
        }
    };
    let routes = timeout(TIMEOUT, rejected).await.expect("in time");
    assert_eq!((routes.rejection.as_deref(), &*routes.rejected[0].name), (Some("no"), "http_proxy"));
}

#[tokio::test]
async fn a_proxy_that_subscribes_to_too_many_missing_resources_is_rejected() {
    let limits = Limits { account_names_bytes_max: 30_000, ..Limits::default() };
    let fixture = Fixture::with_limits(RATINGS, limits).await;
    let mut proxy = Proxy::open(&fixture, delta(ResourceType::Route, &["http_proxy"], Some(node("bookinfo-ratings"))))
        .await
        .unwrap();
    proxy.next().await.expect("configured");
    let mut sent = 0;
    let rejected = loop {
        let names: Vec<_> = (0..100).map(|number| format!("missing-{sent}-{number}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        sent += 1;
        proxy.requests.send(delta(ResourceType::Endpoints, &names, None)).await.expect("open");
        if let Err(status) = proxy.next().await {
            break status;
        }
    };
    assert_eq!(rejected.code(), tonic::Code::ResourceExhausted, "{rejected}");
    assert_eq!(sent, 3, "each takes about 11 kB");
}

#[tokio::test]
async fn the_ports_of_a_proxy_count_against_its_service_account() {
    let fixture = Fixture::with_limits(RATINGS, Limits { account_names_bytes_max: 100_000, ..Limits::default() }).await;
    for (ports, is_served) in [(20, true), (21, false)] {
        let inbound = |port| {
            let fields = [
                ("name", text(&format!("p{port}"))),
                ("port", text(&format!("{port}"))),
                ("app_port", text("80")),
                ("bind", text("127.0.0.1")),
            ];
            let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
            Value { kind: Some(Kind::StructValue(Struct { fields })) }
        };
        let mut node = node("bookinfo-ratings");
        let list = Value { kind: Some(Kind::ListValue(ListValue { values: (1..=ports).map(inbound).collect() })) };
        node.metadata.get_or_insert_default().fields.insert("MESHSTORE_INBOUND".to_owned(), list);
        let mut proxy = Proxy::open(&fixture, delta(ResourceType::Route, &["http_proxy"], Some(node))).await.unwrap();
        let expected = if is_served { Ok(()) } else { Err(tonic::Code::ResourceExhausted) };
        assert_eq!(proxy.next().await.map(drop).map_err(|status| status.code()), expected);
    }
}

#[tokio::test]
async fn the_streams_of_one_certificate_are_bounded() {
    let limits = Limits { certificate_streams_max: 2, ..Limits::default() };
    let fixture = Fixture::with_limits(RATINGS, limits).await;
    let mut open = Vec::new();
    for _ in 0..10 {
        let first = delta(ResourceType::Route, &["http_proxy"], Some(node("bookinfo-ratings")));
        let mut proxy = Proxy::open(&fixture, first).await.expect("opened");
        proxy.next().await.expect("the newest stream is served");
        open.push(proxy);
    }
    for proxy in &mut open[..8] {
        assert_eq!(proxy.next().await.expect_err("closed").code(), tonic::Code::Aborted);
    }
    assert_eq!(fixture.registry.list().len(), 2);
}

#[tokio::test]
async fn a_proxy_with_oversized_node_metadata_is_rejected() {
    let fixture = Fixture::start(RATINGS).await;
    let mut long = node("bookinfo-ratings");
    long.metadata.as_mut().expect("set").fields.insert("LABELS".to_owned(), text(&"a".repeat(100_000)));
    let rejected = match Proxy::open(&fixture, delta(ResourceType::Cluster, &[], Some(long))).await {
        Ok(mut proxy) => proxy.next().await.expect_err("rejected"),
        Err(status) => status,
    };
    assert!(rejected.message().contains("the limit is 65536"), "{rejected}");
}

/// A running Envoy. It is stopped at the end of the test.
struct Envoy(Child);

impl Drop for Envoy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The Envoy that `scripts/setup.sh test` installs, or the one in `MESHSTORE_ENVOY`.
fn envoy() -> PathBuf {
    let installed = || PathBuf::from(std::env::var("HOME").expect("a home")).join(".cache/meshstore/bin/envoy");
    std::env::var("MESHSTORE_ENVOY").map_or_else(|_| installed(), PathBuf::from)
}

fn free_port() -> u16 {
    let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    socket.local_addr().expect("bound").port()
}

fn bootstrap(directory: &Path, addr: SocketAddr, api_type: &str, role: &str) -> PathBuf {
    let key = rcgen::KeyPair::generate().expect("a key");
    let certificate = rcgen::CertificateParams::new(vec![]).expect("valid").self_signed(&key).expect("signed");
    let secret = |text: String| serde_json::json!({ "inline_string": text });
    let inbound = |name: &str, app_port: u16| serde_json::json!({"name": name, "bind": "127.0.0.1", "port": free_port(), "app_port": app_port});
    let metadata = serde_json::json!({
        "NAMESPACE": "default", "SERVICE_ACCOUNT": "bookinfo-ratings", "HTTP_PROXY_PORT": free_port().to_string(),
        "LABELS": {"app": "ratings", "istio": "ingressgateway"},
        "MESHSTORE_INBOUND": [inbound("http", 9080), inbound("tcp-db", 27017), inbound("http-other", 9999)],
        "MESHSTORE_TCP_OUTBOUND":
            [{"bind": "127.0.0.1", "port": free_port(), "host": "ratings", "service_port": 27017}],
    });
    let http2 = serde_json::json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
        "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
        "explicit_http_config": {"http2_protocol_options": {}}}});
    let address = serde_json::json!({"socket_address": {"address": "127.0.0.1", "port_value": addr.port()}});
    let config = serde_json::json!({
        "node": {"id": format!("{role}~127.0.0.1~ratings.default~default.svc.cluster.local"), "cluster": "ratings.default", "metadata": metadata},
        "dynamic_resources": {
            "ads_config": {"api_type": api_type, "transport_api_version": "V3", "grpc_services": [{"envoy_grpc": {"cluster_name": "ads"}}]},
            "cds_config": {"ads": {}, "resource_api_version": "V3"},
            "lds_config": {"ads": {}, "resource_api_version": "V3"},
        },
        "static_resources": {
            "clusters": [{"name": "ads", "type": "STATIC", "typed_extension_protocol_options": http2,
                "load_assignment": {"cluster_name": "ads", "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}]}}],
            "secrets": [
                {"name": "default", "tls_certificate": {"certificate_chain": secret(certificate.pem()), "private_key": secret(key.serialize_pem())}},
                {"name": "ROOTCA", "validation_context": {"trusted_ca": secret(certificate.pem())}},
            ],
        },
    });
    let path = directory.join("envoy.json");
    std::fs::write(&path, config.to_string()).expect("written");
    path
}

async fn drive(api_type: &str, role: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut fixture = Fixture::start(RATINGS).await;
    let config = bootstrap(directory.path(), fixture.addr, api_type, role);
    let log = std::fs::File::create(directory.path().join("envoy.log")).expect("created");
    let envoy = Command::new(envoy())
        .args(["--concurrency", "1", "--disable-hot-restart", "--log-level", "warning", "--config-path"])
        .arg(config)
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .expect("Envoy starts; scripts/setup.sh test installs it");
    let _envoy = Envoy(envoy);
    fixture.wait_until_up_to_date().await;
    fixture.publish(with(&fixture.snapshot, FLIP));
    fixture.wait_until_up_to_date().await;
    fixture.publish(with(&fixture.snapshot, CIRCUIT_BREAKER));
    let sent = std::time::Instant::now();
    fixture.wait_until_up_to_date().await;
    assert!(sent.elapsed() < Duration::from_secs(5), "a changed cluster waited for its endpoints");
}

#[tokio::test]
async fn an_unmodified_envoy_accepts_a_sidecars_configuration() {
    drive("DELTA_GRPC", "sidecar").await;
    drive("GRPC", "sidecar").await;
}

#[tokio::test]
async fn an_unmodified_envoy_accepts_a_gateways_configuration() {
    drive("DELTA_GRPC", "router").await;
    drive("GRPC", "router").await;
}

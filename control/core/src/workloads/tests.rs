//! Registration over a socket, with an in-memory store.

use std::net::Ipv4Addr;

use proto::mesh::{
    Deregister, KeepAlive, register_request, workloads_client::WorkloadsClient, workloads_server::WorkloadsServer,
};
use tls::PeerInfo;
use tokio::{net::TcpListener, sync::mpsc};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};

use super::*;
use crate::{directory, testing::Store};

const KEY: &str = "/mesh/config/networking.istio.io/WorkloadEntry/default/reviews-1.reviews";
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server that authenticates every caller as `caller`.
async fn serve(store: &Store, caller: &str, stop: &CancellationToken) -> String {
    serve_with(store, caller, stop, Limits::default()).await
}

async fn serve_with(store: &Store, caller: &str, stop: &CancellationToken, limits: Limits) -> String {
    let tasks = tasks::Supervisor::default().group(stop.clone());
    let directory = directory::watch(store.client(), None, &tasks);
    let source = store.source();
    let config_store = ConfigStore::new(&source, 128);
    let compiled = source.publish.subscribe();
    tasks.spawn("watch", source.watch());
    let workloads = Workloads::new(Config {
        client: store.client(),
        store: config_store,
        log: LogLimiter::new(&limits),
        limits,
        compiled,
        directory,
        registry: Registry::default(),
        ca_log: None,
        stop: stop.clone(),
    });
    workloads.start(StreamLimiter::new(&Limits::default(), stop), SyncAdmission::new(), &tasks);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let addr = listener.local_addr().expect("bound");
    let spiffe_id = Some(SpiffeId::parse(caller).expect("valid"));
    let authenticate = move |mut request: Request<()>| {
        request
            .extensions_mut()
            .insert(PeerInfo { spiffe_id: spiffe_id.clone(), ..PeerInfo::without_certificate(addr) });
        Ok(request)
    };
    let serving =
        tonic::transport::Server::builder().add_service(WorkloadsServer::with_interceptor(workloads, authenticate));
    tokio::spawn(serving.serve_with_incoming(TcpListenerStream::new(listener)));
    format!("http://{addr}")
}

fn workload() -> Workload {
    Workload {
        name: "reviews-1".to_owned(),
        namespace: "default".to_owned(),
        service_account: "reviews".to_owned(),
        labels: [("app".to_owned(), "reviews".to_owned())].into(),
        address: "127.0.0.1".to_owned(),
        ports: [("http".to_owned(), 20001)].into(),
        instance: "one".to_owned(),
        ..Workload::default()
    }
}

fn register(workload: Workload) -> RegisterRequest {
    RegisterRequest { request: Some(register_request::Request::Workload(workload)) }
}

fn keep_alive() -> RegisterRequest {
    RegisterRequest { request: Some(register_request::Request::KeepAlive(KeepAlive {})) }
}

fn deregister() -> RegisterRequest {
    RegisterRequest { request: Some(register_request::Request::Deregister(Deregister {})) }
}

/// A proxy's side of the stream.
struct Peer {
    requests: mpsc::Sender<RegisterRequest>,
    responses: Streaming<RegisterResponse>,
}

impl Peer {
    async fn open(server: &str, first: RegisterRequest) -> Result<Self, Status> {
        let endpoint = tonic::transport::Endpoint::new(server.to_owned()).expect("a URI");
        let mut client = WorkloadsClient::new(endpoint.connect().await.expect("connected"));
        let (requests, outgoing) = mpsc::channel(8);
        requests.send(first).await.expect("open");
        let responses = client.register(ReceiverStream::new(outgoing)).await?.into_inner();
        Ok(Self { requests, responses })
    }

    async fn response(&mut self) -> Result<Option<i64>, Status> {
        let next = timeout(TIMEOUT, self.responses.message()).await.expect("in time");
        next.map(|response| response.map(|response| response.ttl_seconds))
    }
}

/// The response to `first` on a new stream.
async fn outcome(server: &str, first: RegisterRequest) -> Result<Option<i64>, Status> {
    Peer::open(server, first).await?.response().await
}

const RATINGS: &str = "spiffe://cluster.local/ns/default/sa/ratings";
const REVIEWS: &str = "spiffe://cluster.local/ns/default/sa/reviews";

#[tokio::test]
async fn a_workload_stays_while_its_proxy_keeps_it_alive() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut peer = Peer::open(&server, register(workload())).await.expect("opened");
    assert_eq!(peer.response().await.expect("registered"), Some(10));
    let (json, lease) = store.get(KEY).expect("stored");
    assert!(
        json.contains(r#""security.istio.io/tlsMode":"istio""#) && json.contains(r#""serviceAccount":"reviews""#),
        "{json}"
    );
    assert_eq!(lease, 1);

    peer.requests.send(keep_alive()).await.expect("open");
    assert_eq!(peer.response().await.expect("renewed"), Some(10));
    store.expire(lease);
    assert_eq!(store.get(KEY), None);
    peer.requests.send(keep_alive()).await.expect("open");
    assert_eq!(peer.response().await.expect("registered again"), Some(10));
    assert_eq!(store.get(KEY).expect("again").1, 2);

    peer.requests.send(deregister()).await.expect("open");
    assert_eq!(peer.response().await.expect("deregistered"), Some(0));
    assert_eq!(store.get(KEY), None);
}

#[tokio::test]
async fn a_new_workload_takes_the_name_of_a_terminating_one() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let terminating = Workload { is_terminating: true, ..workload() };
    let mut old = Peer::open(&server, register(terminating.clone())).await.expect("opened");
    assert_eq!(old.response().await.expect("registered"), Some(10));
    assert!(store.get(KEY).expect("stored").0.contains(TERMINATING_LABEL));

    let successor = Workload { instance: "two".to_owned(), ..workload() };
    assert_eq!(outcome(&server, register(successor)).await.expect("registered"), Some(10));
    // It cannot take the name back, and is deregistered instead.
    old.requests.send(register(terminating)).await.expect("open");
    assert_eq!(old.response().await.expect("deregistered"), Some(0));
    assert!(!store.get(KEY).expect("the successor").0.contains(TERMINATING_LABEL));
}

#[tokio::test]
async fn a_restarted_server_continues_a_registration() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut first = Peer::open(&server, register(workload())).await.expect("opened");
    first.response().await.expect("registered");
    stop.cancel();
    assert_eq!(first.response().await.expect_err("the server stops").code(), Code::Unavailable);
    let (before, _) = store.get(KEY).expect("the registration outlives the server");

    let server = serve(&store, REVIEWS, &CancellationToken::new()).await;
    let mut second = Peer::open(&server, register(workload())).await.expect("opened");
    second.response().await.expect("registered");
    let (after, lease) = store.get(KEY).expect("still there");
    assert_eq!((after, lease), (before, 1), "the lease is reused");

    let moved = Workload { address: "127.0.0.2".to_owned(), ..workload() };
    second.requests.send(register(moved)).await.expect("open");
    second.response().await.expect("registered");
    let (after, lease) = store.get(KEY).expect("still there");
    assert!(after.contains("127.0.0.2") && lease == 2, "{after} {lease}");
}

#[tokio::test]
async fn a_registration_outlives_its_stream() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut first = Peer::open(&server, register(workload())).await.expect("opened");
    first.response().await.expect("registered");
    let Peer { requests, mut responses } = first;
    drop(requests);
    assert!(timeout(TIMEOUT, responses.message()).await.expect("in time").expect("closed cleanly").is_none());
    assert_eq!(store.get(KEY).expect("still there").1, 1);
}

#[tokio::test]
async fn a_proxy_cannot_register_workloads_of_others() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut owner = Peer::open(&server, register(workload())).await.expect("opened");
    owner.response().await.expect("registered");

    let other = serve(&store, RATINGS, &stop).await;
    let own = Workload { service_account: "ratings".to_owned(), ..workload() };
    let bad_address = Workload { address: "reviews.example.com".to_owned(), ..own.clone() };
    let metadata_address = Workload { address: "169.254.169.254".to_owned(), ..own.clone() };
    let bad_name = Workload { name: "a/b".to_owned(), ..own };
    let cases = [
        (register(workload()), Code::PermissionDenied),
        (register(bad_address), Code::InvalidArgument),
        (register(metadata_address), Code::InvalidArgument),
        (register(bad_name), Code::InvalidArgument),
        (keep_alive(), Code::FailedPrecondition),
    ];
    for (request, code) in cases {
        let rejected = outcome(&other, request).await.expect_err("rejected");
        assert_eq!(rejected.code(), code, "{rejected}");
    }
    assert_eq!(store.get(KEY).expect("still there").1, 1);
}

#[tokio::test]
async fn a_service_account_cannot_take_a_name_from_another() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let same_name = Workload { service_account: "ratings".to_owned(), instance: "two".to_owned(), ..workload() };
    outcome(&serve(&store, RATINGS, &stop).await, register(same_name)).await.expect("registered");
    outcome(&serve(&store, REVIEWS, &stop).await, register(workload())).await.expect("registered, too");
    assert!(store.get(KEY).is_some());

    // A dot in the name does not make it the name of another service account's workload.
    let dotted = Workload { name: "a.reviews".to_owned(), ..workload() };
    outcome(&serve(&store, REVIEWS, &stop).await, register(dotted)).await.expect("registered");
    let service_account = "reviews.reviews".to_owned();
    let other = Workload { name: "a".to_owned(), service_account, instance: "two".to_owned(), ..workload() };
    let server = serve(&store, "spiffe://cluster.local/ns/default/sa/reviews.reviews", &stop).await;
    outcome(&server, register(other)).await.expect("registered");
}

#[tokio::test]
async fn a_service_account_writes_a_bounded_amount() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let limits = Limits { account_registration_bytes_max: 8000, workload_bytes_max: 4000, ..Limits::default() };
    let server = serve_with(&store, REVIEWS, &stop, limits).await;
    let large = |name: &str, labels: u32| {
        let labels = (0..labels).map(|number| (format!("label-{number}"), "a".repeat(60))).collect();
        register(Workload { name: name.to_owned(), labels, ..workload() })
    };
    let rejected = outcome(&server, large("a", 40)).await.expect_err("too large");
    assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected}");
    for name in ["a", "b"] {
        outcome(&server, large(name, 20)).await.expect("registered");
    }
    let before = store.revision();
    let rejected = outcome(&server, large("c", 20)).await.expect_err("too much");
    assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
    for _ in 0..10 {
        outcome(&server, large("a", 20)).await.expect("an unchanged registration continues");
    }
    assert_eq!((store.revision(), store.leases_granted()), (before, 2), "neither has written anything");
}

#[tokio::test]
async fn a_service_account_has_a_bounded_number_of_workloads() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve_with(&store, REVIEWS, &stop, Limits { account_workloads_max: 2, ..Limits::default() }).await;
    let named = |number: u32| register(Workload { name: format!("w-{number}"), ..workload() });
    let mut number = 0;
    // A member counts the workloads that its own watch has delivered.
    let rejected = loop {
        number += 1;
        if let Err(status) = outcome(&server, named(number)).await {
            break status;
        }
        sleep(Duration::from_millis(50)).await;
    };
    assert!(rejected.message().contains("account-workloads-max"), "{rejected}");
    assert!((3..20).contains(&number), "rejected at {number}");
    outcome(&server, named(1)).await.expect("it is registered already");
    let ratings = Workload { service_account: "ratings".to_owned(), ..workload() };
    outcome(&serve(&store, RATINGS, &stop).await, register(ratings)).await.expect("another service account");
}

#[tokio::test]
async fn a_name_belongs_to_one_workload() {
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut owner = Peer::open(&server, register(workload())).await.expect("opened");
    owner.response().await.expect("registered");
    let copy = Workload { instance: "two".to_owned(), address: "127.0.0.2".to_owned(), ..workload() };
    let mut second = Peer::open(&server, register(copy.clone())).await.expect("opened");
    let rejected = second.response().await.expect_err("the name is taken");
    assert_eq!(rejected.code(), Code::AlreadyExists);
    let expected = "the name default/reviews-1.reviews belongs to the workload at 127.0.0.1:20001: give this one another --name, unless that workload is stopping or has crashed";
    assert_eq!(rejected.message(), expected);
    // Its own workload registers again, as after a restart.
    let mut again = Peer::open(&server, register(workload())).await.expect("opened");
    again.response().await.expect("registered");
    let (_, lease) = store.get(KEY).expect("registered");
    store.expire(lease);
    let mut second = Peer::open(&server, register(copy)).await.expect("opened");
    second.response().await.expect("the name is free");
}

#[tokio::test]
async fn only_the_response_to_a_write_has_a_revision() {
    let (store, stop) = (Store::new(), CancellationToken::new());
    let server = serve(&store, REVIEWS, &stop).await;
    let mut peer = Peer::open(&server, register(workload())).await.expect("opened");
    peer.requests.send(keep_alive()).await.expect("open");
    for is_write in [true, false] {
        let response = peer.responses.message().await.expect("accepted").expect("open");
        assert_eq!(response.revision > 0, is_write);
    }
}

#[tokio::test]
async fn a_stable_name_is_stored_without_a_lease() {
    const NAME: &str = "/mesh/config/meshstore.io/InstanceName/default/reviews-1.reviews";
    let store = Store::new();
    let stop = CancellationToken::new();
    let server = serve(&store, REVIEWS, &stop).await;
    let mut named = Workload { has_stable_name: true, ..workload() };
    let wants_service = [(types::names::CREATE_SERVICE_LABEL, "true"), ("app-port.meshstore.io/http", "80")];
    named.labels.extend(wants_service.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut peer = Peer::open(&server, register(named)).await.expect("opened");
    peer.response().await.expect("registered");

    let stored = async {
        while store.get(NAME).is_none() {
            peer.requests.send(keep_alive()).await.expect("open");
            peer.response().await.expect("renewed");
        }
    };
    timeout(TIMEOUT, stored).await.expect("in time");
    let (json, lease) = store.get(NAME).expect("stored");
    assert!(lease == 0 && !json.contains("rejected"), "{json} {lease}");
}

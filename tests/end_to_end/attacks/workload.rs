//! Resource exhaustion attacks by a workload with a valid certificate.

use std::{cell::Cell, fs, time::Duration};

use futures_util::future::join_all;
use harness::{Mesh, eventually};
use net::Connector;
use proto::{
    ca::{CreateJwtSvidRequest, jwt_svids_client::JwtSvidsClient},
    envoy::{
        config::core::v3::Node,
        service::discovery::v3::{
            DeltaDiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    etcdserverpb::{PutRequest, kv_client::KvClient},
    google::protobuf::{ListValue, Struct, Value, value::Kind},
    mesh::{RegisterRequest, Workload, register_request::Request, workloads_client::WorkloadsClient},
    opentelemetry::{
        collector::trace::v1::{ExportTraceServiceRequest, trace_service_client::TraceServiceClient},
        trace::v1::{ResourceSpans, ScopeSpans, Span},
    },
};
use rand::distr::{Alphanumeric, SampleString};
use tls::{Credentials, ExpectedPeer, H2, Svid, TrustBundle};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use super::{GROWTH_MAX_BYTES, caller::memory};
use crate::{envoy::obtain, security::roles::run_as};

/// A connection with a certificate of the service account.
pub(crate) async fn connect(mesh: &Mesh, service_account: &str) -> Channel {
    let token = fs::read_to_string(mesh.token_file(service_account)).unwrap();
    let files = obtain(mesh.address(), &mesh.trust_bundle(), token.trim()).await;
    let svid = Svid::from_pem(files.chain.as_bytes(), files.key.as_bytes()).unwrap();
    let credentials = Credentials::new(TrustBundle::from_file(&mesh.trust_bundle()).unwrap(), Some(svid)).unwrap();
    let connector = Connector::tls(tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2));
    let endpoint = Endpoint::from_shared(format!("https://{}", mesh.address())).unwrap();
    endpoint.connect_with_connector(connector).await.unwrap()
}

fn workload(service_account: &str, name: String, labels: usize) -> RegisterRequest {
    let workload = Workload {
        name,
        namespace: "default".to_owned(),
        service_account: service_account.to_owned(),
        labels: (0..labels).map(|number| (format!("app-port.meshstore.io/label-{number}"), "a".repeat(63))).collect(),
        address: "127.0.0.1".to_owned(),
        ports: [("http".to_owned(), 1)].into(),
        ..Workload::default()
    };
    RegisterRequest { request: Some(Request::Workload(workload)) }
}

/// Registers workloads on one stream until one is rejected. Returns the number of the others.
async fn register(
    mesh: &Mesh,
    service_account: &str,
    workloads: usize,
    labels: usize,
) -> (usize, Option<tonic::Status>) {
    register_on(connect(mesh, service_account).await, service_account, workloads, labels).await
}

async fn register_on(
    channel: Channel,
    service_account: &str,
    workloads: usize,
    labels: usize,
) -> (usize, Option<tonic::Status>) {
    let (requests, outgoing) = mpsc::channel(1);
    requests.send(workload(service_account, "w-0".to_owned(), labels)).await.unwrap();
    let mut api = WorkloadsClient::new(channel);
    let mut responses = api.register(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    for number in 1..=workloads {
        if let Err(rejection) = responses.message().await {
            return (number - 1, Some(rejection));
        }
        let _ = requests.send(workload(service_account, format!("w-{number}"), labels)).await;
    }
    (workloads, None)
}

/// Regression test: a quota of 200 MB was full after 5 seconds, and no client could write.
#[tokio::test(flavor = "multi_thread")]
async fn a_workload_cannot_fill_the_store() {
    let mesh = Mesh::start_with(&["noisy", "quiet"], &["--limit", "account-registration-bytes-max=1MiB"]).await;
    let (written, rejection) = register(&mesh, "noisy", 100, 100).await;
    let rejection = rejection.expect("rejected");
    assert_eq!(rejection.code(), Code::ResourceExhausted, "{rejection}");
    assert!(rejection.message().contains("/sa/noisy has changed too many registrations: try again in"), "{rejection}");
    assert!((10..100).contains(&written), "{written} were written");
    let (_, rejection) = register(&mesh, "quiet", 3, 1).await;
    assert!(rejection.is_none(), "another service account: {rejection:?}");
}

/// Regression test: a tenant's changes filled the store with their history, and no workload could register.
#[tokio::test(flavor = "multi_thread")]
async fn workloads_register_while_a_tenant_writes_as_fast_as_it_can() {
    const QUOTA_BYTES: usize = 24 << 20;
    const VALUE_BYTES: usize = 200_000;
    let limits = "--limit=editor-written-bytes-max=1GiB --limit=namespace-bytes-max=1MiB";
    let flags = format!("--quota-backend-bytes={QUOTA_BYTES} {limits}");
    let mesh = Mesh::start_with(&["quiet"], &flags.split(' ').collect::<Vec<_>>()).await;
    mesh.command("cluster", &["credential", "create", "ed", "--role", "editor", "--namespaces", "shop"]).await.unwrap();
    let apply = async |name: &str| {
        // Random data cannot be compressed.
        let data = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
        let text = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{ca.crt: {data}}}}}");
        fs::write(mesh.path(name), text).unwrap();
        run_as(&mesh, "credentials-ed", &["mesh", "apply", "-f", name, "-n", "shop"]).await
    };
    let rewrite = async |name| {
        for _ in 0..QUOTA_BYTES / VALUE_BYTES / 2 {
            apply(name).await.unwrap();
        }
    };
    let channel = connect(&mesh, "quiet").await;
    let registrations = async {
        loop {
            assert!(register_on(channel.clone(), "quiet", 2, 1).await.1.is_none(), "a workload was refused");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        _ = join_all(["a", "b", "c", "d"].map(rewrite)) => {}
        () = registrations => {}
    }
    apply("e").await.unwrap();
    assert!(apply("f").await.unwrap_err().contains("namespace-bytes-max"));
    assert!(register_on(channel, "quiet", 3, 1).await.1.is_none());
    let store = client::Client::connect(&client::Config::new([mesh.client_address().to_string()])).unwrap();
    // Twice the quota was written, and the change history has had every version.
    eventually("a client of the store can write", || async { store.put(client::Put::new("a", "b")).await.ok() }).await;
}

/// Regression test: 1.2 GB of xDS resource names were kept.
#[tokio::test(flavor = "multi_thread")]
async fn a_workload_cannot_fill_the_memory_of_a_member() {
    const NAMES: usize = 100;
    let mesh = Mesh::start(&["noisy"]).await;
    let before = memory(mesh.server_pid());
    let channel = connect(&mesh, "noisy").await;
    let mut open = Vec::new();
    let mut rejection = 0;
    for stream in 0..20 {
        let (requests, outgoing) = mpsc::channel(1);
        requests.send(subscription(Some(node("noisy")), Vec::new())).await.unwrap();
        let mut api = AggregatedDiscoveryServiceClient::new(channel.clone());
        let mut responses = api.delta_aggregated_resources(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
        for request in 0..20 {
            let names = (0..NAMES).map(|name| format!("{stream}-{request}-{name}-{}", "a".repeat(30_000)));
            let _ = requests.send(subscription(None, names.collect())).await;
            if responses.message().await.is_err() {
                rejection += 1;
                break;
            }
        }
        open.push((requests, responses));
    }
    assert!(rejection > 0);
    let rise = memory(mesh.server_pid()).saturating_sub(before);
    assert!(rise < GROWTH_MAX_BYTES, "memory rose by {} MiB", rise >> 20);
}

/// Regression test: decoding a 4 MB message of empty items took a gigabyte.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_of_empty_items_is_not_decoded() {
    let mesh = Mesh::start(&["noisy"]).await;
    let mut api = TraceServiceClient::new(connect(&mesh, "noisy").await);
    let spans = |scopes| {
        let scope_spans = vec![ScopeSpans { spans: vec![Span::default(); 1000], ..ScopeSpans::default() }; scopes];
        ExportTraceServiceRequest { resource_spans: vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }] }
    };
    let rejection = api.export(spans(100)).await.unwrap_err();
    assert!(rejection.code() == Code::ResourceExhausted && rejection.message().contains("fields"), "{rejection}");
    api.export(spans(5)).await.expect("within the limit");
}

/// Regression test: 320 MiB were logged in 4 seconds.
#[tokio::test(flavor = "multi_thread")]
async fn denied_requests_do_not_fill_the_log() {
    const SELECTOR_BYTES: usize = 4000;
    let mesh = Mesh::start(&["noisy"]).await;
    let mut api = JwtSvidsClient::new(connect(&mesh, "noisy").await);
    let request = CreateJwtSvidRequest {
        spiffe_id: "spiffe://cluster.local/ns/default/sa/other".to_owned(),
        audience: vec!["a".to_owned()],
        selectors: (0..16).map(|number| format!("unix:path:/{number}/{}", "a".repeat(SELECTOR_BYTES))).collect(),
    };
    for _ in 0..100 {
        api.create_jwt_svid(request.clone()).await.unwrap_err();
    }
    let log = mesh.server_log();
    assert!(log.len() < 1 << 20, "{} bytes", log.len());
}

/// Regression test: NOSPACE blocked registrations, and the policy that would have stopped its cause.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_accepts_registrations_policies_and_revocations() {
    let mesh = Mesh::start_with(&["noisy"], &["--quota-backend-bytes", "1000000"]).await;
    mesh.command("host", &["add", "vm", "--service-accounts", "web"]).await.unwrap();
    let mut store =
        KvClient::new(Endpoint::from_shared(format!("http://{}", mesh.client_address())).unwrap().connect_lazy());
    let filler = || PutRequest { key: "a".into(), value: vec![7; 1_200_000].into(), ..PutRequest::default() };
    assert_eq!(store.put(filler()).await.unwrap_err().code(), Code::ResourceExhausted);
    assert!(register(&mesh, "noisy", 1, 0).await.1.is_none(), "the alarm is raised, and a workload registers");
    let deny_all = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: none}, spec: {}}";
    mesh.apply_text("policy.yaml", deny_all).await;
    mesh.mesh(&["delete", "authorizationpolicy", "none"]).await.unwrap();
    mesh.command("identity", &["revoke", "default/noisy", "--reason", "test"]).await.unwrap();
    mesh.command("host", &["remove", "vm"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_warns_when_a_proxy_rejects_a_policy() {
    let mesh = Mesh::start(&["noisy"]).await;
    let listeners = |node| DeltaDiscoveryRequest {
        type_url: "type.googleapis.com/envoy.config.listener.v3.Listener".to_owned(),
        ..subscription(node, Vec::new())
    };
    let mut node = node("noisy");
    let fields = [("name", "http"), ("protocol", "http"), ("bind", "127.0.0.1"), ("port", "1"), ("app_port", "2")];
    let fields = fields.map(|(name, text)| (name.to_owned(), Value { kind: Some(Kind::StringValue(text.to_owned())) }));
    let values = vec![Value { kind: Some(Kind::StructValue(Struct { fields: fields.into() })) }];
    let inbound = Value { kind: Some(Kind::ListValue(ListValue { values })) };
    node.metadata.as_mut().unwrap().fields.insert("MESHSTORE_INBOUND".to_owned(), inbound);
    let (requests, outgoing) = mpsc::channel(2);
    requests.send(listeners(Some(node))).await.unwrap();
    let mut api = AggregatedDiscoveryServiceClient::new(connect(&mesh, "noisy").await);
    let mut responses = api.delta_aggregated_resources(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let mut respond = async |error: Option<&str>| {
        let response_nonce = responses.message().await.unwrap().unwrap().nonce;
        let error_detail = error.map(|text| proto::google::rpc::Status { message: text.into(), ..Default::default() });
        requests.send(DeltaDiscoveryRequest { response_nonce, error_detail, ..listeners(None) }).await.unwrap();
    };
    respond(None).await;
    let rejecting = async {
        loop {
            respond(Some("unknown filter")).await;
        }
    };
    // On a busy machine the command may stop waiting for the proxy.
    let attempts = Cell::new(0);
    let warned = eventually("the warning", || async {
        attempts.update(|count| count + 1);
        let spec = format!("{{rules: [{{to: [{{operation: {{paths: [/{}]}}}}]}}]}}", attempts.get());
        let policy = format!(
            "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: a}}, spec: {spec}}}"
        );
        fs::write(mesh.path("policy.yaml"), policy).unwrap();
        let applied = mesh.mesh(&["apply", "-f", &mesh.path("policy.yaml"), "-o", "json"]).await.unwrap();
        applied.contains("still enforces its earlier policies: unknown filter").then_some(())
    });
    tokio::select! {
        () = warned => {}
        () = rejecting => {}
    }
}

fn subscription(node: Option<Node>, names: Vec<String>) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        node,
        type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment".to_owned(),
        resource_names_subscribe: names,
        ..DeltaDiscoveryRequest::default()
    }
}

fn node(service_account: &str) -> Node {
    let text = |text: &str| Value { kind: Some(Kind::StringValue(text.to_owned())) };
    let fields = [("NAMESPACE".to_owned(), text("default")), ("SERVICE_ACCOUNT".to_owned(), text(service_account))];
    let id = format!("sidecar~127.0.0.1~{service_account}.default~default.svc.cluster.local");
    Node { id, metadata: Some(Struct { fields: fields.into() }), ..Node::default() }
}

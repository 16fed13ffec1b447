//! What a workload can cost others with its own certificate.

use std::fs;

use harness::Mesh;
use net::Connector;
use proto::{
    envoy::{
        config::core::v3::Node,
        service::discovery::v3::{
            DeltaDiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::protobuf::{Struct, Value, value::Kind},
    mesh::{RegisterRequest, Workload, register_request::Request, workloads_client::WorkloadsClient},
};
use tls::{Credentials, Expect, H2, Svid, TrustBundle};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use super::{RISE_MAX_BYTES, caller::memory};
use crate::envoy::obtain;

/// A connection with a certificate of the account.
async fn connect(mesh: &Mesh, account: &str) -> Channel {
    let token = fs::read_to_string(mesh.token_file(account)).unwrap();
    let files = obtain(mesh.address(), &mesh.roots(), token.trim()).await;
    let svid = Svid::from_pem(files.chain.as_bytes(), files.key.as_bytes()).unwrap();
    let credentials = Credentials::new(TrustBundle::from_file(&mesh.roots()).unwrap(), Some(svid)).unwrap();
    let connector = Connector::tls(tls::client_config(&credentials, Expect::OwnTrustDomain, H2));
    let endpoint = Endpoint::from_shared(format!("https://{}", mesh.address())).unwrap();
    endpoint.connect_with_connector(connector).await.unwrap()
}

fn workload(account: &str, name: String, labels: usize) -> RegisterRequest {
    let workload = Workload {
        name,
        namespace: "default".to_owned(),
        service_account: account.to_owned(),
        labels: (0..labels).map(|number| (format!("app-port.meshstore.io/label-{number}"), "a".repeat(63))).collect(),
        address: "127.0.0.1".to_owned(),
        ports: [("http".to_owned(), 1)].into(),
        instance: String::new(),
    };
    RegisterRequest { request: Some(Request::Workload(workload)) }
}

/// Registers workloads on one stream until one is refused. Returns the number of the others.
async fn register(mesh: &Mesh, account: &str, workloads: usize, labels: usize) -> (usize, Option<tonic::Status>) {
    let (requests, outgoing) = mpsc::channel(1);
    requests.send(workload(account, "w-0".to_owned(), labels)).await.unwrap();
    let mut api = WorkloadsClient::new(connect(mesh, account).await);
    let mut responses = api.register(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    for number in 1..=workloads {
        if let Err(refused) = responses.message().await {
            return (number - 1, Some(refused));
        }
        let _ = requests.send(workload(account, format!("w-{number}"), labels)).await;
    }
    (workloads, None)
}

/// Before, a quota of 200 MB was full after 5 seconds, and no client could write.
#[tokio::test(flavor = "multi_thread")]
async fn a_workload_cannot_fill_the_store() {
    let mesh = Mesh::start_with(&["noisy", "quiet"], &["--limit", "account-registration-bytes-max=1MiB"]).await;
    let (written, refused) = register(&mesh, "noisy", 100, 100).await;
    let refused = refused.expect("refused");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("/sa/noisy has changed too many registrations: try again in"), "{refused}");
    assert!((10..100).contains(&written), "{written} were written");
    let (_, refused) = register(&mesh, "quiet", 3, 1).await;
    assert!(refused.is_none(), "another account: {refused:?}");
}

/// Before, 1.2 GB of names were kept.
#[tokio::test(flavor = "multi_thread")]
async fn a_workload_cannot_fill_the_memory_of_a_member() {
    const NAMES: usize = 3000;
    let mesh = Mesh::start(&["noisy"]).await;
    let before = memory(mesh.server_id());
    let channel = connect(&mesh, "noisy").await;
    let mut open = Vec::new();
    let mut refused = 0;
    for stream in 0..20 {
        let (requests, outgoing) = mpsc::channel(1);
        requests.send(subscription(Some(node("noisy")), Vec::new())).await.unwrap();
        let mut api = AggregatedDiscoveryServiceClient::new(channel.clone());
        let mut responses = api.delta_aggregated_resources(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
        for request in 0..20 {
            let names = (0..NAMES).map(|name| format!("{stream}-{request}-{name}-{}", "a".repeat(1000)));
            let _ = requests.send(subscription(None, names.collect())).await;
            if responses.message().await.is_err() {
                refused += 1;
                break;
            }
        }
        open.push((requests, responses));
    }
    assert!(refused > 0);
    let rise = memory(mesh.server_id()).saturating_sub(before);
    assert!(rise < RISE_MAX_BYTES, "memory rose by {} MiB", rise >> 20);
}

fn subscription(node: Option<Node>, names: Vec<String>) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        node,
        type_url: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment".to_owned(),
        resource_names_subscribe: names,
        ..DeltaDiscoveryRequest::default()
    }
}

fn node(account: &str) -> Node {
    let text = |text: &str| Value { kind: Some(Kind::StringValue(text.to_owned())) };
    let fields = [("NAMESPACE".to_owned(), text("default")), ("SERVICE_ACCOUNT".to_owned(), text(account))];
    let id = format!("sidecar~127.0.0.1~{account}.default~default.svc.cluster.local");
    Node { id, metadata: Some(Struct { fields: fields.into() }), ..Node::default() }
}

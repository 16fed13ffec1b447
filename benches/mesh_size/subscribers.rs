//! Many xDS clients in one process. Each has its own connection, and subscribes and acknowledges as our sidecar does.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::Context;
use harness::Mesh;
use net::Connector;
use prost::Name;
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster, core::v3::Node, endpoint::v3::ClusterLoadAssignment, listener::v3::Listener,
            route::v3::RouteConfiguration,
        },
        service::discovery::v3::{
            DeltaDiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::protobuf::{Struct, Value, value::Kind},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tls::{Credentials, ExpectedPeer, H2, Svid, TrustBundle};
use tokio::{sync::mpsc, task::JoinSet, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use crate::{CALLED, identity::obtain};

/// The service account of all subscribers.
pub(crate) const ACCOUNT: &str = "subscriber";
/// Timeout for one subscriber.
const DEADLINE: Duration = Duration::from_secs(30);

/// The running subscribers.
pub(crate) struct Subscribers {
    tasks: JoinSet<anyhow::Result<()>>,
    /// When routes or endpoints have arrived at one of them.
    arrivals: mpsc::Receiver<Instant>,
}

impl Subscribers {
    /// Returns when all have their configuration. Each calls `s0`, and other ones of the `services` than its
    /// neighbours.
    pub(crate) async fn connect(mesh: &Mesh, count: usize, services: usize) -> anyhow::Result<Self> {
        let open_files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: open_files.maximum, ..open_files })?;
        let files =
            obtain(mesh.address(), &mesh.trust_bundle(), fs::read_to_string(mesh.token_file(ACCOUNT))?.trim()).await;
        let svid = Svid::from_pem(files.chain.as_bytes(), files.key.as_bytes())?;
        let credentials = Credentials::new(TrustBundle::from_pem(files.roots.as_bytes())?, Some(svid))?;
        let endpoint = Endpoint::from_shared(format!("https://{}", mesh.address()))?;
        let (arrived, arrivals) = mpsc::channel(count.max(1));
        let mut all = Self { tasks: JoinSet::new(), arrivals };
        for number in 0..count {
            let connector = Connector::tls(tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2));
            let channel = endpoint.connect_with_connector(connector).await?;
            let called = (1..CALLED).map(|at| (number * CALLED + at) % services).chain([0]).collect();
            all.tasks.spawn(subscribe(channel, number, called, arrived.clone()));
            for _ in ["routes", "endpoints"] {
                all.next_arrival().await?;
            }
        }
        Ok(all)
    }

    /// Waits until all have received changed routes. Returns when each did.
    pub(crate) async fn next_routes(&mut self) -> anyhow::Result<Vec<Instant>> {
        let mut times = Vec::new();
        while times.len() < self.tasks.len() {
            times.push(self.next_arrival().await?);
        }
        Ok(times)
    }

    async fn next_arrival(&mut self) -> anyhow::Result<Instant> {
        let arrival = timeout(DEADLINE, self.arrivals.recv()).await.ok().flatten();
        arrival.with_context(|| format!("a subscriber got nothing: {:?}", self.tasks.try_join_next()))
    }
}

async fn subscribe(
    channel: Channel,
    number: usize,
    called: Vec<usize>,
    arrived: mpsc::Sender<Instant>,
) -> anyhow::Result<()> {
    let route_configs = called.iter().map(|service| format!("http_proxy/s{service}")).chain(["http_proxy".to_owned()]);
    let clusters =
        |service| ["", "v1", "v2"].map(|subset| format!("outbound|80|{subset}|s{service}.default.svc.cluster.local"));
    let (requests, outgoing) = mpsc::channel(8);
    requests.send(DeltaDiscoveryRequest { node: Some(node(number)), ..subscription::<Cluster>([]) }).await?;
    requests.send(subscription::<Listener>([])).await?;
    requests.send(subscription::<RouteConfiguration>(route_configs)).await?;
    requests.send(subscription::<ClusterLoadAssignment>(called.into_iter().flat_map(clusters))).await?;
    let mut api = AggregatedDiscoveryServiceClient::new(channel);
    let mut responses = api.delta_aggregated_resources(ReceiverStream::new(outgoing)).await?.into_inner();
    let awaited = [RouteConfiguration::type_url(), ClusterLoadAssignment::type_url()];
    while let Some(response) = responses.message().await? {
        if awaited.contains(&response.type_url) {
            arrived.send(Instant::now()).await?;
        }
        let (type_url, response_nonce) = (response.type_url, response.nonce);
        requests.send(DeltaDiscoveryRequest { type_url, response_nonce, ..Default::default() }).await?;
    }
    Ok(())
}

fn subscription<M: Name>(names: impl IntoIterator<Item = String>) -> DeltaDiscoveryRequest {
    let resource_names_subscribe = names.into_iter().collect();
    DeltaDiscoveryRequest { type_url: M::type_url(), resource_names_subscribe, ..Default::default() }
}

fn node(number: usize) -> Node {
    let fields = [
        ("NAMESPACE", "default"),
        ("SERVICE_ACCOUNT", ACCOUNT),
        ("HTTP_PROXY_PORT", "15001"),
        ("MESHSTORE_PRELOADED_HOSTS", "0"),
    ];
    let fields = fields.map(|(name, text)| (name.to_owned(), Value { kind: Some(Kind::StringValue(text.to_owned())) }));
    let id = format!("sidecar~127.0.0.1~{ACCOUNT}-{number}.default~default.svc.cluster.local");
    Node { id, metadata: Some(Struct { fields: fields.into() }), ..Node::default() }
}

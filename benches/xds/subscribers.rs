//! Many xDS clients in one process. Each has its own certificate and connection, and watches its probe as an agent
//! does.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use client::Client;
use futures_util::{StreamExt, TryStreamExt, stream};
use net::Connector;
use parking_lot::Mutex;
use prost::Message;
use proto::{
    ca::IssueCertificateRequest,
    envoy::{
        config::core::v3::{BuildVersion, Node, node::UserAgentVersionType},
        service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        r#type::v3::SemanticVersion,
    },
    mesh::{ProbesRequest, StandbyRequest, workloads_client::WorkloadsClient},
};
use rcgen::{CertificateParams, KeyPair};
use tls::{Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use types::{Namespace, ServiceAccount};

use super::session::Session;

/// Timeout for a condition.
const DEADLINE: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Subscribers that get their certificate, or their first configuration, at the same time.
const CONCURRENCY: usize = 32;

/// The sidecar that a subscriber simulates.
#[derive(Clone)]
pub(crate) struct Profile {
    pub(crate) name: String,
    pub(crate) namespace: String,
    /// The sidecar's service account, which is also its label `app`.
    pub(crate) service_account: String,
    /// The hosts that the sidecar subscribes to by on-demand xDS, as our proxy does. Without any, it subscribes to
    /// everything, as Envoy does.
    pub(crate) hosts: Vec<String>,
    /// Whether the simulated Envoy is 1.39 instead of 1.40, and so gets no VHDS.
    pub(crate) lacks_vhds: bool,
}

impl Profile {
    fn node(&self) -> anyhow::Result<Node> {
        let bind = (Ipv4Addr::LOCALHOST, 18080).into();
        let config = agent::Config {
            name: self.name.clone(),
            namespace: Namespace::parse(&self.namespace)?,
            service_account: ServiceAccount::parse(&self.service_account)?,
            labels: [("app".to_owned(), self.service_account.clone()), ("version".to_owned(), "v1".to_owned())].into(),
            http_outbound: Some(15001),
            inbound: vec![agent::InboundPort {
                name: "http".to_owned(),
                protocol: "http".to_owned(),
                bind,
                app_port: 8080,
            }],
            envoy: self.hosts.is_empty().then(|| "envoy".into()),
            limits: agent::Limits { preloaded_hosts_max: 0, ..agent::Limits::default() },
            ..agent::Config::default()
        };
        let mut node = agent::node(&config, bind.ip());
        if self.hosts.is_empty() {
            "envoy".clone_into(&mut node.user_agent_name);
            let minor_number = if self.lacks_vhds { 39 } else { 40 };
            let version = Some(SemanticVersion { major_number: 1, minor_number, patch: 0 });
            node.user_agent_version_type =
                Some(UserAgentVersionType::UserAgentBuildVersion(BuildVersion { version, metadata: None }));
        }
        Ok(node)
    }
}

/// What one subscriber has received.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The member that the subscriber's stream goes to, once the subscriber has its whole configuration from there.
    pub(crate) synced_with: Option<SocketAddr>,
    /// When resources last arrived.
    updated: Option<Instant>,
    pub(crate) bytes: usize,
    pub(crate) resources: usize,
    pub(crate) streams: usize,
}

/// One xDS client.
pub(crate) struct Subscriber {
    pub(crate) profile: Profile,
    pub(crate) credentials: Credentials,
    pub(crate) progress: Arc<Mutex<Progress>>,
    session: Session,
    /// The digest of the standby configuration that the subscriber has received.
    standby_digest: Arc<Mutex<u64>>,
}

impl Subscriber {
    /// Gets a certificate for each profile.
    pub(crate) async fn issue_all(
        admin: &Client,
        profiles: impl Iterator<Item = Profile>,
    ) -> anyhow::Result<Vec<Self>> {
        run::open_files::raise_limit();
        stream::iter(profiles).map(|profile| Self::issue(admin, profile)).buffered(CONCURRENCY).try_collect().await
    }

    async fn issue(admin: &Client, profile: Profile) -> anyhow::Result<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let request = IssueCertificateRequest {
            namespace: profile.namespace.clone(),
            service_account: profile.service_account.clone(),
            csr: CertificateParams::default().serialize_request(&key)?.pem()?,
            ttl_seconds: 0,
        };
        let issued = admin.issue_certificate(request).await?;
        let (root, chain) = issued.cert_chain.split_last().context("the chain is empty")?;
        let svid = Svid::from_pem(chain.concat().as_bytes(), key.serialize_pem().as_bytes())?;
        let credentials = Credentials::new(TrustBundle::from_pem(root.as_bytes())?, Some(svid))?;
        Ok(Self {
            session: Session::new(&profile.hosts),
            profile,
            credentials,
            progress: Arc::default(),
            standby_digest: Arc::default(),
        })
    }

    /// Runs the delta ADS stream until it closes.
    pub(crate) async fn subscribe(&mut self, channel: Channel, member: SocketAddr) -> anyhow::Result<()> {
        self.progress.lock().streams += 1;
        let _probes = WorkloadsClient::new(channel.clone()).probes(ProbesRequest::default()).await?;
        let (requests, outgoing) = mpsc::unbounded_channel();
        let mut first = self.session.open();
        first[0].node = Some(self.profile.node()?);
        for request in first {
            requests.send(request)?;
        }
        let mut api = AggregatedDiscoveryServiceClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = api.delta_aggregated_resources(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
        let mut standby = JoinSet::new();
        while let Some(response) = responses.message().await? {
            let mut progress = self.progress.lock();
            if !response.resources.is_empty() {
                progress.updated = Some(Instant::now());
            }
            progress.bytes += response.encoded_len();
            progress.resources += response.resources.len();
            for request in self.session.receive(response)? {
                requests.send(request)?;
            }
            progress.synced_with = self.session.is_synced().then_some(member);
            if self.session.is_synced() && standby.is_empty() && !self.profile.hosts.is_empty() {
                standby.spawn(follow_standby(channel.clone(), self.profile.node()?.id, self.standby_digest.clone()));
            }
        }
        bail!("the server has closed the stream")
    }
}

/// Receives the standby configuration, as our proxy does. It keeps only the digest, since thousands share this process.
async fn follow_standby(channel: Channel, node: String, digest: Arc<Mutex<u64>>) -> anyhow::Result<()> {
    let request = StandbyRequest { node, digest: *digest.lock() };
    let mut api = WorkloadsClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = api.standby(request).await?.into_inner();
    while let Some(response) = responses.message().await? {
        *digest.lock() = response.digest;
    }
    Ok(())
}

/// The running subscribers.
#[derive(Default)]
pub(crate) struct Subscribers {
    tasks: JoinSet<anyhow::Result<()>>,
    progress: Vec<Arc<Mutex<Progress>>>,
}

impl Subscribers {
    /// Connects more subscribers to one member. Returns when they have their configuration.
    pub(crate) async fn connect(&mut self, added: Vec<Subscriber>, member: SocketAddr) -> anyhow::Result<()> {
        self.start(added, |mut subscriber| async move {
            let connector = Connector::mesh(&subscriber.credentials, ExpectedPeer::OwnTrustDomain);
            let channel = Endpoint::from_shared(format!("https://{member}"))?.connect_with_connector(connector).await?;
            subscriber.subscribe(channel, member).await
        })
        .await
    }

    /// Starts `run` for each subscriber. Returns when each has had its configuration.
    pub(crate) async fn start<F>(&mut self, added: Vec<Subscriber>, run: impl Fn(Subscriber) -> F) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let mut added = added.into_iter();
        while added.len() > 0 {
            let first = self.progress.len();
            for subscriber in added.by_ref().take(CONCURRENCY) {
                self.progress.push(subscriber.progress.clone());
                self.tasks.spawn(run(subscriber));
            }
            self.wait("the first sync", |all| all.progress[first..].iter().all(|one| one.lock().synced_with.is_some()))
                .await?;
        }
        Ok(())
    }

    pub(crate) fn progress(&self) -> impl Iterator<Item = Progress> {
        self.progress.iter().map(|progress| *progress.lock())
    }

    /// For each subscriber that has received resources after `since`: how long after it the last ones arrived.
    pub(crate) fn delays(&self, since: Instant) -> impl Iterator<Item = Duration> {
        self.progress().filter_map(move |progress| progress.updated?.checked_duration_since(since))
    }

    /// Waits until `count` subscribers have received resources after `since`.
    pub(crate) async fn updated(&mut self, count: usize, since: Instant) -> anyhow::Result<()> {
        self.wait("a change", |all| all.delays(since).count() >= count).await
    }

    /// Waits for a condition. Fails if a subscriber does.
    pub(crate) async fn wait(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let started = Instant::now();
        while !condition(self) {
            self.tasks.try_join_next().transpose()?.transpose().context("a subscriber has failed")?;
            ensure!(started.elapsed() < DEADLINE, "timeout after {DEADLINE:?}, waiting for {what}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

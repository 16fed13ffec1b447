//! Keeps a pod of the servers' `StatefulSet` a member of the mesh, whichever volumes are lost and however the set is
//! scaled.
//!
//! | this pod's volume | other pods with a member | what it does |
//! |---|---|---|
//! | empty | some | it joins them with its service account token, and replaces the member of its name |
//! | empty | none | pod 0 rebuilds the mesh from the checkpoint in the CA's Secret, or else restores a backup or creates the first mesh |
//! | a member | some | it runs |
//! | a member | none | it removes the other voters, as `--force-new-cluster` does |
//!
//! - A pod counts as having a member until it says otherwise, or until the set is scaled down and the pod is gone. So
//!   no timeout, and no network partition, starts a new cluster.
//! - Each new cluster takes the next epoch in the Secret. A volume of an earlier epoch is set aside, and its pod joins.
//! - A lost Secret never makes a second mesh, because the published trust bundle records that one exists.
//! - A missing or wrong key-encryption key stops the pod before it changes its volume or the Secret.
//! - A pod whose volume has a member starts also without the API server. If its volume is stale, it stops once it has
//!   read the Secret.

mod checkpoint;
mod volume;

use std::{convert::Infallible, fs, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use ca::CaLogView;
use client::{
    Client,
    membership::{JoinRequest, JoinResponse},
};
use kubernetes::{ApiClient, CA_SECRET, CONTROL_PLANE_PORT, CaSecret, VolumeRecord, server_host, server_name};
use tasks::Backoff;
use tls::{Credentials, ExpectedPeer, TrustBundle};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use types::SpiffeId;

use self::{
    checkpoint::Checkpoint,
    volume::{Content, Volume},
};
use crate::{
    backup::{self, Bucket, BucketUrl},
    bootstrap::{self, MtlsMode},
};

/// How long a pod tries to become a member. The server then exits, so that the pod's status shows the reason.
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a pod that has a member waits for the API server. It then starts anyway, and checks its epoch later.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request to join, which includes a `TokenReview` and two changes of the membership.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// How often a running member checks that its cluster can go on.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A server's pod.
#[derive(Clone, Debug)]
pub struct LocalPod {
    /// The namespace of all servers.
    pub namespace: String,
    /// The file with the pod's service account token, for the mesh's audience.
    pub token_file: PathBuf,
    /// The administrator's credentials, for commands that `kubectl exec` runs.
    pub credentials_dir: PathBuf,
    /// The backup from which the first mesh is restored, and the file with its passphrase.
    pub restore_from: Option<(BucketUrl, PathBuf)>,
}

/// Returns once the data directory has a member of the mesh, or `stop` is cancelled.
pub async fn become_member(
    member: &member::Config,
    pod: &LocalPod,
    mtls: Option<MtlsMode>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    member.check_keys()?;
    let api = ApiClient::try_default().await.context("--kubernetes-token-file: this is no pod")?;
    let server = StatefulSetPod::new(api, member, pod);
    let started = Instant::now();
    let mut backoff = RETRY;
    let mut reported = String::new();
    while let Err(error) = Box::pin(server.try_to_become_member(mtls, stop)).await {
        let reason = format!("{error:#}");
        if started.elapsed() >= MEMBER_TIMEOUT && server.volume.content()? == Content::Member {
            break;
        }
        if started.elapsed() >= JOIN_TIMEOUT {
            bail!(reason);
        }
        if reason != reported {
            warn!("{reason}");
            reported = reason;
        }
        if stop.run_until_cancelled(backoff.sleep()).await.is_none() {
            break;
        }
    }
    server.volume.protect_leftovers()?;
    if server.volume.take_force_request()? {
        // The member starts once with `force_new_cluster`, and stops. The normal start that follows lacks the flag,
        // which lets Raft force a new cluster again in the future.
        member::Member::start(member::Config { force_new_cluster: true, ..member.clone() }).await?.shutdown().await?;
    }
    Ok(())
}

/// This server, as a pod of the `StatefulSet`.
pub(crate) struct StatefulSetPod {
    member: member::Config,
    pub(crate) pod: LocalPod,
    secret: CaSecret,
    volume: Volume,
}

impl StatefulSetPod {
    pub(crate) fn new(api: ApiClient, member: &member::Config, pod: &LocalPod) -> Self {
        let secret = CaSecret::new(api, pod.namespace.clone());
        Self { member: member.clone(), pod: pod.clone(), secret, volume: Volume::new(member.clone()) }
    }

    async fn try_to_become_member(&self, mtls: Option<MtlsMode>, stop: &CancellationToken) -> anyhow::Result<()> {
        let is_first = self.member.name == server_name(0);
        let mut record = self.secret.record().await?;
        let content = self.volume.content()?;
        if content == Content::Member && !self.is_stale(&record)? {
            return self.report(&mut record, false).await;
        }
        if record.exists() {
            // A pod with another key would later save a checkpoint that the other pods cannot read.
            Checkpoint::check_kek(&self.secret.data().await?, &self.member.keks)?;
        }
        match content {
            Content::Restored if is_first => return self.bootstrap(record, mtls).await,
            Content::Member => self.volume.set_aside()?,
            Content::Restored | Content::Empty => {}
        }
        self.report(&mut record, true).await?;
        if is_first && record.exists() && self.secret.possible_members(&record).await?.is_empty() {
            warn!("no volume has the mesh: rebuilding it from the Secret {CA_SECRET}");
            self.volume.set_aside()?;
            Checkpoint::decode(self.secret.data().await?)?.restore(&self.member, record.epoch).await?;
            return self.bootstrap(record, None).await;
        }
        let roots = match self.secret.published_roots().await? {
            Some(roots) => roots,
            None if is_first && !record.exists() => {
                self.restore_backup().await?;
                return self.bootstrap(record, mtls).await;
            }
            None => bail!("no server has published the mesh's trust bundle yet"),
        };
        self.volume.set_epoch(record.epoch)?;
        let Some(joined) = stop.run_until_cancelled(ask_to_join(&self.member, &self.pod, &roots)).await else {
            return Ok(());
        };
        let response = joined.with_context(|| {
            if record.exists() {
                "the volume is empty, and waits for the other servers. If they cannot start, scale to one server".to_owned()
            } else {
                format!(
                    "the volume is empty, and there is no Secret {CA_SECRET}. If all volumes are lost, restore that Secret \
                     (docs/operations/kubernetes.md), or start over with 'meshstore uninstall --purge'"
                )
            }
        })?;
        let mut now = self.secret.record().await?;
        // The epoch must be unchanged. After a new epoch, it is unknown whether the old or the new cluster has answered
        // the join.
        ensure!(now.epoch == record.epoch, "another server has started a new cluster meanwhile");
        self.report(&mut now, false).await?;
        let joined = member::create_joined_member(&self.member, &response)?;
        info!(member = %joined.member, "joined the other servers");
        Ok(())
    }

    /// Fills the empty volume from the backup that the installation names, if it names one.
    async fn restore_backup(&self) -> anyhow::Result<()> {
        let Some((url, passphrase_file)) = &self.pod.restore_from else { return Ok(()) };
        let passphrase =
            backup::read_passphrase(passphrase_file, 1).context("cannot read the passphrase of the backup")?;
        self.volume.set_aside()?;
        // The volume is the only writable directory of the pod.
        let volume = std::path::absolute(&self.member.data_dir)?.with_file_name("");
        let (file, url) = Bucket::open(url)?.download(&volume).await?;
        backup::extract(&file, &url, &passphrase, &volume)?.restore(self.member.clone()).await?;
        info!(url, "restored a backup");
        Ok(())
    }

    /// Tells the other pods whether this one's volume is empty.
    async fn report(&self, record: &mut VolumeRecord, is_empty: bool) -> anyhow::Result<()> {
        let name = &self.member.name;
        let has_changed = if is_empty { record.empty.insert(name.clone()) } else { record.empty.remove(name) };
        if has_changed {
            self.secret.update(record).await?;
        }
        Ok(())
    }

    /// Whether this pod's member belongs to an earlier cluster.
    fn is_stale(&self, record: &VolumeRecord) -> anyhow::Result<bool> {
        // The volume's epoch catches up if this pod itself has started the new epoch, and has then crashed or missed
        // the API server's response.
        if record.survivor == self.member.name && self.volume.epoch()? + 1 == record.epoch {
            self.volume.set_epoch(record.epoch)?;
        }
        Ok(self.volume.epoch()? < record.epoch)
    }

    /// Makes the volumes of all pods stale, except the volume of the pod `survivor`, if one is named.
    async fn start_epoch(&self, mut record: VolumeRecord, survivor: &str) -> anyhow::Result<u32> {
        survivor.clone_into(&mut record.survivor);
        record.epoch += u32::from(record.exists());
        record.empty.remove(&self.member.name);
        self.secret.update(&mut record).await?;
        Ok(record.epoch)
    }

    /// Starts a new cluster. It keeps the CA of a restored volume, and otherwise creates a mesh.
    async fn bootstrap(&self, record: VolumeRecord, mtls: Option<MtlsMode>) -> anyhow::Result<()> {
        self.volume.set_epoch(self.start_epoch(record, "").await?)?;
        let settings = bootstrap::Settings {
            member: self.member.clone(),
            trust_domain: None,
            mtls,
            credentials_dir: self.pod.credentials_dir.clone(),
            join: Vec::new(),
            new_members: Vec::new(),
        };
        let trust_domain = bootstrap::run(&settings).await?.trust_domain;
        info!(%trust_domain, "bootstrapped the first member of the mesh");
        Ok(())
    }

    /// Runs while this member's cluster can go on.
    ///
    /// # Errors
    /// Why the server has to restart.
    pub(crate) async fn supervise(self: Arc<Self>, store: Client, ca_log: CaLogView) -> anyhow::Result<Infallible> {
        loop {
            match self.restart_reason(&store, &ca_log).await {
                Ok(Some(reason)) => bail!("{reason}: the server restarts"),
                Ok(None) => {}
                Err(error) => debug!("cannot check the other servers: {error:#}"),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn restart_reason(&self, store: &Client, ca_log: &CaLogView) -> anyhow::Result<Option<&'static str>> {
        let members = store.member_list_serializable().await?.members;
        let mut record = self.secret.record().await?;
        if self.is_stale(&record)? {
            return Ok(Some("another server has started a new cluster"));
        }
        self.report(&mut record, false).await?;
        let own = std::slice::from_ref(&self.member.name);
        if members.len() == 1 || self.secret.possible_members(&record).await? != own {
            return Ok(None);
        }
        // The other members may be learners that are joining, so a linearizable read tests for a quorum. The member
        // list cannot tell, since it lacks a promotion that is not committed.
        let has_quorum = matches!(timeout(CHECK_INTERVAL, store.member_list()).await, Ok(Ok(_)));
        if has_quorum {
            return Ok(None);
        }
        // Without the Secret, nothing would keep the other volumes from forming a quorum later.
        if !record.exists() {
            warn!(
                "this server cannot go on alone without the Secret {CA_SECRET}: scale up to three, so that they write it"
            );
            return Ok(None);
        }
        // This member must not continue alone if the Secret's checkpoint is ahead of it, because that could undo a
        // revocation.
        if Checkpoint::decode(self.secret.data().await?)?.is_ahead_of(store, ca_log).await? {
            self.start_epoch(record, "").await?;
            return Ok(Some("the other members are gone, and this one is older than the checkpoint"));
        }
        self.volume.set_epoch(self.start_epoch(record, &self.member.name).await?)?;
        self.volume.request_force()?;
        Ok(Some("the other members are gone, so this one goes on alone"))
    }
}

async fn ask_to_join(member: &member::Config, pod: &LocalPod, roots: &str) -> anyhow::Result<JoinResponse> {
    let roots = TrustBundle::from_pem(roots.as_bytes()).context("the published trust bundle is invalid")?;
    let credentials = Credentials::new(roots, None)?;
    let trust_domain = credentials.trust_domain();
    let servers = ExpectedPeer::OneOf(vec![SpiffeId::server(trust_domain.clone())]);
    let client = Client::connect(&client::Config {
        endpoints: vec![format!("{}:{CONTROL_PLANE_PORT}", server_host(&pod.namespace))],
        tls: Some(tls::client_config(&credentials, servers, tls::H2)),
        request_timeout: REQUEST_TIMEOUT,
        ..client::Config::default()
    })?;
    let token =
        fs::read_to_string(&pod.token_file).with_context(|| format!("cannot read {}", pod.token_file.display()))?;
    let request = JoinRequest {
        token: token.trim().to_owned(),
        nonce: member::join_nonce(&member.data_dir)?.to_vec().into(),
        name: member.name.clone(),
        peer_urls: member.advertise_peer_urls.clone(),
    };
    client.join_cluster(request).await.map_err(|error| anyhow!("cannot join {trust_domain}: {error}"))
}

//! Replaces a damaged state by a checkpoint of the leader, while Raft is stopped.
//!
//! Raft's own snapshots cannot do that, because openraft accepts none of an index that it has committed.
//!
//! - The log and the votes stay. The leader's checkpoint has all that was committed before the request, so it is at or
//!   beyond all that this member has purged.
//! - The addresses of the other members come from the log, and then from those members, because the leader may have
//!   joined later.
//! - The mark stays until the checkpoint is complete, verified and durable. An interrupted repair begins again.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use engine::{CheckpointFile, Databases, EngineError, IncomingCheckpoint};
use proto::member::{CallHeader, FetchStateRequest, FetchStateResponse, ListMembersRequest, peers_client::PeersClient};
use raft::{ConnectionClass, InitialClusterState, MemberId, RaftError};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Status, Streaming, transport::Channel};
use tracing::{info, warn};

use crate::{
    config::Config,
    error::ServerError,
    identity::member_file::Identity,
    peers::{certificates::PeerSecurity, dialer::PeerDialer},
    startup::resources::raft_config,
    storage::{
        corruption,
        data_dir::{STATE, engine_error, lock_state, open_log},
        log_dir,
    },
};

/// Pause after all members were tried.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause after a transfer that has begun and failed. Each one costs the leader a checkpoint.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10);
/// How often a repair that makes no progress says why.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait for a message. The sender reads its whole checkpoint before the last one.
const IDLE_MAX: Duration = Duration::from_mins(10);

/// Repairs the member's state if it is marked as damaged, and otherwise does nothing. Waits for as long as the other
/// members have no agreeing majority. Cancel-safe.
///
/// # Errors
/// If the log is corrupt too, the member was removed, or the disk fails.
pub async fn repair(config: &Config) -> Result<(), ServerError> {
    let path = config.data_dir.join(STATE);
    let failed = engine_error(&path);
    // If the directory cannot be used, the start says why.
    let databases = (path.exists() && !config.force_new_cluster).then(|| lock_state(&path).ok()).flatten();
    let (Some(databases), Some(identity)) = (databases, Identity::load(&config.data_dir)?) else { return Ok(()) };
    let Some((mark, reason)) = databases.damage().map_err(&failed)? else { return Ok(()) };
    warn!(reason, "the state of this member is damaged: fetching that of the other members");
    let mut sources = Sources::new(config, &identity).map_err(corruption::with_advice)?;
    let mut warned = Instant::now();
    loop {
        let mut errors = Vec::new();
        let mut pause = RETRY_PAUSE;
        for (member, peers) in &sources.clients {
            let header = CallHeader { cluster: identity.cluster().0, sender: sources.own.0, recipient: member.0 };
            let received = match request(peers.clone(), header).await {
                Ok(transfer) => receive(transfer, &databases, &path).await.inspect_err(|_| pause = TRANSFER_PAUSE),
                Err(status) => Err(status),
            };
            match received {
                Ok(checkpoint) => {
                    databases.keep_damaged(&reason).map_err(&failed)?;
                    databases.install_checkpoint(&checkpoint).map_err(&failed)?;
                    info!(from = %member, "repaired the state");
                    return Ok(());
                }
                Err(status) if status.code() == Code::NotFound => return Err(RaftError::Removed.into()),
                Err(status) => errors.push(format!("{member}: {}", status.message())),
            }
        }
        sources.refresh(config.request_timeout()).await;
        if warned.elapsed() >= WARNING_INTERVAL {
            warned = Instant::now();
            warn!(
                error = errors.join("; "),
                "cannot repair the state yet, will try again. To use the damaged state as it is, delete {} and restart",
                mark.display()
            );
        }
        sleep(pause).await;
    }
}

/// The other members.
struct Sources {
    own: MemberId,
    dialer: PeerDialer,
    clients: BTreeMap<MemberId, PeersClient<Channel>>,
}

impl Sources {
    fn new(config: &Config, identity: &Identity) -> Result<Self, ServerError> {
        let (cluster, own) = (identity.cluster(), identity.member());
        let log = open_log(&log_dir::locate(&config.data_dir, config.wal_dir.as_deref(), false)?)?;
        let security = PeerSecurity::open(config.peer_files.as_ref(), &config.member_ca_keys(), (cluster, own))?;
        let timeouts = raft_config(config, cluster, own, InitialClusterState::Existing);
        let dialer = PeerDialer::new(security.ok_or(ServerError::NoPeerCertificates)?, timeouts, Arc::default());
        let mut sources = Self { own, dialer, clients: BTreeMap::new() };
        sources.set(raft::recorded_members(&log)?.into_iter().map(|member| (member.id, member.node.peer_urls)));
        Ok(sources)
    }

    fn set(&mut self, members: impl Iterator<Item = (MemberId, Vec<String>)>) {
        let client = |(id, urls): (MemberId, Vec<String>)| {
            (id, PeersClient::new(self.dialer.channel(Some(id), &urls, ConnectionClass::Snapshots)))
        };
        self.clients = members.filter(|(id, _)| *id != self.own).map(client).collect();
    }

    /// Takes the current members from the first one that responds.
    async fn refresh(&mut self, deadline: Duration) {
        for mut peers in self.clients.clone().into_values() {
            if let Ok(Ok(listed)) = timeout(deadline, peers.list_members(ListMembersRequest::default())).await {
                let members = listed.into_inner().members.into_iter();
                return self.set(members.map(|member| (MemberId(member.id), member.peer_urls)));
            }
        }
    }
}

/// The first message of a transfer, which lists the files, and the stream of their data.
type Transfer = (FetchStateResponse, Streaming<FetchStateResponse>);

async fn request(mut peers: PeersClient<Channel>, header: CallHeader) -> Result<Transfer, Status> {
    let mut messages = peers.fetch_state(FetchStateRequest { header: Some(header) }).await?.into_inner();
    Ok((next(&mut messages).await?, messages))
}

/// Receives and verifies a checkpoint. `dir` is the directory of `databases`.
async fn receive(transfer: Transfer, databases: &Databases, dir: &Path) -> Result<IncomingCheckpoint, Status> {
    let (FetchStateResponse { id, files, .. }, mut messages) = transfer;
    let files: Vec<_> = files.into_iter().map(|file| CheckpointFile { name: file.name, bytes: file.bytes }).collect();
    let bytes = files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
    info!(bytes, "receiving a checkpoint");
    let mut incoming = databases.receive_checkpoint(&id).map_err(|error| Status::internal(error.to_string()))?;
    // An earlier attempt's files are deleted by now.
    let free = engine::free_bytes(dir)?;
    if free < bytes {
        return Err(Status::resource_exhausted(format!("its state has {bytes} bytes, but only {free} are free here")));
    }
    for file in &files {
        let mut offset = 0;
        while offset < file.bytes {
            let data = next(&mut messages).await?.data;
            let bytes = data.len() as u64;
            let file = file.clone();
            incoming = on_disk(incoming, move |incoming| incoming.write(&file, offset, &data)).await?;
            offset += bytes;
        }
    }
    on_disk(incoming, move |incoming| incoming.finish(&files)).await
}

async fn next(messages: &mut Streaming<FetchStateResponse>) -> Result<FetchStateResponse, Status> {
    let message = timeout(IDLE_MAX, messages.message()).await;
    let message = message.map_err(|_| Status::deadline_exceeded("the transfer has stalled"))??;
    message.ok_or_else(|| Status::aborted("the transfer has ended too early"))
}

async fn on_disk(
    mut incoming: IncomingCheckpoint,
    work: impl FnOnce(&mut IncomingCheckpoint) -> Result<(), EngineError> + Send + 'static,
) -> Result<IncomingCheckpoint, Status> {
    let done = spawn_blocking(move || work(&mut incoming).map(|()| incoming)).await;
    done.map_err(|error| Status::internal(error.to_string()))?.map_err(|error| Status::internal(error.to_string()))
}

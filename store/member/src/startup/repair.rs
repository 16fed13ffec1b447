//! Replaces a damaged state by a checkpoint of the leader, while Raft is stopped.
//!
//! Raft's own snapshots cannot do that, because openraft accepts none of an index that it has committed.
//!
//! - The log and the votes stay. The leader's checkpoint has all that was committed before the request, so it is at or
//!   beyond all that this member has purged.
//! - The addresses of the other members come from the log.
//! - The mark stays until the checkpoint is complete, verified and durable. An interrupted repair begins again.

use std::{sync::Arc, time::Duration};

use engine::{CheckpointFile, Databases, EngineError, IncomingCheckpoint};
use proto::member::{CallHeader, FetchStateRequest, FetchStateResponse, peers_client::PeersClient};
use raft::{ConnectionClass, InitialClusterState, RaftError};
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
    let sources = sources(config, &identity).map_err(corruption::with_advice)?;
    let mut warned = Instant::now();
    loop {
        let mut errors = Vec::new();
        for (header, peers) in &sources {
            match fetch(peers.clone(), *header, &databases).await {
                Ok(checkpoint) => {
                    databases.keep_damaged(&reason).map_err(&failed)?;
                    databases.install_checkpoint(&checkpoint).map_err(&failed)?;
                    info!(from = %raft::MemberId(header.recipient), "repaired the state");
                    return Ok(());
                }
                Err(status) if status.code() == Code::NotFound => return Err(RaftError::Removed.into()),
                Err(status) => errors.push(format!("{}: {}", raft::MemberId(header.recipient), status.message())),
            }
        }
        if warned.elapsed() >= WARNING_INTERVAL {
            warned = Instant::now();
            warn!(
                error = errors.join("; "),
                "cannot repair the state yet, will try again. To use the damaged state as it is, delete {} and restart",
                mark.display()
            );
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// A client for each other member.
fn sources(config: &Config, identity: &Identity) -> Result<Vec<(CallHeader, PeersClient<Channel>)>, ServerError> {
    let (cluster, own) = (identity.cluster(), identity.member());
    let log = open_log(&log_dir::locate(&config.data_dir, config.wal_dir.as_deref(), false)?)?;
    let security = PeerSecurity::open(config.peer_files.as_ref(), &config.member_ca_keys(), (cluster, own))?;
    let timeouts = raft_config(config, cluster, own, InitialClusterState::Existing);
    let dialer = PeerDialer::new(security.ok_or(ServerError::NoPeerCertificates)?, timeouts, Arc::default());
    let source = |other: raft::Member| {
        let channel = dialer.channel(Some(other.id), &other.node.peer_urls, ConnectionClass::Snapshots);
        (CallHeader { cluster: cluster.0, sender: own.0, recipient: other.id.0 }, PeersClient::new(channel))
    };
    Ok(raft::recorded_members(&log)?.into_iter().filter(|other| other.id != own).map(source).collect())
}

/// Receives and verifies the checkpoint of one member.
async fn fetch(
    mut peers: PeersClient<Channel>,
    header: CallHeader,
    databases: &Databases,
) -> Result<IncomingCheckpoint, Status> {
    let mut messages = peers.fetch_state(FetchStateRequest { header: Some(header) }).await?.into_inner();
    let FetchStateResponse { id, files, .. } = next(&mut messages).await?;
    let files: Vec<_> = files.into_iter().map(|file| CheckpointFile { name: file.name, bytes: file.bytes }).collect();
    info!(bytes = files.iter().map(|file| file.bytes).fold(0, u64::saturating_add), "receiving a checkpoint");
    let mut incoming = databases.receive_checkpoint(&id).map_err(|error| Status::internal(error.to_string()))?;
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

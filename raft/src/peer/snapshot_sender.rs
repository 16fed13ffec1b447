//! Sends snapshots of the state to other members.
//!
//! - The sender keeps a snapshot until it is delivered, so that an interrupted transfer resumes where it stopped.
//!   Concurrent transfers share one snapshot.
//! - The snapshot is read in chunks, without blocking the async threads, and no faster than
//!   [`crate::Config::snapshot_bytes_per_second`].

use std::{sync::Arc, time::Duration};

use proto::peer::{self as pb, install_snapshot_request::Step, install_snapshot_response};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};
use tracing::info;

use super::{
    client::{CallError, Peers, invalid, with_progress},
    wire,
};
use crate::{
    ConnectionClass, MemberId, StateMachineError,
    apply::{ApplyHandle, SharedSnapshot},
    codec,
    types::Vote,
};

/// Sends this member's snapshot to one other member.
pub(super) struct SnapshotSender {
    apply_handle: ApplyHandle,
    /// The snapshot that is being sent, until it is delivered.
    snapshot: Option<Arc<SharedSnapshot>>,
}

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendSnapshotError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    StateMachine(#[from] StateMachineError),
    #[error("no snapshot: {0}")]
    Stopped(std::io::Error),
    #[error("{0}")]
    Interrupted(String),
}

impl SnapshotSender {
    pub(super) fn new(apply_handle: ApplyHandle) -> Self {
        Self { apply_handle, snapshot: None }
    }

    /// Sends the missing parts, and returns the receiver's vote after it has installed the snapshot.
    pub(super) async fn send(&mut self, peers: &Peers, member: u64, vote: Vote) -> Result<Vote, SendSnapshotError> {
        let snapshot = match self.snapshot.take().filter(|snapshot| snapshot.is_recent()) {
            Some(snapshot) => snapshot,
            None => self.apply_handle.snapshot().await.map_err(SendSnapshotError::Stopped)?,
        };
        self.snapshot = Some(Arc::clone(&snapshot));
        let vote = transfer(peers, member, vote, &snapshot).await?;
        self.snapshot = None;
        Ok(vote)
    }
}

async fn transfer(
    peers: &Peers,
    member: u64,
    vote: Vote,
    snapshot: &Arc<SharedSnapshot>,
) -> Result<Vote, SendSnapshotError> {
    let mut client = peers.client(member, ConnectionClass::Snapshots).await?;
    let (requests, queue) = mpsc::channel(2);
    let offer = pb::SnapshotOffer {
        header: Some(peers.header(member)),
        vote: Some(wire::vote_to_wire(&vote)),
        record: codec::encode_applied_state(&snapshot.applied_state),
        id: snapshot.data.id().to_owned(),
        parts: snapshot
            .data
            .parts()
            .iter()
            .map(|part| pb::SnapshotPart { name: part.name.clone(), bytes: part.bytes })
            .collect(),
    };
    let requests_out =
        futures_util::stream::unfold((Some(Step::Offer(Box::new(offer))), queue), |(offer, mut queue)| async move {
            let step = match offer {
                Some(offer) => Some(offer),
                None => queue.recv().await,
            };
            step.map(|step| (pb::InstallSnapshotRequest { step: Some(step) }, (None, queue)))
        });
    let deadline = peers.config.election_timeout * 2;
    let mut responses =
        peers.await_response(member, deadline, client.install_snapshot(with_progress(requests_out))).await?;
    let Some(install_snapshot_response::Step::Progress(progress)) =
        next(peers, member, deadline, &mut responses).await?
    else {
        return Err(invalid(member, &wire::InvalidMessage::Missing("response")).into());
    };
    let started = Instant::now();
    let chunks = ChunkSender { peers, snapshot, requests };
    let sending = chunks.send(&progress.bytes);
    tokio::pin!(sending);
    let early = tokio::select! {
        sent = &mut sending => {
            sent?;
            None
        }
        early = interruption(&mut responses) => Some(early),
    };
    if let Some(early) = early {
        let reason =
            early.err().map_or_else(|| "the receiver aborted the transfer".to_owned(), |status| status.to_string());
        return Err(SendSnapshotError::Interrupted(reason));
    }
    // Syncing and installing a snapshot can take long.
    let Some(install_snapshot_response::Step::Installed(vote)) =
        next(peers, member, INSTALL_MAX, &mut responses).await?
    else {
        return Err(invalid(member, &wire::InvalidMessage::Missing("vote")).into());
    };
    let member = MemberId(member);
    let bytes = snapshot.data.parts().iter().map(|part| part.bytes).sum::<u64>();
    info!(%member, bytes, elapsed_ms = started.elapsed().as_millis(), "sent a snapshot");
    wire::vote_from_wire(Some(vote)).map_err(|error| invalid(member.0, &error).into())
}

/// Longest time for a receiver to install a snapshot.
const INSTALL_MAX: Duration = Duration::from_mins(10);

/// The next step of the receiver. Each of its progress reports renews the deadline.
async fn next(
    peers: &Peers,
    member: u64,
    deadline: Duration,
    responses: &mut Streaming<pb::InstallSnapshotResponse>,
) -> Result<Option<install_snapshot_response::Step>, CallError> {
    loop {
        match tokio::time::timeout(deadline, responses.message()).await {
            Ok(Ok(Some(pb::InstallSnapshotResponse { step: None }))) => {}
            Ok(Ok(response)) => return Ok(response.and_then(|response| response.step)),
            Ok(Err(status)) => return Err(peers.call_error(member, &status)),
            Err(_) => return Err(CallError::Timeout { member: MemberId(member), deadline }),
        }
    }
}

/// Waits until the receiver sends anything but a progress report. Cancel-safe.
async fn interruption(responses: &mut Streaming<pb::InstallSnapshotResponse>) -> Result<(), Status> {
    while responses.message().await?.is_some_and(|response| response.step.is_none()) {}
    Ok(())
}

/// Sends the chunks of a snapshot, after the receiver has answered the offer.
struct ChunkSender<'a> {
    peers: &'a Peers,
    snapshot: &'a Arc<SharedSnapshot>,
    requests: mpsc::Sender<Step>,
}

impl ChunkSender<'_> {
    /// Sends the rest of each part. `offsets` is how much of each part the receiver has.
    async fn send(self, offsets: &[u64]) -> Result<(), SendSnapshotError> {
        let chunk_bytes = self.peers.config.snapshot_chunk_bytes;
        let rate = self.peers.config.snapshot_bytes_per_second;
        let started = Instant::now();
        let mut sent = 0_u64;
        for (part, described) in self.snapshot.data.parts().iter().enumerate() {
            let mut offset = offsets.get(part).copied().unwrap_or(0);
            while offset < described.bytes {
                let data = self.read(part, offset, chunk_bytes).await?;
                if data.is_empty() {
                    return Err(StateMachineError::new(format!(
                        "part {} of the snapshot is truncated",
                        described.name
                    ))
                    .into());
                }
                let bytes = data.len() as u64;
                let checksum = crc32fast::hash(&data);
                let part = u32::try_from(part).unwrap_or(u32::MAX);
                self.push(Step::Chunk(pb::SnapshotChunk { part, offset, data, checksum })).await?;
                offset += bytes;
                sent += bytes;
                sleep_until(started + Duration::from_micros(sent.saturating_mul(1_000_000) / rate)).await;
            }
        }
        self.push(Step::End(pb::SnapshotEnd {})).await
    }

    async fn read(&self, part: usize, offset: u64, bytes: usize) -> Result<bytes::Bytes, SendSnapshotError> {
        let snapshot = Arc::clone(&self.snapshot.data);
        let read = self.peers.execution_mode.run_blocking(move || snapshot.read(part, offset, bytes)).await;
        Ok(read.map_err(|error| SendSnapshotError::Interrupted(error.to_string()))??)
    }

    async fn push(&self, step: Step) -> Result<(), SendSnapshotError> {
        let ended = |_| SendSnapshotError::Interrupted("the connection was closed".to_owned());
        self.requests.send(step).await.map_err(ended)
    }
}

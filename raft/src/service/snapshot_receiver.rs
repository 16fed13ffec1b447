//! Receives snapshots of the state from other members.
//!
//! - One snapshot is received at a time. A new offer cancels the previous transfer, whose sender may have failed. An
//!   invalid chunk aborts the transfer too. What was received before is retained for the next attempt.
//! - Snapshots are written without blocking the async threads.
//! - openraft decides whether a complete snapshot is still needed. An older one changes nothing.

use std::{sync::Arc, time::Duration};

use engine::ExecutionMode;
use parking_lot::Mutex;
use proto::peer as pb;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use crate::{
    Config, SnapshotPart, SnapshotReceiver,
    codec::AppliedState,
    peer::{Rejection, wire},
    types::{ReceivedSnapshot, Snapshot, SnapshotContent, SnapshotMeta, Vote},
};

/// Limits for the number of parts in an offer, and for the length of their names.
const PARTS_MAX: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 1_024;

/// Without a chunk for this long, the transfer times out.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Ensures that only one snapshot is received at a time.
pub(crate) struct SnapshotSlot {
    semaphore: Arc<Semaphore>,
    /// Cancels the current transfer.
    cancellation: Mutex<CancellationToken>,
    /// Where snapshots are written.
    pub(super) execution_mode: ExecutionMode,
}

impl SnapshotSlot {
    pub(crate) fn new(execution_mode: ExecutionMode) -> Self {
        Self { semaphore: Arc::new(Semaphore::new(1)), cancellation: Mutex::default(), execution_mode }
    }

    /// Cancels the current transfer, and waits until the slot is free. Fails if the other snapshot is being installed.
    /// The new transfer must abort when the token is cancelled.
    pub(super) async fn acquire(
        &self,
        request_timeout: Duration,
    ) -> Result<(OwnedSemaphorePermit, CancellationToken), Status> {
        let token = CancellationToken::new();
        std::mem::replace(&mut *self.cancellation.lock(), token.clone()).cancel();
        match timeout(request_timeout, Arc::clone(&self.semaphore).acquire_owned()).await {
            Ok(Ok(permit)) => Ok((permit, token)),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("another snapshot is being installed")),
        }
    }
}

/// What another member offers to send.
pub(crate) struct SnapshotOffer {
    pub(super) vote: Vote,
    pub(super) applied_state: AppliedState,
    pub(super) id: String,
    pub(super) parts: Vec<SnapshotPart>,
}

impl SnapshotOffer {
    pub(crate) fn read(offer: pb::SnapshotOffer) -> Result<Self, Rejection> {
        let vote = wire::vote_from_wire(offer.vote)?;
        let applied_state = wire::applied_state_from_wire(offer.record)?;
        let parts: Vec<_> =
            offer.parts.into_iter().map(|part| SnapshotPart { name: part.name, bytes: part.bytes }).collect();
        let names = parts.iter().map(|part| &part.name).chain([&offer.id]);
        if parts.len() > PARTS_MAX || names.into_iter().any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err(Rejection::Invalid(wire::InvalidMessage::Inconsistent("parts")));
        }
        let is_consistent = applied_state.applied.is_some_and(|applied| {
            let changed_at = applied_state.member_set.membership.log_id();
            *changed_at <= Some(applied) && applied.leader_id.term <= vote.leader_id.term
        });
        if !is_consistent || !vote.committed {
            return Err(Rejection::Invalid(wire::InvalidMessage::Inconsistent("record")));
        }
        Ok(Self { vote, applied_state, id: offer.id, parts })
    }

    /// The received snapshot in openraft's types.
    pub(super) fn snapshot(self, received: ReceivedSnapshot) -> (Vote, Snapshot) {
        let meta = SnapshotMeta {
            last_log_id: self.applied_state.applied,
            last_membership: self.applied_state.member_set.membership.clone(),
        };
        (self.vote, Snapshot { meta, snapshot: SnapshotContent::Received(received) })
    }
}

/// Receives all chunks, and checks that the snapshot is complete.
pub(super) async fn receive_chunks(
    parts: &[SnapshotPart],
    mut received: ReceivedSnapshot,
    requests: &mut Streaming<pb::InstallSnapshotRequest>,
    cancellation: &CancellationToken,
) -> Result<ReceivedSnapshot, Status> {
    use pb::install_snapshot_request::Step;
    loop {
        let request = cancellation.run_until_cancelled(timeout(IDLE_TIMEOUT, requests.message())).await;
        let request = request.ok_or_else(|| Status::aborted("another snapshot transfer has started"))?;
        let request = request.map_err(|_| Status::deadline_exceeded("the transfer of the snapshot stalled"))??;
        let request = request.ok_or_else(|| Status::aborted("the transfer of the snapshot ended prematurely"))?;
        match request.step {
            Some(Step::Chunk(chunk)) => received = write_chunk(parts, received, chunk).await?,
            Some(Step::End(pb::SnapshotEnd {})) => return finish(parts.to_vec(), received).await,
            Some(Step::Offer(_)) | None => {
                return Err(Rejection::Invalid(wire::InvalidMessage::Inconsistent("step")).status());
            }
        }
    }
}

async fn write_chunk(
    parts: &[SnapshotPart],
    received: ReceivedSnapshot,
    chunk: pb::SnapshotChunk,
) -> Result<ReceivedSnapshot, Status> {
    let invalid = |what| Rejection::Invalid(wire::InvalidMessage::Inconsistent(what)).status();
    let part = parts.get(chunk.part as usize).ok_or_else(|| invalid("part"))?.clone();
    let ends_at = chunk.offset.checked_add(chunk.data.len() as u64);
    if chunk.data.is_empty() || chunk.data.len() > Config::SNAPSHOT_CHUNK_BYTES_MAX || ends_at > Some(part.bytes) {
        return Err(invalid("chunk"));
    }
    if crc32fast::hash(&chunk.data) != chunk.checksum {
        return Err(Status::data_loss("a chunk's checksum does not match"));
    }
    run_blocking(received, move |receiver| {
        if receiver.received_bytes(&part) != chunk.offset {
            return Err(invalid("offset"));
        }
        receiver.write(&part, chunk.offset, chunk.data).map_err(|error| Status::internal(error.to_string()))
    })
    .await
}

async fn finish(parts: Vec<SnapshotPart>, received: ReceivedSnapshot) -> Result<ReceivedSnapshot, Status> {
    run_blocking(received, move |receiver| {
        if let Some(short) = parts.iter().find(|part| receiver.received_bytes(part) != part.bytes) {
            return Err(Status::aborted(format!("part {} is not complete", short.name)));
        }
        receiver.finish(&parts).map_err(|error| Status::data_loss(error.to_string()))
    })
    .await
}

async fn run_blocking(
    mut received: ReceivedSnapshot,
    work: impl FnOnce(&mut dyn SnapshotReceiver) -> Result<(), Status> + Send + 'static,
) -> Result<ReceivedSnapshot, Status> {
    let done = received.execution_mode.run_blocking(move || {
        work(&mut *received.receiver)?;
        Ok(received)
    });
    done.await.map_err(|error| Status::internal(error.to_string()))?
}

/// How many bytes of each part of the snapshot were received by earlier attempts.
pub(super) async fn received_bytes(
    parts: Vec<SnapshotPart>,
    received: ReceivedSnapshot,
) -> Result<(Vec<u64>, ReceivedSnapshot), Status> {
    let counted = received.execution_mode.run_blocking(move || {
        let received_bytes = parts.iter().map(|part| received.receiver.received_bytes(part).min(part.bytes)).collect();
        (received_bytes, received)
    });
    counted.await.map_err(|error| Status::internal(error.to_string()))
}

//! Receives images of the state from other members.
//!
//! - One image is received at a time. A new offer ends the transfer before it, whose sender may be gone. An invalid
//!   chunk ends the transfer too. What was received before stays for the next attempt.
//! - Images are written without blocking the async threads.
//! - openraft decides whether a complete image is still needed. An older one changes nothing.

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
    Config, ImagePart, ImageReceiver,
    codec::Record,
    peer::{Refusal, wire},
    types::{ReceivedImage, Snapshot, SnapshotContent, SnapshotMeta, Vote},
};

/// Limits for the number of parts in an offer, and for the length of their names.
const PARTS_MAX: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 1_024;

/// Without a chunk for this long, the sender counts as gone.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// Ensures that only one image is received at a time.
pub(crate) struct ImageSlot {
    one: Arc<Semaphore>,
    /// Ends the current transfer.
    end: Mutex<CancellationToken>,
    /// Where images are written.
    pub(super) workers: ExecutionMode,
}

impl ImageSlot {
    pub(crate) fn new(workers: ExecutionMode) -> Self {
        Self { one: Arc::new(Semaphore::new(1)), end: Mutex::default(), workers }
    }

    /// Ends the current transfer, and waits until the slot is free. Fails if the other image is being installed. The
    /// new transfer must end when the token is cancelled.
    pub(super) async fn acquire(
        &self,
        request_timeout: Duration,
    ) -> Result<(OwnedSemaphorePermit, CancellationToken), Status> {
        let token = CancellationToken::new();
        std::mem::replace(&mut *self.end.lock(), token.clone()).cancel();
        match timeout(request_timeout, Arc::clone(&self.one).acquire_owned()).await {
            Ok(Ok(permit)) => Ok((permit, token)),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("another image is being installed")),
        }
    }
}

/// What another member offers to send.
pub(crate) struct ImageOffer {
    pub(super) vote: Vote,
    pub(super) record: Record,
    pub(super) id: String,
    pub(super) parts: Vec<ImagePart>,
}

impl ImageOffer {
    pub(crate) fn read(offer: pb::ImageOffer) -> Result<Self, Refusal> {
        let vote = wire::vote_from_wire(offer.vote)?;
        let record = wire::record_from_wire(offer.record)?;
        let parts: Vec<_> =
            offer.parts.into_iter().map(|part| ImagePart { name: part.name, bytes: part.bytes }).collect();
        let names = parts.iter().map(|part| &part.name).chain([&offer.id]);
        if parts.len() > PARTS_MAX || names.into_iter().any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err(Refusal::Invalid(wire::Fault::Contradiction("parts")));
        }
        let fits = record.applied.is_some_and(|applied| {
            let changed_at = record.roster.membership.log_id();
            *changed_at <= Some(applied) && applied.leader_id.term <= vote.leader_id.term
        });
        if !fits || !vote.committed {
            return Err(Refusal::Invalid(wire::Fault::Contradiction("record")));
        }
        Ok(Self { vote, record, id: offer.id, parts })
    }

    /// The received image as a snapshot for openraft.
    pub(super) fn snapshot(self, received: ReceivedImage) -> (Vote, Snapshot) {
        let meta =
            SnapshotMeta { last_log_id: self.record.applied, last_membership: self.record.roster.membership.clone() };
        (self.vote, Snapshot { meta, snapshot: SnapshotContent::Image(received) })
    }
}

/// Receives all chunks, and checks that the image is complete.
pub(super) async fn receive_chunks(
    parts: &[ImagePart],
    mut received: ReceivedImage,
    requests: &mut Streaming<pb::ImageRequest>,
    end: &CancellationToken,
) -> Result<ReceivedImage, Status> {
    use pb::image_request::Step;
    loop {
        let request = end.run_until_cancelled(timeout(SILENCE_MAX, requests.message())).await;
        let request = request.ok_or_else(|| Status::aborted("another image transfer has started"))?;
        let request = request.map_err(|_| Status::deadline_exceeded("the transfer of the image stalled"))??;
        let request = request.ok_or_else(|| Status::aborted("the transfer of the image was cut short"))?;
        match request.step {
            Some(Step::Chunk(chunk)) => received = write_chunk(parts, received, chunk).await?,
            Some(Step::End(pb::ImageEnd {})) => return finish(parts.to_vec(), received).await,
            Some(Step::Offer(_)) | None => {
                return Err(Refusal::Invalid(wire::Fault::Contradiction("step")).status());
            }
        }
    }
}

async fn write_chunk(
    parts: &[ImagePart],
    received: ReceivedImage,
    chunk: pb::ImageChunk,
) -> Result<ReceivedImage, Status> {
    let invalid = |what| Refusal::Invalid(wire::Fault::Contradiction(what)).status();
    let part = parts.get(chunk.part as usize).ok_or_else(|| invalid("part"))?.clone();
    let ends_at = chunk.offset.checked_add(chunk.data.len() as u64);
    if chunk.data.is_empty() || chunk.data.len() > Config::IMAGE_CHUNK_BYTES_MAX || ends_at > Some(part.bytes) {
        return Err(invalid("chunk"));
    }
    if crc32fast::hash(&chunk.data) != chunk.checksum {
        return Err(Status::data_loss("a chunk's checksum does not match"));
    }
    run_blocking(received, move |receiver| {
        if receiver.held(&part) != chunk.offset {
            return Err(invalid("offset"));
        }
        receiver.write(&part, chunk.offset, chunk.data).map_err(|error| Status::internal(error.to_string()))
    })
    .await
}

async fn finish(parts: Vec<ImagePart>, received: ReceivedImage) -> Result<ReceivedImage, Status> {
    run_blocking(received, move |receiver| {
        if let Some(short) = parts.iter().find(|part| receiver.held(part) != part.bytes) {
            return Err(Status::aborted(format!("part {} is not complete", short.name)));
        }
        receiver.finish(&parts).map_err(|error| Status::data_loss(error.to_string()))
    })
    .await
}

async fn run_blocking(
    mut received: ReceivedImage,
    work: impl FnOnce(&mut dyn ImageReceiver) -> Result<(), Status> + Send + 'static,
) -> Result<ReceivedImage, Status> {
    let done = received.workers.run_blocking(move || {
        work(&mut *received.receiver)?;
        Ok(received)
    });
    done.await.map_err(|error| Status::internal(error.to_string()))?
}

/// How much of each part is already there.
pub(super) async fn held_bytes(
    parts: Vec<ImagePart>,
    received: ReceivedImage,
) -> Result<(Vec<u64>, ReceivedImage), Status> {
    let counted = received.workers.run_blocking(move || {
        let held = parts.iter().map(|part| received.receiver.held(part).min(part.bytes)).collect();
        (held, received)
    });
    counted.await.map_err(|error| Status::internal(error.to_string()))
}

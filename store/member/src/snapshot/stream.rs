//! `Maintenance.Snapshot`: sends a snapshot to a client.
//!
//! - The snapshot is first written to a temporary file in the data directory. The file disappears with the stream, or
//!   with the process.
//! - A slow client occupies disk space and a little memory, but no thread.
//! - The checksum is the slowest step. So one thread hashes a chunk while others send it and read the next one.

use std::{fs::File, os::unix::fs::FileExt, sync::Arc};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use engine::EngineDir;
use proto::etcdserverpb::SnapshotResponse;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{info, warn};

use crate::{
    ETCD_API_VERSION,
    core::{Core, response_stream},
    snapshot::{
        SnapshotError,
        checksum::CHUNK_BYTES,
        write::{SnapshotInfo, temporary_file, write},
    },
    wire::status::no_snapshot,
};

/// Bytes of one message. Source: etcd `snapshotSendBufferSize`.
const MESSAGE_BYTES: usize = 32 << 10;
/// Messages in the queue of a slow client. A whole chunk fits, so that the next one is read while it is sent.
const QUEUE_MAX: usize = CHUNK_BYTES / MESSAGE_BYTES;
/// Maximum number of snapshots that are sent at a time, since each needs as much disk space as the store. More wait.
const STREAMS_MAX: usize = 4;

type Sender = response_stream::ResponseSender<SnapshotResponse>;

/// Limits the number of snapshots.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotSlots(Arc<Semaphore>);

impl Default for SnapshotSlots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

/// Starts to send the current state.
pub(crate) fn stream(
    core: &Arc<Core>,
    state: EngineDir,
    snapshots: &SnapshotSlots,
) -> ReceiverStream<Result<SnapshotResponse, Status>> {
    let core_for_task = Arc::clone(core);
    let slots = Arc::clone(&snapshots.0);
    let response = |sender| async move {
        // This token is cancelled when the stream is dropped, which stops the writing of the file.
        let stop = core_for_task.stop.child_token();
        let _stop_on_drop = stop.clone().drop_guard();
        // The semaphore is never closed.
        let Ok(slot) = slots.acquire_owned().await else { return Ok(()) };
        send(&core_for_task, state, slot, &sender, &stop).await.map_err(|error| {
            warn!(%error, "cannot send a snapshot");
            no_snapshot(&error)
        })
    };
    response_stream::start(core, QUEUE_MAX, response)
}

/// Writes the temporary file, and sends it.
async fn send(
    core: &Core,
    state: EngineDir,
    slot: OwnedSemaphorePermit,
    sender: &Sender,
    stop: &CancellationToken,
) -> Result<(), SnapshotError> {
    let info = SnapshotInfo::of(core);
    let dir = core.config.data_dir.clone();
    let stop = stop.clone();
    // The thread holds the slot, even if the client disconnects meanwhile.
    let writing = spawn_blocking(move || (slot, write(&state, &info, &stop, || temporary_file(&dir))));
    let (slot, written) = writing.await.map_err(|_| SnapshotError::Interrupted)?;
    let (file, total) = written?;
    info!(bytes = total, "sending a snapshot");
    let file = Arc::new(file);
    let outcome = send_file(&file, total, sender).await;
    // Closing the file frees all of its pages, which would delay the other calls of this thread.
    core.tasks.spawn_blocking(move || drop((file, slot)));
    outcome
}

/// Sends the file and its checksum.
async fn send_file(file: &Arc<File>, total: u64, sender: &Sender) -> Result<(), SnapshotError> {
    let mut sha = Context::new(&SHA256);
    let mut sent = 0;
    let mut chunk = read_chunk(file, sent, total).await?;
    while !chunk.is_empty() {
        let hashed = chunk.clone();
        let hashing = spawn_blocking(move || {
            sha.update(&hashed);
            sha
        });
        for blob in chunk.chunks(MESSAGE_BYTES) {
            sent += blob.len() as u64;
            if sender.send(Ok(message(total - sent, chunk.slice_ref(blob)))).await.is_err() {
                return Ok(());
            }
        }
        chunk = read_chunk(file, sent, total).await?;
        sha = hashing.await.map_err(|_| SnapshotError::Interrupted)?;
    }
    let checksum = Bytes::copy_from_slice(sha.finish().as_ref());
    // An error means that the client has disconnected, and is ignored.
    let _ = sender.send(Ok(message(0, checksum))).await;
    Ok(())
}

/// Reads the chunk that starts at the offset `at`. It is empty at the end of the file.
async fn read_chunk(file: &Arc<File>, at: u64, total: u64) -> Result<Bytes, SnapshotError> {
    let length = usize::try_from(total - at).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
    let file = Arc::clone(file);
    let reading = spawn_blocking(move || {
        let mut chunk = vec![0; length];
        file.read_exact_at(&mut chunk, at).map(|()| Bytes::from(chunk)).map_err(bbolt::Error::Io)
    });
    Ok(reading.await.map_err(|_| SnapshotError::Interrupted)??)
}

fn message(remaining_bytes: u64, blob: Bytes) -> SnapshotResponse {
    SnapshotResponse { header: None, remaining_bytes, blob, version: ETCD_API_VERSION.to_owned() }
}

//! `Maintenance.Snapshot`: sends a snapshot to a client.
//!
//! - The snapshot is first written to a temporary file in the data directory. The file disappears with the stream, or
//!   with the process.
//! - A slow client occupies disk space and a little memory, but no thread.

use std::{fs::File, os::unix::fs::FileExt, sync::Arc};

use bytes::Bytes;
use engine::EngineDir;
use proto::etcdserverpb::SnapshotResponse;
use sha2::{Digest, Sha256};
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
/// Messages in the queue of a slow client.
const QUEUE_MAX: usize = 16;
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
        // Dropped with the stream, which stops writing the file.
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

/// Sends the file and its checksum.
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
    let (_slot, written) = writing.await.map_err(|_| SnapshotError::Interrupted)?;
    let (file, total) = written?;
    info!(bytes = total, "sending a snapshot");
    let file = Arc::new(file);
    let mut sha = Sha256::new();
    let mut sent = 0;
    while sent < total {
        let file = Arc::clone(&file);
        let at = sent;
        let hashed = sha;
        let reading = spawn_blocking(move || chunk(&file, at, total, hashed));
        let (chunk, hashed) = reading.await.map_err(|_| SnapshotError::Interrupted)??;
        sha = hashed;
        for start in (0..chunk.len()).step_by(MESSAGE_BYTES) {
            let blob = chunk.slice(start..chunk.len().min(start + MESSAGE_BYTES));
            sent += blob.len() as u64;
            if sender.send(Ok(message(total - sent, blob))).await.is_err() {
                return Ok(());
            }
        }
    }
    // Ignored if the client has disconnected.
    let _ = sender.send(Ok(message(0, Bytes::copy_from_slice(&sha.finalize())))).await;
    Ok(())
}

/// Reads the next chunk, and adds it to the checksum.
fn chunk(file: &File, at: u64, total: u64, mut sha: Sha256) -> Result<(Bytes, Sha256), SnapshotError> {
    let length = usize::try_from(total - at).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
    let mut chunk = vec![0; length];
    file.read_exact_at(&mut chunk, at).map_err(bbolt::Error::Io)?;
    sha.update(&chunk);
    Ok((chunk.into(), sha))
}

fn message(remaining_bytes: u64, blob: Bytes) -> SnapshotResponse {
    SnapshotResponse { header: None, remaining_bytes, blob, version: ETCD_API_VERSION.to_owned() }
}

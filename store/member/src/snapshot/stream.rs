//! `Maintenance.Snapshot`: sends a snapshot to a client.
//!
//! - A snapshot takes no space on the member's disk.
//! - A slow client occupies a thread and two megabytes. RocksDB keeps the rows of its snapshot meanwhile.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::Bytes;
use engine::EngineDir;
use proto::etcdserverpb::SnapshotResponse;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{info, warn};

use crate::{
    ETCD_API_VERSION,
    core::{Core, response_stream},
    snapshot::{
        SnapshotError,
        write::{SnapshotInfo, write},
    },
    wire::status::no_snapshot,
};

/// Bytes of one message. Source: etcd `snapshotSendBufferSize`.
const MESSAGE_BYTES: usize = 32 << 10;
/// Messages in the queue of a slow client. All that the writer has buffered fits, so that it reads on meanwhile.
const QUEUE_MAX: usize = 32;
/// Maximum number of snapshots that are sent at a time. More wait.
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
        // This token is cancelled when the stream is dropped, which stops the thread that reads the state.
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

/// Reads the state on a thread of its own, and sends it.
async fn send(
    core: &Core,
    state: EngineDir,
    slot: OwnedSemaphorePermit,
    sender: &Sender,
    stop: &CancellationToken,
) -> Result<(), SnapshotError> {
    let info = SnapshotInfo::of(core);
    let stop = stop.clone();
    // The thread has a queue of its own, which closes when this future is dropped. It could wait forever at the
    // client's queue.
    let (queue, mut messages) = mpsc::channel(QUEUE_MAX);
    let writing = core.tasks.spawn_blocking(move || {
        let _slot = slot;
        write(&state, &info, &stop, |bytes| {
            info!(bytes, "sending a snapshot");
            MessageWriter { queue, remaining_bytes: bytes }
        })
    });
    while let Some(message) = messages.recv().await {
        if sender.send(Ok(message)).await.is_err() {
            return Ok(());
        }
    }
    writing.await.map_err(|_| SnapshotError::Interrupted)?.map(drop)
}

/// Turns each write into one message. As in etcd, `remaining_bytes` does not count the checksum.
struct MessageWriter {
    queue: mpsc::Sender<SnapshotResponse>,
    remaining_bytes: u64,
}

impl Write for MessageWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(MESSAGE_BYTES);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(length as u64);
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob: Bytes::copy_from_slice(&bytes[..length]),
            version: ETCD_API_VERSION.to_owned(),
        };
        self.queue.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

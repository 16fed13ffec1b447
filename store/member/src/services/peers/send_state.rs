//! Sends a checkpoint of the state to a member that repairs itself.
//!
//! - Only a leader sends, and only a state that a majority has confirmed. So a repair spreads no damage.
//! - One member is served at a time.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use engine::{EngineDir, EngineError};
use proto::member::{FetchStateResponse, StateFile};
use raft::MemberId;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::info;

use crate::core::{
    Core,
    response_stream::{self, ResponseSender},
};

/// Bytes of one message.
const MESSAGE_BYTES: usize = 256 << 10;
/// Messages that wait for the network.
const QUEUE_MAX: usize = 4;
/// A member that takes no message for this long loses its turn.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Starts to send the state to `member`.
pub(super) fn start(
    core: &Arc<Core>,
    state: EngineDir,
    member: MemberId,
) -> ReceiverStream<Result<FetchStateResponse, Status>> {
    let core_for_task = Arc::clone(core);
    response_stream::start(core, QUEUE_MAX, |sender| async move { send(&core_for_task, state, member, &sender).await })
}

async fn send(
    core: &Core,
    state: EngineDir,
    member: MemberId,
    sender: &ResponseSender<FetchStateResponse>,
) -> Result<(), Status> {
    let leadership = *core.raft.leadership().borrow();
    if !leadership.is_ready_leader {
        return Err(Status::unavailable("it is not the leader"));
    }
    core.wait_for_read_index().await?;
    if !core.raft.members().iter().any(|known| known.id == member) {
        return Err(Status::not_found("the caller is not a member"));
    }
    let send = async |message| {
        if !core.standing.is_confirmed(leadership.term) || core.standing.is_doubted() {
            return Err(Status::unavailable("its state is doubted"));
        }
        let sent = timeout(IDLE_MAX, sender.send(Ok(message))).await;
        sent.ok().and_then(Result::ok).ok_or_else(|| Status::deadline_exceeded("the caller does not read"))
    };
    if !core.standing.is_confirmed(leadership.term) {
        core.standing.is_awaited.store(true, Relaxed);
        return Err(Status::unavailable("no majority has confirmed its state yet"));
    }
    let _slot =
        core.standing.repair_slot.try_acquire().map_err(|_| Status::unavailable("another member is repairing"))?;
    let checkpoint = Arc::new(on_disk(core, move || state.create_checkpoint()).await?);
    let files = checkpoint.files().iter().map(|file| StateFile { name: file.name.clone(), bytes: file.bytes });
    send(FetchStateResponse { id: checkpoint.id().to_owned(), files: files.collect(), ..Default::default() }).await?;
    for (index, file) in checkpoint.files().iter().enumerate() {
        for offset in (0..file.bytes).step_by(MESSAGE_BYTES) {
            let checkpoint = Arc::clone(&checkpoint);
            let data = on_disk(core, move || checkpoint.read(index, offset, MESSAGE_BYTES)).await?;
            send(FetchStateResponse { data, ..Default::default() }).await?;
        }
    }
    info!(%member, "sent the state to a member that repairs itself");
    Ok(())
}

async fn on_disk<T: Send + 'static>(
    core: &Core,
    work: impl FnOnce() -> Result<T, EngineError> + Send + 'static,
) -> Result<T, Status> {
    let done = core.tasks.spawn_blocking(work).await;
    done.map_err(|error| Status::internal(error.to_string()))?.map_err(|error| Status::internal(error.to_string()))
}

//! Streams of responses, each filled by its own task.
//!
//! - The task exits when its client disconnects, and when the member stops.
//! - The queue always has capacity for the final status, so a slow client gets it, too. etcd's client switches to
//!   another member when it receives "server stopped", but treats EOF without a status as the cancellation of its
//!   watch.

use std::future::Future;

use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{core::Core, wire::status::server_stopped};

/// The sending side of a stream.
pub(crate) type ResponseSender<T> = Sender<Result<T, Status>>;

/// Starts a task that sends responses until it has no more, or fails. At most `waiting_max` responses wait for a slow
/// client.
pub(crate) fn start<T, F>(
    core: &Core,
    waiting_max: usize,
    produce: impl FnOnce(ResponseSender<T>) -> F,
) -> ReceiverStream<Result<T, Status>>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, stream) = mpsc::channel(waiting_max + 1);
    let end = sender.clone().try_reserve_owned().expect("a new queue has capacity");
    let client = sender.clone();
    let stop = core.stop.clone();
    let producing = produce(sender);
    core.tasks.spawn(async move {
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Err(server_stopped()),
            () = client.closed() => return,
            outcome = producing => outcome,
        };
        if let Err(status) = outcome {
            end.send(Err(status));
        }
    });
    ReceiverStream::new(stream)
}

//! Streams that watch a part of the configuration.

use config::Compiled;
use futures_util::stream;
use tonic::Status;
use types::SpiffeId;

use super::{Config, Responses};
use crate::{
    directory::NO_LEADER,
    stream_limiter::{OpenStream, stopping},
};

/// The result of `read` for the stream's proxy: at once, and again after each change. An error closes the stream.
pub(super) fn watch<T: Clone + PartialEq + Send + 'static>(
    config: &Config,
    open: OpenStream,
    read: impl Fn(&Compiled, &SpiffeId) -> Result<T, Status> + Send + 'static,
) -> Responses<T> {
    let mut compiled = config.compiled.clone();
    let leader_lost = Box::pin(config.directory.clone().leader_lost());
    compiled.mark_changed();
    let state = (compiled, None::<T>, leader_lost, open, read);
    Box::pin(stream::unfold(Some(state), |state| async {
        let (mut compiled, known, mut leader_lost, open, read) = state?;
        loop {
            tokio::select! {
                closed = open.closed() => return Some((Err(closed), None)),
                () = &mut leader_lost => return Some((Err(Status::unavailable(NO_LEADER)), None)),
                changed = compiled.changed() => if changed.is_err() {
                    return Some((Err(stopping()), None));
                },
            }
            let current = compiled.borrow_and_update().clone();
            let current = match current.map(|current| read(&current, open.spiffe_id())).transpose() {
                Ok(current) => current,
                Err(status) => return Some((Err(status), None)),
            };
            if let Some(current) = current.filter(|current| known.as_ref() != Some(current)) {
                return Some((Ok(current.clone()), Some((compiled, Some(current), leader_lost, open, read))));
            }
        }
    }))
}

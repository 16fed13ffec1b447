//! Mirrors a request's body, within a budget that all requests share.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use agent::Limits;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::BodyError;

/// The minimum size that a queued frame is charged. A small frame keeps its whole read buffer alive.
const FRAME_BYTES_MIN: usize = 1 << 10;

/// The memory budget of all mirrored requests.
pub(crate) struct MirrorBudget {
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) bytes: Arc<Semaphore>,
}

impl MirrorBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        let of = |permits: usize| Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)));
        Self { requests: of(limits.mirrored_requests_max), bytes: of(limits.mirrored_bytes_max) }
    }
}

enum MirroredFrame {
    Frame(Frame<Bytes>, OwnedSemaphorePermit),
    End,
}

/// Copies the frames of a body to one mirrored request. Dropping it before [`Tee::finish`] aborts that request.
pub(crate) struct Tee {
    /// Bounded by the permits of `bytes`.
    frames: mpsc::UnboundedSender<MirroredFrame>,
    bytes: Arc<Semaphore>,
}

/// The body of a mirrored request.
pub(crate) struct MirroredBody {
    frames: mpsc::UnboundedReceiver<MirroredFrame>,
    /// `None` while the length is unknown.
    bytes_left: Option<u64>,
    ended: bool,
}

/// Both ends of a mirrored body. Its queued frames take permits of `bytes`.
pub(crate) fn tee(bytes: Arc<Semaphore>, length: Option<u64>) -> (Tee, MirroredBody) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Tee { frames: sender, bytes }, MirroredBody { frames: receiver, bytes_left: length, ended: false })
}

impl Tee {
    /// Returns false if the mirrored request has completed or failed, or if the frame exceeds the budget.
    pub(crate) fn pass(&self, frame: &Frame<Bytes>) -> bool {
        let (mirrored, bytes) = match (frame.data_ref(), frame.trailers_ref()) {
            (Some(data), _) => (Frame::data(data.clone()), data.len()),
            (None, trailers) => (Frame::trailers(trailers.cloned().unwrap_or_default()), 0),
        };
        let bytes = u32::try_from(bytes.max(FRAME_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = self.bytes.clone().try_acquire_many_owned(bytes);
        permit.is_ok_and(|permit| self.frames.send(MirroredFrame::Frame(mirrored, permit)).is_ok())
    }

    /// Signals the end of the body.
    pub(crate) fn finish(self) {
        // The mirrored request may have failed already.
        let _ = self.frames.send(MirroredFrame::End);
    }
}

impl Body for MirroredBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(match ready!(self.frames.poll_recv(cx)) {
            Some(MirroredFrame::Frame(frame, _permit)) => {
                let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
                self.bytes_left = self.bytes_left.map(|left| left.saturating_sub(bytes));
                Some(Ok(frame))
            }
            None if !self.ended => Some(Err(BodyError::MirrorAborted)),
            Some(MirroredFrame::End) | None => {
                self.ended = true;
                None
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_mirrored_body_is_complete_or_aborted_and_releases_its_permits() {
        let budget = Arc::new(Semaphore::new(2 * FRAME_BYTES_MIN));
        for (frames, expected) in [(2, Some(Bytes::from("abab"))), (3, None)] {
            let (tee, body) = tee(budget.clone(), None);
            if (0..frames).all(|_| tee.pass(&Frame::data("ab".into()))) {
                tee.finish();
            } else {
                drop(tee);
            }
            assert_eq!(body.collect().await.ok().map(http_body_util::Collected::to_bytes), expected);
            assert_eq!(budget.available_permits(), 2 * FRAME_BYTES_MIN);
        }
    }
}

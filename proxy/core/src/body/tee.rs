//! Mirrors a request's body, within a budget that all requests share.
//!
//! What waits for a mirror counts only in that budget, and not against the client's connection. So a slow mirror is
//! aborted, and never makes the proxy shed the client.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
};

use agent::Limits;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{BodyBuffer, BodyError};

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

/// What a mirror has not read yet.
#[derive(Default)]
struct Backlog {
    buffer: BodyBuffer,
    /// One permit for each byte in `buffer`.
    permits: Option<OwnedSemaphorePermit>,
    state: State,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    Complete,
    Aborted,
}

/// Copies the frames of a body to one mirrored request. Dropping it before [`Tee::finish`] aborts that request.
pub(crate) struct Tee {
    backlog: Weak<Mutex<Backlog>>,
    bytes: Arc<Semaphore>,
}

/// The body of a mirrored request.
pub(crate) struct MirroredBody {
    backlog: Arc<Mutex<Backlog>>,
    /// `None` while the length is unknown.
    bytes_left: Option<u64>,
}

/// Both ends of a mirrored body. Its queued data takes permits of `bytes`.
pub(crate) fn tee(bytes: Arc<Semaphore>, length: Option<u64>) -> (Tee, MirroredBody) {
    let backlog = Arc::<Mutex<Backlog>>::default();
    (Tee { backlog: Arc::downgrade(&backlog), bytes }, MirroredBody { backlog, bytes_left: length })
}

impl Tee {
    /// Returns false if the mirrored request has completed or failed, or if the frame exceeds the budget.
    pub(crate) fn pass(&self, frame: &Frame<Bytes>) -> bool {
        self.add(frame.data_ref().map_or(0, |data| data.len() as u64), |buffer| buffer.append(frame))
    }

    /// Passes a whole body. The part in a file counts too, because a slow mirror keeps that disk space from the client.
    pub(super) fn pass_whole(self, whole: &mut BodyBuffer) {
        let bytes = whole.size_hint().lower();
        if self.add(bytes, |buffer| *buffer = whole.share_uncounted()) {
            self.finish();
        }
    }

    /// Signals the end of the body.
    pub(crate) fn finish(self) {
        self.update(|backlog| backlog.state = State::Complete);
    }

    fn add(&self, bytes: u64, fill: impl FnOnce(&mut BodyBuffer)) -> bool {
        let Ok(Ok(mut permits)) = u32::try_from(bytes).map(|bytes| self.bytes.clone().try_acquire_many_owned(bytes))
        else {
            return false;
        };
        self.update(move |backlog| {
            if let Some(earlier) = backlog.permits.take() {
                permits.merge(earlier);
            }
            backlog.permits = Some(permits);
            fill(&mut backlog.buffer);
        })
    }

    /// Changes the backlog and wakes its reader. Returns false if the mirrored request has ended.
    fn update(&self, change: impl FnOnce(&mut Backlog)) -> bool {
        let Some(backlog) = self.backlog.upgrade() else { return false };
        let mut backlog = backlog.lock();
        if let Some(reader) = backlog.reader.take() {
            reader.wake();
        }
        change(&mut backlog);
        true
    }
}

impl Drop for Tee {
    fn drop(&mut self) {
        self.update(|backlog| {
            if backlog.state == State::Open {
                *backlog = Backlog { state: State::Aborted, ..Backlog::default() };
            }
        });
    }
}

impl Body for MirroredBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let mut backlog = this.backlog.lock();
        if let Some(frame) = ready!(Pin::new(&mut backlog.buffer).poll_frame(cx)).transpose()? {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            drop(backlog.permits.as_mut().and_then(|permits| permits.split(bytes)));
            this.bytes_left = this.bytes_left.map(|left| left.saturating_sub(bytes as u64));
            return Poll::Ready(Some(Ok(frame)));
        }
        match backlog.state {
            State::Open => {
                backlog.reader = Some(cx.waker().clone());
                Poll::Pending
            }
            State::Complete => Poll::Ready(None),
            State::Aborted => Poll::Ready(Some(Err(BodyError::MirrorAborted))),
        }
    }

    fn is_end_stream(&self) -> bool {
        let backlog = self.backlog.lock();
        backlog.state == State::Complete && backlog.buffer.is_end_stream()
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
        let budget = Arc::new(Semaphore::new(4));
        for (frames, expected) in [(2, Some(Bytes::from("abab"))), (3, None)] {
            let (tee, body) = tee(budget.clone(), None);
            if (0..frames).all(|_| tee.pass(&Frame::data("ab".into()))) {
                tee.finish();
            } else {
                drop(tee);
            }
            assert_eq!(body.collect().await.ok().map(http_body_util::Collected::to_bytes), expected);
            assert_eq!(budget.available_permits(), 4);
        }
    }
}

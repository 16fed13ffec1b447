//! Mirrors a request's body, within a budget that all requests share.
//!
//! What waits for a mirror counts against the mirror's own account, and not against the client's. So a slow mirror is
//! aborted, and never makes the proxy shed the client.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
};

use agent::Limits;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use net::{Account, Task};
use parking_lot::Mutex;

use super::{BodyBuffer, BodyError};
use crate::overload::{Permit, Permits};

/// The memory budget of all mirrored requests.
pub(crate) struct MirrorBudget {
    requests: Arc<Permits>,
    bytes: Arc<Permits>,
}

/// A mirrored request that has a place in the [`MirrorBudget`].
pub(crate) struct AdmittedMirror {
    pub(crate) task: Task,
    /// The permits for the mirrored request, and for the bytes of its body that are not sent yet.
    pub(crate) permits: (Permit, Arc<Permit>),
}

impl MirrorBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            requests: Permits::new("mirrored requests", limits.mirrored_requests_max as u64),
            bytes: Permits::new("mirrored bytes", limits.mirrored_bytes_max as u64),
        }
    }

    /// Admits a request in the namespace of the current account. `body_bytes` of its body exist already.
    pub(crate) fn admit(&self, body_bytes: usize) -> Option<AdmittedMirror> {
        let task = Account::current().begin_background();
        let request = self.requests.acquire(task.account(), 1)?;
        let bytes = self.bytes.acquire(task.account(), body_bytes as u64)?;
        Some(AdmittedMirror { task, permits: (request, Arc::new(bytes)) })
    }
}

/// What a mirror has not read yet.
struct Backlog {
    buffer: BodyBuffer,
    /// The mirror's share of the byte budget: one permit for each byte in `buffer`.
    permit: Arc<Permit>,
    state: State,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Complete,
    Aborted,
}

/// Copies the frames of a body to one mirrored request. Dropping it before [`Tee::finish`] aborts that request.
pub(crate) struct Tee {
    backlog: Weak<Mutex<Backlog>>,
}

/// The body of a mirrored request.
pub(crate) struct MirroredBody {
    backlog: Arc<Mutex<Backlog>>,
    /// The bytes that are left of the body. `None` while its length is unknown.
    bytes_left: Option<u64>,
}

impl AdmittedMirror {
    /// Both ends of the request's body, which has this `length` if that is known.
    pub(crate) fn tee(&self, length: Option<u64>) -> (Tee, MirroredBody) {
        let buffer = BodyBuffer::new(self.task.account().clone());
        let backlog = Backlog { buffer, permit: self.permits.1.clone(), state: State::Open, reader: None };
        let backlog = Arc::new(Mutex::new(backlog));
        (Tee { backlog: Arc::downgrade(&backlog) }, MirroredBody { backlog, bytes_left: length })
    }
}

impl Tee {
    /// Returns false if the mirrored request has completed or failed, or if the frame exceeds the budget.
    pub(crate) fn pass(&self, frame: &Frame<Bytes>) -> bool {
        self.add(frame.data_ref().map_or(0, |data| data.len() as u64), |buffer| buffer.append(frame))
    }

    /// Passes a whole body. The part in a file counts too, because a slow mirror keeps that disk space from the client.
    pub(super) fn pass_whole(self, whole: &mut BodyBuffer) {
        let bytes = whole.size_hint().lower();
        if self.add(bytes, |buffer| buffer.copy_from(whole)) {
            self.finish();
        }
    }

    /// Signals the end of the body.
    pub(crate) fn finish(self) {
        self.update(|backlog| backlog.state = State::Complete);
    }

    fn add(&self, bytes: u64, fill: impl FnOnce(&mut BodyBuffer)) -> bool {
        let fits = self.backlog.upgrade().is_some_and(|backlog| backlog.lock().permit.grow(bytes));
        fits && self.update(|backlog| fill(&mut backlog.buffer))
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
                backlog.permit.shrink(u64::MAX);
                backlog.buffer = BodyBuffer::default();
                backlog.state = State::Aborted;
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
            backlog.permit.shrink(bytes as u64);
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
        let budget = MirrorBudget::new(&Limits { mirrored_bytes_max: 4, ..Limits::default() });
        for (frames, expected) in [(2, Some(Bytes::from("abab"))), (3, None)] {
            let mirror = budget.admit(0).unwrap();
            let (tee, body) = mirror.tee(None);
            if (0..frames).all(|_| tee.pass(&Frame::data("ab".into()))) {
                tee.finish();
            } else {
                drop(tee);
            }
            assert_eq!(body.collect().await.ok().map(http_body_util::Collected::to_bytes), expected);
            assert!(budget.admit(4).is_some());
        }
    }
}

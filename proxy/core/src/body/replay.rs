//! A request body that can be sent again.
//!
//! - The data that attempts read is buffered, up to a limit. A longer body still streams, but only once.
//! - Large bodies also share a budget, so that many uploads cannot exhaust the proxy's memory. Small ones never depend
//!   on it.
//! - A body that request buffering has read needs no second copy, so neither the limit nor the budget applies to it.
//! - Only the latest attempt can read. Earlier attempts get an error.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use agent::Limits;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{BodyBuffer, BodyError, Buffering, StreamingBody};

/// The bytes of each body that the shared budget does not count.
const GUARANTEED_BYTES: usize = 64 << 10;

/// The memory of all retry buffers. Clones share it.
#[derive(Clone)]
pub(crate) struct RetryBufferBudget {
    request_bytes_max: usize,
    shared_bytes: Arc<Semaphore>,
}

impl RetryBufferBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        let shared_bytes = Arc::new(Semaphore::new(limits.retry_buffer_total_bytes_max.min(Semaphore::MAX_PERMITS)));
        Self { request_bytes_max: limits.retry_buffer_bytes_max, shared_bytes }
    }
}

/// Buffers a body for further attempts, until it is dropped. The last attempt may continue for hours after that.
pub(crate) struct RetryBuffer(Arc<Mutex<SharedBody>>);

/// The body as one attempt reads it.
pub(crate) struct Replay {
    shared: Arc<Mutex<SharedBody>>,
    attempt: u32,
    /// What earlier attempts have read, and this one has yet to send.
    unsent: Option<Box<BodyBuffer>>,
}

struct SharedBody {
    body: StreamingBody,
    attempt: u32,
    /// What the attempts have read so far. `None` if no further attempt is possible.
    buffered: Option<BudgetedBuffer>,
    ended: bool,
}

struct BudgetedBuffer {
    content: BodyBuffer,
    budget: RetryBufferBudget,
    permit: Option<OwnedSemaphorePermit>,
}

impl RetryBuffer {
    /// The buffer, and the body of the first attempt.
    pub(crate) fn new(mut body: StreamingBody, budget: RetryBufferBudget) -> (Self, Replay) {
        let ended = body.buffering == Buffering::Done;
        let mut content = if ended { mem::take(&mut body.read_ahead) } else { BodyBuffer::new(body.account.clone()) };
        let unsent = ended.then(|| Box::new(content.share()));
        let buffered = Some(BudgetedBuffer { content, budget, permit: None });
        let shared = Arc::new(Mutex::new(SharedBody { body, attempt: 0, buffered, ended }));
        (Self(shared.clone()), Replay { shared, attempt: 0, unsent })
    }

    /// The whole body, for the next attempt. `None` if it has exceeded the limit or the budget.
    pub(crate) fn rewind(&self) -> Option<Replay> {
        let SharedBody { buffered, attempt, .. } = &mut *self.0.lock();
        let unsent = Some(Box::new(buffered.as_mut()?.content.share()));
        *attempt += 1;
        Some(Replay { shared: self.0.clone(), attempt: *attempt, unsent })
    }
}

impl Drop for RetryBuffer {
    fn drop(&mut self) {
        self.0.lock().buffered = None;
    }
}

impl BudgetedBuffer {
    /// Appends a frame to the buffer. `None` if the frame exceeds the limit or the budget.
    fn with(mut self, frame: &Frame<Bytes>) -> Option<Self> {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        let length =
            Some(self.content.memory_bytes() + bytes).filter(|length| *length <= self.budget.request_bytes_max)?;
        if length > GUARANTEED_BYTES {
            let charged = u32::try_from(bytes.min(length - GUARANTEED_BYTES)).ok()?;
            let more = self.budget.shared_bytes.clone().try_acquire_many_owned(charged).ok()?;
            match &mut self.permit {
                Some(permit) => permit.merge(more),
                None => self.permit = Some(more),
            }
        }
        self.content.append(frame);
        Some(self)
    }
}

impl Body for Replay {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let mut shared = this.shared.lock();
        if shared.attempt != this.attempt {
            return Poll::Ready(Some(Err(BodyError::Superseded)));
        }
        if let Some(unsent) = this.unsent.as_deref_mut()
            && let Some(frame) = ready!(Pin::new(unsent).poll_frame(cx))
        {
            shared.body.body_stats.postpone_idle_timeout();
            return Poll::Ready(Some(frame));
        }
        if shared.ended {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut shared.body).poll_frame(cx)).transpose()?;
        shared.ended = frame.as_ref().is_none_or(Frame::is_trailers);
        if let Some(frame) = &frame {
            shared.buffered = shared.buffered.take().and_then(|buffered| buffered.with(frame));
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        let shared = self.shared.lock();
        shared.attempt == self.attempt
            && self.unsent.as_deref().is_none_or(Body::is_end_stream)
            && shared.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let shared = self.shared.lock();
        let rest = if shared.ended { SizeHint::with_exact(0) } else { shared.body.size_hint() };
        self.unsent.as_deref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint) + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::tests::upload;

    #[test]
    fn large_bodies_share_the_budget_until_their_last_attempt() {
        let budget = RetryBufferBudget::new(&Limits { retry_buffer_total_bytes_max: 100, ..Limits::default() });
        let buffer = |bytes| {
            BudgetedBuffer { content: BodyBuffer::default(), budget: budget.clone(), permit: None }
                .with(&Frame::data(vec![0; bytes].into()))
        };
        let (first, _streaming) = RetryBuffer::new(upload(&[], 1), budget.clone());
        first.0.lock().buffered = buffer(GUARANTEED_BYTES + 100);
        assert!(buffer(GUARANTEED_BYTES).is_some());
        assert!(buffer(GUARANTEED_BYTES + 1).is_none());
        drop(first);
        assert!(buffer(GUARANTEED_BYTES + 100).is_some());
    }
}

//! A body whose chunks pass a filter on their way, such as a script that reads `bodyChunks()`.
//!
//! - A chunk is read only when the receiver wants one, and one at a time. So backpressure reaches the sender.
//! - The last chunk and the trailers wait for the filter. So the receiver never gets the whole of a rejected body.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::BodyError;

/// The bytes to send in place of a chunk, and the filter if it wants the next chunk, too. `None` aborts the body.
pub(crate) type Filtering = BoxFuture<'static, Option<(Bytes, Option<Box<dyn ChunkFilter>>)>>;

/// Reads or changes the chunks of one body.
pub(crate) trait ChunkFilter: Send + Sync {
    /// Whether each chunk keeps its size.
    fn keeps_length(&self) -> bool;

    /// Takes the next chunk. The last chunk is empty if the end of the body has arrived by itself.
    fn pass(self: Box<Self>, chunk: Bytes, is_last: bool) -> Filtering;
}

/// The body `source`, as its filter leaves it.
pub(crate) struct FilteredBody<B> {
    pub(crate) source: B,
    state: State,
    keeps_length: bool,
    has_source_ended: bool,
    trailers: Option<Frame<Bytes>>,
}

enum State {
    Waiting(Box<dyn ChunkFilter>),
    /// The filter is working on a chunk of this size. The mutex only makes the body `Sync`.
    Running(Mutex<Filtering>, usize),
    /// The filter has finished, and the rest of the body passes.
    Passing,
    /// The body was aborted. This state is final, because a retry must not send a truncated body as complete.
    Aborted,
}

impl<B> FilteredBody<B> {
    /// `source` must not have ended.
    pub(crate) fn new(source: B, filter: Box<dyn ChunkFilter>) -> Self {
        let keeps_length = filter.keeps_length();
        Self { source, state: State::Waiting(filter), keeps_length, has_source_ended: false, trailers: None }
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for FilteredBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                State::Aborted => return Poll::Ready(Some(Err(BodyError::Filtered))),
                State::Running(filtering, _) => {
                    let Some((chunk, filter)) = ready!(filtering.get_mut().as_mut().poll(cx)) else {
                        this.state = State::Aborted;
                        continue;
                    };
                    this.state = filter.map_or(State::Passing, State::Waiting);
                    if !chunk.is_empty() {
                        return Poll::Ready(Some(Ok(Frame::data(chunk))));
                    }
                }
                _ if this.has_source_ended => return Poll::Ready(this.trailers.take().map(Ok)),
                State::Passing => return Pin::new(&mut this.source).poll_frame(cx),
                State::Waiting(_) => {
                    let frame = ready!(Pin::new(&mut this.source).poll_frame(cx)).transpose()?;
                    let chunk = match frame.map(Frame::into_data) {
                        Some(Ok(chunk)) => chunk,
                        end => {
                            this.trailers = end.and_then(Result::err);
                            this.has_source_ended = true;
                            Bytes::new()
                        }
                    };
                    // A receiver takes a body for complete once it has the declared length.
                    let is_last = this.has_source_ended
                        || this.source.is_end_stream()
                        || this.source.size_hint().exact() == Some(0);
                    if (is_last || !chunk.is_empty())
                        && let State::Waiting(filter) = std::mem::replace(&mut this.state, State::Aborted)
                    {
                        let bytes = chunk.len();
                        this.state = State::Running(Mutex::new(filter.pass(chunk, is_last)), bytes);
                    }
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, State::Passing)
            && self.trailers.is_none()
            && (self.has_source_ended || self.source.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self.state {
            State::Running(_, bytes) if self.keeps_length => {
                self.source.size_hint() + SizeHint::with_exact(bytes as u64)
            }
            State::Waiting(_) | State::Passing if self.keeps_length => self.source.size_hint(),
            _ => SizeHint::default(),
        }
    }
}

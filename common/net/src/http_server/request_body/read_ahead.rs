//! Buffers the small messages of a stream that arrive faster than their handler reads them.
//!
//! `h2` keeps each DATA frame apart, and closes a connection on which about 9,000 small ones wait, although flow
//! control allows them. hyper does not expose that limit. Pausing the socket would not do, because the handler may wait
//! for a `WINDOW_UPDATE` behind these frames.
//!
//! - The connection reads ahead after every few hundred frames. A handler that keeps up never uses the buffer.
//! - The buffer counts against the connection's budget.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tonic::{Status, codegen::StdError};

use super::ConnectionBudget;

/// A stream's buffer takes no further frames once it has this many bytes.
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// A handler gets at most this many bytes at a time, as from one frame of HTTP/2.
const FRAME_BYTES: usize = 16 << 10;

type Polled = Option<Result<Frame<Bytes>, StdError>>;

/// A body from which the connection can take frames.
pub(super) trait ReadAhead: Send + Sync {
    /// Moves the frames that have arrived into the buffer.
    fn read_ahead(&self);
}

/// The handler's end of a stream.
#[derive(derive_more::Debug)]
#[debug("ReadAheadBody")]
pub(super) struct ReadAheadBody<B>(Arc<Mutex<Buffered<B>>>);

struct Buffered<B> {
    body: B,
    connection: Arc<ConnectionBudget>,
    buffer: BytesMut,
    /// What follows the buffer, if that is no data: the end of the body, its trailers or its error.
    last: Poll<Polled>,
    /// The handler's waker, with which the connection polls, too.
    waker: Waker,
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Send + Unpin + 'static> ReadAheadBody<B> {
    pub(super) fn new(body: B, connection: &Arc<ConnectionBudget>) -> Self {
        let buffered = Arc::new(Mutex::new(Buffered {
            body,
            connection: Arc::clone(connection),
            buffer: BytesMut::new(),
            last: Poll::Pending,
            waker: Waker::noop().clone(),
        }));
        connection.add_stream(Arc::<Mutex<Buffered<B>>>::downgrade(&buffered));
        Self(buffered)
    }
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Send + Unpin> ReadAhead for Mutex<Buffered<B>> {
    fn read_ahead(&self) {
        let Buffered { body, connection, buffer, last, waker } = &mut *self.lock();
        while last.is_pending() && buffer.len() < BUFFER_BYTES_MAX {
            let Poll::Ready(polled) = Pin::new(&mut *body).poll_frame(&mut Context::from_waker(waker)) else { return };
            match polled.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
                Some(data) if connection.take(data.len()) => buffer.extend_from_slice(data),
                Some(_) => {
                    let status = Status::resource_exhausted("the server is buffering too many messages, try again");
                    *last = Poll::Ready(Some(Err(status.into())));
                }
                None => *last = Poll::Ready(polled.map(|frame| frame.map_err(Into::into))),
            }
        }
    }
}

impl<B> Drop for Buffered<B> {
    fn drop(&mut self) {
        self.connection.release(self.buffer.len());
    }
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Body for ReadAheadBody<B> {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Polled> {
        let Buffered { body, connection, buffer, last, waker } = &mut *self.0.lock();
        if !buffer.is_empty() {
            // The last part takes the allocation with it.
            let data = if buffer.len() > FRAME_BYTES { buffer.split_to(FRAME_BYTES) } else { std::mem::take(buffer) };
            connection.release(data.len());
            return Poll::Ready(Some(Ok(Frame::data(data.freeze()))));
        }
        if last.is_ready() {
            return std::mem::replace(last, Poll::Ready(None));
        }
        waker.clone_from(cx.waker());
        Pin::new(body).poll_frame(cx).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        let buffered = self.0.lock();
        buffered.buffer.is_empty() && buffered.last.is_pending() && buffered.body.is_end_stream()
    }
}

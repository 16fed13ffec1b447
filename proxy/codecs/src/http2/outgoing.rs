//! Sends a body on a stream, as fast as the peer's flow control allows.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http_body::{Body, Frame};

/// The sending half of a stream.
pub struct Outgoing {
    /// For a reset, or for trailers that end the body early.
    pub stream: SendStream<Bytes>,
    /// A chunk that waits for flow-control window, and whether it is the last.
    waiting: Option<(Bytes, bool)>,
}

/// Why a body was not sent to its end.
pub enum SendBodyError<E> {
    /// The peer has reset the stream, or the connection has failed.
    Stream,
    /// The body has failed. The caller resets the stream.
    Body(E),
}

impl<E> From<h2::Error> for SendBodyError<E> {
    fn from(_: h2::Error) -> Self {
        Self::Stream
    }
}

impl Outgoing {
    /// For a stream whose HEADERS frame was sent.
    pub fn new(stream: SendStream<Bytes>) -> Self {
        Self { stream, waiting: None }
    }

    /// Whether a chunk waits for the peer, so that the body is not read.
    pub fn is_blocked(&self) -> bool {
        self.waiting.is_some()
    }

    /// Sends `body` until it has ended.
    pub fn poll_send<B: Body<Data = Bytes> + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut B,
    ) -> Poll<Result<(), SendBodyError<B::Error>>> {
        if self.stream.poll_reset(cx).is_ready() {
            return Poll::Ready(Err(SendBodyError::Stream));
        }
        loop {
            // No more data can pile up behind the last chunk, so `h2` may keep that until it has window.
            if let Some((_, false)) = self.waiting {
                ready!(poll_window(&mut self.stream, cx))?;
            }
            if let Some((data, is_last)) = self.waiting.take() {
                self.stream.send_data(data, is_last)?;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
            }
            let frame = ready!(Pin::new(&mut *body).poll_frame(cx)).transpose().map_err(SendBodyError::Body)?;
            let trailers = match frame.map(Frame::into_data) {
                // Peers count empty frames as a flood, and would close a connection that other clients share.
                Some(Ok(data)) if data.is_empty() => continue,
                Some(Ok(data)) => {
                    self.waiting = Some((data, body.is_end_stream()));
                    continue;
                }
                Some(Err(frame)) => frame.into_trailers().ok(),
                None => None,
            };
            self.stream.reserve_capacity(0);
            match trailers {
                Some(trailers) => self.stream.send_trailers(trailers)?,
                None => self.stream.send_data(Bytes::new(), true)?,
            }
            return Poll::Ready(Ok(()));
        }
    }
}

/// Waits until the stream has send capacity. Call it only with data to send: reserved window is withheld from other streams.
pub(super) fn poll_window(stream: &mut SendStream<Bytes>, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        ready!(stream.poll_capacity(cx)).ok_or(Reason::STREAM_CLOSED)??;
    }
    Poll::Ready(Ok(()))
}

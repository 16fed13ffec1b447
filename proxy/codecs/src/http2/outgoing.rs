//! Sends a body on a stream, as fast as the peer's flow control allows.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http_body::{Body, Frame};
use tokio::sync::oneshot;

use crate::with_guard;

/// A stream has at most two batches of this many DATA frames in `h2`. Flow control bounds only their payload, and `h2`
/// spends some hundred bytes on each frame.
const BATCH_FRAMES: usize = 32;

/// The sending half of a stream.
pub struct Outgoing {
    /// The stream of `h2`. Callers use it directly for a reset, or for trailers that end the body early.
    pub stream: SendStream<Bytes>,
    /// A chunk that waits for flow-control window, and whether it is the last.
    waiting: Option<(Bytes, bool)>,
    /// The frames of the current batch so far.
    batch_frames: usize,
    /// Ready when `h2` has written the last frame of the previous batch.
    previous_batch: Option<oneshot::Receiver<()>>,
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
    /// Wraps a stream whose HEADERS frame was sent.
    pub fn new(stream: SendStream<Bytes>) -> Self {
        Self { stream, waiting: None, batch_frames: 0, previous_batch: None }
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
                ready!(self.poll_ready(cx))?;
            }
            if let Some((data, is_last)) = self.waiting.take() {
                self.send_data(data, is_last)?;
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

    /// Waits until the stream takes another frame. Call it only with data to send: reserved window is withheld from
    /// other streams.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        if let Some(previous) = self.previous_batch.as_mut().filter(|_| self.batch_frames + 1 == BATCH_FRAMES) {
            let _written = ready!(Pin::new(previous).poll(cx));
            self.previous_batch = None;
        }
        self.stream.reserve_capacity(1);
        while self.stream.capacity() == 0 {
            ready!(self.stream.poll_capacity(cx)).ok_or(Reason::STREAM_CLOSED)??;
        }
        Poll::Ready(Ok(()))
    }

    /// Queues a DATA frame. Each frame but the last has to wait for [`Self::poll_ready`].
    pub(super) fn send_data(&mut self, mut data: Bytes, is_last: bool) -> Result<(), h2::Error> {
        self.batch_frames = (self.batch_frames + 1) % BATCH_FRAMES;
        if self.batch_frames == 0 {
            let (unwritten, written) = oneshot::channel();
            data = with_guard(data, unwritten);
            self.previous_batch = Some(written);
        }
        self.stream.send_data(data, is_last)
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::poll_fn, task::Waker};

    use futures_util::stream;
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn tiny_frames_wait_until_the_connection_has_written_earlier_ones() {
        let (io, _peer) = tokio::io::duplex(1 << 20);
        let (mut requests, mut connection) = h2::client::handshake(io).await.unwrap();
        let (_response, sending) =
            requests.send_request(http::Request::post("http://a/").body(()).unwrap(), false).unwrap();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut connection).poll(&mut cx).is_pending());
        let mut outgoing = Outgoing::new(sending);
        let mut frames = (0..1_000).map(|_| Ok::<_, Infallible>(Frame::data(Bytes::from("x"))));
        assert!(outgoing.poll_send(&mut cx, &mut StreamBody::new(stream::iter(&mut frames))).is_pending());
        assert_eq!(1_000 - frames.len(), 2 * BATCH_FRAMES);
        let mut rest = StreamBody::new(stream::iter(frames));
        tokio::select! {
            sent = poll_fn(|cx| outgoing.poll_send(cx, &mut rest)) => assert!(sent.is_ok()),
            closed = connection => panic!("{closed:?}"),
        }
    }
}

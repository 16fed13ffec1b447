//! The body that a peer sends on a stream.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http::{HeaderMap, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::FlowControl;

/// A body that arrives. The peer gets flow control window for the bytes that were read from it.
pub struct Incoming {
    /// `None` if its HEADERS frame had `END_STREAM`.
    received: Option<Arc<Mutex<ReceiveBuffer>>>,
    /// The bytes that are left, if the headers have a `content-length`.
    left: Option<u64>,
}

/// The part of a body that its reader shares with the connection's task.
pub(super) struct ReceiveBuffer {
    stream: RecvStream,
    /// The coalesced payloads of frames that the reader has not taken yet.
    coalesced: BytesMut,
    reader: Waker,
    /// The bytes that the reader has taken so far.
    pub(super) read_bytes: usize,
}

impl Incoming {
    /// The body after a HEADERS frame with these headers.
    pub fn new(stream: RecvStream, headers: &HeaderMap, flow_control: &FlowControl) -> Self {
        if stream.is_end_stream() {
            return Self { received: None, left: Some(0) };
        }
        let received =
            ReceiveBuffer { stream, coalesced: BytesMut::new(), reader: Waker::noop().clone(), read_bytes: 0 };
        let received = Arc::new(Mutex::new(received));
        flow_control.add(&received);
        let left = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        Self { received: Some(received), left }
    }
}

impl ReceiveBuffer {
    pub(super) fn buffered_bytes(&mut self) -> usize {
        self.coalesced.capacity().max(self.stream.flow_control().used_capacity())
    }

    /// Coalesces the frames that wait in `h2`, where each takes some hundred bytes whatever its size.
    pub(super) fn coalesce_frames(&mut self) {
        // `h2` keeps one waker, which has to stay the reader's. It repeats an error or the end of stream for the
        // reader.
        let mut cx = Context::from_waker(&self.reader);
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut cx) {
            self.coalesced.extend_from_slice(&data);
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.reader.clone_from(cx.waker());
        let data = if self.coalesced.is_empty() {
            ready!(self.stream.poll_data(cx)).transpose()?
        } else {
            Some(std::mem::take(&mut self.coalesced).freeze())
        };
        let Some(data) = data else {
            return Poll::Ready(ready!(self.stream.poll_trailers(cx))?.map(Frame::trailers).map(Ok));
        };
        self.read_bytes = self.read_bytes.saturating_add(data.len());
        // A stream that was reset needs no window.
        let _released = self.stream.flow_control().release_capacity(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let this = self.get_mut();
        let Some(received) = &this.received else { return Poll::Ready(None) };
        let frame = ready!(received.lock().poll_frame(cx)).transpose()?;
        if let (Some(left), Some(data)) = (&mut this.left, frame.as_ref().and_then(Frame::data_ref)) {
            *left = left.saturating_sub(data.len() as u64);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.received.as_ref().is_none_or(|received| {
            let received = received.lock();
            received.coalesced.is_empty() && received.stream.is_end_stream()
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

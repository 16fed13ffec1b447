//! The data of a stream that has arrived, and that its reader has not taken yet.

use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http_body::Frame;

/// The part of a body that its reader shares with the connection's task.
pub(super) struct ReceiveBuffer {
    stream: RecvStream,
    /// The coalesced payloads of frames that the reader has not taken yet.
    coalesced: BytesMut,
    reader: Waker,
    /// The bytes that the reader has taken so far.
    pub(super) read_bytes: usize,
}

impl ReceiveBuffer {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, coalesced: BytesMut::new(), reader: Waker::noop().clone(), read_bytes: 0 }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.coalesced.is_empty() && self.stream.is_end_stream()
    }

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

    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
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

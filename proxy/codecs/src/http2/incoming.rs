//! The body that a peer sends on a stream.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::RecvStream;
use http::{HeaderMap, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::{FlowControl, receive_buffer::ReceiveBuffer};

/// A body that arrives. The peer gets flow control window for the bytes that were read from it.
pub struct Incoming {
    /// The data that has arrived. `None` if the stream's HEADERS frame had `END_STREAM`.
    received: Option<Arc<Mutex<ReceiveBuffer>>>,
    /// The bytes that are left, if the headers have a `content-length`.
    left: Option<u64>,
}

impl Incoming {
    /// The body after a HEADERS frame with these headers.
    pub fn new(stream: RecvStream, headers: &HeaderMap, flow_control: &FlowControl) -> Self {
        if stream.is_end_stream() {
            return Self { received: None, left: Some(0) };
        }
        let received = Arc::new(Mutex::new(ReceiveBuffer::new(stream)));
        flow_control.add(&received);
        let left = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        Self { received: Some(received), left }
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
        self.received.as_ref().is_none_or(|received| received.lock().is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

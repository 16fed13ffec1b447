//! A request body that can be sent again.
//!
//! - The data that the first attempt reads is buffered, up to a limit. A longer body still streams, but only once.
//! - Only the latest attempt can read. Earlier attempts get an error.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::{BodyError, StreamingBody};

/// The body as one attempt reads it.
pub(crate) struct Replay {
    shared: Arc<Mutex<ReplayBuffer>>,
    attempt: u32,
    /// The number of buffered chunks that this attempt has sent.
    position: usize,
}

struct ReplayBuffer {
    body: StreamingBody,
    attempt: u32,
    buffered: Vec<Bytes>,
    trailers: Option<HeaderMap>,
    bytes_left: usize,
    overflowed: bool,
    ended: bool,
}

impl Replay {
    pub(crate) fn new(body: StreamingBody, bytes_max: usize) -> Self {
        let shared = ReplayBuffer {
            body,
            attempt: 0,
            buffered: Vec::new(),
            trailers: None,
            bytes_left: bytes_max,
            overflowed: false,
            ended: false,
        };
        Self { shared: Arc::new(Mutex::new(shared)), attempt: 0, position: 0 }
    }

    /// A handle that later attempts are created from.
    pub(crate) fn handle(&self) -> Self {
        Self { shared: self.shared.clone(), attempt: self.attempt, position: 0 }
    }

    /// The whole body, for the next attempt. `None` if it was longer than the limit.
    pub(crate) fn rewind(&self) -> Option<Self> {
        let mut shared = self.shared.lock();
        if shared.overflowed {
            return None;
        }
        shared.attempt += 1;
        Some(Self { shared: self.shared.clone(), attempt: shared.attempt, position: 0 })
    }
}

impl ReplayBuffer {
    fn buffer(&mut self, data: &Bytes) {
        if self.overflowed || data.len() > self.bytes_left {
            self.overflowed = true;
            self.buffered.clear();
        } else {
            self.bytes_left -= data.len();
            self.buffered.push(data.clone());
        }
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
        if let Some(buffered) = shared.buffered.get(this.position) {
            this.position += 1;
            return Poll::Ready(Some(Ok(Frame::data(buffered.clone()))));
        }
        if shared.ended {
            let first = this.position <= shared.buffered.len();
            this.position = usize::MAX;
            let trailers = shared.trailers.clone().filter(|_| first && !shared.overflowed);
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        }
        let frame = ready!(Pin::new(&mut shared.body).poll_frame(cx)).transpose()?;
        match &frame {
            None => shared.ended = true,
            Some(frame) => {
                if let Some(data) = frame.data_ref() {
                    shared.buffer(data);
                    this.position = shared.buffered.len();
                } else {
                    shared.trailers = frame.trailers_ref().cloned();
                    shared.ended = true;
                    this.position = usize::MAX;
                }
            }
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        let shared = self.shared.lock();
        let sent = shared.overflowed || self.position >= shared.buffered.len();
        shared.attempt == self.attempt && sent && shared.trailers.is_none() && shared.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let shared = self.shared.lock();
        if shared.overflowed {
            return shared.body.size_hint();
        }
        let buffered: u64 = shared.buffered.iter().skip(self.position).map(|data| data.len() as u64).sum();
        let rest = if shared.ended { SizeHint::with_exact(0) } else { shared.body.size_hint() };
        SizeHint::with_exact(buffered) + rest
    }
}

//! Closes an HTTP/2 connection whose client floods it with control frames, and keeps one open whose client sends a
//! burst of small messages.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use super::{
    http2_frames::{ControlFrameLimit, FRAMES_PER_POLL_MAX, FrameScanner, PREFACE_BYTES},
    request_body::ConnectionBudget,
};

/// The byte stream for hyper. Reading it fails when the client floods it.
pub(super) struct FloodProtection<T> {
    io: T,
    received: FrameScanner,
    /// `None` if control frames are not limited.
    limit: Option<ControlFrameLimit>,
    /// `None` for a trusted client.
    budget: Option<Arc<ConnectionBudget>>,
    last_read: Instant,
    frames_in_poll: u32,
}

impl<T> FloodProtection<T> {
    pub(super) fn new(io: T, control_frames_max: Option<u32>, budget: Option<Arc<ConnectionBudget>>) -> Self {
        Self {
            io,
            received: FrameScanner::after(PREFACE_BYTES),
            limit: control_frames_max.map(ControlFrameLimit::new),
            budget,
            last_read: Instant::now(),
            frames_in_poll: 0,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for FloodProtection<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.limit.as_ref().is_some_and(ControlFrameLimit::is_exceeded) {
            return Poll::Ready(Err(io::Error::other("the client has sent too many control frames")));
        }
        if this.frames_in_poll >= FRAMES_PER_POLL_MAX {
            this.frames_in_poll = 0;
            if let Some(budget) = &this.budget {
                budget.read_ahead();
            }
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        if let Some(limit) = &mut this.limit {
            let now = Instant::now();
            limit.refill(now - std::mem::replace(&mut this.last_read, now));
        }
        this.received.scan(&buffer.filled()[before..], |head| {
            this.frames_in_poll += 1;
            if let Some(limit) = &mut this.limit {
                limit.count_received(head);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for FloodProtection<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        if let Some(limit) = &mut self.limit {
            limit.count_sent(&bytes[..written]);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

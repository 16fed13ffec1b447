//! Closes an HTTP/2 connection whose client floods it with control frames.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use super::http2_frames::{ControlFrameLimit, FRAMES_PER_POLL_MAX, FrameScanner, PREFACE_BYTES};

/// The byte stream for hyper. Reading it fails when the client floods it.
pub(super) struct FloodProtection<T> {
    io: T,
    received: FrameScanner,
    limit: ControlFrameLimit,
    last_read: Instant,
    frames_in_poll: u32,
}

impl<T> FloodProtection<T> {
    pub(super) fn new(io: T, control_frames_max: u32) -> Self {
        Self {
            io,
            received: FrameScanner::after(PREFACE_BYTES),
            limit: ControlFrameLimit::new(control_frames_max),
            last_read: Instant::now(),
            frames_in_poll: 0,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for FloodProtection<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.limit.is_exceeded() {
            return Poll::Ready(Err(io::Error::other("the client has sent too many control frames")));
        }
        if this.frames_in_poll >= FRAMES_PER_POLL_MAX {
            this.frames_in_poll = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        let now = Instant::now();
        this.limit.refill(now - std::mem::replace(&mut this.last_read, now));
        this.received.scan(&buffer.filled()[before..], |head| {
            this.frames_in_poll += 1;
            this.limit.count_received(head);
        });
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for FloodProtection<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        self.limit.count_sent(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

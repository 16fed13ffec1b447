//! A byte stream with a bounded read buffer, which exists only while it holds data.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::{Pin, pin},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWriteExt, ReadBuf},
    task::{coop, unconstrained},
    time::{Instant, timeout_at},
};

use crate::{ByteStream, Io, read_buffer::with_read_buffer};

/// The size of one read, which bounds the memory of a body whose recipient is slow.
const READ_BYTES: usize = 32 << 10;
/// Tokio lets a task make 128 operations before it has to yield, whatever their size. A read counts once more for this
/// many bytes, so a large body delays the other connections of its worker by 256 KiB at most.
const BYTES_PER_COOP_UNIT: usize = 2 << 10;

/// A peer that sends nothing for this time while its bytes are discarded has finished.
const LINGER_IDLE: Duration = Duration::from_secs(3);

/// A byte stream, and the bytes that were read from it and not consumed yet.
pub struct BufferedSocket {
    /// The byte stream.
    pub io: Io,
    /// Read, and not consumed yet.
    pub input: BytesMut,
}

impl BufferedSocket {
    /// Wraps a stream, with an empty buffer.
    pub fn new(io: Io) -> Self {
        Self { io, input: BytesMut::new() }
    }

    /// Reads more bytes into the buffer. 0 means EOF.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        with_read_buffer(READ_BYTES, |buffer| {
            if Pin::new(&mut self.io).poll_read(cx, buffer)?.is_pending() {
                self.shrink();
                return Poll::Pending;
            }
            if self.input.is_empty() {
                self.input = buffer.filled().into();
            } else {
                self.input.extend_from_slice(buffer.filled());
            }
            for _ in 0..buffer.filled().len() / BYTES_PER_COOP_UNIT {
                let Poll::Ready(unit) = coop::poll_proceed(cx) else { break };
                unit.made_progress();
            }
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Releases the buffer if all of it was consumed.
    pub fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    /// Whether the peer has neither closed the connection nor sent anything unexpected, and its certificate is still
    /// valid.
    ///
    /// It makes no system call, so it misses what has arrived since the runtime has last polled for I/O events.
    pub fn is_idle(&mut self) -> bool {
        self.poll_idle(&mut Context::from_waker(Waker::noop()))
    }

    /// As [`Self::is_idle`]. If it is idle, the task is woken when that changes.
    pub fn poll_idle(&mut self, cx: &mut Context<'_>) -> bool {
        let was_empty = self.input.is_empty();
        // The read ignores tokio's cooperative budget. Otherwise a task that has used it up would take every socket for
        // idle.
        let read = unconstrained(poll_fn(|cx| self.poll_fill(cx)));
        was_empty && pin!(read).poll(cx).is_pending()
    }

    /// Checks with a system call whether bytes, a FIN or a reset have arrived.
    pub fn is_readable(&self) -> bool {
        let peeked = self.io.socket().peek(&mut [MaybeUninit::uninit()]);
        !peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Waits until bytes are buffered. Returns false on EOF. Cancel-safe.
    pub async fn has_input(&mut self) -> bool {
        !self.input.is_empty() || poll_fn(|cx| self.poll_fill(cx)).await.is_ok_and(|read| read > 0)
    }

    /// Whether ALPN negotiated HTTP/2.
    pub fn negotiated_h2(&self) -> bool {
        self.io.negotiated_h2()
    }

    /// Reads until the bytes of the HTTP/2 preface or of anything else have arrived. Returns whether it is HTTP/2.
    pub async fn starts_http2(&mut self) -> io::Result<bool> {
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        loop {
            let known = self.input.len().min(PREFACE.len());
            if self.input[..known] != PREFACE[..known] {
                return Ok(false);
            }
            if known == PREFACE.len() {
                return Ok(true);
            }
            if poll_fn(|cx| self.poll_fill(cx)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Discards what arrives until EOF.
    pub fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.input.clear();
            if ready!(self.poll_fill(cx))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// A lingering close. With `sending`, the peer has not sent its whole request. What it still sends is discarded
    /// for `limit` at most: closing immediately would make the kernel reset the connection, and the peer could lose our
    /// response.
    pub async fn close(mut self, sending: bool, limit: Duration) -> io::Result<()> {
        self.io.shutdown().await?;
        let end = Instant::now() + limit;
        while sending || !self.is_idle() || self.is_readable() {
            self.input.clear();
            let deadline = end.min(Instant::now() + LINGER_IDLE);
            match timeout_at(deadline, poll_fn(|cx| self.poll_fill(cx))).await {
                Ok(Ok(1..)) => {}
                Ok(Ok(0)) | Err(_) => return Ok(()),
                Ok(Err(error)) => return Err(error),
            }
        }
        Ok(())
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.input.is_empty() {
            return Pin::new(&mut this.io).poll_read(cx, buffer);
        }
        let bytes = this.input.len().min(buffer.remaining());
        buffer.put_slice(&this.input[..bytes]);
        this.input.advance(bytes);
        this.shrink();
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for BufferedSocket {
    fn connection(&self) -> Option<&Io> {
        Some(&self.io)
    }
}

net::forward_write!(BufferedSocket, io);

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_large_read_uses_more_of_the_cooperative_budget() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = BufferedSocket::new(Io::Plain(listener.accept().await.unwrap().0));
        let mut units_left = Vec::new();
        for bytes in [1, 8 * BYTES_PER_COOP_UNIT] {
            sender.write_all(&vec![0; bytes]).await.unwrap();
            let read = poll_fn(|cx| {
                assert_eq!(ready!(socket.poll_fill(cx)).unwrap(), bytes);
                let mut spend = || coop::poll_proceed(cx).map(|unit| unit.made_progress()).is_ready();
                Poll::Ready((0..1000).take_while(|_| spend()).count())
            });
            tokio::task::yield_now().await;
            units_left.push(read.await);
        }
        assert_eq!(units_left[0] - units_left[1], 8);
    }
}

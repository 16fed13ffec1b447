//! A byte stream with a bounded read buffer.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use net::{ByteStream, Io};
use tokio::{
    io::{AsyncRead, AsyncWriteExt, ReadBuf},
    time::{Instant, timeout_at},
};
use tokio_util::io::poll_read_buf;

/// The size of one read: at first, and after reads that filled the buffer.
const READ_MIN: usize = 8 << 10;
const READ_MAX: usize = 32 << 10;

/// A peer that sends nothing for this time while its bytes are discarded has finished.
const LINGER_IDLE: Duration = Duration::from_secs(3);

/// A byte stream, and the bytes that were read from it and not consumed yet.
pub struct BufferedSocket {
    /// The byte stream.
    pub io: Io,
    /// Read, and not consumed yet.
    pub input: BytesMut,
    read_bytes: usize,
}

impl BufferedSocket {
    /// With an empty buffer.
    pub fn new(io: Io) -> Self {
        Self { io, input: BytesMut::new(), read_bytes: READ_MIN }
    }

    /// Reads more bytes into the buffer. 0 means EOF.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let spare = self.input.capacity() - self.input.len();
        let read = ready!(poll_read_buf(Pin::new(&mut self.io), cx, &mut self.input))?;
        self.read_bytes = if read == spare { (self.read_bytes * 2).min(READ_MAX) } else { self.read_bytes };
        Poll::Ready(Ok(read))
    }

    /// Releases the memory that a long message needed, before the connection is idle.
    pub fn shrink(&mut self) {
        if self.input.is_empty() && self.read_bytes > READ_MIN {
            (self.input, self.read_bytes) = (BytesMut::new(), READ_MIN);
        }
    }

    /// Whether the peer has neither closed the connection nor sent anything unexpected, and its certificate is not revoked.
    pub fn is_idle(&mut self) -> bool {
        let is_revoked = matches!(&self.io, Io::Tls(tls) if tls.is_revoked());
        if is_revoked || !self.input.is_empty() {
            return false;
        }
        let tls = matches!(self.io, Io::Tls(_));
        let peeked = self.io.socket().peek(&mut [MaybeUninit::uninit()]);
        match peeked {
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            // TLS has messages of its own.
            Ok(1..) if tls => self.poll_fill(&mut Context::from_waker(Waker::noop())).is_pending(),
            Ok(_) => false,
        }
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

    /// Closes the connection. With `sending`, the peer has not sent its whole request. What it still sends is discarded
    /// for `limit` at most: closing at once would make the kernel reset the connection, and the peer could lose our
    /// response.
    pub async fn close(mut self, sending: bool, limit: Duration) -> io::Result<()> {
        self.io.shutdown().await?;
        let end = Instant::now() + limit;
        while sending || !self.is_idle() {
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
        if this.input.is_empty() {
            this.input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for BufferedSocket {
    fn connection(&self) -> Option<&Io> {
        Some(&self.io)
    }
}

net::forward_write!(BufferedSocket, io);

//! A TLS connection of the proxy.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};
use tokio_rustls::TlsStream;

use crate::ReadAhead;

/// A TLS stream that calls rustls only when there is something to read.
///
/// By itself, `tokio-rustls` ends each read with an attempt that passes all its layers and finds nothing.
pub struct TlsSocket {
    pub(crate) stream: TlsStream<ReadAhead>,
    /// An error that has followed the data of the last read. The next read returns it.
    error: Option<io::Error>,
}

impl TlsSocket {
    /// Wraps the stream of a client or a server after its handshake.
    pub fn new(stream: impl Into<TlsStream<ReadAhead>>) -> Self {
        Self { stream: stream.into(), error: None }
    }

    /// Whether all that has arrived was read, as far as that is known without the socket.
    fn is_drained(&self) -> bool {
        let (socket, session) = self.stream.get_ref();
        socket.is_drained() && session.wants_read()
    }

    /// Copies the plaintext of at most one record. Returns false at EOF, or if the buffer is full.
    fn poll_record(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<bool>> {
        let plaintext = ready!(Pin::new(&mut self.stream).poll_fill_buf(cx))?;
        let bytes = plaintext.len().min(buffer.remaining());
        if bytes > 0 {
            buffer.put_slice(&plaintext[..bytes]);
            Pin::new(&mut self.stream).consume(bytes);
        }
        Poll::Ready(Ok(bytes > 0 && buffer.remaining() > 0))
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Err(error));
        }
        if self.is_drained() {
            ready!(self.stream.get_ref().0.socket.poll_read_ready(cx))?;
        }
        let mut may_continue = ready!(self.poll_record(cx, buffer))?;
        while may_continue && !self.is_drained() {
            let Poll::Ready(read) = self.poll_record(cx, buffer) else { break };
            may_continue = matches!(read, Ok(true));
            self.error = read.err();
        }
        Poll::Ready(Ok(()))
    }
}

net::forward_write!(TlsSocket, stream);

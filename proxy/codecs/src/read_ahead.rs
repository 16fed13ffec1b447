//! The socket below a TLS connection of the proxy.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use net::BULK_BYTES;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_util::io::poll_read_buf;

/// Serves small reads from large ones: rustls reads 4 KiB at a time, so a full record would take five system calls.
/// It has a buffer only while that holds data.
#[derive(Debug)]
pub struct ReadAhead {
    pub(crate) socket: TcpStream,
    unread: BytesMut,
    /// Whether the last read has filled its caller's buffer, so that more is probably waiting.
    expects_more: bool,
    /// Set during a server's handshake, whose last write is a session ticket. The client may have sent its data and
    /// reset the connection by then, and that data must still be read. An incomplete handshake fails at its next read.
    pub ignores_reset_on_write: bool,
    /// The kernel reports a reset only once. After a write has ignored it, reading would end with a plain EOF.
    was_reset: bool,
}

impl ReadAhead {
    /// Wraps a socket before its handshake.
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, unread: BytesMut::new(), expects_more: false, ignores_reset_on_write: false, was_reset: false }
    }

    /// Whether it has no bytes, and has last found no more in the socket.
    pub(crate) fn is_drained(&self) -> bool {
        self.unread.is_empty() && !self.expects_more
    }

    fn poll_read_buffered(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, unread, expects_more, .. } = self;
        if unread.is_empty() && !*expects_more {
            ready!(Pin::new(socket).poll_read(cx, buffer))?;
            *expects_more = buffer.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        if unread.is_empty() {
            let mut bulk = BytesMut::with_capacity(BULK_BYTES);
            *expects_more = ready!(poll_read_buf(Pin::new(socket), cx, &mut bulk))? >= buffer.remaining();
            *unread = bulk;
        }
        let bytes = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..bytes]);
        unread.advance(bytes);
        if unread.is_empty() {
            *unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.poll_read_buffered(cx, buffer))?;
        let is_eof = buffer.filled().len() == before;
        Poll::Ready(if is_eof && self.was_reset { Err(ErrorKind::ConnectionReset.into()) } else { Ok(()) })
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_reset = |error: &io::Error| matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe);
        Poll::Ready(match ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, parts)) {
            Err(error) if self.ignores_reset_on_write && is_reset(&error) => {
                self.was_reset = true;
                Ok(parts.iter().map(|part| part.len()).sum())
            }
            written => written,
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn small_reads_get_all_bytes_in_order_and_leave_no_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut reader = ReadAhead::new(listener.accept().await.unwrap().0);
        let mut has_read_ahead = false;
        for length in [1, 4096, 4097, 300_000, 7] {
            let sent: Vec<u8> = (0..251).cycle().take(length).collect();
            let mut received = vec![0; length];
            let read = async {
                for part in received.chunks_mut(4096) {
                    reader.read_exact(part).await.unwrap();
                    has_read_ahead |= !reader.unread.is_empty();
                }
            };
            tokio::join!(sender.write_all(&sent), read).0.unwrap();
            assert!(received == sent, "{length} bytes");
            assert_eq!(reader.unread.capacity(), 0);
        }
        assert!(has_read_ahead);
        drop(sender);
        assert_eq!(reader.read(&mut [0; 1]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_reset_that_a_write_has_ignored_follows_the_data() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server = ReadAhead::new(listener.accept().await.unwrap().0);
        client.write_u8(7).await.unwrap();
        socket2::SockRef::from(&client).set_linger(Some(std::time::Duration::ZERO)).unwrap();
        drop(client);
        server.socket.ready(tokio::io::Interest::ERROR).await.unwrap();
        server.ignores_reset_on_write = true;
        server.write_all(b"ticket").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);
        assert_eq!(server.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

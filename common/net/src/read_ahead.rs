//! The socket below a TLS connection of the proxy.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncRead, ReadBuf},
    net::TcpStream,
};
use tokio_util::io::poll_read_buf;

use crate::{forward_write, read_buffer::BULK_BYTES};

/// Serves small reads from large ones: rustls reads 4 KiB at a time, so a full record would take five system calls.
/// It has a buffer only while that holds data.
#[derive(Debug)]
pub struct ReadAhead {
    pub(crate) socket: TcpStream,
    unread: BytesMut,
    /// Whether the last read has filled its caller's buffer, so that more is probably waiting.
    expects_more: bool,
}

impl ReadAhead {
    /// Wraps a socket before its handshake.
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, unread: BytesMut::new(), expects_more: false }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, unread, expects_more } = self.get_mut();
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

forward_write!(ReadAhead, socket);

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
}

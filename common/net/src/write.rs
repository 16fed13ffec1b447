//! Writes to a byte stream from a `poll` function.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Buf;
use tokio::io::AsyncWrite;

/// The size of a read or write during a bulk transfer: what rustls accepts in one write, and the kernel sends as one
/// segment.
pub const BULK_BYTES: usize = 64 << 10;

/// Writes and flushes `bytes`, and advances them past what the writer has accepted.
pub fn poll_write_all(
    cx: &mut Context<'_>,
    writer: &mut (impl AsyncWrite + Unpin),
    bytes: &mut impl Buf,
) -> Poll<io::Result<()>> {
    while bytes.has_remaining() {
        match ready!(Pin::new(&mut *writer).poll_write(cx, bytes.chunk()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => bytes.advance(written),
        }
    }
    Pin::new(writer).poll_flush(cx)
}

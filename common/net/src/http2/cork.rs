//! Writes the frames of many streams with one system call, as `TCP_CORK` does for segments. By itself, `h2` flushes after
//! every DATA frame of more than a few hundred bytes.
//!
//! - No frame waits for a later one: the buffer is flushed before the connection's task yields.
//! - The buffer is bounded, and exists only while it holds data.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{copy::poll_write_all, read_buffer::BULK_BYTES};

/// A byte stream whose flushes are deferred during [`Self::batch`]. `h2` gets a clone, since it gives no access to its stream.
/// The stream closes with the last clone.
pub struct Cork<S>(Arc<Mutex<CorkState<S>>>);

struct CorkState<S> {
    io: S,
    unwritten: BytesMut,
    is_corked: bool,
    /// That of a deferred flush, until the next flush returns it.
    error: Option<io::Error>,
}

impl<S> Clone for Cork<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    /// Wraps a stream before the HTTP/2 handshake.
    pub fn new(io: S) -> Self {
        Self(Arc::new(Mutex::new(CorkState { io, unwritten: BytesMut::new(), is_corked: false, error: None })))
    }

    /// Calls `poll`, and then flushes what it has written. Under backpressure, the task is woken to call this again.
    pub fn batch<T>(&self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        self.0.lock().is_corked = true;
        let polled = poll(cx);
        let mut state = self.0.lock();
        state.is_corked = false;
        if state.error.is_none()
            && let Poll::Ready(Err(error)) = state.poll_flush(cx)
        {
            state.error = Some(error);
            cx.waker().wake_by_ref();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> CorkState<S> {
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(poll_write_all(cx, &mut self.io, &mut self.unwritten))?;
        self.unwritten = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Cork<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Cork<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        // Always so for a buffer that is not allocated.
        if state.unwritten.len() == state.unwritten.capacity() {
            ready!(state.poll_flush(cx))?;
            state.unwritten.reserve(BULK_BYTES);
        }
        let before = state.unwritten.len();
        for part in parts {
            let free = state.unwritten.capacity() - state.unwritten.len();
            state.unwritten.extend_from_slice(&part[..part.len().min(free)]);
        }
        Poll::Ready(Ok(state.unwritten.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        match state.error.take() {
            Some(error) => Poll::Ready(Err(error)),
            None if state.is_corked => Poll::Ready(Ok(())),
            None => state.poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_flush(cx))?;
        Pin::new(&mut state.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin};

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, sink};
    use tokio_util::io::InspectWriter;

    use super::*;

    /// Writes and flushes each frame, as `h2` does.
    async fn send(cork: &Cork<impl AsyncWrite + Unpin>, bytes: &[u8]) -> io::Result<()> {
        let mut stream = cork.clone();
        let mut sent = pin!(async {
            for frame in bytes.chunks(1000) {
                stream.write_all(frame).await?;
                stream.flush().await?;
            }
            Ok(())
        });
        poll_fn(|cx| cork.batch(cx, |cx| sent.as_mut().poll(cx))).await
    }

    #[tokio::test]
    async fn the_frames_of_one_poll_are_one_write() {
        let mut writes = Vec::new();
        let cork = Cork::new(InspectWriter::new(sink(), |bytes| writes.push(bytes.len())));
        send(&cork, &[0; 10_000]).await.unwrap();
        assert_eq!(cork.0.lock().unwritten.capacity(), 0);
        drop(cork);
        assert_eq!(writes, [10_000]);
    }

    #[tokio::test]
    async fn a_slow_peer_causes_backpressure_and_loses_nothing() {
        let (ours, mut peer) = duplex(777);
        let cork = Cork::new(ours);
        let sent: Vec<u8> = (0..251).cycle().take(3 * BULK_BYTES + 5000).collect();
        let mut sending = pin!(send(&cork, &sent));
        assert!(sending.as_mut().now_or_never().is_none());
        let closed = async {
            sending.await?;
            cork.clone().shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(closed, peer.read_to_end(&mut received)).unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn the_next_flush_returns_the_error_of_a_deferred_one() {
        let cork = Cork::new(duplex(1).0);
        send(&cork, b"first").await.unwrap();
        assert_eq!(send(&cork, b"second").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}

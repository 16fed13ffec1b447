//! Writes the frames of many streams with one system call, as `TCP_CORK` does for segments. By itself, `h2` flushes
//! after every DATA frame of more than a few hundred bytes.
//!
//! - No frame waits for a later one: the buffer is flushed before the connection's task yields.
//! - During a batch, a flush succeeds before its bytes are written. So the owner must keep polling the connection until
//!   it has shut down, as `h2` does. Outside a batch, a flush waits for the stream.
//! - The buffer is bounded, and exists only while it holds data.
//! - Backpressure does not keep `h2` from reading. See [`UNWRITTEN_BYTES_MAX`].
//! - One batch reads about [`BULK_BYTES`]. Then the readers of its streams and the worker's other tasks run.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{BULK_BYTES, poll_write_all};

/// `h2` reads nothing while a PING, a SETTINGS frame or their acknowledgement waits behind a DATA frame that it cannot
/// write. Two peers in that state would deadlock. So the buffer grows up to this size for such a write, which `h2`
/// makes before it reads.
const UNWRITTEN_BYTES_MAX: usize = 8 * BULK_BYTES;

/// A byte stream whose flushes are deferred during [`Self::batch`]. `h2` gets a clone, since it gives no access to its
/// stream. The stream closes with the last clone.
pub struct Cork<S>(Arc<Mutex<CorkState<S>>>);

struct CorkState<S> {
    io: S,
    unwritten: BytesMut,
    /// How far `unwritten` may grow for a write that keeps `h2` from reading.
    unwritten_bytes_max: usize,
    is_corked: bool,
    /// Whether `h2` waits for input in this batch. It then writes DATA, which can wait.
    is_read_pending: bool,
    /// The bytes that were read since the last batch began.
    read_bytes: usize,
    /// The error of a deferred flush, until the next flush returns it.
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
        Self::with_limit(io, UNWRITTEN_BYTES_MAX)
    }

    /// Wraps a stream whose buffer never grows beyond `unwritten_bytes_max`, which is at least [`BULK_BYTES`].
    pub(crate) fn with_limit(io: S, unwritten_bytes_max: usize) -> Self {
        let state = CorkState {
            io,
            unwritten: BytesMut::new(),
            unwritten_bytes_max,
            is_corked: false,
            is_read_pending: false,
            read_bytes: 0,
            error: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// The bytes that were read since the last batch began.
    pub fn read_bytes(&self) -> usize {
        self.0.lock().read_bytes
    }

    /// Gives access to the wrapped stream, which `h2` does not.
    pub fn with_stream<T>(&self, access: impl FnOnce(&mut S) -> T) -> T {
        access(&mut self.0.lock().io)
    }

    /// The memory of the bytes that wait for a slow peer.
    pub fn buffered_bytes(&self) -> usize {
        self.0.lock().unwritten.capacity()
    }

    /// Calls `poll`, and then flushes what it has written. Under backpressure, the task is woken to call this again.
    pub fn batch<T>(&self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let mut state = self.0.lock();
        state.is_corked = true;
        // The handshake reads outside a batch.
        state.is_read_pending = false;
        state.read_bytes = 0;
        drop(state);
        let polled = poll(cx);
        let mut state = self.0.lock();
        state.is_corked = false;
        state.is_read_pending = false;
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
        let mut state = self.0.lock();
        // `h2` reads again for each stream that is accepted. The task will be woken if there is more.
        if state.is_corked && state.is_read_pending {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = if state.is_corked && state.read_bytes >= BULK_BYTES {
            cx.waker().wake_by_ref();
            Poll::Pending
        } else {
            Pin::new(&mut state.io).poll_read(cx, buffer)
        };
        state.read_bytes += buffer.filled().len() - before;
        state.is_read_pending = read.is_pending();
        read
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
        let is_blocked = state.unwritten.len() >= BULK_BYTES && state.poll_flush(cx)?.is_pending();
        let limit = if is_blocked && !state.is_read_pending { state.unwritten_bytes_max } else { BULK_BYTES };
        let before = state.unwritten.len();
        if before >= limit {
            return Poll::Pending;
        }
        if before == 0 {
            state.unwritten.reserve(BULK_BYTES);
        }
        for part in parts {
            let free = limit - state.unwritten.len();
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

    use bytes::Bytes;
    use futures_util::FutureExt;
    use h2::Ping;
    use http::{Request, Response};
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
        let sent: Vec<u8> = (0..251).cycle().take(2 * UNWRITTEN_BYTES_MAX + 5000).collect();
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

    /// With paused time, the timeout expires only when no task can make progress.
    #[tokio::test(start_paused = true)]
    async fn peers_that_ping_each_other_under_backpressure_do_not_deadlock() {
        const WINDOW: u32 = 16 << 20;
        let (near, far) = duplex(4096);
        let [near, far] = [near, far].map(Cork::new);
        let mut client = h2::client::Builder::new();
        client.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let (mut sender, mut client) = client.handshake(near.clone()).await.unwrap();
        let mut client_pings = client.ping_pong().unwrap();
        tokio::spawn(poll_fn(move |cx| near.batch(cx, |cx| client.poll_unpin(cx))));
        let mut server = h2::server::Builder::new();
        server.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let mut server = server.handshake(far.clone()).await.unwrap();
        let mut server_pings = server.ping_pong().unwrap();
        let (_response, mut upload) = sender.send_request(Request::post("http://a/").body(()).unwrap(), false).unwrap();
        let (_request, mut respond) = poll_fn(|cx| far.batch(cx, |cx| server.poll_accept(cx))).await.unwrap().unwrap();
        let mut download = respond.send_response(Response::new(()), false).unwrap();
        tokio::spawn(poll_fn(move |cx| far.batch(cx, |cx| server.poll_closed(cx))));
        for stream in [&mut upload, &mut download] {
            stream.send_data(Bytes::from(vec![0; 8 << 20]), true).unwrap();
        }
        for _ in 0..20 {
            let pongs =
                async { tokio::try_join!(client_pings.ping(Ping::opaque()), server_pings.ping(Ping::opaque())) };
            tokio::time::timeout(std::time::Duration::from_secs(1), pongs).await.expect("no deadlock").unwrap();
        }
    }

    #[tokio::test]
    async fn the_next_flush_returns_the_error_of_a_deferred_one() {
        let cork = Cork::new(duplex(1).0);
        send(&cork, b"first").await.unwrap();
        assert_eq!(send(&cork, b"second").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}

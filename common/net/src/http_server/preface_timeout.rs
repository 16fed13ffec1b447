//! Closes connections that send no complete protocol preface in time.
//!
//! Until the preface has arrived, the server does not know whether a connection speaks HTTP/1.1 or HTTP/2. This module
//! limits that time. Each protocol has its own timeouts after that.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// This many bytes identify the protocol.
const PREFACE_BYTES: usize = HTTP2_PREFACE.len();

/// A connection with a timeout for its first bytes.
#[derive(Debug)]
pub(super) struct PrefaceTimeout<T> {
    connection: T,
    /// The state of the wait for the preface. `None` once the preface has arrived.
    preface: Option<Preface>,
    /// Whether the bytes so far are those of the HTTP/2 preface.
    matches_http2: bool,
}

#[derive(Debug)]
struct Preface {
    deadline: Pin<Box<Sleep>>,
    missing_bytes: usize,
}

impl<T> PrefaceTimeout<T> {
    pub(super) fn new(connection: T, timeout: Duration) -> Self {
        let preface = Preface { deadline: Box::pin(sleep(timeout)), missing_bytes: PREFACE_BYTES };
        Self { connection, preface: Some(preface), matches_http2: true }
    }

    /// Whether the whole preface of HTTP/2 has arrived.
    pub(super) fn is_http2(&self) -> bool {
        self.matches_http2 && self.preface.is_none()
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PrefaceTimeout<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { connection, preface, matches_http2 } = &mut *self;
        let Some(missing) = preface else { return Pin::new(connection).poll_read(cx, buffer) };
        if missing.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(connection).poll_read(cx, buffer))?;
        let read = &buffer.filled()[before..];
        let of_preface = &read[..read.len().min(missing.missing_bytes)];
        *matches_http2 &= HTTP2_PREFACE[PREFACE_BYTES - missing.missing_bytes..].starts_with(of_preface);
        missing.missing_bytes -= of_preface.len();
        if missing.missing_bytes == 0 {
            *preface = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PrefaceTimeout<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::Instant,
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn a_connection_without_a_whole_preface_times_out() {
        for sent in [0, PREFACE_BYTES - 1] {
            let (mut client, server) = tokio::io::duplex(64);
            let begun = Instant::now();
            let mut server = PrefaceTimeout::new(server, TIMEOUT);
            client.write_all(&vec![b'P'; sent]).await.unwrap();
            let error = server.read_to_end(&mut Vec::new()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{sent}");
            assert!(begun.elapsed() >= TIMEOUT, "{sent}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_whole_preface_of_http2_counts_as_http2() {
        for (rest, is_http2) in [(&HTTP2_PREFACE[3..], true), (&HTTP2_PREFACE[3..9], false), (&[b'N'; 40], false)] {
            let mut server = PrefaceTimeout::new(HTTP2_PREFACE[..3].chain(rest), TIMEOUT);
            server.read_to_end(&mut Vec::new()).await.unwrap();
            assert_eq!(server.is_http2(), is_http2, "{rest:?}");
        }
    }

    #[tokio::test]
    async fn a_connection_may_be_idle_after_its_preface() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut server = PrefaceTimeout::new(server, TIMEOUT);
        client.write_all(&[b'P'; PREFACE_BYTES]).await.unwrap();
        server.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let idle_time = tokio::time::timeout(3 * TIMEOUT, server.read_u8()).await;
        assert!(idle_time.is_err(), "{idle_time:?}");
    }
}

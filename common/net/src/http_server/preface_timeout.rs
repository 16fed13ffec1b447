//! Closes connections that send no complete protocol preface in time, and batches small responses into one write.
//!
//! - Until the preface has arrived, the server does not know whether a connection speaks HTTP/1.1 or HTTP/2. This
//!   module limits that time; later timeouts are the protocol's.
//! - When an HTTP/2 connection begins, h2 checks whether the socket supports vectored writes. If not, it copies frames of
//!   up to 1,024 bytes into one buffer instead of 256, which saves writes. So this module reports "no" until the first
//!   write. After that it reports the socket's real capability, so that larger frames are written without a copy.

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

/// The length of the HTTP/2 preface. This many bytes identify the protocol.
const PREFACE_BYTES: usize = 24;

/// A connection with a timeout for its first bytes.
#[derive(Debug)]
pub(super) struct PrefaceTimeout<T> {
    connection: T,
    /// `None` once the preface has arrived.
    preface: Option<Preface>,
    /// h2 checks for vectored writes before the first write only.
    has_written: bool,
}

#[derive(Debug)]
struct Preface {
    deadline: Pin<Box<Sleep>>,
    missing_bytes: usize,
}

impl<T> PrefaceTimeout<T> {
    pub(super) fn new(connection: T, timeout: Duration) -> Self {
        let preface = Preface { deadline: Box::pin(sleep(timeout)), missing_bytes: PREFACE_BYTES };
        Self { connection, preface: Some(preface), has_written: false }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PrefaceTimeout<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { connection, preface, .. } = &mut *self;
        let Some(missing) = preface else { return Pin::new(connection).poll_read(cx, buffer) };
        if missing.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(connection).poll_read(cx, buffer))?;
        missing.missing_bytes = missing.missing_bytes.saturating_sub(buffer.filled().len() - before);
        if missing.missing_bytes == 0 {
            *preface = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PrefaceTimeout<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.has_written && self.connection.is_write_vectored()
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
    use std::{
        convert::Infallible,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
    };

    use bytes::Bytes;
    use futures_util::future::try_join_all;
    use http::{Request, Response};
    use http_body_util::Full;
    use hyper::service::service_fn;
    use hyper_util::{
        rt::{TokioExecutor, TokioIo},
        server::conn::auto,
    };
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::Instant,
    };
    use tokio_util::io::InspectWriter;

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

    #[tokio::test]
    async fn a_connection_may_be_idle_after_its_preface() {
        let (mut client, server) = tokio::io::duplex(64);
        let mut server = PrefaceTimeout::new(server, TIMEOUT);
        client.write_all(&[b'P'; PREFACE_BYTES]).await.unwrap();
        server.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let idle_time = tokio::time::timeout(3 * TIMEOUT, server.read_u8()).await;
        assert!(idle_time.is_err(), "{idle_time:?}");
    }

    #[tokio::test]
    async fn small_responses_are_written_together() {
        const RESPONSES: usize = 8;
        const BODY: Bytes = Bytes::from_static(&[b'a'; 600]);
        let (client, server) = tokio::io::duplex(1 << 20);
        let longest_write = Arc::new(AtomicUsize::new(0));
        let server = {
            let longest_write = Arc::clone(&longest_write);
            InspectWriter::new(server, move |written| {
                longest_write.fetch_max(written.len(), Ordering::Relaxed);
            })
        };
        tokio::spawn(async move {
            let response = service_fn(async |_| Ok::<_, Infallible>(Response::new(Full::new(BODY))));
            let io = TokioIo::new(PrefaceTimeout::new(server, TIMEOUT));
            auto::Builder::new(TokioExecutor::new()).serve_connection(io, response).await
        });
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let responses = (0..RESPONSES).map(|_| requests.send_request(Request::new(()), true).unwrap().0);
        assert_eq!(try_join_all(responses.collect::<Vec<_>>()).await.unwrap().len(), RESPONSES);
        assert!(longest_write.load(Ordering::Relaxed) > RESPONSES * BODY.len(), "{longest_write:?}");
    }
}

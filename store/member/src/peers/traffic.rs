//! Counts the bytes between members.
//!
//! - On connections that this member opens, all bytes inside TLS count. On incoming connections, only the bodies of
//!   calls do.

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use raft::MemberId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::body::Body;

/// Counters for each member. Member 0 aggregates the members whose certificates do not name them.
#[derive(Debug, Default)]
pub(crate) struct PeerTraffic(Mutex<BTreeMap<MemberId, Arc<PeerCounters>>>);

/// The traffic with one member.
#[derive(Debug, Default)]
pub(crate) struct PeerCounters {
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    /// Connections that could not be opened, or that failed while writing.
    pub(crate) failures: AtomicU64,
}

impl PeerTraffic {
    pub(crate) fn with(&self, member: MemberId) -> Arc<PeerCounters> {
        Arc::clone(self.0.lock().entry(member).or_default())
    }

    pub(crate) fn all(&self) -> Vec<(MemberId, Arc<PeerCounters>)> {
        self.0.lock().iter().map(|(member, counts)| (*member, Arc::clone(counts))).collect()
    }
}

/// A connection to another member.
pub(crate) struct CountedStream<S> {
    stream: S,
    counts: Arc<PeerCounters>,
}

impl<S> CountedStream<S> {
    pub(crate) fn new(stream: S, counts: Arc<PeerCounters>) -> Self {
        Self { stream, counts }
    }

    fn written(&self, outcome: io::Result<usize>) -> io::Result<usize> {
        match &outcome {
            Ok(bytes) => self.counts.sent_bytes.fetch_add(*bytes as u64, Relaxed),
            Err(_) => self.counts.failures.fetch_add(1, Relaxed),
        };
        outcome
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let outcome = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.counts.received_bytes.fetch_add((buffer.filled().len() - before) as u64, Relaxed);
        Poll::Ready(outcome)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        Poll::Ready(self.written(outcome))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, chunks));
        Poll::Ready(self.written(outcome))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Adds the bytes of a body to the counter `of`.
pub(crate) fn counted(body: Body, counts: Arc<PeerCounters>, of: fn(&PeerCounters) -> &AtomicU64) -> Body {
    Body::new(body.inspect_frame(move |frame| {
        of(&counts).fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Relaxed);
    }))
}

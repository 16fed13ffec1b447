//! One side of a relayed connection.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use codecs::{ByteStream, Io};
use net::{Account, Awaits, Transfer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use crate::overload::RELAY_BUFFER_BYTES;

/// A peer may send its last bytes and then reset the connection. The error of a write waits this long for them to be
/// read. No longer, since their reader may be blocked in a write itself.
const LAST_BYTES_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream whose peer sees a graceful close (FIN) only if the other side had one. Whatever else closes it, also a
/// crash of this process, is a reset.
pub(super) struct RelayedStream<'a, S> {
    pub(super) stream: S,
    write_error: Option<(io::Error, Pin<Box<Sleep>>)>,
    has_eof: bool,
    /// Whether a read has failed, as after a reset by the peer.
    pub(super) has_read_error: bool,
    backlogs: Option<&'a TaskTracker>,
    backlog: Option<TaskTrackerToken>,
    account: &'a Account,
    /// Counts the bytes that wait for the peer, from the first backpressure until they are flushed.
    unread: Option<Transfer>,
}

impl<'a, S: ByteStream> RelayedStream<'a, S> {
    /// `backlogs` counts the stream from when it comes under backpressure until all is written.
    pub(super) fn new(stream: S, account: &'a Account, backlogs: Option<&'a TaskTracker>) -> Self {
        stream.reset_on_close(true);
        Self {
            stream,
            write_error: None,
            has_eof: false,
            has_read_error: false,
            backlogs,
            backlog: None,
            account,
            unread: None,
        }
    }

    fn write<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Some((error, timeout)) = &mut self.write_error {
            return timeout.as_mut().poll(cx).map(|()| Err(error.kind().into()));
        }
        let written = write(Pin::new(&mut self.stream), cx);
        match written {
            Poll::Ready(Err(error)) if !self.has_eof => {
                self.write_error = Some((error, Box::pin(sleep(LAST_BYTES_TIMEOUT))));
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Pending => self.backlogged(),
            written @ Poll::Ready(_) => written,
        }
    }

    fn backlogged<T>(&mut self) -> Poll<T> {
        self.unread.get_or_insert_with(|| self.account.begin_transfer(Awaits::Reader, RELAY_BUFFER_BYTES));
        if self.backlog.is_none() {
            self.backlog = self.backlogs.map(TaskTracker::token);
        }
        Poll::Pending
    }
}

impl<S: ByteStream> AsyncRead for RelayedStream<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        match read {
            Ok(()) if buffer.filled().len() > before => return Poll::Ready(Ok(())),
            Ok(()) => {}
            // Outside the mesh, many TLS peers close without `close_notify`.
            Err(error)
                if error.kind() == io::ErrorKind::UnexpectedEof
                    && !self.stream.connection().is_some_and(Io::has_mesh_peer) => {}
            Err(error) => {
                self.has_read_error = true;
                return Poll::Ready(Err(error));
            }
        }
        self.has_eof = true;
        Poll::Ready(self.write_error.take().map_or(Ok(()), |(error, _)| Err(error)))
    }
}

impl<S: ByteStream> AsyncWrite for RelayedStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.write(cx, |stream, cx| stream.poll_write(cx, bytes)))?;
        if let Some(unread) = &mut self.unread {
            unread.advance(written);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(self.write(cx, AsyncWrite::poll_flush));
        self.unread = None;
        // Once the proxy waits for the backlogs, a flush between two writes must not end that wait.
        self.backlog.take_if(|backlog| !backlog.task_tracker().is_closed());
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // An error of the shutdown is ignored. It means that the peer has closed, which reading shows as well.
        if Pin::new(&mut self.stream).poll_shutdown(cx).is_pending() {
            return self.backlogged();
        }
        self.stream.reset_on_close(false);
        self.backlog = None;
        self.unread = None;
        Poll::Ready(Ok(()))
    }
}

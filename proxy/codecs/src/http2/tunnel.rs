//! The stream of a `CONNECT` request as a byte stream.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::SendStream;
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Incoming, Outgoing};
use crate::{ByteStream, Io};

/// Both halves of a stream. A reset is an error, and dropping it before `END_STREAM` resets it.
pub struct TunnelStream {
    incoming: Incoming,
    unread: Bytes,
    outgoing: Outgoing,
}

impl TunnelStream {
    /// Joins the halves of a `CONNECT` stream whose response has status 200.
    pub fn new(incoming: Incoming, outgoing: SendStream<Bytes>) -> Self {
        Self { incoming, unread: Bytes::new(), outgoing: Outgoing::new(outgoing) }
    }
}

impl AsyncRead for TunnelStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.unread.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut this.incoming).poll_frame(cx)) else { break };
            this.unread = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        buffer.put_slice(&this.unread.split_to(this.unread.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.outgoing.poll_ready(cx)).map_err(io::Error::other)?;
        self.outgoing.send_data(Bytes::copy_from_slice(bytes), false).map_err(io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The stream may be reset already. What has arrived before can still be read.
        let _ended = self.outgoing.send_data(Bytes::new(), true);
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for TunnelStream {
    fn connection(&self) -> Option<&Io> {
        None
    }
}

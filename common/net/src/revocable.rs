//! Closes a connection when its peer's certificate is revoked.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tls::LivePeer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that fails once its peer's certificate is revoked.
#[derive(Debug)]
pub struct Revocable<S> {
    stream: S,
    peer: Option<LivePeer>,
}

impl<S> Revocable<S> {
    /// `peer`: `None` for one without a certificate of the mesh.
    pub fn new(stream: S, peer: Option<LivePeer>) -> Self {
        Self { stream, peer }
    }

    /// The connection itself.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Whether the peer's certificate was revoked.
    pub fn is_revoked(&self) -> bool {
        self.peer.as_ref().is_some_and(LivePeer::is_revoked)
    }

    fn check(&self) -> io::Result<()> {
        if self.is_revoked() { Err(revoked()) } else { Ok(()) }
    }
}

fn revoked() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the peer's certificate was revoked")
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match &self.peer {
            Some(peer) if read.is_pending() => peer.poll_revoked(cx).map(|()| Err(revoked())),
            _ => read,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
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

#[cfg(test)]
mod tests {
    use tls::Revocations;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::testing::TestCa;

    #[tokio::test]
    async fn a_waiting_read_fails_when_the_peer_is_revoked() {
        let server = TestCa::new("cluster.local").credentials("server");
        let (near, _far) = tokio::io::duplex(1);
        let mut connection = Revocable::new(near, Some(server.live_peer_by(&server.trust_domain(), [1; 16])));
        let reading = tokio::spawn(async move { connection.read_u8().await.unwrap_err().to_string() });
        tokio::task::yield_now().await;
        server.replace_revocations(&Revocations::default().with([1; 16]));
        assert_eq!(reading.await.unwrap(), "the peer's certificate was revoked");
    }
}

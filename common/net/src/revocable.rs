//! Closes a connection when its peer's certificate is revoked or expires, or at another event.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt, future::select};
use tls::RevocationWatch;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

/// The longest sleep. After it the clock is read again, since it may have jumped.
const CLOCK_CHECK: Duration = Duration::from_mins(1);

/// A connection that fails once its peer's certificate is revoked.
#[derive(derive_more::Debug)]
pub struct Revocable<S> {
    stream: S,
    peer: Option<RevocationWatch>,
    #[debug("Expiry")]
    expiry: Expiry,
}

/// The event at which a connection closes. It yields the reason.
enum Expiry {
    Never,
    Pending(Pin<Box<dyn Future<Output = &'static str> + Send + Sync>>),
    Expired(&'static str),
}

impl<S> Revocable<S> {
    /// `peer`: `None` for one without a certificate of the mesh.
    pub fn new(stream: S, peer: Option<RevocationWatch>) -> Self {
        Self { stream, peer, expiry: Expiry::Never }
    }

    /// The connection also fails when `expired` completes. Reads and writes poll it.
    #[must_use]
    pub fn with_expiry(self, expired: impl Future<Output = ()> + Send + Sync + 'static) -> Self {
        self.until(expired.map(|()| "the peer's certificate is no longer valid"))
    }

    /// The connection also fails when `event` yields a reason. Reads and writes poll it.
    #[must_use]
    pub fn until(self, event: impl Future<Output = &'static str> + Send + Sync + 'static) -> Self {
        let expiry = match self.expiry {
            Expiry::Never => Expiry::Pending(Box::pin(event)),
            Expiry::Pending(other) => {
                Expiry::Pending(Box::pin(select(other, Box::pin(event)).map(|first| first.factor_first().0)))
            }
            expired @ Expiry::Expired(_) => expired,
        };
        Self { expiry, ..self }
    }

    /// The connection itself.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Whether the peer's certificate was revoked.
    pub fn is_revoked(&self) -> bool {
        self.peer.as_ref().is_some_and(RevocationWatch::is_revoked)
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Expiry::Pending(expiry) = &mut self.expiry
            && let Poll::Ready(reason) = expiry.as_mut().poll(cx)
        {
            self.expiry = Expiry::Expired(reason);
        }
        if let Expiry::Expired(reason) = self.expiry {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        if self.is_revoked() { Err(revoked()) } else { Ok(()) }
    }
}

/// Waits until a certificate expires; forever without one.
pub async fn expiry(not_after: Option<SystemTime>) {
    let Some(not_after) = not_after else { return std::future::pending().await };
    while let Ok(left) = not_after.duration_since(SystemTime::now()) {
        sleep(left.min(CLOCK_CHECK)).await;
    }
}

fn revoked() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the peer's certificate was revoked")
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match &self.peer {
            Some(peer) if read.is_pending() => peer.poll_revoked(cx).map(|()| Err(revoked())),
            _ => read,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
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
    async fn the_first_event_gives_the_reason() {
        let (near, _far) = tokio::io::duplex(1);
        let mut connection = Revocable::new(near, None).with_expiry(expiry(None)).until(async { "silent" });
        assert_eq!(connection.read_u8().await.unwrap_err().to_string(), "silent");
    }

    #[tokio::test]
    async fn a_waiting_read_fails_when_the_peer_is_revoked() {
        let server = TestCa::new("cluster.local").credentials("server");
        let (near, _far) = tokio::io::duplex(1);
        let watch = server.watch_revocation_of(&server.trust_domain(), [1; 16], server.svid().unwrap().root());
        let mut connection = Revocable::new(near, Some(watch));
        let reading = tokio::spawn(async move { connection.read_u8().await.unwrap_err().to_string() });
        tokio::task::yield_now().await;
        server.replace_revocations(&Revocations::default().with([1; 16]));
        assert_eq!(reading.await.unwrap(), "the peer's certificate was revoked");
    }
}

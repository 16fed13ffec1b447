//! Ends connections when the peer's certificate is revoked.
//!
//! - A connection costs some bytes for this, and one atomic operation when it waits.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use types::TrustDomain;

use crate::credentials;

/// The peer of an open connection. One task waits for its revocation.
#[derive(Debug)]
pub struct LivePeer(Arc<State>);

#[derive(Debug)]
struct State {
    /// The peer's trust domain, unless it is our own.
    federated: Option<TrustDomain>,
    serial: [u8; 16],
    revoked: AtomicBool,
    waiting: AtomicWaker,
}

impl LivePeer {
    /// Whether its certificate was revoked.
    pub fn is_revoked(&self) -> bool {
        self.0.revoked.load(SeqCst)
    }

    /// Waits until its certificate is revoked.
    pub async fn revoked(&self) {
        poll_fn(|cx| self.poll_revoked(cx)).await;
    }

    /// Ends the connection. Returns whether it was open.
    pub(crate) fn end(&self) -> bool {
        self.0.end()
    }

    fn poll_revoked(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.waiting.register(cx.waker());
        if self.is_revoked() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl State {
    fn end(&self) -> bool {
        let was_open = !self.revoked.swap(true, SeqCst);
        self.waiting.wake();
        was_open
    }
}

/// The peers of all open connections.
#[derive(Debug, Default)]
pub(crate) struct LivePeers(Mutex<Vec<Weak<State>>>);

impl LivePeers {
    pub(crate) fn add(&self, federated: Option<TrustDomain>, serial: [u8; 16]) -> LivePeer {
        let state = Arc::new(State { federated, serial, revoked: AtomicBool::new(false), waiting: AtomicWaker::new() });
        let mut all = self.0.lock();
        // Before the list grows, it forgets those that are gone.
        if all.len() == all.capacity() {
            all.retain(|peer| peer.strong_count() > 0);
        }
        all.push(Arc::downgrade(&state));
        LivePeer(state)
    }

    /// Ends the connections with revoked certificates.
    pub(crate) fn end(&self, trusted: &credentials::State) {
        let revoked =
            |peer: &Weak<State>| peer.upgrade().filter(|peer| trusted.refuses(peer.federated.as_ref(), &peer.serial));
        let ended: Vec<_> = self.0.lock().iter().filter_map(revoked).collect();
        let count = ended.iter().filter(|peer| peer.end()).count();
        if count > 0 {
            tracing::info!(count, "closed connections: their peers' certificates are revoked");
        }
    }
}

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
    use rustls::{CertificateError, Error};
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::{
        ClientAuth, Credentials, Expect, H2, Revocations, TrustBundle, client_config, server_config,
        testing::{Authority, handshake},
    };

    #[tokio::test]
    async fn a_revoked_peer_loses_its_connection_and_gets_no_other() {
        let authority = Authority::new("cluster.local");
        let server = authority.credentials("server");
        let client = |number: u8| {
            let issued = authority.issue("client", |params| params.serial_number = Some([number; 16].to_vec().into()));
            Credentials::new(authority.bundle(), Some(issued.svid())).unwrap()
        };
        let (stolen, honest) = (client(1), client(2));
        let connect = |client| {
            let server = server_config(&server, ClientAuth::Required, Expect::OwnTrustDomain, H2);
            handshake(server, client_config(client, Expect::OwnTrustDomain, H2)).map(drop)
        };
        assert_eq!((connect(&stolen), connect(&honest)), (Ok(()), Ok(())));
        let (near, _far) = tokio::io::duplex(1);
        let live = |client: &Credentials| server.live_peer(client.svid().unwrap().chain()).unwrap();
        let mut connection = Revocable::new(near, Some(live(&stolen)));
        let other = live(&honest);
        let reading = tokio::spawn(async move { connection.read_u8().await.unwrap_err().to_string() });
        tokio::task::yield_now().await;

        server.replace_revocations(&Revocations::default().with([1; 16]));
        assert_eq!(reading.await.unwrap(), "the peer's certificate was revoked");
        assert!(live(&stolen).is_revoked() && !other.is_revoked());
        assert_eq!(connect(&stolen), Err(Error::InvalidCertificate(CertificateError::Revoked)));
        assert_eq!(connect(&honest), Ok(()));
    }

    #[test]
    fn another_trust_domain_revokes_only_its_own_certificates() {
        let (ours, theirs) = (Authority::new("east"), Authority::new("west"));
        let server = ours.credentials("server");
        let revoking = |authority: &Authority, serial| {
            let mut bundle = authority.bundle();
            bundle.revocations = Revocations::default().with([serial; 16]);
            bundle
        };
        server.replace_federated(&[theirs.bundle()]);
        let live = |authority: &Authority, serial| server.live_peer_by(authority.bundle().trust_domain(), [serial; 16]);
        let (own, stolen, honest) = (live(&ours, 1), live(&theirs, 1), live(&theirs, 2));

        server.replace_federated(&[revoking(&theirs, 1), revoking(&Authority::new("east"), 1)]);
        assert!(stolen.is_revoked() && !own.is_revoked() && !honest.is_revoked());
        assert_eq!(server.bundle().roots(), ours.bundle().roots());
        server.replace_federated(&[]);
        assert!(honest.is_revoked() && !own.is_revoked());
        assert!(TrustBundle::federated(theirs.bundle().trust_domain(), ours.pem().as_bytes(), b"").is_err());
    }
}

//! Notifies an open connection when its peer's certificate is revoked.
//!
//! - A connection costs some bytes for this, and one atomic operation when it waits.

use std::{
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use types::TrustDomain;

/// The peer of an open connection. One task waits for its revocation.
#[derive(Debug)]
pub struct RevocationWatch(Arc<State>);

#[derive(Debug)]
struct State {
    /// The peer's trust domain, unless it is our own.
    federated: Option<TrustDomain>,
    serial: [u8; 16],
    revoked: AtomicBool,
    waiting: AtomicWaker,
}

impl RevocationWatch {
    /// Whether its certificate was revoked.
    pub fn is_revoked(&self) -> bool {
        self.0.revoked.load(SeqCst)
    }

    /// Waits until its certificate is revoked.
    pub async fn revoked(&self) {
        poll_fn(|cx| self.poll_revoked(cx)).await;
    }

    /// Closes the connection. Returns whether it was open.
    pub(crate) fn close(&self) -> bool {
        self.0.close()
    }

    /// Ready once its certificate is revoked.
    pub fn poll_revoked(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.waiting.register(cx.waker());
        if self.is_revoked() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl State {
    fn close(&self) -> bool {
        let was_open = !self.revoked.swap(true, SeqCst);
        self.waiting.wake();
        was_open
    }
}

/// The peers of all open connections.
#[derive(Debug, Default)]
pub(crate) struct RevocationWatches(Mutex<Vec<Weak<State>>>);

impl RevocationWatches {
    pub(crate) fn add(&self, federated: Option<TrustDomain>, serial: [u8; 16]) -> RevocationWatch {
        let state = Arc::new(State { federated, serial, revoked: AtomicBool::new(false), waiting: AtomicWaker::new() });
        let mut all = self.0.lock();
        // Before the list grows, the entries of closed connections are removed.
        if all.len() == all.capacity() {
            all.retain(|peer| peer.strong_count() > 0);
        }
        all.push(Arc::downgrade(&state));
        RevocationWatch(state)
    }

    /// Closes the connections whose trust domain and serial number `rejects` is true for.
    pub(crate) fn close(&self, rejects: impl Fn(Option<&TrustDomain>, &[u8; 16]) -> bool) {
        let revoked = |peer: &Weak<State>| peer.upgrade().filter(|peer| rejects(peer.federated.as_ref(), &peer.serial));
        let revoked_peers: Vec<_> = self.0.lock().iter().filter_map(revoked).collect();
        let count = revoked_peers.iter().filter(|peer| peer.close()).count();
        if count > 0 {
            tracing::info!(count, "closed connections: their peers' certificates are revoked");
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, Error};

    use crate::{
        ClientAuth, Credentials, ExpectedPeer, H2, Revocations, TrustBundle, client_config, server_config,
        testing::{TestCa, handshake},
    };

    #[test]
    fn a_revoked_peer_loses_its_connection_and_gets_no_other() {
        let test_ca = TestCa::new("cluster.local");
        let server = test_ca.credentials("server");
        let client = |number: u8| {
            let issued = test_ca.issue("client", |params| params.serial_number = Some([number; 16].to_vec().into()));
            Credentials::new(test_ca.bundle(), Some(issued.svid())).unwrap()
        };
        let stolen = client(1);
        let unrevoked = client(2);
        let connect = |client| {
            let server = server_config(&server, ClientAuth::Required, ExpectedPeer::OwnTrustDomain, H2);
            handshake(server, client_config(client, ExpectedPeer::OwnTrustDomain, H2)).map(drop)
        };
        assert_eq!((connect(&stolen), connect(&unrevoked)), (Ok(()), Ok(())));
        let watch = |client: &Credentials| server.watch_revocation(client.svid().unwrap().chain()).unwrap();
        let connection = watch(&stolen);
        let other = watch(&unrevoked);

        server.replace_revocations(&Revocations::default().with([1; 16]));
        assert!(connection.is_revoked());
        assert!(watch(&stolen).is_revoked() && !other.is_revoked());
        assert_eq!(connect(&stolen), Err(Error::InvalidCertificate(CertificateError::Revoked)));
        assert_eq!(connect(&unrevoked), Ok(()));
    }

    #[test]
    fn another_trust_domain_revokes_only_its_own_certificates() {
        let ours = TestCa::new("east");
        let theirs = TestCa::new("west");
        let server = ours.credentials("server");
        let revoking = |test_ca: &TestCa, serial| {
            let mut bundle = test_ca.bundle();
            bundle.revocations = Revocations::default().with([serial; 16]);
            bundle
        };
        server.replace_federated(&[theirs.bundle()]);
        let watch =
            |test_ca: &TestCa, serial| server.watch_revocation_of(test_ca.bundle().trust_domain(), [serial; 16]);
        let own = watch(&ours, 1);
        let stolen = watch(&theirs, 1);
        let unrevoked = watch(&theirs, 2);

        server.replace_federated(&[revoking(&theirs, 1), revoking(&TestCa::new("east"), 1)]);
        assert!(stolen.is_revoked() && !own.is_revoked() && !unrevoked.is_revoked());
        assert_eq!(server.bundle().roots(), ours.bundle().roots());
        server.replace_federated(&[]);
        assert!(unrevoked.is_revoked() && !own.is_revoked());
        assert!(TrustBundle::federated(theirs.bundle().trust_domain(), ours.pem().as_bytes(), b"").is_err());
    }
}

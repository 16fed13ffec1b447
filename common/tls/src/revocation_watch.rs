//! Notifies an open connection when its peer's certificate is revoked, and when a rotation supersedes its CA.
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

use crate::RootId;

/// The peer of an open connection. One task waits for its revocation.
#[derive(Debug)]
pub struct RevocationWatch(Arc<State>);

#[derive(Debug)]
struct State {
    certificate: WatchedCertificate,
    revoked: AtomicBool,
    superseded: AtomicBool,
    waiting: AtomicWaker,
}

#[derive(Debug)]
pub(crate) struct WatchedCertificate {
    /// The certificate's trust domain, unless that is our own.
    pub(crate) federated: Option<TrustDomain>,
    pub(crate) serial: [u8; 16],
    /// The root whose removal revokes it, too. `None` if only a CRL counts.
    pub(crate) root: Option<RootId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateStatus {
    Current,
    /// Valid, but its CA is not the active one.
    Superseded,
    Revoked,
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

    /// Waits until its certificate is valid, but not of the active CA.
    pub async fn superseded(&self) {
        let poll = |cx: &mut Context<'_>| {
            self.0.waiting.register(cx.waker());
            if self.0.superseded.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        };
        poll_fn(poll).await;
    }

    /// Ready once its certificate is revoked.
    pub fn poll_revoked(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.waiting.register(cx.waker());
        if self.is_revoked() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl State {
    /// Returns whether this revokes it. A revocation is final.
    fn set(&self, status: CertificateStatus) -> bool {
        let is_superseded = status == CertificateStatus::Superseded;
        let was_superseded = self.superseded.swap(is_superseded, SeqCst);
        let revokes = status == CertificateStatus::Revoked && !self.revoked.swap(true, SeqCst);
        if revokes || (is_superseded && !was_superseded) {
            self.waiting.wake();
        }
        revokes
    }
}

/// The peers of all open connections.
#[derive(Debug, Default)]
pub(crate) struct RevocationWatches(Mutex<Vec<Weak<State>>>);

impl RevocationWatches {
    /// `status` is called under the lock, here and in [`Self::update`], so that no older status overwrites a newer one.
    pub(crate) fn add(
        &self,
        certificate: WatchedCertificate,
        status: impl Fn(&WatchedCertificate) -> CertificateStatus,
    ) -> RevocationWatch {
        let state = Arc::new(State {
            certificate,
            revoked: AtomicBool::new(false),
            superseded: AtomicBool::new(false),
            waiting: AtomicWaker::new(),
        });
        let mut all = self.0.lock();
        // Before the list grows, the entries of closed connections are removed.
        if all.len() == all.capacity() {
            all.retain(|peer| peer.strong_count() > 0);
        }
        all.push(Arc::downgrade(&state));
        state.set(status(&state.certificate));
        RevocationWatch(state)
    }

    /// Gives each watch the `status` of its certificate.
    pub(crate) fn update(&self, status: impl Fn(&WatchedCertificate) -> CertificateStatus) {
        let count =
            self.0.lock().iter().filter_map(Weak::upgrade).filter(|peer| peer.set(status(&peer.certificate))).count();
        if count > 0 {
            tracing::info!(count, "closed connections: their peers' certificates are revoked, or of a removed CA");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rustls::{CertificateError, Error, pki_types::CertificateDer};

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

    fn bundle_of(cas: &[&TestCa]) -> TrustBundle {
        TrustBundle::from_pem(cas.iter().map(|one| one.pem()).collect::<String>().as_bytes()).unwrap()
    }

    #[test]
    fn a_certificate_of_a_removed_ca_counts_as_revoked() {
        for trust_domain in ["east", "west"] {
            let [old, new] = ["old", "new"].map(|name| TestCa::named(trust_domain, name));
            let server = TestCa::new("east").credentials("server");
            let trust = |cas: &[&TestCa]| match trust_domain {
                "east" => server.replace_bundle(&bundle_of(cas)).unwrap(),
                _ => server.replace_federated(&[bundle_of(cas)]),
            };
            trust(&[&old, &new]);
            let stolen = old.svid("client");
            let padded = [stolen.chain(), new.bundle().roots()].concat();
            let watch = |chain: &[CertificateDer<'_>]| server.watch_revocation(chain).unwrap();
            let open = [watch(stolen.chain()), watch(&padded)];
            let renewed = watch(new.svid("client").chain());
            assert!(open[0].superseded().now_or_never().is_none());

            trust(&[&new, &old]);
            assert!(open[0].superseded().now_or_never().is_some() && !open[0].is_revoked());
            assert!(renewed.superseded().now_or_never().is_none());

            trust(&[&new]);
            assert!(open[0].is_revoked() && open[1].is_revoked() && watch(&padded).is_revoked());
            assert!(
                !renewed.is_revoked()
                    && !server.watch_crl(&crate::PeerSvid::parse(stolen.chain()).unwrap()).is_revoked()
            );
        }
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
        let watch = |test_ca: &TestCa, serial| {
            server.watch_revocation_of(test_ca.bundle().trust_domain(), [serial; 16], test_ca.svid("peer").root())
        };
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

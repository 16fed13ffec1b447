//! Our certificate and the roots that we trust, which can be rotated while in use.

use std::{fmt, path::Path, sync::Arc, time::SystemTime};

use arc_swap::ArcSwap;
use futures_channel::mpsc;
use futures_util::StreamExt;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use types::{SpiffeId, TrustDomain};

use crate::{
    CredentialsError, PeerSvid, RevocationWatch, Revocations, RootId, Svid, TrustBundle, TrustBundles,
    revocation_watch::{CertificateStatus, RevocationWatches, WatchedCertificate},
};

/// Our certificate, if we have one yet, and the roots that we trust. Clones share them: a rotation through one clone
/// applies to all, and to every configuration made from them, from the next handshake on.
#[derive(Clone)]
pub struct Credentials(Arc<CredentialsInner>);

struct CredentialsInner {
    state: ArcSwap<State>,
    /// Notified after each rotation.
    subscribers: Mutex<Vec<mpsc::Sender<()>>>,
    /// The peers of open connections.
    watches: RevocationWatches,
}

/// A subscription to the rotations of [`Credentials`]. Several that happen between two waits are coalesced.
#[derive(Debug)]
pub struct Rotations(mpsc::Receiver<()>);

impl Rotations {
    /// Waits for a rotation that this subscription has not seen yet. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.0.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

pub(crate) struct State {
    pub(crate) bundles: TrustBundles,
    pub(crate) svid: Option<Svid>,
    pub(crate) revocations: Revocations,
}

impl State {
    fn new(bundles: TrustBundles, svid: Option<Svid>, revocations: Revocations) -> Result<Self, CredentialsError> {
        if let Some(svid) = &svid {
            let found = svid.id().trust_domain();
            let expected = bundles.own().trust_domain();
            if found != expected {
                return Err(CredentialsError::TrustDomain { found: found.clone(), expected: expected.clone() });
            }
        }
        Ok(Self { bundles, svid, revocations })
    }

    /// What the trust domain of `bundle` has revoked.
    pub(crate) fn revoked_by<'a>(&'a self, bundle: &'a TrustBundle) -> &'a Revocations {
        if bundle.trust_domain() == self.bundles.own().trust_domain() { &self.revocations } else { &bundle.revocations }
    }

    /// A certificate also counts as revoked if its root or its trust domain is not trusted any more.
    fn status(&self, certificate: &WatchedCertificate) -> CertificateStatus {
        let WatchedCertificate { federated, serial, root } = certificate;
        let trust_domain = federated.as_ref().unwrap_or_else(|| self.bundles.own().trust_domain());
        let external = root.and_then(|root| self.bundles.external_with(trust_domain, root));
        let Some(bundle) = external.or_else(|| self.bundles.get(trust_domain)) else {
            return CertificateStatus::Revoked;
        };
        if self.revoked_by(bundle).contains(serial) || root.is_some_and(|root| !bundle.root_ids.contains(&root)) {
            CertificateStatus::Revoked
        } else if external.is_none() && root.is_some_and(|root| bundle.root_ids.first() != Some(&root)) {
            CertificateStatus::Superseded
        } else {
            CertificateStatus::Current
        }
    }
}

impl Credentials {
    /// `bundles`: the roots that we trust; one [`TrustBundle`] is our own trust domain alone. `svid`: our certificate;
    /// without one we can verify peers, but not authenticate to them.
    ///
    /// # Errors
    /// [`CredentialsError::TrustDomain`] if `svid` is not of our own trust domain.
    pub fn new(bundles: impl Into<TrustBundles>, svid: Option<Svid>) -> Result<Self, CredentialsError> {
        let state = ArcSwap::from_pointee(State::new(bundles.into(), svid, Revocations::default())?);
        Ok(Self(Arc::new(CredentialsInner {
            state,
            subscribers: Mutex::default(),
            watches: RevocationWatches::default(),
        })))
    }

    /// Reads PEM files: our chain and key, and the roots.
    pub fn from_files(chain: &Path, key: &Path, roots: &Path) -> Result<Self, CredentialsError> {
        Self::new(TrustBundle::from_file(roots)?, Some(Svid::from_files(chain, key)?))
    }

    /// Replaces roots and certificate from the next handshake on. Open connections are closed if their peer's root is
    /// removed.
    ///
    /// # Errors
    /// [`CredentialsError::TrustDomain`] if `svid` is not of our own trust domain; nothing is replaced then.
    pub fn replace(&self, bundles: impl Into<TrustBundles>, svid: Option<&Svid>) -> Result<(), CredentialsError> {
        let bundles = bundles.into();
        self.change(|state| State::new(bundles.clone(), svid.cloned(), state.revocations.clone()))
    }

    /// Subscribes to each rotation from now on.
    pub fn rotations(&self) -> Rotations {
        // The channel has capacity for one message of its only sender.
        let (sender, receiver) = mpsc::channel(0);
        let mut subscribers = self.0.subscribers.lock();
        subscribers.retain(|subscriber| !subscriber.is_closed());
        subscribers.push(sender);
        Rotations(receiver)
    }

    /// Replaces our certificate, and keeps the roots.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub fn replace_svid(&self, svid: &Svid) -> Result<(), CredentialsError> {
        self.change(|state| State::new(state.bundles.clone(), Some(svid.clone()), state.revocations.clone()))
    }

    /// Presents no certificate from now on.
    pub fn clear_svid(&self) {
        let clear = |state: &State| State::new(state.bundles.clone(), None, state.revocations.clone());
        self.change(clear).expect("the bundles are the same");
    }

    /// Replaces the roots of our own trust domain, and keeps everything else.
    ///
    /// # Errors
    /// [`CredentialsError::TrustDomain`] if they are another domain's; nothing is replaced then.
    pub fn replace_bundle(&self, bundle: &TrustBundle) -> Result<(), CredentialsError> {
        self.change(|state| {
            let found = bundle.trust_domain();
            let expected = state.bundles.own().trust_domain();
            if found != expected {
                return Err(CredentialsError::TrustDomain { found: found.clone(), expected: expected.clone() });
            }
            let mut bundles = state.bundles.clone();
            bundles.insert(bundle.clone());
            State::new(bundles, state.svid.clone(), state.revocations.clone())
        })
    }

    /// Replaces the revoked certificates. Open connections that use them are closed.
    pub fn replace_revocations(&self, revocations: &Revocations) {
        let replace = |state: &State| State::new(state.bundles.clone(), state.svid.clone(), revocations.clone());
        self.change(replace).expect("bundles and certificate are the same");
    }

    /// Trusts these federated trust domains, and no more. Open connections are closed if their peers are revoked or not
    /// trusted any more. A bundle for our own trust domain is ignored. To pass clones of the same bundles again costs
    /// nothing.
    pub fn replace_federated(&self, bundles: &[TrustBundle]) {
        if self.0.state.load().bundles.has_federated(bundles) {
            return;
        }
        let replace = |state: &State| {
            let bundles = state.bundles.with_federated(bundles.iter().cloned());
            State::new(bundles, state.svid.clone(), state.revocations.clone())
        };
        self.change(replace).expect("our own bundle and certificate are the same");
    }

    /// Trusts these [external CAs](TrustBundle::external), and no more. Open connections with certificates of others
    /// are closed.
    pub fn replace_external(&self, external: &[TrustBundle]) {
        let address = |bundle: &TrustBundle| bundle.anchors.as_ptr();
        if self.0.state.load().bundles.external.iter().map(address).eq(external.iter().map(address)) {
            return;
        }
        let replace = |state: &State| {
            let mut bundles = state.bundles.clone();
            bundles.external = external.to_vec();
            State::new(bundles, state.svid.clone(), state.revocations.clone())
        };
        self.change(replace).expect("our own bundle and certificate are the same");
    }

    /// Whether any external CA is trusted.
    pub fn has_external(&self) -> bool {
        !self.0.state.load().bundles.external.is_empty()
    }

    /// Signals when a peer's certificate is revoked, or its root is removed. `chain`: what the peer has presented.
    /// `None` if it presents no certificate of the mesh.
    pub fn watch_revocation(&self, chain: &[CertificateDer<'_>]) -> Option<RevocationWatch> {
        let peer = PeerSvid::parse(chain).ok()?;
        Some(self.watch(peer.id.trust_domain(), peer.serial, Some(RootId::of_chain(chain))))
    }

    /// Signals a revocation, but not the removal of the root: for a connection that can get a certificate of another
    /// CA.
    pub fn watch_crl(&self, peer: &PeerSvid) -> RevocationWatch {
        let root = peer.root;
        // Only its CA shows that the trust domain of an external peer is trusted.
        let is_external = self.0.state.load().bundles.external.iter().any(|bundle| bundle.root_ids.contains(&root));
        self.watch(peer.id.trust_domain(), peer.serial, is_external.then_some(root))
    }

    /// Signals the revocation of the certificate of this trust domain with this serial number, or the removal of its
    /// root.
    pub fn watch_revocation_of(&self, trust_domain: &TrustDomain, serial: [u8; 16], root: RootId) -> RevocationWatch {
        self.watch(trust_domain, serial, Some(root))
    }

    /// Signals when the CA of our certificate `own` is superseded.
    pub fn watch_rotation(&self, own: &Svid) -> RevocationWatch {
        self.watch_revocation_of(own.id().trust_domain(), [0; 16], own.root())
    }

    fn watch(&self, trust_domain: &TrustDomain, serial: [u8; 16], root: Option<RootId>) -> RevocationWatch {
        let federated = Some(trust_domain).filter(|other| *other != self.0.state.load().bundles.own().trust_domain());
        let certificate = WatchedCertificate { federated: federated.cloned(), serial, root };
        // The watch starts with the current status, because the certificate may have been revoked since the handshake.
        self.0.watches.add(certificate, |certificate| self.0.state.load().status(certificate))
    }

    /// Records that our certificate `own` is revoked: the control plane has reported it.
    pub fn mark_revoked(&self, own: &Svid) {
        let known = self.0.state.load().revocations.clone();
        if let Some(own_serial) = own.serial().filter(|serial| !known.contains(serial)) {
            self.replace_revocations(&known.with(own_serial));
        }
    }

    /// Whether our own certificate is revoked.
    pub fn is_revoked(&self) -> bool {
        let state = self.0.state.load();
        let serial = state.svid.as_ref().and_then(Svid::serial);
        serial.is_some_and(|serial| state.revocations.contains(&serial))
    }

    /// Removes the root of our certificate `own`: a control plane member with the chain `server` does not trust it. A
    /// server presents a certificate of the oldest CA that it trusts. If ours is newer, the server only lags, and
    /// nothing changes.
    pub fn mark_untrusted(&self, own: &Svid, server: &[CertificateDer<'_>]) {
        let anchors = self.bundle().anchors;
        let not_before = |root| anchors.iter().find(|anchor| anchor.id == root).map(|anchor| anchor.not_before);
        let created = not_before(own.root()).zip(not_before(RootId::of_chain(server)));
        if RootId::of_chain(server) == own.root() || created.is_none_or(|(ours, theirs)| ours > theirs) {
            return;
        }
        let remove = |state: &State| {
            let mut bundles = state.bundles.clone();
            let mut roots = bundles.own().roots().to_vec();
            roots.retain(|root| RootId::of_root(root) != Some(own.root()));
            bundles.insert(TrustBundle::new(bundles.own().trust_domain().clone(), roots)?);
            State::new(bundles, state.svid.clone(), state.revocations.clone())
        };
        if let Err(error) = self.change(remove) {
            tracing::warn!(%error, "cannot remove the root that the control plane no longer trusts");
        }
    }

    /// Whether the CA of our own certificate was removed from the trust bundle.
    pub fn is_ca_removed(&self) -> bool {
        let state = self.0.state.load();
        state.svid.as_ref().is_some_and(|svid| !state.bundles.own().root_ids.contains(&svid.root()))
    }

    /// Whether this root is not that of an active CA. A rotation removes it sooner or later.
    pub fn is_superseded(&self, root: RootId) -> bool {
        !self.0.state.load().bundles.is_active(root)
    }

    /// Replaces the state by what `change` makes of it, and notifies the watches. No other change is lost.
    fn change(&self, change: impl Fn(&State) -> Result<State, CredentialsError>) -> Result<(), CredentialsError> {
        let mut current = self.0.state.load_full();
        loop {
            let found = self.0.state.compare_and_swap(&current, Arc::new(change(&current)?));
            if Arc::ptr_eq(&found, &current) {
                for subscriber in self.0.subscribers.lock().iter_mut() {
                    let _already_notified_or_closed = subscriber.try_send(());
                }
                self.0.watches.update(|certificate| self.0.state.load().status(certificate));
                return Ok(());
            }
            current = Arc::clone(&found);
        }
    }

    /// Our identity, once we have a certificate.
    pub fn id(&self) -> Option<SpiffeId> {
        self.svid().map(|svid| svid.id().clone())
    }

    /// The certificate that we present now.
    pub fn svid(&self) -> Option<Svid> {
        self.0.state.load().svid.clone()
    }

    /// When the certificate that we present now expires.
    pub fn not_after(&self) -> Option<SystemTime> {
        self.0.state.load().svid.as_ref().map(|svid| svid.validity().not_after)
    }

    /// The roots of our own trust domain.
    pub fn bundle(&self) -> TrustBundle {
        self.0.state.load().bundles.own().clone()
    }

    /// The trust domain that we belong to.
    pub fn trust_domain(&self) -> TrustDomain {
        self.0.state.load().bundles.own().trust_domain().clone()
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.0.state.load_full()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.state.load();
        f.debug_struct("Credentials").field("bundles", &state.bundles).field("svid", &state.svid).finish()
    }
}

#[cfg(test)]
mod tests;

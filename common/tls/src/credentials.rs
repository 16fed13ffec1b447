//! Our certificate and the roots that we trust, which can be rotated while in use.

use std::{fmt, path::Path, sync::Arc, time::SystemTime};

use arc_swap::ArcSwap;
use futures_channel::mpsc;
use futures_util::StreamExt;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use types::{SpiffeId, TrustDomain};

use crate::{
    CredentialsError, RevocationWatch, Revocations, Svid, TrustBundle, TrustBundles, peer,
    revocation_watch::RevocationWatches,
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

    /// Whether a certificate is revoked, or its trust domain is not trusted any more. `None` is our own trust domain.
    pub(crate) fn rejects(&self, federated: Option<&TrustDomain>, serial: &[u8; 16]) -> bool {
        let bundle = federated.map_or(Some(self.bundles.own()), |trust_domain| self.bundles.get(trust_domain));
        bundle.is_none_or(|bundle| self.revoked_by(bundle).contains(serial))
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

    /// Replaces roots and certificate from the next handshake on. Open connections are not affected.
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

    /// Replaces our certificate, and leaves the roots.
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

    /// Replaces the roots of our own trust domain, and leaves the rest.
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
        self.close_revoked_peers();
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
        self.close_revoked_peers();
    }

    fn close_revoked_peers(&self) {
        let state = self.state();
        self.0.watches.close(|federated, serial| state.rejects(federated, serial));
    }

    /// Signals when a peer's certificate is revoked. `chain`: what the peer has presented. `None` if it presents no
    /// certificate of the mesh.
    pub fn watch_revocation(&self, chain: &[CertificateDer<'_>]) -> Option<RevocationWatch> {
        let leaf = peer::parse(chain.first()?).ok()?;
        // Another trust domain chooses its own serial numbers, of any length. Its connections must still close when it is removed.
        let serial = leaf.raw_serial().try_into().unwrap_or_default();
        Some(self.watch_revocation_of(peer::leaf_id(&leaf).ok()?.trust_domain(), serial))
    }

    /// The same for the certificate of this trust domain with this serial number.
    pub fn watch_revocation_of(&self, trust_domain: &TrustDomain, serial: [u8; 16]) -> RevocationWatch {
        let federated = Some(trust_domain).filter(|other| *other != self.0.state.load().bundles.own().trust_domain());
        let peer = self.0.watches.add(federated.cloned(), serial);
        // It may have been revoked since the handshake.
        if self.0.state.load().rejects(federated, &serial) {
            peer.close();
        }
        peer
    }

    /// Records that our certificate `own` is revoked: a server of the mesh has reported it.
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

    /// Replaces the state by what `change` makes of it. No other change is lost.
    fn change(&self, change: impl Fn(&State) -> Result<State, CredentialsError>) -> Result<(), CredentialsError> {
        let mut current = self.0.state.load_full();
        loop {
            let found = self.0.state.compare_and_swap(&current, Arc::new(change(&current)?));
            if Arc::ptr_eq(&found, &current) {
                for subscriber in self.0.subscribers.lock().iter_mut() {
                    let _already_notified_or_closed = subscriber.try_send(());
                }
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

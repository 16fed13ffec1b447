//! Decides which identities a caller gets.
//!
//! - A workload that matches registration entries gets their identities.
//! - Others get the proxy's own identity, if they run as its user or as root: they could read it from the disk as well.
//! - All other callers are denied, and the log says what to do.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use tls::{Credentials, Svid, TrustBundle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use types::RateLimiter;

use super::{
    caller::Caller,
    entries::KnownEntries,
    issued::{CachedSvid, SvidCache, SvidState},
};
use crate::identity::short_identity;

/// The denial of a user is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of users whose denials are tracked.
const USERS_MAX: usize = 1_000;

/// Why streams close when the proxy stops.
pub(super) const STOPPING: &str = "the proxy is stopping";

/// The identities that this proxy can give to workloads.
pub(super) struct Identities {
    own: Credentials,
    /// The user who gets the proxy's own identity, besides root.
    uid: u32,
    entries: watch::Receiver<KnownEntries>,
    issued: Arc<SvidCache>,
    log: Mutex<RateLimiter<u32>>,
    stop: CancellationToken,
}

/// What a caller gets now.
#[derive(Clone)]
pub(super) struct CurrentIdentities {
    /// At least one; the first is the default.
    pub(super) svids: Vec<Svid>,
    /// The trust bundle.
    pub(super) bundle: TrustBundle,
}

impl CurrentIdentities {
    fn is_same(&self, other: &Self) -> bool {
        let leaves =
            |current: &Self| current.svids.iter().map(|svid| svid.chain().first().cloned()).collect::<Vec<_>>();
        self.bundle.roots() == other.bundle.roots() && leaves(self) == leaves(other)
    }
}

impl Identities {
    pub(super) fn new(
        own: Credentials,
        application_uid: Option<u32>,
        entries: watch::Receiver<KnownEntries>,
        issued: Arc<SvidCache>,
        stop: CancellationToken,
    ) -> Self {
        let uid = application_uid.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        let log = Mutex::new(RateLimiter::new(1, LOG_INTERVAL, USERS_MAX));
        Self { own, uid, entries, issued, log, stop }
    }

    /// Watches the identities of a caller.
    pub(super) fn subscribe(self: &Arc<Self>, caller: Caller) -> IdentityWatch {
        let rotations = self.own.rotations();
        let mut issued = self.issued.changes();
        issued.mark_changed();
        let entries = self.entries.clone();
        IdentityWatch { identities: self.clone(), caller, rotations, entries, issued, cached: Vec::new(), last: None }
    }

    /// Waits for `work`. `None` when the proxy is stopping.
    pub(super) async fn until_stopping<T>(&self, work: impl Future<Output = Option<T>>) -> Option<T> {
        self.stop.run_until_cancelled(work).await.flatten()
    }

    /// The proxy's own certificate.
    fn own(&self) -> Result<Svid, Status> {
        let svid = self.own.svid().ok_or_else(|| Status::unavailable("the proxy has no certificate yet"))?;
        if svid.validity().not_after <= SystemTime::now() {
            return Err(Status::unavailable(
                "the proxy's certificate has expired, and the control plane is unreachable",
            ));
        }
        Ok(svid)
    }

    fn deny(&self, caller: &Caller) -> Status {
        if self.log.lock().take(&caller.uid, 1, Instant::now()).is_ok() {
            tracing::warn!(
                %caller,
                "denied an identity to a workload: to give it one, apply a RegistrationEntry with some of its selectors and \
                 'proxies: [{}]'",
                self.own.id().as_ref().map_or_default(short_identity)
            );
        }
        Status::permission_denied(format!("this workload has no identity ({caller}): see the proxy's log"))
    }
}

/// The identities of one caller, as they change.
pub(super) struct IdentityWatch {
    identities: Arc<Identities>,
    caller: Caller,
    rotations: tls::Rotations,
    entries: watch::Receiver<KnownEntries>,
    issued: watch::Receiver<()>,
    /// The certificates in use, which are renewed as long as they are here.
    cached: Vec<Arc<CachedSvid>>,
    /// What [`Self::next`] returned last.
    last: Option<CurrentIdentities>,
}

impl IdentityWatch {
    /// The caller's identities: immediately, and then after each change. Cancel-safe.
    ///
    /// # Errors
    /// The status that closes the caller's stream.
    pub(super) async fn next(&mut self) -> Result<CurrentIdentities, Status> {
        loop {
            let changed = tokio::select! {
                () = self.identities.stop.cancelled() => return Err(Status::unavailable(STOPPING)),
                () = self.rotations.changed() => Ok(()),
                changed = self.entries.changed() => changed,
                changed = self.issued.changed() => changed,
            };
            changed.map_err(|_| Status::unavailable(STOPPING))?;
            let Some(current) = self.current()? else { continue };
            if self.last.as_ref().is_none_or(|last| !last.is_same(&current)) {
                self.last = Some(current.clone());
                return Ok(current);
            }
        }
    }

    /// The caller's identities at the moment. `None` while their certificates are being requested.
    fn current(&mut self) -> Result<Option<CurrentIdentities>, Status> {
        let Identities { own, uid, issued, .. } = &*self.identities;
        let entries = self.entries.borrow_and_update().clone();
        let entries = entries.ok_or_else(|| Status::unavailable("the proxy waits for the control plane"))?;
        let matching = entries.iter().filter(|entry| self.caller.has(&entry.selectors));
        self.cached = matching.map(|entry| issued.get(entry, &self.caller)).collect();
        let mut svids = Vec::new();
        if self.cached.is_empty() {
            if ![*uid, 0].contains(&self.caller.uid) {
                return Err(self.identities.deny(&self.caller));
            }
            svids.push(self.identities.own()?);
        }
        let mut failure = None;
        for cached in &self.cached {
            match cached.state() {
                SvidState::Waiting => return Ok(None),
                SvidState::Ready(svid) => svids.push(svid),
                SvidState::Failed(status) => failure = Some(status),
            }
        }
        match failure {
            Some(status) if svids.is_empty() => Err(status),
            _ => Ok(Some(CurrentIdentities { svids, bundle: own.bundle() })),
        }
    }
}

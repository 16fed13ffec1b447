//! The certificates of workloads that have an identity of their own.
//!
//! Owns: one certificate for each registration entry in use, and its renewal.
//! In:   the control plane, which checks the entry again and records the workload.
//!
//! - A certificate is requested for the first workload that needs it, and renewed as long as one uses it.
//! - The keys are in memory only.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Instant, SystemTime},
};

use parking_lot::Mutex;
use tasks::Supervisor;
use tls::Svid;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;
use tonic::Status;

use super::{caller::Caller, entries::RegistrationEntry};
use crate::{
    identity::{Attestation, BACKOFF, IdentityError, RenewalSchedule, has_expired, new_key, request},
    servers::Servers,
};

/// Attempts to get a certificate that no workload waits for any more. They take about a minute.
const UNUSED_ATTEMPTS: u32 = 7;

/// The X.509-SVIDs of the registration entries that are in use.
pub(super) struct SvidCache {
    servers: Servers,
    supervisor: Supervisor,
    /// The certificates, by the name of their registration entry.
    cached: Mutex<BTreeMap<String, Arc<CachedSvid>>>,
    /// Notified after each change of a certificate.
    changed: watch::Sender<()>,
}

/// The certificate of one entry. It is renewed while a workload's stream has a clone.
pub(super) struct CachedSvid {
    entry: RegistrationEntry,
    state: Arc<Mutex<SvidState>>,
    _renewing: DropGuard,
}

#[derive(Clone)]
pub(super) enum SvidState {
    /// The first request is in flight.
    Waiting,
    Ready(Svid),
    /// The last request failed. The next one follows.
    Failed(Status),
}

impl CachedSvid {
    pub(super) fn state(&self) -> SvidState {
        let state = self.state.lock().clone();
        match state {
            SvidState::Ready(svid) if has_expired(&svid) => SvidState::Failed(Status::unavailable(
                "the certificate has expired, and the control plane is unreachable",
            )),
            state => state,
        }
    }
}

impl SvidCache {
    pub(super) fn new(servers: Servers, supervisor: Supervisor) -> Self {
        Self { servers, supervisor, cached: Mutex::default(), changed: watch::Sender::new(()) }
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The certificate of the entry. `caller` matches the entry: its selectors attest the request if there is no
    /// certificate yet.
    pub(super) fn get(self: &Arc<Self>, entry: &RegistrationEntry, caller: &Caller) -> Arc<CachedSvid> {
        let mut cached = self.cached.lock();
        if let Some(found) = cached.get(&entry.name).filter(|found| found.entry == *entry) {
            return found.clone();
        }
        let state = Arc::new(Mutex::new(SvidState::Waiting));
        let renewal = Renewal {
            issued: Arc::downgrade(self),
            servers: self.servers.clone(),
            entry: entry.clone(),
            selectors: caller.selectors.clone(),
            state: state.clone(),
        };
        let renewing = self.supervisor.spawn_guarded("workload-certificate", move || renewal.clone().run());
        let new = Arc::new(CachedSvid { entry: entry.clone(), state, _renewing: renewing });
        cached.insert(entry.name.clone(), new.clone());
        new
    }

    /// Evicts the certificate if no workload uses it.
    fn evict_unused(&self, name: &str) -> bool {
        let mut cached = self.cached.lock();
        let is_unused = cached.get(name).is_none_or(|cached| Arc::strong_count(cached) == 1);
        if is_unused {
            cached.remove(name);
        }
        is_unused
    }
}

/// Keeps one certificate valid.
#[derive(Clone)]
struct Renewal {
    issued: Weak<SvidCache>,
    servers: Servers,
    entry: RegistrationEntry,
    selectors: Arc<[String]>,
    state: Arc<Mutex<SvidState>>,
}

impl Renewal {
    async fn run(self) {
        let mut schedule = None::<RenewalSchedule>;
        let mut backoff = BACKOFF;
        let mut failures = 0_u32;
        loop {
            match self.request().await {
                Ok(svid) => {
                    tracing::info!(spiffe_id = %self.entry.identity, entry = self.entry.name, "certificate issued for a workload");
                    let validity = svid.validity();
                    let now = SystemTime::now();
                    let next = RenewalSchedule::arrived(validity, now, Instant::now(), schedule.as_ref());
                    self.publish(SvidState::Ready(svid));
                    next.due().await;
                    schedule = Some(next);
                    failures = 0;
                    backoff.reset();
                }
                Err(error) => {
                    tracing::warn!(%error, entry = self.entry.name, "no certificate for a workload, trying again");
                    let is_valid = matches!(&*self.state.lock(), SvidState::Ready(svid) if !has_expired(svid));
                    // The first control plane server that is tried may not know a new entry yet.
                    if !is_valid && failures > 0 {
                        self.publish(SvidState::Failed(Status::unavailable(error.to_string())));
                    }
                    backoff.sleep().await;
                    failures = failures.saturating_add(1);
                    if failures < UNUSED_ATTEMPTS {
                        continue;
                    }
                }
            }
            if self.issued.upgrade().is_none_or(|issued| issued.evict_unused(&self.entry.name)) {
                // Dropping the certificate cancels this task.
                return std::future::pending().await;
            }
        }
    }

    async fn request(&self) -> Result<Svid, IdentityError> {
        let key = new_key()?;
        Ok(request(&self.servers, &self.entry.identity, &key, Attestation::Workload(&self.selectors)).await?.svid)
    }

    fn publish(&self, state: SvidState) {
        *self.state.lock() = state;
        if let Some(issued) = self.issued.upgrade() {
            issued.changed.send_replace(());
        }
    }
}

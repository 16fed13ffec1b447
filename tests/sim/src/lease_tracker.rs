//! Checks that leases expire neither too early nor too late.
//!
//! Owns: for each key with a lease, the earliest time at which it may expire, counted from the start of the call that
//!       granted or last renewed the lease; and each lease's TTL, to check that it expires when it is not renewed.
//!
//! - `history` checks that all keys of a lease disappear together.

use std::{collections::BTreeMap, time::Duration};

use history::{Change, History, Notification};
use types::LeaseId;

/// How long a lease may outlive its TTL: the leader looks for expired leases at intervals, and the expiry must be
/// replicated.
const LATE_MAX: Duration = Duration::from_secs(1);

/// Leases that clients requested, and the times that they were guaranteed.
#[derive(Default)]
pub(crate) struct LeaseTracker {
    requested: BTreeMap<LeaseId, Duration>,
    /// The earliest time at which each key may expire. No key ever has two leases.
    guaranteed: BTreeMap<String, Duration>,
}

impl LeaseTracker {
    /// Records that a lease is about to be requested.
    pub(crate) fn request(&mut self, lease: LeaseId, ttl: Duration) {
        self.requested.insert(lease, ttl);
    }

    /// Records that the lease of these keys was granted or renewed, by a call that began at `called`.
    pub(crate) fn guarantee(&mut self, keys: &[String], called: Duration, ttl: Duration) {
        for key in keys {
            let expires_at = self.guaranteed.entry(key.clone()).or_default();
            *expires_at = (*expires_at).max(called + ttl);
        }
    }

    /// Records that the lease of these keys is about to be revoked.
    pub(crate) fn release(&mut self, keys: &[String]) {
        self.guaranteed.retain(|key, _| !keys.contains(key));
    }

    /// Keys that disappeared too early.
    pub(crate) fn check(&self, history: &History) -> Vec<String> {
        let mut early = Vec::new();
        for (at, notification) in history.watches.iter().flat_map(|watch| &watch.notifications) {
            let Notification::Events { events, .. } = notification else { continue };
            for event in events {
                let Change::Delete(key) = &event.change else { continue };
                let seen_at = Duration::from_nanos(at.ns);
                if let Some(expires_at) = self.guaranteed.get(key).filter(|expires_at| seen_at < **expires_at) {
                    let revision = event.revision;
                    early.push(format!(
                        "{key} expired by {seen_at:?} (revision {revision}), but was guaranteed until {expires_at:?}"
                    ));
                }
            }
        }
        early
    }

    /// The longest time that a lease may remain without renewals and leader changes. A new leader gives each lease
    /// its full TTL again, and an election timeout more.
    pub(crate) fn lifetime_max(&self, lease: LeaseId, election_timeout: Duration) -> Option<Duration> {
        Some(*self.requested.get(&lease)? + election_timeout + LATE_MAX)
    }
}

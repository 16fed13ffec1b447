//! Checks that leases expire neither too early nor too late.
//!
//! Owns: for each key with a lease, the earliest time at which it may expire, counted from the start of the call that
//!       granted or last renewed the lease; and each lease's TTL, to check that it expires when nobody renews it.
//!
//! - `history` checks that all keys of a lease disappear together.

use std::{collections::BTreeMap, time::Duration};

use client::{Client, Get};
use history::{Change, History, Notification};
use tokio::time::{Instant, sleep};
use types::LeaseId;

use crate::context::RunContext;

/// How much later than due a lease may expire: the leader looks for due leases at intervals, and the expiry must be
/// replicated.
const LATE_MAX: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// Prefix of all keys with a lease.
pub(crate) const KEYS: &str = "l";

/// Leases that clients requested, and the times that they were promised.
#[derive(Default)]
pub(crate) struct LeaseBook {
    asked: BTreeMap<LeaseId, Duration>,
    /// By key. No key ever has two leases.
    promised: BTreeMap<String, Duration>,
}

impl LeaseBook {
    /// Records that a lease is about to be requested.
    pub(crate) fn ask(&mut self, lease: LeaseId, ttl: Duration) {
        self.asked.insert(lease, ttl);
    }

    /// Records that the lease of these keys was granted or renewed, by a call that began at `called`.
    pub(crate) fn promise(&mut self, keys: &[String], called: Duration, ttl: Duration) {
        for key in keys {
            let until = self.promised.entry(key.clone()).or_default();
            *until = (*until).max(called + ttl);
        }
    }

    /// Records that the lease of these keys is about to be revoked.
    pub(crate) fn release(&mut self, keys: &[String]) {
        self.promised.retain(|key, _| !keys.contains(key));
    }

    /// Keys that disappeared too early.
    pub(crate) fn check(&self, history: &History) -> Vec<String> {
        let mut early = Vec::new();
        for (at, notification) in history.watches.iter().flat_map(|watch| &watch.notifications) {
            let Notification::Events { events, .. } = notification else { continue };
            for event in events {
                let Change::Delete(key) = &event.change else { continue };
                let told_at = Duration::from_nanos(at.ns);
                if let Some(until) = self.promised.get(key).filter(|until| told_at < **until) {
                    let revision = event.revision;
                    early.push(format!(
                        "{key} expired by {told_at:?} (revision {revision}), but was promised until {until:?}"
                    ));
                }
            }
        }
        early
    }

    /// The longest time that a lease may remain without renewals and changes of leaders. A new leader gives each lease
    /// its full TTL again, and an election timeout more.
    fn stays(&self, lease: LeaseId, election_timeout: Duration) -> Option<Duration> {
        Some(*self.asked.get(&lease)? + election_timeout + LATE_MAX)
    }
}

/// Waits until no lease is left. Called after all clients have stopped renewing. Each lease must expire within its
/// limit, counted from now or from the last change of leaders, and its keys must disappear with it.
///
/// # Errors
/// Describes the lease or key that did not disappear, or why no member could be asked by `until`.
pub(crate) async fn wait_until_all_expire(context: &RunContext, until: Instant) -> Result<(), String> {
    let client = context.client(0);
    let (mut term, mut since) = (0, Instant::now());
    loop {
        match left(&client).await {
            Ok(left) if left.leases.is_empty() && left.keys.is_empty() => return Ok(()),
            Ok(left) => {
                if left.term > term {
                    (term, since) = (left.term, Instant::now());
                }
                overdue(context, &left, since.elapsed())?;
            }
            Err(error) if Instant::now() > until => return Err(format!("no member lists leases: {error}")),
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// The remaining leases and their keys.
struct Left {
    /// The leader's term.
    term: u64,
    leases: Vec<LeaseId>,
    /// Each key with its lease, read after `leases`.
    keys: Vec<(String, Option<LeaseId>)>,
}

async fn left(client: &Client) -> Result<Left, client::ClientError> {
    let leases = client.leases().await?;
    let keys = client.get(Get::prefix(KEYS)).await?;
    let key = |kv: &client::KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), kv.lease);
    let term = leases.header.raft_term.max(keys.header.raft_term);
    Ok(Left { term, leases: leases.leases, keys: keys.kvs.iter().map(key).collect() })
}

/// Fails if a lease is overdue, `spent` after the last renewal.
fn overdue(context: &RunContext, left: &Left, spent: Duration) -> Result<(), String> {
    let election_timeout = context.plan().election_timeout;
    for &lease in &left.leases {
        let stays = context.leases().borrow().stays(lease, election_timeout);
        let stays = stays.ok_or_else(|| format!("no client requested the lease {lease}"))?;
        if spent > stays {
            return Err(format!("the unused lease {lease} still exists after {spent:?}, instead of {stays:?}"));
        }
    }
    let outlives = |lease: &Option<LeaseId>| lease.is_none_or(|lease| !left.leases.contains(&lease));
    match left.keys.iter().find(|(_, lease)| outlives(lease)) {
        Some((key, lease)) => Err(format!("{key} still exists after {spent:?}, but its lease {lease:?} does not")),
        None => Ok(()),
    }
}

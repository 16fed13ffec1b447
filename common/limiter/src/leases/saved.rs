//! The state of quotas that one process passes to its successor.
//!
//! The buckets of other limits are refilled within an hour, so they are not saved.

use std::time::{Duration, SystemTime};

use prost::Message;
use tokio::time::Instant;
use types::{
    rate::{Period, Rate},
    unix_micros,
};

use super::{DENIAL_TTL, Lease, LeaseKey, LeaseTable, Leases};

/// What a proxy knows of the buckets of quotas, and what it owes them. It has no leased tokens.
#[derive(Message)]
pub struct SavedQuotas {
    #[prost(message, repeated, tag = "1")]
    buckets: Vec<SavedBucket>,
}

#[derive(Message)]
struct SavedBucket {
    #[prost(string, tag = "1")]
    limit: String,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(string, optional, tag = "3")]
    client: Option<String>,
    /// The quota, for a day or else for a month.
    #[prost(uint64, tag = "4")]
    requests: u64,
    #[prost(bool, tag = "5")]
    is_daily: bool,
    /// The end of the period, in microseconds of Unix time.
    #[prost(uint64, tag = "6")]
    refill_at: u64,
    /// The tokens that all proxies together have used. During an outage this is an estimate.
    #[prost(uint64, tag = "7")]
    used: u64,
    #[prost(uint64, tag = "8")]
    owed: u64,
    #[prost(uint32, tag = "9")]
    proxies: u32,
}

impl Leases {
    /// `estimate` gives the used tokens of the proxy's own copy of a bucket. `None` if there is no quota.
    pub(crate) fn save(&self, estimate: impl Fn(&LeaseKey) -> u64) -> Option<SavedQuotas> {
        let now = Instant::now();
        let LeaseTable { leases, proxies, .. } = &*self.state.lock();
        let saved = |(key, lease): (&LeaseKey, &Lease)| {
            let refill = lease.debt.map_or(lease.expires, |(_, refill)| refill.max(lease.expires));
            let owed = lease.owed(now);
            (lease.rate.is_quota() && refill > now).then(|| SavedBucket {
                limit: key.0.to_string(),
                key: key.1.to_vec(),
                client: lease.client.as_deref().map(str::to_owned),
                requests: lease.rate.burst(),
                is_daily: Rate::new(lease.rate.burst(), Period::Day, 0) == Some(lease.rate),
                refill_at: unix_micros(SystemTime::now() + (refill - now)),
                used: lease.used(now).max(if owed > 0 { estimate(key) } else { 0 }),
                owed,
                proxies: proxies.get(&key.0).copied().unwrap_or(1),
            })
        };
        let buckets: Vec<_> = leases.iter().filter_map(saved).collect();
        (!buckets.is_empty()).then_some(SavedQuotas { buckets })
    }

    pub(crate) fn restore(&self, quotas: SavedQuotas) {
        let mut table = self.state.lock();
        for bucket in quotas.buckets {
            table.restore(bucket, Instant::now());
        }
        self.has_queued.notify_one();
    }
}

impl LeaseTable {
    /// Restores one saved bucket. `None` if the bucket is invalid, or its period has ended.
    fn restore(&mut self, saved: SavedBucket, now: Instant) -> Option<()> {
        let left = saved.refill_at.checked_sub(unix_micros(SystemTime::now()))?;
        let refill = now.checked_add(Duration::from_micros(left))?;
        let rate = Rate::new(saved.requests, if saved.is_daily { Period::Day } else { Period::Month }, 0)?;
        let key: LeaseKey = (saved.limit.into(), saved.key.try_into().ok()?);
        // An existing lease's key is reused, because an entry of `proxies` is kept only while a lease shares the `Arc`
        // of the limit's ID.
        let key = self.leases.get_key_value(&key).map_or(key, |(known, _)| known.clone());
        self.proxies.entry(key.0.clone()).or_insert(saved.proxies.max(1));
        let lease =
            self.leases.entry(key.clone()).or_insert_with(|| Lease::new(saved.client.map(Into::into), rate, now));
        // What the coordinator has reported to this process is more recent.
        if lease.remaining.is_none() {
            // The saved state is backdated, so that it does not count as a recent denial by the coordinator.
            let reported_at = now.checked_sub(DENIAL_TTL).unwrap_or(now);
            lease.remaining = Some((lease.rate.burst().saturating_sub(saved.used), reported_at));
            lease.expires = refill;
        }
        if saved.owed > 0 {
            lease.debt = Some((lease.owed(now).saturating_add(saved.owed), refill));
            // The outage may go on. This holds the debt back until a call has succeeded.
            lease.failures.record(true, now, now);
            if !std::mem::replace(&mut lease.is_requested, true) {
                self.queue.push_back(key);
            }
        }
        Some(())
    }
}

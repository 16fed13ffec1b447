//! The global buckets, and their copy in the store.
//!
//! - No grant waits for a write. The buckets that have changed are stored once a second, and the next coordinator
//!   continues from them. So after a failover, a bucket may grant the tokens of its last second again.
//! - The writes are bounded, however many limits and keys there are. The most used buckets are stored first.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    time::Duration,
};

use limiter::PREFETCH_DIVISOR;
use proto::ratelimit::{TokenLease, TokenRequest};
use types::rate::{Bucket, BucketKey, Buckets};

use crate::limit::GlobalBucket;

/// A key is `PREFIX/LIMIT/BUCKET`, with the bucket in hexadecimal. Its value is `[USED, REFILL_AT, FULL_AT]`.
pub(crate) const PREFIX: &str = "/mesh/rate-limits/";
/// The interval between two writes. A bucket that is full again within this time is not stored.
pub(crate) const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The buckets of one limit that are stored in each interval.
const SAVED_BUCKETS_MAX: usize = 500;
/// The most buckets of all limits together that are stored in each interval, and the most keys in the store. Beyond
/// these, each limit gets an equal share.
const SAVED_TOTAL_MAX: usize = 5_000;
const STORED_TOTAL_MAX: usize = 250_000;
/// A prefetch gets at most this fraction of a quota. What a proxy does not use of a quota is lost until the end of the
/// day or month.
const QUOTA_PREFETCH_DIVISOR: u64 = 1_000;
/// How long a proxy counts as sharing a limit after its last call, in microseconds.
const PROXY_RETENTION: u64 = 60_000_000;
/// The proxies that are counted for one limit.
const PROXIES_MAX: usize = 10_000;

#[derive(Debug, Default)]
struct LimitState {
    buckets: Buckets,
    /// The buckets that have changed since they were stored.
    unsaved: HashSet<BucketKey>,
    /// The buckets that have a key in the store.
    stored: HashSet<BucketKey>,
    /// The time of each proxy's last call.
    proxies: HashMap<u64, u64>,
}

/// All global buckets. Times are microseconds of Unix time.
#[derive(Debug)]
pub(crate) struct GlobalBuckets {
    limits: HashMap<String, LimitState>,
    buckets_max: usize,
}

impl GlobalBuckets {
    pub(crate) fn new(buckets_max: usize) -> Self {
        Self { limits: HashMap::new(), buckets_max }
    }

    /// Adds a key of the store. A bucket whose value cannot be read is full.
    pub(crate) fn load(&mut self, key: &str, value: &[u8], now: u64) {
        let Some((id, name)) = key.strip_prefix(PREFIX).and_then(|key| key.rsplit_once('/')) else { return };
        let Ok(key) = const_hex::decode_to_array(name) else { return };
        let [used, refill_at, full_at] = serde_json::from_slice(value).unwrap_or_default();
        let limit = self.limits.entry(id.to_owned()).or_default();
        limit.buckets.insert(key, Bucket { used, refill_at, full_at }, self.buckets_max, now);
        limit.stored.insert(key);
    }

    /// Settles what `proxy` returns and owes, and takes tokens for it from a bucket.
    pub(crate) fn grant(&mut self, global: GlobalBucket, request: &TokenRequest, proxy: u64, now: u64) -> TokenLease {
        let GlobalBucket { key, rate } = global;
        let limit = self.limits.entry(request.limit.clone()).or_default();
        let mut before = limit.buckets.get(&key).unwrap_or_default().at(rate, now);
        if request.refill_at == before.refill_at {
            before.used = before.used.saturating_sub(request.returned);
        }
        let before = before.without(request.owed.min(before.available(rate)), rate);
        let is_rejected = request.all_or_nothing && request.needed > before.available(rate);
        let needed = if is_rejected { 0 } else { request.needed.min(before.available(rate)) };
        let prefetch = if is_rejected { 0 } else { request.prefetch };
        let prefetch =
            if rate.is_quota() { prefetch.min((rate.burst() / QUOTA_PREFETCH_DIVISOR).max(1)) } else { prefetch };
        let tokens = needed + prefetch.min((before.available(rate) - needed) / PREFETCH_DIVISOR);
        let bucket = before.without(tokens, rate);
        limit.buckets.insert(key, bucket, self.buckets_max, now);
        if tokens > 0 || request.returned > 0 || request.owed > 0 {
            limit.unsaved.insert(key);
        }
        if limit.proxies.len() < PROXIES_MAX || limit.proxies.contains_key(&proxy) {
            limit.proxies.insert(proxy, now);
        }
        TokenLease {
            tokens,
            remaining: bucket.available(rate),
            ttl_micros: bucket.refill_at.saturating_sub(now),
            error: String::new(),
            refill_at: bucket.refill_at,
            proxies: u32::try_from(limit.proxies.len()).unwrap_or(u32::MAX),
        }
    }

    /// The keys and values to store in this interval.
    pub(crate) fn take_unsaved(&mut self, now: u64) -> Vec<(String, String)> {
        let outlasts_interval =
            |bucket: &Bucket| Duration::from_micros(bucket.full_at.saturating_sub(now)) > SAVE_INTERVAL;
        let changed_limits = self.limits.values().filter(|limit| !limit.unsaved.is_empty()).count();
        let saved_max = (SAVED_TOTAL_MAX / changed_limits.max(1)).clamp(1, SAVED_BUCKETS_MAX);
        let is_full = self.limits.values().map(|limit| limit.stored.len()).sum::<usize>() >= STORED_TOTAL_MAX;
        let stored_max = if is_full { STORED_TOTAL_MAX / self.limits.len() } else { usize::MAX };
        let mut writes = Vec::new();
        for (id, limit) in &mut self.limits {
            if limit.stored.len() >= stored_max {
                limit.unsaved.retain(|key| limit.stored.contains(key));
            }
            let changed = limit.unsaved.drain().filter_map(|key| Some((key, limit.buckets.get(&key)?)));
            let mut changed: Vec<_> = changed.filter(|(_, bucket)| outlasts_interval(bucket)).collect();
            if changed.len() > saved_max {
                changed.select_nth_unstable_by_key(saved_max, |(_, bucket)| Reverse(bucket.used));
                limit.unsaved.extend(changed.drain(saved_max..).map(|(key, _)| key));
            }
            for (key, Bucket { used, refill_at, full_at }) in changed {
                limit.stored.insert(key);
                writes.push((store_key(id, &key), format!("[{used},{refill_at},{full_at}]")));
            }
        }
        writes
    }

    /// Removes the buckets that are full again, and the limits that no longer exist. Returns the keys to delete from
    /// the store.
    pub(crate) fn prune(&mut self, now: u64, exists: impl Fn(&str) -> bool) -> Vec<String> {
        let mut deleted = Vec::new();
        self.limits.retain(|id, limit| {
            let exists = exists(id);
            limit.buckets.prune(now);
            limit.proxies.retain(|_, last_call| now.saturating_sub(*last_call) < PROXY_RETENTION);
            let removed = limit.stored.extract_if(|key| !exists || limit.buckets.get(key).is_none());
            deleted.extend(removed.map(|key| store_key(id, &key)));
            exists
        });
        deleted
    }
}

fn store_key(id: &str, key: &BucketKey) -> String {
    format!("{PREFIX}{id}/{}", const_hex::encode(key))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, future::ready};

    use limiter::Limiter;
    use parking_lot::Mutex;
    use proto::ratelimit::{LeaseTokensRequest, LeaseTokensResponse};
    use tokio::time::sleep;
    use types::rate::{Charge, Enforcement, FailureMode, Period, Rate};

    use super::*;

    const SECOND: u64 = 1_000_000;

    /// A coordinator, and the store that outlives it.
    struct Cluster {
        coordinator: GlobalBuckets,
        store: BTreeMap<String, String>,
    }

    impl Default for Cluster {
        fn default() -> Self {
            Self { coordinator: GlobalBuckets::new(50_000), store: BTreeMap::new() }
        }
    }

    impl Cluster {
        fn grant(&mut self, bucket: GlobalBucket, needed: u64, prefetch: u64, now: u64) -> u64 {
            self.coordinator.grant(bucket, &TokenRequest { needed, prefetch, ..request() }, 0, now).tokens
        }

        fn save(&mut self, now: u64) {
            self.store.extend(self.coordinator.take_unsaved(now));
        }

        fn fail_over(&mut self, now: u64) {
            self.coordinator = GlobalBuckets::new(50_000);
            self.store.iter().for_each(|(key, value)| self.coordinator.load(key, value.as_bytes(), now));
        }
    }

    fn request() -> TokenRequest {
        TokenRequest { limit: "ratelimit/a/b".to_owned(), ..TokenRequest::default() }
    }

    fn bucket(key: u128, requests: u64, per: Period) -> GlobalBucket {
        GlobalBucket { key: key.to_be_bytes(), rate: Rate::new(requests, per, 0).expect("not zero") }
    }

    #[test]
    fn a_failover_forgets_only_the_grants_since_the_last_write() {
        let mut cluster = Cluster::default();
        let quota = bucket(0, 100, Period::Month);
        cluster.grant(quota, 30, 0, 1);
        cluster.save(SECOND);
        cluster.grant(quota, 5, 0, SECOND + 1);
        cluster.fail_over(2 * SECOND);
        assert_eq!(cluster.grant(quota, 100, 0, 2 * SECOND), 70);

        assert_eq!(cluster.coordinator.prune(3 * SECOND, |_| true), [""; 0]);
        let deleted = cluster.coordinator.prune(32 * 24 * 3_600 * SECOND, |_| true);
        assert_eq!(deleted, cluster.store.into_keys().collect::<Vec<_>>(), "the month is over");
    }

    #[test]
    fn a_flood_of_keys_causes_few_writes_and_does_not_delay_a_heavy_user() {
        let mut cluster = Cluster::default();
        let of = |key| bucket(key, 50, Period::Hour);
        cluster.grant(of(0), 40, 0, 1);
        for key in 1..5_000 {
            cluster.grant(of(key), 1, 0, 1);
        }
        cluster.save(SECOND);
        assert_eq!(cluster.store.len(), SAVED_BUCKETS_MAX);
        cluster.fail_over(SECOND);
        assert_eq!(cluster.grant(of(0), 50, 0, SECOND), 10);
    }

    #[test]
    fn a_limit_per_second_is_never_stored() {
        let mut cluster = Cluster::default();
        cluster.grant(bucket(0, 50, Period::Second), 50, 0, 1);
        cluster.save(2);
        assert!(cluster.store.is_empty());
    }

    #[test]
    fn a_debt_is_charged_and_active_proxies_are_counted() {
        let mut buckets = GlobalBuckets::new(10);
        let mut settle = |owed, proxy, now| {
            buckets.prune(now, |_| true);
            let lease = buckets.grant(bucket(0, 100, Period::Day), &TokenRequest { owed, ..request() }, proxy, now);
            (lease.remaining, lease.proxies)
        };
        assert_eq!(settle(30, 1, 1), (70, 1));
        assert_eq!(settle(30, 2, SECOND), (40, 2));
        assert_eq!(settle(u64::MAX, 2, 100 * SECOND), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_strands_little_of_a_quota() {
        for requests in [1_000, 10_000, 100_000] {
            let quota = bucket(0, requests, Period::Month);
            let cluster = Mutex::new(Cluster::default());
            let control_plane = |request: LeaseTokensRequest| {
                let coordinator = &mut cluster.lock().coordinator;
                let grant = |one: &TokenRequest| coordinator.grant(quota, one, 0, 1);
                ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
            };
            let enforcement = Enforcement { is_global: true, is_dry_run: false, failure_mode: FailureMode::Closed };
            let charges = [Charge {
                limit: "ratelimit/a/b".into(),
                key: quota.key,
                client: None,
                rate: quota.rate,
                cost: 1,
                enforcement,
            }];
            let limiter = Limiter::new(10);
            let burst = async {
                for _ in 0..500 {
                    assert_eq!(limiter.charge(&charges).await.denial, None);
                    sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                () = limiter.run(control_plane) => unreachable!("it never returns"),
                () = burst => {}
            }
            let stranded = requests - 500 - cluster.lock().grant(quota, u64::MAX, 0, 1);
            assert!(stranded <= requests / 500 + 1, "{stranded} of {requests}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_denied_request_leases_nothing() {
        for (costs, allowed) in [(&[600, 600, 1][..], 601), (&[2_000], 0), (&[300, 600, 600, 300], 900)] {
            let quota = bucket(0, 1_000, Period::Month);
            let cluster = Mutex::new(Cluster::default());
            let control_plane = |request: LeaseTokensRequest| {
                let coordinator = &mut cluster.lock().coordinator;
                let grant = |one: &TokenRequest| coordinator.grant(quota, one, 0, 1);
                ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
            };
            let limiter = Limiter::new(10);
            let consume = async |cost: &u64| {
                let enforcement = Enforcement { is_global: true, is_dry_run: false, failure_mode: FailureMode::Closed };
                let limit = "ratelimit/a/b".into();
                let charge = Charge { limit, key: quota.key, client: None, rate: quota.rate, cost: *cost, enforcement };
                let denial = limiter.charge(&[charge]).await.denial;
                assert!(!matches!(denial, Some(limiter::Denial::Unavailable(_))));
                if denial.is_none() { *cost } else { 0 }
            };
            let consumed = tokio::select! {
                () = limiter.run(control_plane) => unreachable!("it never returns"),
                consumed = futures_util::future::join_all(costs.iter().map(consume)) => consumed,
            };
            assert_eq!(consumed.iter().sum::<u64>(), allowed, "{costs:?}");
            let stranded = 1_000 - allowed - cluster.lock().grant(quota, u64::MAX, 0, 1);
            assert!(stranded <= 2, "{stranded} for {costs:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn denied_requests_and_an_exit_strand_no_tokens() {
        let [shared, own] = [(1, 100), (2, 1_000)].map(|(key, requests)| bucket(key, requests, Period::Month));
        let cluster = Mutex::new(Cluster::default());
        let control_plane = |request: LeaseTokensRequest| {
            let grant = |one: &TokenRequest| {
                cluster.lock().coordinator.grant(if one.key[..] == shared.key { shared } else { own }, one, 0, 1)
            };
            ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
        };
        let used = |bucket: GlobalBucket| {
            cluster.lock().coordinator.limits["ratelimit/a/b"].buckets.get(&bucket.key).map(|bucket| bucket.used)
        };
        // This proxy does not know that another has emptied the larger bucket, so it charges the smaller one first.
        cluster.lock().grant(own, 1_000, 0, 1);
        let enforcement = Enforcement { is_global: true, is_dry_run: false, failure_mode: FailureMode::Closed };
        let charges = [shared, own].map(|GlobalBucket { key, rate }| Charge {
            limit: "ratelimit/a/b".into(),
            key,
            client: None,
            rate,
            cost: 1,
            enforcement,
        });
        let limiter = Limiter::new(10);
        let traffic = async {
            let decisions = futures_util::future::join_all((0..60).map(|_| limiter.charge(&charges))).await;
            assert!(decisions.iter().all(|decision| decision.denial.is_some()));
            sleep(Duration::from_millis(1)).await;
            assert!(used(shared) <= Some(2), "{:?}", used(shared));
            for _ in 0..3 {
                assert_eq!(limiter.charge(&charges[..1]).await.denial, None);
                sleep(Duration::from_millis(1)).await;
            }
            assert!(used(shared) > Some(3), "there is a prefetch");
            limiter.return_leases(control_plane).await;
        };
        tokio::select! {
            () = limiter.run(control_plane) => unreachable!("it never returns"),
            () = traffic => {}
        }
        assert_eq!(cluster.lock().grant(shared, u64::MAX, 0, 3), 97);
    }

    #[test]
    fn tokens_from_before_a_refill_are_not_credited() {
        let mut cluster = Cluster::default();
        let limit = bucket(0, 10, Period::Minute);
        cluster.grant(limit, 10, 0, 0);
        cluster.grant(limit, 10, 0, 61 * SECOND);
        let returned = TokenRequest { returned: 10, refill_at: 60 * SECOND, ..request() };
        cluster.coordinator.grant(limit, &returned, 0, 62 * SECOND);
        assert_eq!(cluster.grant(limit, 10, 0, 63 * SECOND), 0);
    }
}

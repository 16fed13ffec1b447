//! The global buckets, and what the store has to know of them so that the next coordinator grants no token twice.
//!
//! A write for each grant would be too slow, and a flood of new keys must cause none. So the store has only upper bounds:
//!
//! - Under each coordinator, a bucket may use one *step* of tokens without a record of its own. The [`LimitRecord`] lists the terms of the coordinators.
//! - A bucket that uses more gets a *reservation*: what it has used, and a step more. That is stored before the tokens are granted.
//! - A new coordinator treats every bound as used. So a failover costs a bucket up to a step, and never exceeds a limit.
//! - A coordinator that stops gracefully stores the exact buckets instead. Its term then costs nothing.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use client::Op;
use limiter::PREFETCH_DIVISOR;
use proto::ratelimit::{TokenLease, TokenRequest};
use serde::{Deserialize, Serialize};
use types::rate::{Bucket, BucketKey, Buckets};

use crate::limit::GlobalBucket;

/// A key is `PREFIX/LIMIT/BUCKET`, with the bucket in hexadecimal, or `PREFIX/LIMIT/any` for the [`LimitRecord`].
pub(crate) const PREFIX: &str = "/mesh/rate-limits/";
const ANY: &str = "any";
/// A bucket that is full again after this time is never stored. A new coordinator treats it as empty.
const SHORT_REFILL_TIME: Duration = Duration::from_secs(5);
/// The steps of a bucket; and those of a quota, of which a failover must cost little. A prefetch gets at most one step of a quota.
const STEPS: u64 = 8;
const QUOTA_STEPS: u64 = 1_000;
/// Maximum number of reservations of a limit whose keys clients choose.
const UNBOUNDED_KEY_RESERVATIONS_MAX: usize = 10_000;

/// What the buckets of a limit may have used without a reservation. Without a record they have used nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct LimitRecord {
    /// When the terms of earlier coordinators ended. That of the record's writer is not listed.
    terms: Vec<u64>,
    /// The largest of the reservations that were dropped because there were too many, and when the last of these buckets is full again.
    dropped_used: u64,
    dropped_until: u64,
    /// Whether the record's writer has stored all that it granted as reservations.
    #[serde(default)]
    is_handed_over: bool,
}

#[derive(Debug, Default)]
struct LimitState {
    buckets: Buckets,
    reserved: HashMap<BucketKey, Bucket>,
    record: LimitRecord,
    /// Whether this coordinator has written the record.
    is_recorded: bool,
    /// [`LimitRecord::dropped_used`], if it held when this coordinator began.
    inherited_dropped: u64,
}

/// All global buckets. Times are microseconds of Unix time.
#[derive(Debug)]
pub(crate) struct Reservations {
    limits: HashMap<String, LimitState>,
    began: u64,
    buckets_max: usize,
    /// What has to be stored before the last grants are sent. `None` deletes a key.
    unsaved: BTreeMap<String, Option<Vec<u8>>>,
}

/// The tokens that a bucket may use under one coordinator without a reservation, and that a reservation has to spare.
fn steps(GlobalBucket { rate, has_unbounded_keys, .. }: GlobalBucket) -> (u64, u64) {
    let count = match rate.time_to_full() {
        None => QUOTA_STEPS,
        Some(time) if time <= SHORT_REFILL_TIME => 1,
        Some(_) => STEPS,
    };
    // The quota of a known client costs nothing while that is idle.
    let unreserved = if rate.is_quota() && !has_unbounded_keys { 0 } else { rate.burst().div_ceil(count) };
    (unreserved, rate.burst() / count)
}

impl Reservations {
    pub(crate) fn new(began: u64, buckets_max: usize) -> Self {
        Self { limits: HashMap::new(), began, buckets_max, unsaved: BTreeMap::new() }
    }

    /// Adds a key of the store. If it cannot be read, all buckets of its limit count as empty.
    pub(crate) fn load(&mut self, key: &str, value: &[u8]) {
        let Some((id, name)) = key.strip_prefix(PREFIX).and_then(|key| key.rsplit_once('/')) else { return };
        let limit = self.limits.entry(id.to_owned()).or_default();
        if let Ok(key) = const_hex::decode_to_array(name)
            && let Ok([used, refill_at, full_at]) = serde_json::from_slice::<[u64; 3]>(value)
        {
            limit.reserved.insert(key, Bucket { used, refill_at, full_at });
        } else if let Some(record) = serde_json::from_slice::<LimitRecord>(value).ok().filter(|_| name == ANY) {
            if record.dropped_until > self.began {
                limit.inherited_dropped = limit.inherited_dropped.max(record.dropped_used);
            }
            limit.record = record;
            if !std::mem::take(&mut limit.record.is_handed_over) {
                limit.record.terms.push(self.began);
            }
        } else {
            limit.inherited_dropped = u64::MAX;
        }
    }

    /// Credits the returned tokens to a bucket, and takes tokens from it. They may be sent once [`Self::take_unsaved`] is stored.
    pub(crate) fn grant(&mut self, global: GlobalBucket, request: &TokenRequest, now: u64) -> TokenLease {
        let GlobalBucket { key, rate, has_unbounded_keys } = global;
        let id = request.limit.as_str();
        let (unreserved, spare) = steps(global);
        let limit = self.limits.entry(id.to_owned()).or_default();
        let inherited = limit.inherited(global, self.began).at(rate, now);
        let reserved = limit.reserved.get(&key).map(|reserved| reserved.at(rate, now));
        let worst_case = reserved.filter(|reserved| reserved.used >= inherited.used).unwrap_or(inherited);
        let mut before = limit.buckets.get(&key).map_or(worst_case, |known| known.at(rate, now));
        let returned = if request.refill_at == before.refill_at { request.returned.min(before.used) } else { 0 };
        before.used -= returned;
        let is_rejected = request.all_or_nothing && request.needed > before.available(rate);
        let needed = if is_rejected { 0 } else { request.needed.min(before.available(rate)) };
        let prefetch = if is_rejected { 0 } else { request.prefetch };
        // What a proxy does not use of a quota is lost until the end of the day or month.
        let prefetch = if rate.is_quota() { prefetch.min((rate.burst() / QUOTA_STEPS).max(1)) } else { prefetch };
        let tokens = needed + prefetch.min((before.available(rate) - needed) / PREFETCH_DIVISOR);
        let bucket = before.without(tokens, rate);
        limit.buckets.insert(key, bucket, self.buckets_max, now);

        let mut writes_record = unreserved > 0 && !limit.is_recorded;
        // The next coordinator does not know of earlier terms once their tokens are refilled.
        let inherited_used = if bucket.refill_at <= inherited.refill_at { inherited.used } else { 0 };
        let is_covered = bucket.used <= inherited_used.saturating_add(unreserved)
            || reserved.is_some_and(|reserved| reserved.used >= bucket.used && reserved.refill_at >= bucket.refill_at);
        // Otherwise a failover would lose the returned tokens.
        let is_too_high =
            returned > 0 && reserved.is_some_and(|reserved| reserved.used > bucket.used.saturating_add(spare));
        if (tokens > 0 && !is_covered) || is_too_high {
            if has_unbounded_keys && reserved.is_none() && limit.reserved.len() >= UNBOUNDED_KEY_RESERVATIONS_MAX {
                self.unsaved.extend(limit.drop_smaller_half(now).iter().map(|key| (bucket_record(id, key), None)));
                writes_record = true;
            }
            let reserved = bucket.without(spare.min(bucket.available(rate)), rate);
            limit.reserved.insert(key, reserved);
            self.unsaved.insert(bucket_record(id, &key), Some(bucket_json(reserved)));
        }
        if writes_record {
            limit.is_recorded = true;
            // No bucket takes longer to be full again, unless the rate changes.
            let refilled_at = |end: u64| Bucket::default().at(rate, end).without(rate.burst(), rate).full_at;
            limit.record.terms.retain(|end| *end == self.began || refilled_at(*end) > self.began);
            self.unsaved.insert(format!("{PREFIX}{id}/{ANY}"), Some(json(&limit.record)));
        }
        let ttl_micros = bucket.refill_at.saturating_sub(now);
        TokenLease {
            tokens,
            remaining: bucket.available(rate),
            ttl_micros,
            error: String::new(),
            refill_at: bucket.refill_at,
        }
    }

    /// Removes the buckets that are full again, and the limits that no longer exist.
    pub(crate) fn prune(&mut self, now: u64, exists: impl Fn(&str) -> bool) {
        self.limits.retain(|id, limit| {
            let exists = exists(id);
            limit.buckets.prune(now);
            for (key, _) in limit.reserved.extract_if(|_, reserved| !exists || reserved.full_at <= now) {
                self.unsaved.insert(bucket_record(id, &key), None);
            }
            if !exists {
                self.unsaved.insert(format!("{PREFIX}{id}/{ANY}"), None);
            }
            exists
        });
    }

    /// Ends the term. Returns the writes that replace its bounds by the exact buckets. Any prefix of them is safe to store.
    ///
    /// A limit that would have too many reservations keeps its bounds.
    pub(crate) fn hand_over(self, now: u64) -> Vec<(String, Vec<u8>)> {
        let mut writes = Vec::new();
        for (id, limit) in self.limits {
            let used: Vec<_> = limit.buckets.iter().filter(|(_, bucket)| bucket.full_at > now).collect();
            let added = used.iter().filter(|(key, _)| !limit.reserved.contains_key(key)).count();
            if limit.reserved.len() + added > UNBOUNDED_KEY_RESERVATIONS_MAX {
                continue;
            }
            let changed = used.into_iter().filter(|(key, bucket)| limit.reserved.get(key) != Some(bucket));
            writes.extend(changed.map(|(key, bucket)| (bucket_record(&id, &key), bucket_json(bucket))));
            if limit.is_recorded {
                writes
                    .push((format!("{PREFIX}{id}/{ANY}"), json(&LimitRecord { is_handed_over: true, ..limit.record })));
            }
        }
        writes
    }

    /// The writes that the store lacks. Deletions come last, after the bounds that replace them.
    pub(crate) fn take_unsaved(&mut self) -> Vec<Op> {
        let mut unsaved = Vec::from_iter(std::mem::take(&mut self.unsaved));
        unsaved.sort_by_key(|(_, value)| value.is_none());
        let op = |(key, value): (String, Option<Vec<u8>>)| match value {
            Some(value) => Op::put(key, value),
            None => Op::delete(key),
        };
        unsaved.into_iter().map(op).collect()
    }
}

impl LimitState {
    /// The most that a bucket without a reservation had used when this coordinator began.
    fn inherited(&self, global: GlobalBucket, began: u64) -> Bucket {
        let rate = global.rate;
        let with_used = |tokens: u64, at: u64| Bucket::default().at(rate, at).without(tokens.min(rate.burst()), rate);
        let of_terms = self.record.terms.iter().map(|end| with_used(steps(global).0, *end).at(rate, began).used);
        with_used(of_terms.fold(self.inherited_dropped, u64::saturating_add), began)
    }

    /// Replaces the smaller half of the reservations by one bound for all buckets. Returns their keys.
    ///
    /// To make that bound high, a flood has to use as many tokens with each of thousands of keys.
    fn drop_smaller_half(&mut self, now: u64) -> Vec<BucketKey> {
        let mut smallest: Vec<_> = self.reserved.iter().map(|(key, reserved)| (*key, *reserved)).collect();
        smallest.sort_unstable_by_key(|(_, reserved)| reserved.used);
        smallest.truncate(smallest.len() / 2);
        if self.record.dropped_until <= now {
            self.record.dropped_used = 0;
        }
        for (key, reserved) in &smallest {
            self.reserved.remove(key);
            self.record.dropped_used = self.record.dropped_used.max(reserved.used);
            self.record.dropped_until = self.record.dropped_until.max(reserved.full_at);
        }
        smallest.into_iter().map(|(key, _)| key).collect()
    }
}

fn bucket_record(id: &str, key: &BucketKey) -> String {
    format!("{PREFIX}{id}/{}", const_hex::encode(key))
}

fn bucket_json(bucket: Bucket) -> Vec<u8> {
    json(&[bucket.used, bucket.refill_at, bucket.full_at])
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("numbers are written as JSON")
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use limiter::Limiter;
    use parking_lot::Mutex;
    use proptest::{collection::vec, prelude::*, sample::select};
    use proto::ratelimit::{LeaseTokensRequest, LeaseTokensResponse};
    use tokio::time::sleep;
    use types::rate::{Charge, Enforcement, Period, Rate};

    use super::*;

    const SECOND: u64 = 1_000_000;

    /// A coordinator, and the store that outlives it.
    struct Cluster {
        coordinator: Reservations,
        store: BTreeMap<String, Vec<u8>>,
        writes: usize,
    }

    impl Cluster {
        fn new() -> Self {
            Self { coordinator: Reservations::new(0, 50_000), store: BTreeMap::new(), writes: 0 }
        }

        fn grant(&mut self, bucket: GlobalBucket, needed: u64, prefetch: u64, now: u64) -> u64 {
            let request = TokenRequest { limit: "ratelimit/a/b".to_owned(), needed, prefetch, ..Default::default() };
            self.lease(bucket, &request, now).tokens
        }

        fn return_tokens(&mut self, bucket: GlobalBucket, returned: u64, refill_at: u64, now: u64) {
            let request = TokenRequest { limit: "ratelimit/a/b".to_owned(), returned, refill_at, ..Default::default() };
            self.lease(bucket, &request, now);
        }

        fn lease(&mut self, bucket: GlobalBucket, request: &TokenRequest, now: u64) -> TokenLease {
            let lease = self.coordinator.grant(bucket, request, now);
            for (key, value) in std::mem::take(&mut self.coordinator.unsaved) {
                self.writes += 1;
                match value {
                    Some(value) => self.store.insert(key, value),
                    None => self.store.remove(&key),
                };
            }
            lease
        }

        /// Stops the coordinator gracefully. At most this many of its last writes succeed.
        fn hand_over(&mut self, writes_max: usize, now: u64) {
            let stopped = std::mem::replace(&mut self.coordinator, Reservations::new(now, 50_000));
            self.store.extend(stopped.hand_over(now).into_iter().take(writes_max));
            self.fail_over(now);
        }

        fn fail_over(&mut self, now: u64) {
            self.coordinator = Reservations::new(now, 50_000);
            self.store.iter().for_each(|(key, value)| self.coordinator.load(key, value));
        }
    }

    fn bucket(key: u128, requests: u64, per: Period, has_unbounded_keys: bool) -> GlobalBucket {
        GlobalBucket {
            key: key.to_be_bytes(),
            rate: Rate::new(requests, per, 0).expect("not zero"),
            has_unbounded_keys,
        }
    }

    #[test]
    fn a_flood_of_keys_causes_one_write() {
        let mut cluster = Cluster::new();
        for key in 0..200_000 {
            assert_eq!(cluster.grant(bucket(key, 5, Period::Hour, true), 1, 0, 1), 1);
        }
        assert_eq!(cluster.writes, 1);
        cluster.fail_over(2);
        for key in 200_000..250_000 {
            assert_eq!(cluster.grant(bucket(key, 5, Period::Hour, true), 1, 0, 3), 1);
        }
        assert_eq!(cluster.writes, 2, "and one for each coordinator");
    }

    #[test]
    fn too_many_reservations_become_one_bound() {
        let mut cluster = Cluster::new();
        let of = |key| bucket(key, 80, Period::Hour, true);
        for key in 0..30_000 {
            assert_eq!(cluster.grant(of(key), 11, 0, 1), 11);
        }
        assert!(cluster.store.len() <= UNBOUNDED_KEY_RESERVATIONS_MAX + 1);
        cluster.fail_over(2);
        for key in 0..=30_000 {
            assert!((40..=69).contains(&cluster.grant(of(key), 80, 0, 3)), "{key}");
        }
    }

    #[test]
    fn frequent_failovers_do_not_add_up_beyond_a_period() {
        let mut cluster = Cluster::new();
        for term in 1..100 {
            let now = term * 25 * SECOND;
            cluster.fail_over(now);
            assert!(cluster.grant(bucket(term.into(), 80, Period::Minute, true), 80, 0, now) >= 50, "{term}");
        }
    }

    #[test]
    fn a_graceful_handover_costs_nothing() {
        for (requests, has_unbounded_keys) in [(10, true), (100_000, true), (100_000, false)] {
            let mut cluster = Cluster::new();
            let of = |key| bucket(key, requests, Period::Month, has_unbounded_keys);
            for now in 1..=4 {
                assert_eq!(cluster.grant(of(0), 1, 0, now), 1);
                cluster.hand_over(usize::MAX, now);
            }
            assert_eq!([0, 1].map(|key| cluster.grant(of(key), u64::MAX, 0, 5)), [requests - 4, requests]);
        }
    }

    #[test]
    fn an_expired_term_covers_no_tokens() {
        let mut cluster = Cluster::new();
        let key = bucket(0, 80, Period::Hour, true);
        let minute = 60 * SECOND;
        cluster.grant(key, 11, 0, 1);
        cluster.fail_over(50 * minute);
        cluster.grant(key, 1, 0, 55 * minute);
        let before = cluster.grant(key, 20, 0, 70 * minute);
        cluster.fail_over(115 * minute);
        assert!(before + cluster.grant(key, 80, 0, 115 * minute) <= 80);
    }

    #[test]
    fn a_failover_costs_a_quota_a_thousandth() {
        let mut cluster = Cluster::new();
        let quota = bucket(0, 100_000, Period::Month, false);
        let before: u64 = (0..1_000).map(|now| cluster.grant(quota, 1, 0, now)).sum();
        assert!(cluster.writes <= 10);
        cluster.fail_over(SECOND);
        assert!((99_900..=100_000).contains(&(before + cluster.grant(quota, u64::MAX, 0, SECOND))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_strands_little_of_a_quota() {
        for requests in [1_000, 10_000, 100_000] {
            let quota = bucket(0, requests, Period::Month, false);
            let cluster = Mutex::new(Cluster::new());
            let control_plane = |request: LeaseTokensRequest| {
                let coordinator = &mut cluster.lock().coordinator;
                let grant = |one: &TokenRequest| coordinator.grant(quota, one, 1);
                ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
            };
            let enforcement = Enforcement { is_global: true, is_dry_run: false, fails_open: false };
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
            let quota = bucket(0, 1_000, Period::Month, false);
            let cluster = Mutex::new(Cluster::new());
            let control_plane = |request: LeaseTokensRequest| {
                let coordinator = &mut cluster.lock().coordinator;
                let grant = |one: &TokenRequest| coordinator.grant(quota, one, 1);
                ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
            };
            let limiter = Limiter::new(10);
            let consume = async |cost: &u64| {
                let enforcement = Enforcement { is_global: true, is_dry_run: false, fails_open: false };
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
        let [shared, own] = [(1, 100), (2, 1_000)].map(|(key, requests)| bucket(key, requests, Period::Month, false));
        let cluster = Mutex::new(Cluster::new());
        let control_plane = |request: LeaseTokensRequest| {
            let grant =
                |one: &TokenRequest| cluster.lock().lease(if one.key[..] == shared.key { shared } else { own }, one, 1);
            ready(Ok(LeaseTokensResponse { leases: request.buckets.iter().map(grant).collect() }))
        };
        let used = |bucket: GlobalBucket| {
            cluster.lock().coordinator.limits["ratelimit/a/b"].buckets.get(&bucket.key).map(|bucket| bucket.used)
        };
        // This proxy does not know that another has emptied the larger bucket, so it charges the smaller one first.
        cluster.lock().grant(own, 1_000, 0, 1);
        let enforcement = Enforcement { is_global: true, is_dry_run: false, fails_open: false };
        let charges = [shared, own].map(|GlobalBucket { key, rate, .. }| Charge {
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
        cluster.lock().fail_over(2);
        assert_eq!(cluster.lock().grant(shared, u64::MAX, 0, 3), 97);
    }

    #[test]
    fn tokens_from_before_a_refill_are_not_credited() {
        let mut cluster = Cluster::new();
        let limit = bucket(0, 10, Period::Minute, false);
        cluster.grant(limit, 10, 0, 0);
        cluster.grant(limit, 10, 0, 61 * SECOND);
        cluster.return_tokens(limit, 10, 60 * SECOND, 62 * SECOND);
        assert_eq!(cluster.grant(limit, 10, 0, 63 * SECOND), 0);
    }

    proptest! {
        #[test]
        fn no_failover_lets_a_bucket_exceed_its_limit_within_a_period(
            requests in 1..200_u64,
            per in select(&[Period::Second, Period::Minute, Period::Day][..]),
            has_unbounded_keys: bool,
            steps in vec((0..3_u128, 0..20_u64, 0..50_u64, prop::bool::weighted(0.1), 0..6_usize, 0..10_u64), 0..200),
        ) {
            let mut cluster = Cluster::new();
            let mut leases = [(0, 0); 3];
            for (now, (key, needed, prefetch, fails_over, last_writes, returned)) in (1..).map(|step| step * 1_000).zip(steps) {
                if fails_over {
                    cluster.hand_over(last_writes, now);
                }
                cluster.coordinator.prune(now, |_| true);
                let (granted, refill_at) = &mut leases[key as usize];
                let returned = returned.min(*granted);
                let limit = "ratelimit/a/b".to_owned();
                let request = TokenRequest { limit, needed, prefetch, returned, refill_at: *refill_at, ..Default::default() };
                let lease = cluster.lease(bucket(key, requests, per, has_unbounded_keys), &request, now);
                *granted = *granted - returned + lease.tokens;
                *refill_at = lease.refill_at;
                prop_assert!(*granted <= requests, "{granted} at {now}");
            }
        }
    }
}

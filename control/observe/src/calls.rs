//! The distinct calls that the proxies of this member have reported in the last hours.
//!
//! - A report is untrusted input. Its calls are kept with the verified properties of the proxy that has sent it.
//! - No call is evicted before it expires, so one workload cannot remove the calls of others. A call beyond the limit
//!   of its edge is kept without details. One beyond the limit of its service account or of the member is only counted.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use compiler::Proxy;
use proto::mesh::{CallsResponse, ProxyCalls, ReportedCall};
use resources::kinds::workload_entry::is_internal_label;
use types::{SpiffeId, names::ClusterName};

/// How long a call is kept, in seconds.
pub(crate) const RETENTION: u64 = 6 * 60 * 60;
/// The resolution of the counts, in seconds.
const BUCKET: u64 = 5 * 60;
/// The calls with details of one edge.
const EDGE_CALLS_MAX: usize = 256;

/// The calls of a time range.
#[derive(Clone, Copy, Default)]
struct Bucket {
    first_seen: u64,
    count: u64,
    slowest_micros: u64,
}

impl Bucket {
    fn end(self) -> u64 {
        (self.first_seen + 1).next_multiple_of(BUCKET)
    }

    fn merge(self, later: Self) -> Self {
        Self {
            count: self.count.saturating_add(later.count),
            slowest_micros: self.slowest_micros.max(later.slowest_micros),
            ..self
        }
    }
}

/// A count of calls in time buckets, the oldest bucket first.
#[derive(Default)]
struct BucketedCounter(VecDeque<Bucket>);

impl BucketedCounter {
    fn add(&mut self, count: u64, slowest_micros: u64, now: u64) {
        let new = Bucket { first_seen: now, count, slowest_micros };
        match self.0.back_mut() {
            Some(last) if now < last.end() => *last = last.merge(new),
            _ => self.0.push_back(new),
        }
        while self.0.front().is_some_and(|first| first.end() + RETENTION < now) {
            self.0.pop_front();
        }
    }

    fn since(&self, from: u64) -> Bucket {
        self.0.iter().copied().filter(|bucket| bucket.end() > from).reduce(Bucket::merge).unwrap_or_default()
    }
}

struct Entry {
    /// The proxy that has sent `call`, whose port may differ from that of other replicas.
    proxy: Arc<Proxy>,
    call: ReportedCall,
    edge: u64,
    last_seen: u64,
    counts: BucketedCounter,
}

/// The calls that count against one service account or joined host.
#[derive(Default)]
struct ServiceAccountCalls {
    entries: HashMap<u64, Entry>,
    edge_sizes: HashMap<u64, usize>,
}

/// The calls of one member. Times are seconds of Unix time.
pub(crate) struct CallHistory {
    max: usize,
    service_account_max: usize,
    hasher: RandomState,
    service_accounts: HashMap<SpiffeId, ServiceAccountCalls>,
    len: usize,
    dropped: BucketedCounter,
    started: u64,
    last_expiry: u64,
}

impl CallHistory {
    pub(crate) fn new(max: usize, service_account_max: usize, now: u64) -> Self {
        let hasher = RandomState::new();
        Self {
            max,
            service_account_max,
            hasher,
            service_accounts: HashMap::new(),
            len: 0,
            dropped: BucketedCounter::default(),
            started: now,
            last_expiry: now,
        }
    }

    /// Counts calls that cannot be kept.
    pub(crate) fn add_dropped(&mut self, count: u64, now: u64) {
        self.dropped.add(count, 0, now);
    }

    /// Adds the calls of a report, against the limits of `quota_identity`.
    pub(crate) fn add(&mut self, quota_identity: &SpiffeId, proxy: &Arc<Proxy>, calls: Vec<ReportedCall>, now: u64) {
        self.expire(now);
        let labels: Vec<_> = proxy.labels.iter().filter(|(label, _)| !is_internal_label(label)).collect();
        let workload = self.hasher.hash_one((&proxy.namespace, &proxy.service_account, labels));
        let service_account = self.service_accounts.entry(quota_identity.clone()).or_default();
        for mut call in calls {
            let ReportedCall { count, slowest_micros, .. } = call;
            let ReportedCall {
                principal, server_name, cluster, destination, method, authority, path, api_keys, ..
            } = &call;
            let texts = [principal, server_name, cluster, destination, method, authority, path, api_keys];
            let is_short = texts.iter().all(|text| text.len() <= ReportedCall::TEXT_BYTES_MAX);
            // Replicas on one host listen on different ports, in front of the same port of the application.
            let port =
                if matches!(ClusterName::parse(cluster), Some(ClusterName::Inbound(1..))) { 0 } else { call.port };
            let edge = self.hasher.hash_one((
                workload,
                call.inbound,
                principal,
                cluster,
                port,
                call.tls,
                call.http,
                call.rejected,
            ));
            let segments: Vec<_> = ReportedCall::segments(path).collect();
            let mut key = self.hasher.hash_one((edge, server_name, destination, method, authority, segments, api_keys));
            if !service_account.entries.contains_key(&key)
                && service_account.edge_sizes.get(&edge).is_some_and(|size| *size >= EDGE_CALLS_MAX)
            {
                key = edge;
                for text in [
                    &mut call.server_name,
                    &mut call.destination,
                    &mut call.method,
                    &mut call.authority,
                    &mut call.path,
                    &mut call.api_keys,
                ] {
                    *text = String::new();
                }
            }
            let is_new = !service_account.entries.contains_key(&key);
            if is_new
                && (!is_short || self.len >= self.max || service_account.entries.len() >= self.service_account_max)
            {
                self.dropped.add(count.max(1), 0, now);
                continue;
            }
            if is_new {
                self.len += 1;
                *service_account.edge_sizes.entry(edge).or_default() += 1;
            }
            let new = || Entry { proxy: proxy.clone(), call, edge, last_seen: now, counts: BucketedCounter::default() };
            let entry = service_account.entries.entry(key).or_insert_with(new);
            entry.last_seen = now;
            entry.counts.add(count, slowest_micros, now);
        }
    }

    fn expire(&mut self, now: u64) {
        if now < self.last_expiry + BUCKET {
            return;
        }
        self.last_expiry = now;
        self.service_accounts.retain(|_, ServiceAccountCalls { entries, edge_sizes }| {
            entries.retain(|_, entry| entry.last_seen + RETENTION > now);
            edge_sizes.clear();
            for entry in entries.values() {
                *edge_sizes.entry(entry.edge).or_default() += 1;
            }
            !entries.is_empty()
        });
        self.len = self.service_accounts.values().map(|service_account| service_account.entries.len()).sum();
    }

    /// The `connected` proxies, and the calls that began or were open in the last `seconds`. 0 selects none.
    pub(crate) fn query(&self, connected: &[Arc<Proxy>], seconds: u64, now: u64) -> CallsResponse {
        let from = now.saturating_sub(seconds);
        let new = |proxy: &Proxy, connected| ProxyCalls { proxy: Some(proxy.into()), connected, calls: Vec::new() };
        let mut proxies: BTreeMap<_, _> =
            connected.iter().map(|proxy| (Arc::as_ptr(proxy), new(proxy, true))).collect();
        let entries = self.service_accounts.values().flat_map(|service_account| service_account.entries.values());
        for Entry { proxy, call, counts, last_seen, .. } in
            entries.filter(|entry| seconds > 0 && entry.last_seen >= from)
        {
            let calls = &mut proxies.entry(Arc::as_ptr(proxy)).or_insert_with(|| new(proxy, false)).calls;
            let Bucket { first_seen, count, slowest_micros } = counts.since(from);
            // A connection that was opened before the time range counts, too.
            calls.push(ReportedCall {
                count: count.max(1),
                slowest_micros,
                first_seen,
                last_seen: *last_seen,
                ..call.clone()
            });
        }
        let recorded_seconds = now.saturating_sub(self.started).min(RETENTION);
        CallsResponse {
            proxies: proxies.into_values().collect(),
            dropped: self.dropped.since(from).count,
            recorded_seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::mesh::ProxyProperties;

    use super::*;

    fn add(calls: &mut CallHistory, service_account: &str, paths: impl Iterator<Item = String>, now: u64) {
        let proxy =
            Arc::new(ProxyProperties { service_account: service_account.to_owned(), ..Default::default() }.into());
        let call = |path| ReportedCall { http: true, method: "GET".to_owned(), path, count: 1, ..Default::default() };
        let id = SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{service_account}")).unwrap();
        calls.add(&id, &proxy, paths.map(call).collect(), now);
    }

    fn paths(calls: &CallHistory, seconds: u64, now: u64) -> BTreeMap<String, u64> {
        let all = calls.query(&[], seconds, now).proxies.into_iter().flat_map(|proxy| proxy.calls);
        all.map(|call| (call.path, call.count)).collect()
    }

    #[test]
    fn a_flood_evicts_nothing_and_is_counted() {
        for (service_account_max, kept, without_details, dropped) in [(10, 10, None, 290), (1000, 257, Some(44), 0)] {
            let mut calls = CallHistory::new(2000, service_account_max, 0);
            add(&mut calls, "a", ["/a/1", "/a/2"].map(str::to_owned).into_iter(), 1);
            add(&mut calls, "b", (0..300).map(|index| format!("/b{index}")), 2);
            let found = paths(&calls, 60, 3);
            assert_eq!((found.len(), found["/a/1"], found.get("").copied()), (kept + 1, 2, without_details));
            assert_eq!(calls.query(&[], 60, 3).dropped, dropped);
        }
    }

    #[test]
    fn calls_leave_the_time_range_and_expire() {
        let mut calls = CallHistory::new(1, 1, 0);
        add(&mut calls, "a", std::iter::once("/a".to_owned()), 1);
        assert_eq!([60, 600].map(|seconds| paths(&calls, seconds, 100).len()), [0, 1]);
        add(&mut calls, "b", std::iter::once("/b".to_owned()), RETENTION + 2);
        assert!(paths(&calls, 60, RETENTION + 2).contains_key("/b"));
    }
}

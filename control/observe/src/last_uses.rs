//! When each principal has last called each port of a Service or gateway, for `mesh policy suggest`.
//!
//! Owns: these times for 30 days, and the periods in which a member has received reports.
//! In:   the calls of this member's proxies, and the tables of the other members.
//!
//! - A merge keeps the later time, so its order and its repetition do not matter. Each member has the whole table.
//! - No use is evicted before it expires. A use beyond a limit makes the table incomplete for its namespace.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use compiler::{CompiledMesh, Proxy};
use prost::Message;
use proto::mesh::{ProxyCalls, ProxyProperties, ReportedCall};

use crate::history::{MINUTE, TRAFFIC_RETENTION};

/// A longer time without reports is a gap. The restart of a member takes less.
pub(crate) const PAUSE_SECONDS_MAX: u64 = 5 * MINUTE;

/// The table, as members store and exchange it. Times are seconds of Unix time.
#[derive(Clone, Message)]
pub(crate) struct UseTable {
    /// The called workloads, by [`explain::callee_key`].
    #[prost(btree_map = "string, message", tag = "1")]
    callees: BTreeMap<String, Callee>,
    /// The oldest first, with a gap between each two.
    #[prost(message, repeated, tag = "2")]
    periods: Vec<Period>,
    /// By namespace: the last use that did not fit.
    #[prost(btree_map = "string, uint64", tag = "3")]
    dropped: BTreeMap<String, u64>,
}

/// The proxies that get the same policy.
#[derive(Clone, PartialEq, Message)]
struct Callee {
    /// The proxy that was called last, with only the labels that all called proxies share. So a later Service for a
    /// canary cannot take over the uses of the other versions.
    #[prost(message, optional, tag = "1")]
    proxy: Option<ProxyProperties>,
    /// Sorted by principal and port.
    #[prost(message, repeated, tag = "2")]
    calls: Vec<ReportedCall>,
    /// The selector at the last use. After a blue-green switch, the earlier proxies do not share these labels.
    #[prost(btree_map = "string, string", tag = "3")]
    selector: BTreeMap<String, String>,
}

/// A time in which some member has received reports.
#[derive(Clone, Copy, Message)]
struct Period {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
}

/// A member's table, within its limits.
pub(crate) struct LastUses {
    table: UseTable,
    max: usize,
    service_account_max: usize,
    len: usize,
    /// The number of uses, by the callee's namespace and service account.
    sizes: HashMap<(String, String), usize>,
}

impl LastUses {
    pub(crate) fn new(max: usize, service_account_max: usize) -> Self {
        Self { table: UseTable::default(), max, service_account_max, len: 0, sizes: HashMap::new() }
    }

    pub(crate) fn table(&self) -> &UseTable {
        &self.table
    }

    /// Records a report, and those of its calls that the proxy has accepted.
    pub(crate) fn record(&mut self, compiled: &CompiledMesh, proxy: &Proxy, calls: &[ReportedCall], now: u64) {
        self.record_reporting(now);
        let to_use = |call: &ReportedCall| {
            let port = explain::used_port(proxy, call)?.into();
            let principal = call.principal.clone();
            Some(ReportedCall { inbound: true, principal, port, last_seen: now, ..ReportedCall::default() })
        };
        let calls: Vec<_> = calls.iter().filter_map(to_use).collect();
        if !calls.is_empty() {
            let (key, selector) = explain::callee_key(compiled, proxy);
            self.add(&key, Callee { proxy: Some(proxy.into()), calls, selector });
        }
    }

    /// Records that proxies are reporting.
    pub(crate) fn record_reporting(&mut self, now: u64) {
        self.add_periods([Period { start: now, end: now }]);
    }

    /// Adds the table of a file or of another member.
    pub(crate) fn merge(&mut self, other: UseTable) {
        self.add_periods(other.periods);
        for (key, callee) in other.callees {
            self.add(&key, callee);
        }
        for (namespace, time) in other.dropped {
            let dropped = self.table.dropped.entry(namespace).or_default();
            *dropped = time.max(*dropped);
        }
    }

    fn add(&mut self, key: &str, Callee { proxy, calls: uses, selector }: Callee) {
        let proxy = proxy.unwrap_or_default();
        let size = self.sizes.entry((proxy.namespace.clone(), proxy.service_account.clone())).or_default();
        let callee = self.table.callees.entry(key.to_owned()).or_default();
        let last = |calls: &[ReportedCall]| calls.iter().map(|call| call.last_seen).max();
        let is_newer = last(&uses) >= last(&callee.calls);
        for call in uses {
            let fits = self.len < self.max
                && *size < self.service_account_max
                && call.principal.len() <= ReportedCall::TEXT_BYTES_MAX;
            match callee.calls.binary_search_by(|one| (&one.principal, one.port).cmp(&(&call.principal, call.port))) {
                Ok(at) => callee.calls[at].last_seen = call.last_seen.max(callee.calls[at].last_seen),
                Err(at) if fits => {
                    callee.calls.insert(at, call);
                    *size += 1;
                    self.len += 1;
                }
                Err(_) => {
                    let dropped = self.table.dropped.entry(proxy.namespace.clone()).or_default();
                    *dropped = call.last_seen.max(*dropped);
                }
            }
        }
        if callee.calls.is_empty() {
            self.table.callees.remove(key);
            return;
        }
        let earlier = callee.proxy.take().unwrap_or_else(|| proxy.clone());
        let (mut newest, other) = if is_newer { (proxy, earlier) } else { (earlier, proxy) };
        newest.labels.retain(|name, value| other.labels.get(name) == Some(value));
        callee.proxy = Some(newest);
        if is_newer {
            callee.selector = selector;
        }
    }

    fn add_periods(&mut self, more: impl IntoIterator<Item = Period>) {
        let periods = &mut self.table.periods;
        periods.extend(more);
        periods.sort_by_key(|period| period.start);
        periods.dedup_by(|later, earlier| {
            let continues = later.start.saturating_sub(earlier.end) <= PAUSE_SECONDS_MAX;
            if continues {
                earlier.end = earlier.end.max(later.end);
            }
            continues
        });
    }

    /// Removes what is older than the retention.
    pub(crate) fn expire(&mut self, now: u64) {
        let oldest = now.saturating_sub(TRAFFIC_RETENTION.as_secs());
        let mut table = std::mem::take(&mut self.table);
        table.periods.retain(|period| period.end >= oldest);
        table.dropped.retain(|_, time| *time >= oldest);
        for callee in table.callees.values_mut() {
            callee.calls.retain(|call| call.last_seen >= oldest);
        }
        *self = Self::new(self.max, self.service_account_max);
        self.merge(table);
    }
}

impl UseTable {
    /// When the oldest period began.
    pub(crate) fn first_report(&self) -> Option<u64> {
        self.periods.first().map(|period| period.start)
    }

    /// The gaps within `range`, the oldest first.
    pub(crate) fn gaps(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        let starts = [range.start].into_iter().chain(self.periods.iter().map(|period| period.end));
        let ends = self.periods.iter().map(|period| period.start).chain([range.end]);
        let pauses = starts.zip(ends).map(|(start, end)| start.max(range.start)..end.min(range.end));
        pauses.filter(|pause| pause.end.saturating_sub(pause.start) > PAUSE_SECONDS_MAX).collect()
    }

    /// Whether a use since `from` did not fit. An empty `namespace` means any.
    pub(crate) fn has_dropped(&self, namespace: &str, from: u64) -> bool {
        self.dropped.iter().any(|(of, time)| *time >= from && (namespace.is_empty() || of == namespace))
    }

    /// The uses since `from`, as calls without details.
    pub(crate) fn into_calls(self, from: u64) -> impl Iterator<Item = ProxyCalls> {
        self.callees.into_values().map(move |Callee { mut proxy, mut calls, selector }| {
            proxy.get_or_insert_default().labels.extend(selector);
            calls.retain(|call| call.last_seen >= from);
            ProxyCalls { proxy, calls, ..ProxyCalls::default() }
        })
    }
}

#[cfg(test)]
mod tests;

//! The traffic that this member's proxies reported, by caller and callee.
//!
//! - The last hours are kept in time buckets: see [`buckets`]. Each edge also has cumulative counters.
//! - Counts are bounded where they enter, so that no sum of them overflows: see [`COUNTS_PER_SECOND_MAX`].
//! - When there are too many edges, those that have been idle for a minute are evicted.

mod block;
mod buckets;
mod totals;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use proto::{
    mesh::{Edge, Responses, Step, Traffic, TrafficPeer, TrafficResponse},
    traffic_fields,
};
use tracing::debug;
use types::{SpiffeId, names::workload_name};

use self::{
    block::{Block, EdgeId},
    buckets::TimeBuckets,
    totals::CumulativeCounters,
};
use crate::counts::requests;

pub(crate) use buckets::{MINUTE, SHORT, SHORT_RETENTION};

/// The shortest time that a rate is computed over, so that a single request causes no spike.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(5);
/// An edge without traffic for this time may be replaced by another one.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// The most that all counts of an edge may add up to in one second: some 25 million requests. Any workload can report anything,
/// but with this bound the sum over 20,000 edges of 7 members and 6 hours stays below 2^59. Sums over longer times, and those
/// of bytes and microseconds, saturate.
const COUNTS_PER_SECOND_MAX: u64 = 1 << 27;

/// What identifies an edge: its source, its destination, mutual TLS, and the reporter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct EdgeKey {
    pub(crate) source: TrafficPeer,
    pub(crate) destination: TrafficPeer,
    pub(crate) mutual_tls: bool,
    /// The destination's proxy reported the edge.
    pub(crate) inbound: bool,
    /// The joined host of the reporter, where its reports can trigger a rollback. Elsewhere the hosts of a workload share an edge.
    pub(crate) reporter_host: Option<SpiffeId>,
    /// A route or a gRPC method. Such an edge has no instance, and its requests are also in other edges.
    pub(crate) route: String,
}

impl EdgeKey {
    fn edge(&self) -> Edge {
        Edge {
            source: Some(self.source.clone()),
            destination: Some(self.destination.clone()),
            mutual_tls: self.mutual_tls,
            inbound: self.inbound,
            reporter_host: self.reporter_host.as_ref().map(ToString::to_string).unwrap_or_default(),
            route: self.route.clone(),
            ..Edge::default()
        }
    }
}

/// The time range and the resolution of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueryRange {
    /// Seconds of Unix time.
    pub(crate) from: u64,
    /// Since the Unix epoch.
    pub(crate) until: Duration,
    /// The query's step in seconds; 0 for none.
    pub(crate) step: u64,
}

/// The limits of the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) edges: usize,
    /// Edges that the proxies of one account report.
    pub(crate) account_edges: usize,
    /// Bytes of all time buckets.
    pub(crate) bytes: usize,
}

struct TrackedEdge {
    /// The account, or the joined host, that reported it first.
    quota_identity: SpiffeId,
    key: Arc<EdgeKey>,
    totals: CumulativeCounters,
    /// When it last had traffic.
    last_used: u64,
    /// The sum of its counts in that second.
    counted: u64,
}

/// All edges that are known.
pub(crate) struct History {
    capacity: Capacity,
    ids: HashMap<Arc<EdgeKey>, EdgeId>,
    edges: BTreeMap<EdgeId, TrackedEdge>,
    last_id: EdgeId,
    /// The number of edges that each account or host reported.
    accounts: HashMap<SpiffeId, usize>,
    buckets: TimeBuckets,
    /// The first report, or the first one after a minute without any.
    since: Duration,
    last_report: Duration,
    /// When unused edges were last removed.
    last_eviction: u64,
    dropped_edges: u64,
}

impl History {
    pub(crate) fn new(capacity: Capacity) -> Self {
        Self {
            capacity,
            ids: HashMap::new(),
            edges: BTreeMap::new(),
            last_id: 0,
            accounts: HashMap::new(),
            buckets: TimeBuckets::new(capacity.bytes),
            since: Duration::ZERO,
            last_report: Duration::ZERO,
            last_eviction: 0,
            dropped_edges: 0,
        }
    }

    /// Adds the traffic of one edge. `now`: since the Unix epoch.
    pub(crate) fn add(
        &mut self,
        quota_identity: &SpiffeId,
        key: EdgeKey,
        traffic: &Traffic,
        responses: &[Responses],
        now: Duration,
    ) {
        let second = now.as_secs();
        if now.saturating_sub(self.last_report) > IDLE_TIMEOUT {
            self.since = now;
        }
        self.last_report = now;
        let id = match self.ids.get(&key).copied() {
            Some(id) => id,
            None if self.has_capacity(quota_identity, &key, second) => self.insert(quota_identity, key),
            None => {
                self.dropped_edges += u64::from(key.route.is_empty());
                return;
            }
        };
        if let Some(tracked) = self.edges.get_mut(&id) {
            let before = if tracked.last_used == second { tracked.counted } else { 0 };
            let counted = before.saturating_add(sum_of_counts(traffic, responses));
            if counted > COUNTS_PER_SECOND_MAX {
                return debug!(edge = ?tracked.key, "dropping a report with impossible counts");
            }
            tracked.counted = counted;
            tracked.last_used = second;
            tracked.totals.add(traffic, responses);
        }
        self.buckets.add(id, traffic, second);
    }

    fn insert(&mut self, quota_identity: &SpiffeId, key: EdgeKey) -> EdgeId {
        *self.accounts.entry(quota_identity.clone()).or_default() += 1;
        self.last_id += 1;
        let key = Arc::new(key);
        self.ids.insert(Arc::clone(&key), self.last_id);
        self.edges.insert(
            self.last_id,
            TrackedEdge {
                quota_identity: quota_identity.clone(),
                key,
                totals: CumulativeCounters::default(),
                last_used: 0,
                counted: 0,
            },
        );
        self.last_id
    }

    /// Whether the account may have one more edge. Removes unused edges, if it has to.
    fn has_capacity(&mut self, account: &SpiffeId, key: &EdgeKey, now: u64) -> bool {
        // Routes only add detail, so they leave the last quarter to the service graph.
        let share = |max: usize| if key.route.is_empty() { max } else { max - max / 4 };
        let is_full = |history: &Self| {
            let reported = history.accounts.get(account).copied().unwrap_or_default();
            history.edges.len() >= share(history.capacity.edges) || reported >= share(history.capacity.account_edges)
        };
        // Scanning all edges is expensive, so it happens at most once per bucket.
        if is_full(self) && self.last_eviction + SHORT <= now {
            self.last_eviction = now;
            self.evict_idle(now);
        }
        !is_full(self)
    }

    /// Removes edges that have no traffic left in the history, then, if that is not enough, those unused for a minute.
    fn evict_idle(&mut self, now: u64) {
        let before = self.edges.len();
        self.remove_used_before(self.buckets.oldest());
        if self.edges.len() == before {
            self.remove_used_before(now.saturating_sub(IDLE_TIMEOUT.as_secs()));
        }
        if self.edges.len() < before {
            self.dropped_edges = 0;
        }
    }

    fn remove_used_before(&mut self, time: u64) {
        self.edges.retain(|_, tracked| tracked.last_used >= time);
        self.ids.retain(|_, id| self.edges.contains_key(id));
        self.accounts.clear();
        for tracked in self.edges.values() {
            *self.accounts.entry(tracked.quota_identity.clone()).or_default() += 1;
        }
    }

    /// The edges that `is_wanted`, and the buckets of a time range, to be aggregated without a lock on the history.
    pub(crate) fn extract(
        &mut self,
        range: QueryRange,
        now: Duration,
        is_wanted: impl Fn(&EdgeKey) -> bool,
    ) -> HistorySlice {
        self.buckets.advance(now.as_secs());
        // The current bucket has only begun.
        let until = if range.until < now { range.until.as_secs() } else { u64::MAX };
        let edges = self.edges.iter().filter(|(_, tracked)| tracked.last_used >= range.from && is_wanted(&tracked.key));
        HistorySlice {
            edges: edges.map(|(id, tracked)| (*id, Arc::clone(&tracked.key))).collect(),
            blocks: self.buckets.between(range.from, until),
            step: range.step,
            counted: range.until.saturating_sub(self.since.max(Duration::from_secs(range.from))).max(RATE_WINDOW_MIN),
            dropped_edges: self.dropped_edges,
        }
    }

    /// Bytes of all time buckets.
    #[cfg(test)]
    pub(crate) fn buckets_bytes(&self) -> usize {
        self.buckets.size()
    }

    /// The cumulative counters of each edge.
    pub(crate) fn totals(&self, is_wanted: impl Fn(&EdgeKey) -> bool) -> TrafficResponse {
        // Metrics have no label for the host and the instance, so their edges would be duplicate series.
        let mut sums = HashMap::<EdgeKey, CumulativeCounters>::new();
        for TrackedEdge { key, totals, .. } in
            self.edges.values().filter(|tracked| tracked.key.route.is_empty() && is_wanted(&tracked.key))
        {
            let mut key = EdgeKey { reporter_host: None, ..EdgeKey::clone(key) };
            key.destination.workload.truncate(workload_name(&key.destination.workload).len());
            let sum = sums.entry(key).or_default();
            sum.add(&totals.traffic, &totals.responses());
        }
        let edges = sums.into_iter().map(|(key, totals)| Edge {
            responses: totals.responses(),
            traffic: Some(totals.traffic),
            ..key.edge()
        });
        TrafficResponse { edges: edges.collect(), dropped_edges: self.dropped_edges, ..TrafficResponse::default() }
    }
}

pub(crate) fn sum_of_counts(traffic: &Traffic, responses: &[Responses]) -> u64 {
    let buckets = traffic_fields!(histograms: &traffic).into_iter().flatten().chain(traffic.latencies.values());
    let Traffic { connections, closed_connections, failed_connections, denied_connections, open_connections, .. } =
        traffic;
    let Traffic { denied_requests, retried_attempts, active_requests, waiting_requests, .. } = traffic;
    let of_tcp = [connections, closed_connections, failed_connections, denied_connections, open_connections];
    let others = of_tcp.into_iter().chain([denied_requests, retried_attempts, active_requests, waiting_requests]);
    let responses = responses.iter().map(|response| &response.count);
    buckets.chain(others).chain(responses).copied().fold(requests(traffic), u64::saturating_add)
}

/// A part of the history.
pub(crate) struct HistorySlice {
    edges: HashMap<EdgeId, Arc<EdgeKey>>,
    blocks: Vec<Arc<Block>>,
    step: u64,
    /// The length of the time with reports.
    counted: Duration,
    dropped_edges: u64,
}

impl HistorySlice {
    /// Aggregates the traffic of each edge. Edges without traffic are left out.
    pub(crate) fn sum(self) -> TrafficResponse {
        let mut sums = HashMap::<EdgeId, (Traffic, Vec<Step>)>::new();
        for block in &self.blocks {
            for (id, counts) in block.edges().filter(|(id, _)| self.edges.contains_key(id)) {
                let (sum, steps) = sums.entry(id).or_default();
                counts.add_to(sum);
                if self.step == 0 {
                    continue;
                }
                let start = (block.start - block.start % self.step).cast_signed();
                if steps.last().is_none_or(|step| step.start < start) {
                    steps.push(Step { start, traffic: Some(Traffic::default()) });
                }
                if let Some(traffic) = steps.last_mut().and_then(|step| step.traffic.as_mut()) {
                    counts.add_to(traffic);
                }
            }
        }
        let edges = sums.into_iter().filter_map(|(id, (traffic, steps))| {
            Some(Edge { traffic: Some(traffic), steps, ..self.edges.get(&id)?.edge() })
        });
        TrafficResponse {
            edges: edges.collect(),
            dropped_edges: self.dropped_edges,
            seconds: self.counted.as_secs_f64(),
            ..TrafficResponse::default()
        }
    }
}

/// Adds the steps of one more edge to those of another one. Both are in order.
pub(crate) fn merge_steps(steps: &mut Vec<Step>, more: Vec<Step>) {
    if more.is_empty() {
        return;
    }
    steps.extend(more);
    steps.sort_by_key(|step| step.start);
    steps.dedup_by(|later, earlier| {
        let same = later.start == earlier.start;
        if same {
            earlier.traffic.get_or_insert_default().add(&later.traffic.take().unwrap_or_default());
        }
        same
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a minute.
    const START: u64 = 1_800_000_000;

    fn history(edges: usize, account_edges: usize) -> History {
        History::new(Capacity { edges, account_edges, bytes: 1 << 20 })
    }

    fn quota_identity(account: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{account}")).expect("valid")
    }

    fn key(account: &str, app: &str) -> EdgeKey {
        let source = TrafficPeer { service_account: account.to_owned(), ..TrafficPeer::default() };
        let destination = TrafficPeer { app: app.to_owned(), ..TrafficPeer::default() };
        EdgeKey { source, destination, mutual_tls: true, inbound: false, reporter_host: None, route: String::new() }
    }

    fn add(history: &mut History, app: &str, succeeded: u64, now: u64) {
        let traffic = Traffic { succeeded, durations: vec![0, succeeded], ..Traffic::default() };
        history.add(&quota_identity("a"), key("a", app), &traffic, &[], Duration::from_secs(now));
    }

    fn last_minute(history: &mut History, now: u64) -> TrafficResponse {
        let until = Duration::from_secs(now);
        history.extract(QueryRange { from: now - 55, until, step: 0 }, until, |_| true).sum()
    }

    fn counted(history: &mut History, now: u64) -> (Vec<u64>, f64) {
        let found = last_minute(history, now);
        (found.edges.iter().map(|edge| edge.traffic.as_ref().expect("set").succeeded).collect(), found.seconds)
    }

    #[test]
    fn rates_are_computed_over_the_time_with_reports() {
        let mut history = history(10, 10);
        add(&mut history, "a", 2, START);
        assert_eq!(counted(&mut history, START + 1), (vec![2], 5.0), "one second is too short for a rate");
        add(&mut history, "a", 3, START + 1);
        add(&mut history, "a", 5, START + 30);
        assert_eq!(counted(&mut history, START + 30), (vec![10], 30.0));
        assert_eq!(counted(&mut history, START + 60), (vec![5], 55.0));
        assert!(counted(&mut history, START + 90).0.is_empty());
        add(&mut history, "a", 1, START + 100);
        assert_eq!(counted(&mut history, START + 110), (vec![1], 10.0), "the idle time before does not count");
        assert_eq!(history.totals(|_| true).edges[0].traffic.as_ref().expect("set").succeeded, 11);
    }

    #[test]
    fn no_report_can_overflow_a_sum() {
        let mut history = history(10, 10);
        let now = Duration::from_secs(START);
        let hostile = [
            Traffic { succeeded: u64::MAX, connections: 1, ..Traffic::default() },
            Traffic { durations: vec![u64::MAX, 1], ..Traffic::default() },
        ];
        for traffic in &hostile {
            history.add(&quota_identity("a"), key("a", "orders"), traffic, &[], now);
        }
        add(&mut history, "orders", 7, START);
        let edges = crate::edges::deduplicate(last_minute(&mut history, START).edges, &[].into());
        let traffic = edges[0].traffic.as_ref().expect("set");
        assert_eq!(requests(traffic), 7);
    }

    #[test]
    fn an_edge_that_is_repeated_is_bounded_as_a_whole() {
        let mut history = history(10, 10);
        for second in [START, START, START, START + 1] {
            add(&mut history, "orders", COUNTS_PER_SECOND_MAX / 2, second);
        }
        assert_eq!(counted(&mut history, START + 1).0, [COUNTS_PER_SECOND_MAX]);
    }

    #[test]
    fn traffic_is_divided_into_steps() {
        let mut history = history(10, 10);
        for second in 0..30 {
            add(&mut history, "a", 1, START + second);
        }
        let now = Duration::from_secs(START + 30);
        let range = QueryRange { from: START, until: now, step: 10 };
        let found = history.extract(range, now, |_| true).sum();
        let steps = found.edges[0].steps.iter();
        let steps: Vec<_> = steps.map(|step| (step.start, step.traffic.as_ref().expect("set").succeeded)).collect();
        let start = START.cast_signed();
        assert_eq!(steps, [(start, 10), (start + 10, 10), (start + 20, 10)]);
        assert!(history.extract(range, now, |_| false).sum().edges.is_empty());
    }

    #[test]
    fn idle_edges_are_evicted_for_new_ones() {
        let mut history = history(1, 1);
        add(&mut history, "a", 1, START);
        add(&mut history, "b", 1, START);
        add(&mut history, "a", 1, START);
        let found = last_minute(&mut history, START);
        assert_eq!((found.edges.len(), found.dropped_edges), (1, 1));
        add(&mut history, "b", 1, START + 120);
        assert_eq!(counted(&mut history, START + 120).0, [1]);
    }

    #[test]
    fn an_account_cannot_take_the_edges_of_others() {
        let mut history = history(10, 2);
        for app in ["a", "b", "c", "d"] {
            history.add(
                &quota_identity("noisy"),
                key("noisy", app),
                &Traffic { succeeded: 1, ..Traffic::default() },
                &[],
                Duration::from_secs(START),
            );
        }
        history.add(
            &quota_identity("quiet"),
            key("quiet", "a"),
            &Traffic { succeeded: 1, ..Traffic::default() },
            &[],
            Duration::from_secs(START),
        );
        let found = last_minute(&mut history, START);
        assert_eq!((found.edges.len(), found.dropped_edges), (3, 2));
    }
}

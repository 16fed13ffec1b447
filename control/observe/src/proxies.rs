//! The last report of each proxy.
//!
//! - A proxy whose connection was lost stays listed for some time.
//! - One that has stopped cleanly is kept for as long, as disconnected and stopping. That record hides the older ones
//!   which other members have of the proxy, and is never shown: see [`dedup_proxies`].

mod dedup;
mod propagation;
mod state;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::{Duration, Instant},
};

use compiler::Snapshot;
use proto::mesh::{Handshakes, ObservedProxy, ProxyReport, ProxyState, UnhealthyEndpoint};
use resources::{Id, Kind, kinds::workload_entry::WorkloadEntry};
use types::SpiffeId;

pub(crate) use dedup::dedup_proxies;
pub use propagation::{Propagation, UnsyncedProxy};
pub(crate) use state::RECONNECT_TIME;
pub use state::{ProxyNode, SyncStatus, is_lost, is_proxyless, proxy_problems};

/// Problems of one proxy that are kept.
const PROBLEMS_MAX: usize = 16;
/// The most characters of one problem that a proxy reports.
const PROBLEM_LENGTH_MAX: usize = 512;
/// Unhealthy endpoints of one proxy that are kept.
const UNHEALTHY_MAX: usize = 100;

/// A proxy, by its certificate and the ID of its xDS node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ProxyKey {
    /// The service account, or the joined host, whose limits it uses.
    pub(crate) quota_identity: SpiffeId,
    pub(crate) spiffe_id: SpiffeId,
    pub(crate) node: String,
}

#[derive(Debug)]
struct LastReport {
    /// The ID of the stream that carried the report.
    stream: u64,
    /// The fields that are known from the report. [`ProxyReports::observed_proxies`] adds the others.
    proxy: ObservedProxy,
    is_of_pod: bool,
    first_received: Instant,
    received: Instant,
    /// When the stream's last report was received, once the stream has closed. Members notice a lost connection after
    /// different delays, so the time of the closing would not tell which member has the newest record.
    disconnected: Option<Instant>,
}

impl LastReport {
    fn observed(&self) -> ObservedProxy {
        ObservedProxy {
            disconnected_seconds: self.disconnected.map_or(0, |since| since.elapsed().as_secs().max(1)),
            age_seconds: self.first_received.elapsed().as_secs(),
            ..self.proxy.clone()
        }
    }
}

/// The last reports of the proxies that this member serves or has served.
#[derive(Debug)]
pub(crate) struct ProxyReports {
    max: usize,
    service_account_max: usize,
    last_stream: u64,
    proxies: HashMap<ProxyKey, LastReport>,
    /// The number of proxies of each quota identity.
    counts: HashMap<SpiffeId, usize>,
    /// The disconnected proxies, in the order in which they expire or are evicted.
    disconnected: BTreeSet<(Instant, ProxyKey)>,
}

impl ProxyReports {
    /// `service_account_max`: the maximum number of proxies of one service account.
    pub(crate) fn new(max: usize, service_account_max: usize) -> Self {
        Self {
            max,
            service_account_max,
            last_stream: 0,
            proxies: HashMap::new(),
            counts: HashMap::new(),
            disconnected: BTreeSet::new(),
        }
    }

    /// The ID of a new stream.
    pub(crate) fn new_stream(&mut self) -> u64 {
        self.last_stream += 1;
        self.last_stream
    }

    /// Stores a proxy's report. `host` is where the proxy runs, and is empty if that is unknown.
    pub(crate) fn put(&mut self, key: &ProxyKey, stream: u64, host: &str, report: &ProxyReport) {
        if !self.proxies.contains_key(key) && !self.has_capacity(&key.quota_identity) {
            return;
        }
        // After a hot restart, the replaced process still reports the traffic of its connections. The state is that of
        // the current one.
        let is_current =
            |last: &LastReport| last.stream != stream && !last.proxy.stopping && last.disconnected.is_none();
        if report.stopping && self.proxies.get(key).is_some_and(is_current) {
            return;
        }
        let truncate = |text: &String| text.chars().take(PROBLEM_LENGTH_MAX).collect::<String>();
        let unhealthy = report.unhealthy.iter().take(UNHEALTHY_MAX).map(|endpoint| UnhealthyEndpoint {
            service: truncate(&endpoint.service),
            address: truncate(&endpoint.address),
            reason: truncate(&endpoint.reason),
        });
        let same_stream = self.proxies.get(key).filter(|last| last.stream == stream);
        let proxy = ObservedProxy {
            certificate_not_after: report.certificate_not_after,
            problems: report.problems.iter().take(PROBLEMS_MAX).map(truncate).collect(),
            stopping: report.stopping,
            metrics_address: truncate(&report.metrics_address),
            unhealthy: unhealthy.collect(),
            handshakes: report.handshakes.as_ref().map(|all| Handshakes { error: truncate(&all.error), ..*all }),
            host: host.to_owned(),
            owner: report.workload.as_ref().map_or_default(|workload| truncate(&workload.owner)),
            ..ObservedProxy::default()
        };
        let reported = LastReport {
            stream,
            proxy,
            is_of_pod: false,
            first_received: same_stream.map_or_else(Instant::now, |last| last.first_received),
            received: Instant::now(),
            disconnected: None,
        };
        match self.proxies.insert(key.clone(), reported) {
            None => *self.counts.entry(key.quota_identity.clone()).or_default() += 1,
            Some(LastReport { disconnected: Some(since), .. }) => _ = self.disconnected.remove(&(since, key.clone())),
            Some(_) => {}
        }
    }

    /// Records that the last report is from the proxy of a Kubernetes pod.
    pub(crate) fn mark_as_pod(&mut self, key: &ProxyKey) {
        self.proxies.get_mut(key).into_iter().for_each(|reported| reported.is_of_pod = true);
    }

    /// Counts the proxies of pods that have ended as stopped. A proxy of the node agent loses its network before it can
    /// say so itself.
    pub(crate) fn stop_ended_pods(&mut self, configuration: &Snapshot) {
        for (key, reported) in self.proxies.iter_mut().filter(|(_, last)| last.is_of_pod && last.disconnected.is_some())
        {
            let Some((namespace, service_account)) = key.spiffe_id.service_account() else { continue };
            let ProxyNode { name, address, .. } = ProxyNode::parse(&key.node);
            let id = Id::new(
                Kind::WorkloadEntry,
                namespace.as_str(),
                &types::pod::entry_name(name, service_account.as_str()),
            );
            let entry = configuration.get(&id).and_then(|stored| stored.spec::<WorkloadEntry>());
            reported.proxy.stopping |= entry.is_none_or(|entry| entry.address != address);
        }
    }

    /// Whether the service account may have one more proxy. At a limit, the proxy that has been disconnected for
    /// longest is evicted.
    fn has_capacity(&mut self, quota_identity: &SpiffeId) -> bool {
        let is_account_full = self.counts.get(quota_identity).copied().unwrap_or_default() >= self.service_account_max;
        if !is_account_full && self.proxies.len() < self.max {
            return true;
        }
        let oldest =
            self.disconnected.iter().find(|(_, key)| !is_account_full || key.quota_identity == *quota_identity);
        let Some(oldest) = oldest.cloned() else { return false };
        self.evict(&oldest);
        true
    }

    /// Forgets a disconnected proxy.
    fn evict(&mut self, entry: &(Instant, ProxyKey)) {
        let (_, key) = entry;
        self.disconnected.remove(entry);
        self.proxies.remove(key);
        match self.counts.get_mut(&key.quota_identity) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(&key.quota_identity),
        }
    }

    /// The stream has closed. If the proxy has another one, nothing changes.
    pub(crate) fn end(&mut self, key: &ProxyKey, stream: u64) {
        if let Some(reported) = self.proxies.get_mut(key).filter(|reported| reported.stream == stream) {
            reported.disconnected = Some(reported.received);
            self.disconnected.insert((reported.received, key.clone()));
        }
    }

    /// Adds the reports to the states of the connected proxies, and the proxies that are disconnected. `departed` says
    /// which changes concern those.
    pub(crate) fn observed_proxies(
        &mut self,
        connected: Vec<ProxyState>,
        departed: Vec<ProxyState>,
        member: &str,
        disconnected_proxy_retention: Duration,
    ) -> Vec<ObservedProxy> {
        while let Some(oldest) = self.disconnected.first().cloned()
            && oldest.0.elapsed() >= disconnected_proxy_retention
        {
            self.evict(&oldest);
        }
        let mut reports: HashMap<_, _> = self
            .proxies
            .iter()
            .map(|(key, reported)| ((key.spiffe_id.to_string(), key.node.clone()), reported))
            .collect();
        let closed = |resource: &String| {
            format!("requests that depend on {resource} fail, because only the built-in proxy enforces its settings")
        };
        let ignored = |resource: &String| format!("{resource} is ignored, because only the built-in proxy enforces it");
        let observed = |state: ProxyState, reported: Option<&LastReport>| {
            let mut proxy = reported.map_or_default(LastReport::observed);
            proxy.problems.extend(state.unenforced.iter().map(closed).chain(state.ignored.iter().map(ignored)));
            ObservedProxy { state: Some(state), member: member.to_owned(), ..proxy }
        };
        // Of the processes of one proxy, the last to connect gets the report. A hot restart has replaced the others.
        let mut current = HashSet::new();
        let mut all = Vec::new();
        for state in connected.into_iter().rev() {
            let key = (state.spiffe_id.clone(), state.id.clone());
            // A process that connects after its predecessor has stopped is not stopping.
            let reported = reports.remove(&key).filter(|last| !(last.proxy.stopping && last.disconnected.is_some()));
            let mut proxy = observed(state, reported);
            proxy.stopping |= current.contains(&key);
            current.extend(reported.map(|_| key));
            all.push(proxy);
        }
        all.reverse();
        let disconnected = reports.into_iter().filter(|(_, reported)| reported.disconnected.is_some());
        let mut departed: HashMap<_, _> =
            departed.into_iter().map(|state| ((state.spiffe_id.clone(), state.id.clone()), state)).collect();
        all.extend(disconnected.map(|(key, reported)| {
            let ProxyState { pending, pending_until, .. } = departed.remove(&key).unwrap_or_default();
            let (spiffe_id, id) = key;
            observed(ProxyState { id, spiffe_id, pending, pending_until, ..ProxyState::default() }, Some(reported))
        }));
        all
    }

    /// `NAMESPACE/SERVICE_ACCOUNT` of each proxy that reports now.
    pub(crate) fn service_accounts(&self) -> Vec<String> {
        let reporting = self.proxies.iter().filter(|(_, reported)| reported.disconnected.is_none());
        let service_accounts = reporting.filter_map(|(key, _)| key.spiffe_id.service_account());
        let mut service_accounts: Vec<_> =
            service_accounts.map(|(namespace, service_account)| format!("{namespace}/{service_account}")).collect();
        service_accounts.sort();
        service_accounts.dedup();
        service_accounts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPIFFE_ID: &str = "spiffe://cluster.local/ns/default/sa/a";

    fn key(node: &str) -> ProxyKey {
        let spiffe_id = SpiffeId::parse(SPIFFE_ID).expect("valid");
        ProxyKey { quota_identity: spiffe_id.clone(), spiffe_id, node: node.to_owned() }
    }

    fn state(node: &str) -> ProxyState {
        ProxyState { id: node.to_owned(), spiffe_id: SPIFFE_ID.to_owned(), ..ProxyState::default() }
    }

    fn listed(reports: &mut ProxyReports, connected: &[&str]) -> Vec<(String, bool)> {
        let connected = connected.iter().map(|node| state(node)).collect();
        let mut all: Vec<_> =
            dedup_proxies(reports.observed_proxies(connected, Vec::new(), "m", Duration::from_mins(1)))
                .into_iter()
                .map(|proxy| (proxy.state.expect("set").id, proxy.disconnected_seconds > 0))
                .collect();
        all.sort();
        all
    }

    #[test]
    fn a_disconnected_proxy_stays_listed_unless_it_was_stopped() {
        let mut reports = ProxyReports::new(10, 10);
        let crashed = reports.new_stream();
        let stops = reports.new_stream();
        reports.put(&key("crashed"), crashed, "", &ProxyReport::default());
        reports.put(&key("stops"), stops, "", &ProxyReport { stopping: true, ..ProxyReport::default() });
        assert_eq!(
            listed(&mut reports, &["crashed", "stops", "envoy"])
                .iter()
                .filter(|(_, disconnected)| *disconnected)
                .count(),
            0
        );
        reports.end(&key("crashed"), crashed);
        reports.end(&key("stops"), stops);
        assert_eq!(listed(&mut reports, &["envoy"]), [("crashed".to_owned(), true), ("envoy".to_owned(), false)]);
        assert!(reports.service_accounts().is_empty());
    }

    #[test]
    fn closing_an_old_stream_changes_nothing() {
        let mut reports = ProxyReports::new(10, 10);
        let old = reports.new_stream();
        let new = reports.new_stream();
        reports.put(&key("a"), old, "", &ProxyReport::default());
        reports.put(&key("a"), new, "", &ProxyReport::default());
        reports.end(&key("a"), old);
        assert_eq!(listed(&mut reports, &["a"]), [("a".to_owned(), false)]);
        assert_eq!(reports.service_accounts(), ["default/a"]);
    }

    #[test]
    fn the_number_of_proxies_is_bounded() {
        let mut reports = ProxyReports::new(3, 2);
        for node in ["a", "b", "c"] {
            reports.put(&key(node), 1, "", &ProxyReport::default());
        }
        assert_eq!(reports.proxies.len(), 2, "those of one service account");
        reports.end(&key("b"), 1);
        reports.put(&key("c"), 1, "", &ProxyReport::default());
        assert!(
            reports.proxies.contains_key(&key("c")) && !reports.proxies.contains_key(&key("b")),
            "it was disconnected"
        );
        let other =
            |node: &str| ProxyKey { quota_identity: SpiffeId::parse("spiffe://a/b").expect("valid"), ..key(node) };
        for node in ["a", "b"] {
            reports.put(&other(node), 1, "", &ProxyReport::default());
        }
        assert_eq!(reports.proxies.len(), 3);
    }

    /// A new proxy is admitted by these indexes alone, without a scan of the others.
    #[test]
    fn the_indexes_follow_reconnects_evictions_and_expiry() {
        let indexed = |reports: &ProxyReports| (reports.counts.values().sum::<usize>(), reports.disconnected.len());
        let mut reports = ProxyReports::new(10, 2);
        for node in ["a", "b"] {
            reports.put(&key(node), 1, "", &ProxyReport::default());
            reports.end(&key(node), 1);
        }
        assert_eq!(indexed(&reports), (2, 2));
        for (node, expected) in [("a", (2, 1)), ("a", (2, 1)), ("evicts-b", (2, 0)), ("refused", (2, 0))] {
            reports.put(&key(node), 2, "", &ProxyReport::default());
            assert_eq!(indexed(&reports), expected, "{node}");
        }
        reports.end(&key("a"), 2);
        reports.end(&key("evicts-b"), 2);
        assert_eq!(reports.observed_proxies(Vec::new(), Vec::new(), "m", Duration::ZERO).len(), 0);
        assert!(reports.proxies.is_empty() && reports.counts.is_empty() && reports.disconnected.is_empty());
    }
}

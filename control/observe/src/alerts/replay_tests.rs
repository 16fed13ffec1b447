//! Replays a shop's recorded traffic through the history, the diagnosis, the problems and the alerts.
//!
//! The clock is simulated. `testdata/README.md` describes the recordings. The services and proxies are written by hand.

mod evidence;

use std::{fs, sync::Arc, time::Duration};

use compiler::{EndpointDescription, ServiceDescription};
use parking_lot::Mutex;
use proto::mesh::{
    AccessLogEntry, HistoryEntry, ObserveRequest, ObservedProxy, Outcome, ProxiesResponse, ProxyState,
    RecordedRequestsRequest, Traffic, TrafficPeer, TrafficResponse, affected_call::Effect,
};
use tonic::Status;
use types::SpiffeId;

use super::tracker::Tracker;
use crate::{
    diagnosis::{BaselineCache, Catalog, DiagnosisSource, MeshView, RevisionQuery, diagnose},
    edges::both_sides,
    history::{Capacity, EdgeKey, History, RAW_RESOLUTION},
    problems::{Observations, Problems, evaluate},
};

/// The node type, the name and the host of a proxy.
type Proxy = (&'static str, &'static str, &'static str);

const PROXIES: [Proxy; 8] = [
    ("router", "edge", "edge-1"),
    ("sidecar", "web-1", "app-1"),
    ("sidecar", "catalog-1", "app-1"),
    ("sidecar", "catalog-2", "app-1"),
    ("sidecar", "catalog-3", "app-2"),
    ("sidecar", "cart-1", "app-2"),
    ("sidecar", "payments-1", "app-1"),
    ("sidecar", "redis-1", "app-2"),
];

#[tokio::test]
async fn a_slow_redis() {
    assert_incident(&recording("slow_redis"), &["cart is slow", "in itself or in redis"], "MeshServiceDegraded").await;
}

#[tokio::test]
async fn one_bad_instance() {
    let cause = ["catalog is failing at catalog-3 on the host app-2"];
    assert_incident(&recording("bad_instance"), &cause, "MeshServiceFailing").await;
}

#[tokio::test]
async fn a_failing_external_api() {
    let cause = ["api.bank.example is failing", "it affects payments, cart, web and edge"];
    assert_incident(&recording("failing_bank"), &cause, "MeshServiceFailing").await;
}

#[tokio::test]
async fn a_wrong_policy_on_redis() {
    assert_incident(&recording("wrong_policy"), &["redis denies calls"], "MeshServiceFailing").await;
}

#[tokio::test]
async fn a_retry_storm() {
    let cause = ["payments is degraded", "times its load"];
    assert_incident(&recording("retry_storm"), &cause, "MeshServiceDegraded").await;
}

#[tokio::test]
async fn packet_loss_at_a_host() {
    assert_incident(&recording("packet_loss"), &["The host app-2 has a slow network"], "MeshHostUnhealthy").await;
}

#[tokio::test]
async fn traffic_that_stops() {
    let mut shop = Replay::of_healthy_shop().await;
    steps(&recording("healthy"), 700).for_each(|step| shop.receive(step));
    shop.assert_incident("", &["The traffic from clients to edge has stopped"], "MeshTrafficStopped").await;
}

/// This outage is written by hand. It begins within a step, and clients that wait for a timeout send few requests.
#[tokio::test]
async fn failures_count_from_the_start_of_their_incident() {
    let outage = "outbound mtls edge web-1 web.default.svc.cluster.local server_errors=4
                  outbound mtls web-1 cart-1 cart.default.svc.cluster.local no_response=4";
    let mut shop = Replay::of_healthy_shop().await;
    shop.play(&format!("{outage}\n{}", recording("healthy")), 5).await;
    shop.play(outage, 25).await;
    let problem = &shop.problems.active[0];
    assert_eq!(problem.summary, "cart is failing: 100 % of the requests get no response; it affects web and edge.");
    assert_eq!(problem.description, "At web, 100 % of the requests fail.");
}

async fn assert_incident(traffic: &str, cause: &[&str], alert_name: &str) {
    Replay::of_healthy_shop().await.assert_incident(traffic, cause, alert_name).await;
}

struct Replay {
    /// Seconds of Unix time.
    now: u64,
    proxies: &'static [Proxy],
    services: Vec<ServiceDescription>,
    /// The changes of the configuration, the newest first. Each has its effect on the service with its name.
    changes: Vec<(HistoryEntry, Option<Effect>)>,
    /// The resource and the details of each failure of a provider.
    provider_failure: (&'static str, &'static str),
    history: Mutex<History>,
    baselines: BaselineCache,
    problems: Problems,
    tracker: Tracker,
}

impl Replay {
    async fn of_healthy_shop() -> Self {
        let services = ["api.bank.example", "cart", "catalog", "payments", "redis", "web"];
        Self::new(&PROXIES, &services, &recording("healthy")).await
    }

    /// With 200 seconds of healthy traffic as the baseline.
    async fn new(proxies: &'static [Proxy], services: &[&str], healthy: &str) -> Self {
        let mut replay = Self {
            now: 1_800_000_002,
            proxies,
            services: services.iter().map(|name| service(name, proxies)).collect(),
            changes: Vec::new(),
            provider_failure: ("", ""),
            history: Mutex::new(History::new(Capacity { edges: 100, service_account_edges: 100, bytes: 1 << 20 })),
            baselines: BaselineCache::new(usize::MAX).with_ttl(Duration::MAX),
            problems: Problems::default(),
            tracker: Tracker::default(),
        };
        steps(healthy, 200).for_each(|step| replay.receive(step));
        replay.evaluate().await;
        assert!(replay.problems.active.is_empty(), "{:#?}", replay.problems.active);
        replay
    }

    /// The incident must be one problem and one alert, both with the texts of `cause`. Both must clear after the
    /// repair.
    async fn assert_incident(mut self, traffic: &str, cause: &[&str], alert_name: &str) {
        self.play(traffic, 150).await;
        assert_eq!(self.alerts(), [(alert_name, true)]);
        let (_, problem) = self.only_problem();
        for summary in self.tracker.alerts.values().map(|alert| alert.summary.as_str()).chain([problem]) {
            assert!(cause.iter().all(|text| summary.contains(text)), "{summary}");
        }
        self.play(&recording("healthy"), 100).await;
        assert!(self.problems.active.is_empty(), "{:#?}", self.problems.active);
        assert_eq!(self.alerts(), [(alert_name, false)]);
    }

    /// The name and the summary of the one problem.
    #[track_caller]
    fn only_problem(&self) -> (&str, &str) {
        assert_eq!(self.problems.active.len(), 1, "{:#?}", self.problems.active);
        (self.problems.active[0].kind.name, self.problems.active[0].summary.as_str())
    }

    async fn play(&mut self, traffic: &str, seconds: u64) {
        for step in steps(traffic, seconds) {
            self.receive(step);
            self.evaluate().await;
        }
    }

    fn receive(&mut self, step: &str) {
        self.now += RAW_RESOLUTION;
        let reporter = SpiffeId::parse("spiffe://cluster.local/shop").unwrap();
        for (key, traffic) in step.lines().map(parse_edge) {
            self.history.lock().add(&reporter, key, &traffic, &[], self.now());
        }
    }

    async fn evaluate(&mut self) {
        let (traffic, inbound) = both_sides(self.reports(ObserveRequest::default()).await.unwrap());
        let proxies = self.proxies.iter().copied().map(proxy).collect();
        let proxies = Arc::new(ProxiesResponse { proxies, ..Default::default() });
        let catalog = Catalog::new(Arc::new(self.services.clone()), &traffic.edges, &proxies.proxies);
        let diagnosis = diagnose(self, &catalog, &traffic.edges, &inbound, &[], (0, 0)).await.unwrap();
        let view = Arc::new(MeshView { catalog, traffic, proxies, diagnosis });
        self.problems = evaluate(&Observations { now: self.now, view, ..Default::default() }, &self.problems);
        self.tracker.update(&self.problems, |_| true);
    }

    /// The name of each alert that has ever fired, and whether it still does.
    fn alerts(&self) -> Vec<(&str, bool)> {
        self.tracker.alerts.values().map(|alert| (alert.label("alertname"), alert.is_firing())).collect()
    }
}

impl DiagnosisSource for Replay {
    fn now(&self) -> Duration {
        Duration::from_secs(self.now)
    }

    async fn reports(&self, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let reporting = self.proxies.iter().map(|(_, name, _)| format!("default/{}", peer(name).service_account));
        let mut response = self.history.lock().in_memory(request, self.now());
        for edge in &mut response.edges {
            if edge.traffic.as_ref().is_some_and(|traffic| traffic.count(Outcome::ProviderFailed) > 0) {
                let (resource, details) = self.provider_failure;
                edge.reply_sources.insert(Outcome::ProviderFailed.key(), resource.into());
                edge.reply_reasons.insert(Outcome::ProviderFailed.key(), details.into());
            }
        }
        Ok(TrafficResponse { reporting: reporting.collect(), ..response })
    }

    fn baseline_cache(&self) -> &BaselineCache {
        &self.baselines
    }

    fn service_host(&self, (_, name): &(String, String)) -> String {
        service(name, &[]).host
    }

    async fn requests(&self, _: RecordedRequestsRequest) -> Vec<AccessLogEntry> {
        Vec::new()
    }

    async fn changes_since(&self, since: i64) -> Vec<HistoryEntry> {
        self.changes.iter().map(|(entry, _)| entry).filter(|entry| entry.time >= since).cloned().collect()
    }

    async fn effects(&self, query: RevisionQuery) -> Option<Vec<Effect>> {
        let (entry, effect) = self.changes.iter().find(|(entry, _)| entry.revision == query.revision)?;
        let name = &entry.changes[0].resource.as_ref()?.name;
        Some(effect.filter(|_| service(name, &[]).host == query.host).into_iter().collect())
    }
}

fn micros(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap() * 1_000_000
}

fn proxy((node_type, name, host): Proxy) -> ObservedProxy {
    let state = Some(ProxyState { id: format!("{node_type}~1~{name}.default~x"), ..Default::default() });
    ObservedProxy { state, host: host.into(), ..Default::default() }
}

fn service(name: &str, proxies: &[Proxy]) -> ServiceDescription {
    let instances = proxies.iter().map(|(_, instance, _)| *instance).filter(|instance| instance.starts_with(name));
    let endpoints = instances.map(|name| EndpointDescription { workload: name.into(), ..Default::default() }).collect();
    let host = if name.contains('.') { name.into() } else { format!("{name}.default.svc.cluster.local") };
    ServiceDescription { namespace: "default".into(), name: name.into(), host, endpoints, ..Default::default() }
}

/// The instance `SERVICE-NUMBER`, or `-` for a peer outside the mesh.
fn peer(name: &str) -> TrafficPeer {
    let Some(app) = name.split('-').next().filter(|app| !app.is_empty()) else { return TrafficPeer::default() };
    let [namespace, service_account, app, workload] = ["default", app, app, name].map(str::to_owned);
    TrafficPeer { namespace, service_account, app, workload, ..Default::default() }
}

fn recording(name: &str) -> String {
    fs::read_to_string(format!("{}/testdata/{name}.txt", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// The steps of a recording, repeated to fill this time.
fn steps(traffic: &str, seconds: u64) -> impl Iterator<Item = &str> {
    traffic.split("\n\n").cycle().take(usize::try_from(seconds / RAW_RESOLUTION).unwrap())
}

fn parse_edge(line: &str) -> (EdgeKey, Traffic) {
    let words: Vec<_> = line.split_whitespace().collect();
    let (&[direction, tls, from, to, service], fields) = words.split_first_chunk().unwrap();
    let key = EdgeKey {
        source: peer(from),
        destination: TrafficPeer { service: service.into(), ..peer(to) },
        mutual_tls: tls == "mtls",
        inbound: direction == "inbound",
        ..EdgeKey::default()
    };
    let field = |name: &str| fields.iter().find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    let histogram = |name| {
        let buckets = field(name).unwrap_or_default().split(',').filter_map(|bucket| bucket.split_once(':'));
        buckets.map(|(value, count)| (value.parse().unwrap(), count.parse().unwrap())).collect()
    };
    let mut traffic = Traffic {
        latencies: histogram("latencies"),
        statuses: histogram("statuses"),
        outcomes: histogram("outcomes"),
        ..Default::default()
    };
    macro_rules! read {
        ($($name:ident)*) => { $(traffic.$name = field(stringify!($name)).map_or(0, |text| text.parse().unwrap());)* };
    }
    read!(succeeded client_errors server_errors no_response retried_attempts);
    read!(connections failed_connections tcp_received_bytes tcp_sent_bytes);
    read!(open_connections active_requests hung_requests longest_wait_micros);
    // Traffic that is written by hand names its outcomes.
    for outcome in (0..64).filter_map(Outcome::from_key) {
        let name = outcome.name();
        let count = fields.iter().find_map(|field| field.strip_prefix(name.as_str())?.strip_prefix('='));
        traffic.add_outcome(outcome, count.map_or(0, |text| text.parse().unwrap()));
    }
    (key, traffic)
}

//! What `observe` costs a member: 200 proxies that report 50 edges each, once a second, for twenty minutes. And the
//! history of these edges on disk.
//!
//! `cargo test --release -p meshstore-observe --lib load_test -- --ignored --nocapture` prints it. `benches/README.md`
//! has results.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use compiler::{EndpointDescription, ServiceDescription};
use prost::Message;
use proto::mesh::{ObserveRequest, ProxyReport, ReportedEdge, Responses, Traffic, TrafficPeer};

use crate::{
    diagnosis::{Catalog, Diagnosis},
    history::{Archive, Capacity, EdgeKey, HOUR, History, MINUTE, TrafficQuery},
};

const PROXIES: usize = 200;
const EDGES: usize = 50;
const SECONDS: u32 = 20 * 60;
const START: Duration = Duration::from_hours(500_016);
const CAPACITY: Capacity = Capacity { edges: 20_000, service_account_edges: 5000, bytes: 64 << 20 };
/// The days on disk. Without optimization, 30 take too long.
const DAYS: u64 = if cfg!(debug_assertions) { 1 } else { 30 };

/// The report of one proxy in one second.
fn report(proxy: usize, second: u32) -> Vec<u8> {
    let edge = |number: usize| {
        let count = (proxy + number + second as usize) as u64 % 40;
        let mut durations = vec![0; 20];
        durations[2] = count / 2;
        durations[3] = count - count / 2;
        ReportedEdge {
            peer: Some(workload((proxy + number * 7 + 1) % PROXIES)),
            service: host((proxy + number * 7 + 1) % PROXIES),
            mutual_tls: true,
            traffic: Some(Traffic {
                succeeded: count,
                request_sizes: durations.clone(),
                response_sizes: durations.clone(),
                durations,
                latencies: (0..count.min(8)).map(|bucket| (3000 + 500 * bucket, count / count.min(8))).collect(),
                request_bytes: count * 700,
                response_bytes: count * 9000,
                ..Traffic::default()
            }),
            responses: vec![Responses { code: 200, flags: "-".to_owned(), count, ..Responses::default() }],
            ..ReportedEdge::default()
        }
    };
    ProxyReport { edges: (0..EDGES).map(edge).collect(), ..ProxyReport::default() }.encode_to_vec()
}

fn workload(number: usize) -> TrafficPeer {
    let name = format!("service-{number}");
    TrafficPeer {
        namespace: format!("team-{}", number % 10),
        service_account: name.clone(),
        workload: format!("{name}-v1"),
        app: name,
        version: "v1".to_owned(),
        ..TrafficPeer::default()
    }
}

fn host(number: usize) -> String {
    format!("service-{number}.team-{}.svc.cluster.local", number % 10)
}

fn receive(history: &mut History, proxy: usize, report: &[u8], now: Duration) {
    let report = ProxyReport::decode(report).expect("it was encoded");
    let quota_identity = types::SpiffeId::parse(&format!("spiffe://cluster.local/proxy/{proxy}")).expect("valid");
    for edge in report.edges {
        let destination = TrafficPeer { service: edge.service, ..edge.peer.unwrap_or_default() };
        let key = EdgeKey {
            source: workload(proxy),
            destination,
            mutual_tls: true,
            inbound: false,
            reporter_host: None,
            route: String::new(),
        };
        history.add(&quota_identity, key, &edge.traffic.unwrap_or_default(), &edge.responses, now);
    }
}

/// Resident memory in MiB. Source: proc(5), `statm`.
fn memory() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").expect("this is Linux");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") / 256
}

/// The CPU time of this thread. Source: proc(5), `schedstat`.
fn cpu() -> Duration {
    let schedstat = fs::read_to_string("/proc/thread-self/schedstat").expect("this is Linux");
    Duration::from_nanos(schedstat.split(' ').next().and_then(|time| time.parse().ok()).expect("a number"))
}

fn services() -> Arc<Vec<ServiceDescription>> {
    let service = |number: usize| {
        let TrafficPeer { namespace, app, version, workload, .. } = workload(number);
        let endpoints = vec![EndpointDescription { workload, version, ..EndpointDescription::default() }];
        ServiceDescription { namespace, name: app, host: host(number), endpoints, ..ServiceDescription::default() }
    };
    Arc::new((0..PROXIES).map(service).collect())
}

#[test]
#[ignore = "a benchmark, which takes a minute"]
fn two_hundred_proxies_with_ten_thousand_edges() {
    let mut history = History::new(CAPACITY);
    let mut receiving = Duration::ZERO;
    let before = memory();
    for second in 0..SECONDS {
        let reports: Vec<_> = (0..PROXIES).map(|proxy| report(proxy, second)).collect();
        let started = cpu();
        for (proxy, report) in reports.iter().enumerate() {
            receive(&mut history, proxy, report, START + Duration::from_secs(second.into()));
        }
        history.closed_buckets(START.as_secs() + u64::from(second));
        receiving += cpu().saturating_sub(started);
    }
    println!("reports: {:.2} % of a core", 100.0 * receiving.as_secs_f64() / f64::from(SECONDS));
    println!("memory: {} MiB, of which buckets {} KiB", memory() - before, history.buckets_bytes() >> 10);

    let now = START + Duration::from_secs(SECONDS.into());
    let started = cpu();
    let traffic = history.in_memory(ObserveRequest::default(), now);
    println!("a minute of {} edges: {:?}", traffic.edges.len(), cpu().saturating_sub(started));
    assert_eq!(traffic.edges.len(), PROXIES * EDGES);

    let started = cpu();
    let catalog = Catalog::new(services(), &traffic.edges, &[]);
    let diagnosis = Diagnosis::of_edges(&catalog, &traffic.edges);
    println!("the diagnosis of {} nodes: {:?}", diagnosis.nodes.len(), cpu().saturating_sub(started));

    let started = cpu();
    let of_one = ObserveRequest { seconds: 900, step_seconds: 5, service: host(7), ..ObserveRequest::default() };
    let steps = history.in_memory(of_one, now);
    println!("15 minutes of one service in steps, {} edges: {:?}", steps.edges.len(), cpu().saturating_sub(started));
}

/// Adds what all edges have in `seconds`: 20 requests a second on average, in 24 buckets of latency.
fn receive_aggregated(history: &mut History, seconds: u64, now: u64) {
    for proxy in 0..PROXIES {
        let mut report = ProxyReport::decode(&*report(proxy, 0)).expect("it was encoded");
        for traffic in report.edges.iter_mut().filter_map(|edge| edge.traffic.as_mut()) {
            let latencies = (0..24).map(|bucket| (3000 + 500 * bucket, rand::random_range(0..=seconds * 40 / 24)));
            let latencies: BTreeMap<_, _> = latencies.filter(|(_, count)| *count > 0).collect();
            let count = latencies.values().sum();
            *traffic = Traffic {
                succeeded: count,
                request_bytes: count * 700,
                response_bytes: count * 9000,
                duration_micros: count * 8000,
                statuses: [(200, count)].into(),
                latencies,
                ..Traffic::default()
            };
        }
        receive(history, proxy, &report.encode_to_vec(), Duration::from_secs(now));
    }
}

#[test]
#[ignore = "a benchmark, which takes minutes"]
fn ten_thousand_edges_on_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = Archive::open(directory.path().to_owned(), "a", CAPACITY, u64::MAX, START.as_secs());
    let mut history = History::new(CAPACITY);
    let before = memory();
    let mut now = START.as_secs();
    // One report covers a whole hour. The last ten minutes have one each, and a last file has two five-second buckets.
    let hours = (0..DAYS * 24).map(|_| (HOUR, 1));
    for (seconds, reports) in hours.chain([(MINUTE, 10), (5, 2)]) {
        for _ in 0..reports {
            receive_aggregated(&mut history, seconds, now);
            now += seconds;
        }
        let started = cpu();
        let (buckets, until) = history.closed_buckets(now);
        archive.save(&buckets).and_then(|()| archive.roll_up(until)).expect("the disk works");
        archive.prune(now).expect("the disk works");
        if seconds < HOUR {
            println!("saving {reports} buckets of {seconds} s: {:?}", cpu().saturating_sub(started));
        }
    }
    let files = archive.inventory().0;
    println!("{DAYS} days: {} MiB on disk, {} MiB of memory", files.values().sum::<u64>() >> 20, memory() - before);
    let newest: BTreeMap<_, _> = files.iter().map(|(name, bytes)| (name.resolution(), bytes >> 10)).collect();
    println!("KiB of a file, by the seconds of its buckets: {newest:?}");

    let until = now - now % HOUR;
    for hours in [7, 24, 7 * 24, 30 * 24] {
        let seconds = u32::try_from(hours * HOUR).expect("it is small");
        let all = ObserveRequest { until: until.cast_signed(), seconds, ..ObserveRequest::default() };
        let of_one = ObserveRequest { service: host(7), step_seconds: 1, ..all.clone() };
        let merged = ObserveRequest { merged: true, step_seconds: 1, ..all.clone() };
        for (name, request) in [("all edges", all), ("one service in steps", of_one), ("the mesh in steps", merged)] {
            let started = cpu();
            let query = TrafficQuery::new(request, Vec::new(), Duration::from_secs(now));
            let edges = archive.own_traffic(&query, history.extract(&query, now)).edges;
            let time = cpu().saturating_sub(started);
            println!("{hours} hours, {name}: {time:?}, {} edges, {} MiB of memory", edges.len(), memory() - before);
        }
    }
}

//! Tests of the history in memory. [`disk`] has those of its files.

mod disk;
mod releases;

use proto::mesh::ObserveRequest;

use super::*;

/// The start of a minute.
const START: u64 = 1_800_000_000;

fn history(edges: usize, service_account_edges: usize) -> History {
    History::new(Capacity { edges, service_account_edges, bytes: 1 << 20 })
}

fn quota_identity(service_account: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{service_account}")).expect("valid")
}

fn key(service_account: &str, app: &str) -> EdgeKey {
    let source = TrafficPeer { service_account: service_account.to_owned(), ..TrafficPeer::default() };
    let destination = TrafficPeer { app: app.to_owned(), ..TrafficPeer::default() };
    EdgeKey { source, destination, mutual_tls: true, inbound: false, reporter_host: None, route: String::new() }
}

fn add(history: &mut History, app: &str, succeeded: u64, now: u64) {
    let traffic = Traffic { succeeded, durations: vec![0, succeeded], ..Traffic::default() };
    history.add(&quota_identity("a"), key("a", app), &traffic, &[], Duration::from_secs(now));
}

fn last_minute(history: &mut History, now: u64) -> TrafficResponse {
    history.in_memory(ObserveRequest { seconds: 55, ..ObserveRequest::default() }, Duration::from_secs(now))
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
    let request = ObserveRequest { seconds: 30, step_seconds: 10, ..ObserveRequest::default() };
    let found = history.in_memory(request.clone(), now);
    let steps = found.edges[0].steps.iter();
    let steps: Vec<_> = steps.map(|step| (step.start, step.traffic.as_ref().expect("set").succeeded)).collect();
    let start = START.cast_signed();
    assert_eq!(steps, [(start, 10), (start + 10, 10), (start + 20, 10)]);
    assert!(history.in_memory(ObserveRequest { service: "other".to_owned(), ..request }, now).edges.is_empty());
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
    let request = ObserveRequest { seconds: 300, ..ObserveRequest::default() };
    let found = history.in_memory(request, Duration::from_secs(START + 120));
    assert_eq!((found.edges.len(), found.seconds), (2, 120.0), "the evicted edge keeps its history");
}

#[test]
fn a_service_account_cannot_exhaust_the_edge_capacity() {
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

#[test]
fn a_clock_that_jumps_backward_loses_nothing() {
    let mut history = history(10, 10);
    add(&mut history, "a", 1, START + 100);
    add(&mut history, "a", 1, START);
    assert_eq!(counted(&mut history, START).0, [2]);
}

#[test]
fn the_sums_of_the_whole_retention_do_not_overflow() {
    let edges = crate::Limits::default().edges_max as u64 * 7;
    let sum = COUNTS_PER_SECOND_MAX.checked_mul(edges * (TRAFFIC_RETENTION.as_secs() + 24 * HOUR));
    assert!(sum.is_some_and(|sum| sum < 1 << 63));
}

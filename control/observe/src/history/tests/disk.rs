//! Tests of the history's files, and of their replication.

use std::{fs, path::PathBuf};

use proptest::{collection::vec, prelude::*};
use tempfile::TempDir;

use super::*;
use crate::counts::{sum, traffic};

const CAPACITY: Capacity = Capacity { edges: 100, service_account_edges: 10, bytes: 1 << 20 };
const DAY: u64 = 24 * HOUR;

/// The history of one member, with a clock that the test sets.
struct Member {
    directory: TempDir,
    history: History,
    archive: Archive,
}

impl Member {
    fn new(bytes_max: u64) -> Self {
        // In memory, where an fsync takes no time.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Self::open(directory, "a", bytes_max, START)
    }

    fn open(directory: TempDir, id: &str, bytes_max: u64, now: u64) -> Self {
        let archive = Archive::open(directory.path().join("traffic"), id, CAPACITY, bytes_max, now);
        Self { directory, history: History::new(CAPACITY).after(&archive), archive }
    }

    fn restart(mut self, now: u64) -> Self {
        self.archive.save(&self.history.close()).unwrap();
        Self::open(self.directory, "a", u64::MAX, now)
    }

    fn add(&mut self, instance: &str, traffic: &Traffic, now: u64) {
        let mut key = key("a", "orders");
        instance.clone_into(&mut key.destination.workload);
        self.history.add(&quota_identity("a"), key, traffic, &[], Duration::from_secs(now));
    }

    /// Adds requests, and saves them.
    fn serve(&mut self, requests: u64, now: u64) {
        self.add("orders", &traffic(&[(requests, 0, 3)]), now);
        self.save(now + RAW_RESOLUTION);
    }

    fn save(&mut self, now: u64) {
        let (buckets, until) = self.history.closed_buckets(now);
        self.archive.save(&buckets).unwrap();
        self.archive.roll_up(until).unwrap();
        self.archive.prune(now).unwrap();
    }

    fn pull(&self, other: &Self, now: u64) {
        for name in self.archive.missing(other.archive.inventory(), now) {
            self.archive.import(name, &other.archive.export(name).unwrap().unwrap()).unwrap();
        }
        self.archive.prune(now).unwrap();
    }

    fn own(&mut self, query: &TrafficQuery, now: u64) -> TrafficResponse {
        self.archive.own_traffic(query, self.history.extract(query, now))
    }

    fn last(&mut self, seconds: u64, now: u64) -> TrafficResponse {
        self.own(&query(seconds, now), now)
    }

    /// The requests of 30 days, if this member is queried and `others` respond.
    fn all_requests(&mut self, others: &mut [&mut Self], now: u64) -> u64 {
        let query = query(30 * DAY, now);
        let mut parts: Vec<_> = others.iter_mut().map(|other| other.own(&query, now)).collect();
        parts.push(self.own(&query, now));
        let first_buckets = parts.iter().map(|part| (part.origin, part.first_bucket)).collect();
        parts.extend(self.archive.replicated_traffic(&query, &first_buckets));
        parts.iter().map(|part| total(part).succeeded).sum()
    }

    fn files(&self) -> Vec<PathBuf> {
        let names = self.archive.inventory().0.into_keys();
        names.map(|name| self.directory.path().join("traffic").join(name.to_string())).collect()
    }
}

fn query(seconds: u64, now: u64) -> TrafficQuery {
    let request = ObserveRequest { seconds: seconds.try_into().unwrap(), ..ObserveRequest::default() };
    TrafficQuery::new(request, Vec::new(), Duration::from_secs(now))
}

fn total(response: &TrafficResponse) -> Traffic {
    sum(response.edges.iter().filter_map(|edge| edge.traffic.as_ref()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each event: the pause before it, requests, their latency, and what the member does after it.
    #[test]
    fn every_time_range_agrees_with_a_list_of_the_reports(
        events in vec((prop_oneof![0..7_u64, 0..700_u64, 0..2 * HOUR, 0..3 * DAY], 1..999_u64, 0..999_u64, 0..4), 1..30),
    ) {
        let mut member = Member::new(u64::MAX);
        let replica = Member::new(u64::MAX);
        let mut now = START;
        let mut reports = Vec::new();
        for (pause, requests, millis, action) in events {
            now += pause;
            let traffic = traffic(&[(requests, requests / 3, millis)]);
            member.add(["orders-x7k2p", "orders-b9d4f"][usize::from(millis % 2 == 0)], &traffic, now);
            reports.push((member.history.buckets.start(), traffic));
            if action == 0 {
                member = member.restart(now);
                now += 1;
            } else {
                member.save(now);
            }
            if action == 1 {
                replica.pull(&member, now);
            }
        }
        now += 2 * MINUTE;
        member.save(now);
        replica.pull(&member, now);
        for seconds in [3 * MINUTE, RAW_RETENTION, HOUR, 6 * HOUR, DAY, 7 * DAY, 30 * DAY] {
            let query = query(seconds, now);
            let expected = sum(reports.iter().filter(|(at, _)| *at >= query.range.from).map(|(_, traffic)| traffic));
            prop_assert_eq!(&total(&member.own(&query, now)), &expected, "{} s", seconds);
            let replicated = replica.archive.replicated_traffic(&query, &BTreeMap::new());
            prop_assert_eq!(&sum(replicated.iter().map(total).collect::<Vec<_>>().iter()), &expected, "{} s", seconds);
        }
    }

    #[test]
    fn a_corrupt_file_is_never_read_as_other_traffic(at in any::<usize>(), flip in 1..=255_u8) {
        let mut member = Member::new(u64::MAX);
        member.serve(7, START);
        let name = *member.archive.inventory().0.keys().next().unwrap();
        let mut content = member.archive.export(name).unwrap().unwrap();
        let intact = Segment::decode(name, &content).unwrap();
        prop_assert_eq!(&intact, &*member.history.close()[0]);
        let other_name = SegmentName { origin: !name.origin, ..name };
        prop_assert!(Segment::decode(other_name, &content).is_err());
        let at = at % content.len();
        prop_assert!(Segment::decode(name, &content[..at]).is_err());
        content[at] ^= flip;
        prop_assert!(Segment::decode(name, &content).ok().is_none_or(|found| found == intact));
    }
}

#[test]
fn a_corrupt_file_loses_only_itself_and_replication_restores_it() {
    let mut member = Member::new(u64::MAX);
    let replica = Member::new(u64::MAX);
    for (requests, second) in [(1, 0), (20, 10), (300, 20)] {
        member.serve(requests, START + second);
    }
    let now = START + 30;
    replica.pull(&member, now);
    fs::write(&member.files()[1], "torn").unwrap();
    let mut member = member.restart(now);
    assert_eq!(total(&member.last(MINUTE, now)).succeeded, 301);
    member.pull(&replica, now);
    let found = member.last(MINUTE, now);
    assert_eq!((total(&found).succeeded, found.seconds), (321, 30.0), "rates include the time before the restart");
}

#[test]
fn each_origin_counts_once() {
    let [mut a, mut b, mut c] = [u64::MAX; 3].map(Member::new);
    a.serve(1, START);
    b.serve(20, START);
    c.serve(300, START);
    let now = START + 2 * DAY;
    a.pull(&b, START);
    b.save(now);
    a.pull(&b, now);
    a.pull(&c, now);
    b.pull(&a, now);
    assert_eq!(a.all_requests(&mut [&mut b, &mut c], now), 321);
    assert_eq!(a.all_requests(&mut [&mut b], now), 321, "c is lost before it has rolled anything up");
    assert_eq!(b.all_requests(&mut [], now), 321, "b has the replica of a replica");

    let mut replaced = Member::new(u64::MAX);
    replaced.serve(4000, now - MINUTE);
    assert_eq!(a.all_requests(&mut [&mut b, &mut replaced], now), 4321);
    replaced.pull(&a, now);
    assert_eq!(replaced.all_requests(&mut [&mut a, &mut b], now), 4321);

    b.files().iter().for_each(|file| fs::remove_file(file).unwrap());
    assert_eq!(a.all_requests(&mut [&mut b], now), 321, "b responds, but has lost its files");

    let mut cloned = Member::open(a.directory, "another", u64::MAX, now);
    assert_eq!(total(&cloned.last(30 * DAY, now)).succeeded, 0, "another member does not continue the origin");
    assert_eq!(cloned.all_requests(&mut [], now), 321);
}

#[test]
fn the_oldest_is_dropped_at_the_size_limit_and_after_the_retention() {
    const BYTES_MAX: u64 = 4000;
    let mut small = Member::new(BYTES_MAX);
    let mut large = Member::new(u64::MAX);
    for hour in 0..48 {
        small.serve(1, START + hour * HOUR);
        large.serve(1, START + hour * HOUR);
        assert!(small.files().iter().map(|file| fs::metadata(file).unwrap().len()).sum::<u64>() <= BYTES_MAX);
    }
    let now = START + 48 * HOUR;
    assert_eq!(total(&small.last(8 * HOUR, now)).succeeded, 8);
    assert!(total(&small.last(2 * DAY, now)).succeeded < 48);
    assert_eq!(fs::read_dir(small.directory.path().join("traffic")).unwrap().count(), small.files().len() + 1);
    small.pull(&large, now);
    assert_eq!(small.archive.missing(large.archive.inventory(), now), [], "what is dropped is not replicated again");
    large.save(now + 31 * DAY);
    assert!(large.files().is_empty());
}

#[test]
fn hourly_rollups_merge_the_instances_of_a_workload_and_keep_the_peak_of_their_sum() {
    let mut member = Member::new(u64::MAX);
    let open = |open_connections| Traffic { open_connections, longest_wait_micros: 9, ..Traffic::default() };
    member.add("orders-x7k2p", &open(2), START);
    member.add("orders-b9d4f", &open(3), START);
    member.add("orders-zzzzz", &open(4), START + 20 * MINUTE);
    member.save(START + HOUR);
    assert_eq!(member.last(2 * HOUR, START + HOUR).edges.len(), 3);
    let found = member.last(DAY, START + HOUR);
    assert_eq!((found.edges.len(), total(&found)), (1, open(5)));
    assert_eq!(found.edges[0].destination.as_ref().unwrap().workload, "orders");
}

#[test]
fn the_whole_mesh_is_one_edge_of_what_the_callers_report() {
    let mut history = history(10, 10);
    let now = Duration::from_secs(START);
    for (app, inbound) in [("a", false), ("b", false), ("a", true)] {
        let traffic = Traffic { succeeded: 1, open_connections: 2, ..Traffic::default() };
        history.add(&quota_identity("a"), EdgeKey { inbound, ..key("a", app) }, &traffic, &[], now);
    }
    let found = history.in_memory(ObserveRequest { merged: true, ..ObserveRequest::default() }, now);
    assert_eq!((found.edges.len(), total(&found).succeeded, total(&found).open_connections), (1, 2, 4));
}

#[test]
fn high_cardinality_names_evict_no_other_service_account() {
    let mut member = Member::new(u64::MAX);
    for number in 0..100 {
        member.add(&format!("instance{number}"), &traffic(&[(1, 0, 1)]), START + number / 10 * 2 * MINUTE);
        member.save(START + number / 10 * 2 * MINUTE);
    }
    let late = Duration::from_secs(START + 30 * MINUTE);
    member.history.add(&quota_identity("b"), key("b", "orders"), &traffic(&[(1000, 0, 1)]), &[], late);
    member.save(START + HOUR);
    assert_eq!(total(&member.last(DAY, START + HOUR)).succeeded, 1020);
}

#[test]
fn traffic_is_saved_when_the_disk_works_again() {
    let mut member = Member::new(u64::MAX);
    let blocking_file = member.directory.path().join("traffic");
    fs::write(&blocking_file, "not a directory").unwrap();
    member.add("orders", &traffic(&[(7, 0, 1)]), START);
    assert!(member.archive.save(&member.history.closed_buckets(START + 10).0).is_err());
    assert_eq!(total(&member.last(HOUR, START + 10)).succeeded, 7);
    fs::remove_file(blocking_file).unwrap();
    assert_eq!(total(&member.restart(START + 20).last(HOUR, START + 20)).succeeded, 7);
}

#[test]
fn what_does_not_fit_into_memory_is_read_from_disk() {
    let mut member = Member::new(u64::MAX);
    member.history = History::new(Capacity { bytes: 1000, ..CAPACITY });
    for bucket in 0..100 {
        member.serve(1, START + bucket * RAW_RESOLUTION);
        assert!(member.history.buckets_bytes() <= 1000);
    }
    assert_eq!(total(&member.last(10 * MINUTE, START + 500)).succeeded, 100);
}

//! `/metrics`: the metrics of this member in Prometheus' text format.
//!
//! - The names are those that etcd's dashboards and alerts use. Metrics without a counterpart here are left out.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use http::HeaderValue;
use proto::etcdserverpb as pb;
use raft::MemberId;
use tracing::warn;
use types::{DurationHistogram, prometheus::Exposition};

use crate::{
    ETCD_API_VERSION,
    core::{Core, applications},
    peers::traffic::{PeerCounters, PeerTraffic},
    telemetry::process,
    wire::{convert, versions::etcd_minor},
};

/// The content type of the exposition.
pub(crate) const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// The exposition. Reads the size of the disk, so call it on the blocking pool.
pub(crate) fn exposition(core: &Core) -> Exposition {
    let mut exposition = Exposition::default();
    write_member(core, &mut exposition);
    write_round_trips(&core.raft.round_trips(), &mut exposition);
    write_traffic(&core.metrics.traffic, &mut exposition);
    write_disk(core, &mut exposition);
    write_store(core, &mut exposition);
    applications::write_metrics(core, &mut exposition);
    core.metrics.health.write(&mut exposition);
    core.calls.write(&mut exposition);
    core.supervisor.write_metrics(&mut exposition);
    process::write(&mut exposition);
    exposition
}

fn write_member(core: &Core, exposition: &mut Exposition) {
    let status = core.raft.status();
    let metrics = &core.metrics;
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let id = status.member.to_string();
    exposition.gauge("etcd_server_id", "The member's ID, as a label.").with(&[("server_id", &id)], 1);
    exposition
        .gauge("etcd_server_version", "The version of etcd's API, as a label.")
        .with(&[("server_version", ETCD_API_VERSION)], 1);
    exposition
        .gauge("etcd_cluster_version", "The version of the cluster's API, as a label.")
        .with(&[("cluster_version", etcd_minor(core.version()))], 1);
    exposition
        .gauge("meshstore_build_info", "The version of meshstore, as a label.")
        .with(&[("version", env!("CARGO_PKG_VERSION"))], 1);
    exposition
        .gauge("meshstore_cluster_version", "The cluster's version, as a label: the oldest release of any member.")
        .with(&[("cluster_version", &core.version().to_string())], 1);
    exposition
        .gauge("etcd_server_has_leader", "Whether this member knows of a leader.")
        .set(u8::from(status.leader.is_some()));
    exposition
        .gauge("etcd_server_is_leader", "Whether this member is the leader.")
        .set(u8::from(status.leader == Some(status.member)));
    exposition
        .gauge("etcd_server_is_learner", "Whether this member is a learner.")
        .set(u8::from(core.raft.is_learner()));
    exposition
        .counter("etcd_server_leader_changes_seen_total", "Changes of the leader.")
        .set(count(&metrics.leader_changes));
    exposition
        .gauge("etcd_server_proposals_committed_total", "Index of the last committed log entry.")
        .set(status.commit_index);
    exposition
        .gauge("etcd_server_proposals_applied_total", "Index of the last applied log entry.")
        .set(status.applied_index);
    exposition.gauge("etcd_server_proposals_pending", "Writes in progress.").set(count(&metrics.proposals_pending));
    exposition
        .counter("etcd_server_proposals_failed_total", "Writes that failed.")
        .set(count(&metrics.proposals_failed));
}

/// Writes the round-trip times to the other members. The label is capitalized, as in etcd.
fn write_round_trips(measured: &[(MemberId, Arc<DurationHistogram>)], exposition: &mut Exposition) {
    let name = "etcd_network_peer_round_trip_time_seconds";
    let mut family = exposition.histogram(name, "Round-trip time to other members.");
    for (member, measured) in measured {
        family.durations(&[("To", &member.to_string())], measured);
    }
}

/// Writes the traffic between members. The labels are capitalized, as in etcd.
fn write_traffic(traffic: &PeerTraffic, exposition: &mut Exposition) {
    let all: Vec<_> = traffic.all().into_iter().map(|(member, counts)| (member.to_string(), counts)).collect();
    let mut write = |name: &str, help: &str, label: &'static str, count: fn(&PeerCounters) -> &AtomicU64| {
        let mut family = exposition.counter(name, help);
        for (member, counts) in &all {
            family.with(&[(label, member)], count(counts).load(Ordering::Relaxed));
        }
    };
    write("etcd_network_peer_sent_bytes_total", "Bytes sent to other members.", "To", |counts| &counts.sent_bytes);
    write("etcd_network_peer_received_bytes_total", "Bytes received from other members.", "From", |counts| {
        &counts.received_bytes
    });
    write("etcd_network_peer_sent_failures_total", "Connections to other members that failed.", "To", |counts| {
        &counts.failures
    });
}

fn write_disk(core: &Core, exposition: &mut Exposition) {
    exposition
        .histogram("etcd_disk_wal_fsync_duration_seconds", "Duration of writing and syncing the log.")
        .durations(&[], core.raft.log_fsync_durations());
    exposition
        .histogram("etcd_disk_backend_commit_duration_seconds", "Duration of writing applied entries.")
        .durations(&[], &core.metrics.commits);
    exposition
        .histogram("etcd_snap_db_save_total_duration_seconds", "Duration of installing a Raft snapshot.")
        .durations(&[], &core.metrics.snapshot_installs);
    // -1 without a quota, as in etcd: alerts divide by this value.
    let quota = core.space.quota_bytes().map_or(-1, u64::cast_signed);
    exposition.gauge("etcd_server_quota_backend_bytes", "The space quota; -1: none.").set(quota);
    match core.space.disk_bytes().and_then(|measured| Ok((measured, core.space.measure()?))) {
        Ok((measured, in_use)) => {
            let measured = measured.max(in_use);
            exposition.gauge("etcd_mvcc_db_total_size_in_bytes", "Disk space of the database.").set(measured);
            exposition.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Disk space of keys and history.").set(in_use);
        }
        Err(error) => warn!(%error, "cannot measure the disk space of the state"),
    }
}

fn write_store(core: &Core, exposition: &mut Exposition) {
    let view = &core.view;
    let watches = core.view.watches().stats();
    exposition.gauge("etcd_debugging_mvcc_current_revision", "The store's revision.").set(view.revision().get());
    let compacted = view.compacted().map_or(0, types::Revision::get);
    exposition.gauge("etcd_debugging_mvcc_compact_revision", "The compacted revision.").set(compacted);
    if let Some(keys) = keys(core) {
        exposition.gauge("etcd_debugging_mvcc_keys_total", "Number of keys.").set(keys);
    }
    exposition.gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.").set(watches.streams);
    exposition.gauge("etcd_debugging_mvcc_watcher_total", "Open watches.").set(watches.watchers);
    exposition
        .gauge("etcd_debugging_mvcc_slow_watcher_total", "Slow watches, which read from history.")
        .set(watches.unsynced);
    exposition
        .gauge("etcd_debugging_mvcc_pending_events_total", "Events not yet sent to watchers.")
        .set(watches.pending_events);
    exposition
        .gauge("etcd_debugging_auth_revision", "The auth revision: changes of users and roles.")
        .set(view.auth_revision());
    exposition.gauge("etcd_debugging_lease_total", "Number of leases.").set(view.leases().len());
}

/// The number of keys. Counting does not read them.
fn keys(core: &Core) -> Option<u64> {
    let key = Bytes::from_static(b"\0");
    let range_end = Bytes::from_static(b"\0");
    let all = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let counted = convert::range(all).ok().and_then(|all| core.view.range(&all).ok());
    counted.map(|counted| counted.count)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn round_trip_times_have_etcds_metric_name() {
        let measured = Arc::new(DurationHistogram::new(DurationHistogram::NETWORK));
        measured.record(Duration::from_micros(150));
        let mut exposition = Exposition::default();
        write_round_trips(&[(MemberId(0xb2), measured)], &mut exposition);
        let exposition = exposition.into_text();
        let name = "etcd_network_peer_round_trip_time_seconds";
        for line in [
            format!("# TYPE {name} histogram"),
            format!("{name}_bucket{{To=\"b2\",le=\"0.0001\"}} 0"),
            format!("{name}_bucket{{To=\"b2\",le=\"0.0002\"}} 1"),
            format!("{name}_bucket{{To=\"b2\",le=\"3.2768\"}} 1"),
            format!("{name}_sum{{To=\"b2\"}} 0.00015"),
            format!("{name}_count{{To=\"b2\"}} 1"),
        ] {
            assert!(exposition.lines().any(|one| one == line), "{line} is not in\n{exposition}");
        }
    }
}

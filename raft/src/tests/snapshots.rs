//! A member that is far behind gets a snapshot of the state.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;

use super::{
    cluster::{Cluster, node, with_timeout},
    command,
};
use crate::{Config, MemberId};

/// Purges nearly everything, and sends snapshots in small chunks.
fn purging_often(config: Config) -> Config {
    Config {
        snapshot_count: 20,
        snapshot_catchup_entries: 5,
        entry_commands_max: 1,
        snapshot_chunk_bytes: 1_000,
        ..config
    }
}

fn long(number: usize) -> Bytes {
    let mut command = command(number).to_vec();
    command.resize(500, b'.');
    command.into()
}

async fn fill(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    for number in numbers {
        with_timeout("response", cluster.raft(cluster.leader().await).propose(long(number))).await.unwrap();
    }
}

/// Waits until no running member has entry `index` in its log. A purge waits while the leader is sending the entry.
async fn wait_until_purged(cluster: &Cluster, index: u64) {
    let purged = |member: &u64| cluster.raft(*member).openraft().metrics().borrow_watched().purged;
    let all = || cluster.members.keys().all(|member| purged(member).is_some_and(|purged| purged.index >= index));
    cluster.until("purge", || all().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_snapshot_if_the_log_is_purged() {
    let mut cluster = Cluster::with_config(3, purging_often).await;
    fill(&cluster, 0..100).await;
    cluster.raft(1).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    let applied_commands = cluster.wait_for_agreement(&[1, 2, 3, 4], 100).await;
    assert_eq!(applied_commands, (0..100).map(long).collect::<Vec<_>>());
    assert!(cluster.disks[&4].partial_snapshots.written.load(Ordering::Relaxed) > 0, "it caught up from the log");

    fill(&cluster, 100..110).await;
    cluster.wait_for_agreement(&[1, 2, 3, 4], 110).await;
    // The installed state also survives a restart.
    cluster.stop(4).await.unwrap();
    fill(&cluster, 110..115).await;
    cluster.start(4).await;
    cluster.wait_for_agreement(&[1, 2, 3, 4], 115).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_snapshot_after_purge_applied() {
    let mut cluster = Cluster::with_config(1, |config| config).await;
    fill(&cluster, 0..10).await;
    cluster.raft(1).purge_applied().await.unwrap();
    cluster.raft(1).add_learner(MemberId(2), node(2)).await.unwrap();
    cluster.start(2).await;
    let applied_commands = cluster.wait_for_agreement(&[1, 2], 10).await;
    assert_eq!(applied_commands, (0..10).map(long).collect::<Vec<_>>());
    assert!(cluster.disks[&2].partial_snapshots.written.load(Ordering::Relaxed) > 0, "it caught up from the log");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_applied_works_right_after_startup() {
    for _ in 0..50 {
        let cluster = Cluster::with_members(1).await;
        cluster.raft(1).purge_applied().await.unwrap();
        assert!(cluster.raft(1).openraft().metrics().borrow_watched().purged.is_some());
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_down_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::with_config(3, purging_often).await;
    fill(&cluster, 0..3).await;
    let down = cluster.follower().await;
    let last = cluster.raft(down).status().log_index;
    cluster.stop(down).await.unwrap();
    fill(&cluster, 3..120).await;
    // No more than that: the snapshot that the leader tries to send keeps the entries after it in the log.
    wait_until_purged(&cluster, last + 1).await;
    cluster.start(down).await;
    cluster.wait_for_agreement(&[1, 2, 3], 120).await;
    assert!(cluster.disks[&down].partial_snapshots.written.load(Ordering::Relaxed) > 0, "it caught up from the log");
    with_timeout("response", cluster.raft(down).propose(long(120))).await.unwrap();
    cluster.wait_for_agreement(&[1, 2, 3], 121).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_snapshot_transfer_resumes() {
    let mut cluster = Cluster::with_config(3, purging_often).await;
    fill(&cluster, 0..200).await;
    // The snapshot has 100 kB, and each connection carries a third of it. Meanwhile the log grows.
    cluster.net.break_snapshot_transfers_after(Some(33_000));
    cluster.net.delay(Duration::from_millis(1));
    cluster.raft(1).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    fill(&cluster, 200..220).await;
    cluster.wait_for_agreement(&[1, 2, 3, 4], 220).await;
    let written = cluster.disks[&4].partial_snapshots.written.load(Ordering::Relaxed);
    assert!((100_000..200_000).contains(&written), "{written} bytes were sent");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_during_a_snapshot_transfer_gets_the_rest() {
    let mut cluster =
        Cluster::with_config(3, |config| Config { snapshot_bytes_per_second: 100_000, ..purging_often(config) }).await;
    fill(&cluster, 0..200).await;
    cluster.raft(1).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    let written = cluster.disks[&4].partial_snapshots.written.clone();
    cluster.until("the start of a snapshot", || (written.load(Ordering::Relaxed) > 10_000).then_some(())).await;
    cluster.stop(4).await.unwrap();
    let before = written.load(Ordering::Relaxed);
    cluster.start(4).await;
    cluster.wait_for_agreement(&[1, 2, 3, 4], 200).await;
    assert!(written.load(Ordering::Relaxed) < before + 105_000, "it started over");
    cluster.shutdown().await;
}

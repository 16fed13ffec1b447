//! Bounds in bytes, and deadlines that measure progress.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use engine::{Engine, Read};
use openraft::async_runtime::watch::WatchReceiver;

use super::{
    cluster::{Cluster, with_timeout},
    command,
};
use crate::{Config, KEYSPACES};

const KIB: u64 = 1 << 10;

fn large(bytes: usize) -> Bytes {
    vec![b'.'; bytes].into()
}

fn bytes_of(log: &Engine) -> u64 {
    log.live_bytes(KEYSPACES).unwrap()
}

async fn fill(cluster: &Cluster, leader: u64, commands: usize) {
    for _ in 0..commands {
        with_timeout("response", cluster.raft(leader).propose(large(100 << 10))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn few_large_entries_are_purged() {
    let limits = |config| Config { snapshot_bytes: 300 * KIB, snapshot_catchup_bytes: 500 * KIB, ..config };
    let cluster = Cluster::with_config(1, limits).await;
    fill(&cluster, 1, 30).await;
    let log = &cluster.disks[&1].log;
    cluster.until("purge", || (bytes_of(log) < 800 * KIB).then_some(())).await;
    assert!(bytes_of(log) > 400 * KIB, "some entries stay for other members");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_disk_keeps_no_entries_for_others() {
    let cluster = Cluster::with_members(1).await;
    fill(&cluster, 1, 60).await;
    let log = &cluster.disks[&1].log;
    assert!(bytes_of(log) > 6000 * KIB);
    cluster.raft(1).set_disk_short(true);
    // Up to 4 MiB may still wait for a snapshot.
    cluster.until("purge", || (bytes_of(log) < 4200 * KIB).then_some(())).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_may_take_longer_than_all_timeouts_while_its_bytes_move() {
    let cluster = Cluster::with_members(3).await;
    let follower = cluster.follower().await;
    // Each 64 KiB take this long. So the command takes three election timeouts to the leader, and three from there.
    cluster.net.delay(Duration::from_millis(30));
    with_timeout("response", cluster.raft(follower).propose(large(4 << 20))).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_apply_hangs_hands_over_and_then_takes_few_entries() {
    let mut cluster = Cluster::with_config(3, |config| Config { unapplied_bytes_max: 200 * KIB, ..config }).await;
    let hung = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|member| *member != hung).collect();
    let is_hung = std::sync::Arc::clone(&cluster.disks[&hung].partial_snapshots.is_hung);
    is_hung.store(true, Relaxed);
    with_timeout("response", cluster.raft(others[0]).propose(command(0))).await.unwrap();
    let leads = |member: &u64| cluster.raft(*member).leadership().borrow().is_ready_leader;
    let leader = cluster.until("another leader", || others.iter().copied().find(leads)).await;
    fill(&cluster, leader, 30).await;
    let taken = bytes_of(&cluster.disks[&hung].log);
    is_hung.store(false, Relaxed);
    assert!(taken < 2000 * KIB, "{taken}");
    cluster.wait_for_agreement(&[1, 2, 3], 31).await;
    cluster.stop(hung).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_appends_little_while_nothing_is_applied() {
    let limits = |config| Config { unapplied_bytes_max: 250 * KIB, entry_commands_max: 1, ..config };
    let cluster = Cluster::with_config(1, limits).await;
    let disk = &cluster.disks[&1];
    disk.partial_snapshots.is_hung.store(true, Relaxed);
    let mut proposals = Vec::new();
    for _ in 0..10 {
        let raft = cluster.raft(1);
        proposals.push(tokio::spawn(async move { raft.propose(large(100 << 10)).await }));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let taken = bytes_of(&disk.log);
    disk.partial_snapshots.is_hung.store(false, Relaxed);
    assert!(taken < 800 * KIB, "{taken}");
    for proposal in proposals {
        with_timeout("response", proposal).await.unwrap().unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_log_saves_its_commit_index() {
    let cluster = Cluster::with_members(3).await;
    let follower = cluster.follower().await;
    with_timeout("response", cluster.raft(follower).propose(command(0))).await.unwrap();
    let last = cluster.raft(follower).openraft().metrics().borrow_watched().last_log_index;
    let saved = || {
        let rows = cluster.disks[&follower].log.rows(KEYSPACES[1]).unwrap();
        let (_, record) = rows.into_iter().find(|(key, _)| key == b"committed")?;
        (Some(crate::codec::decode_log_id(record.into()).unwrap().index) >= last).then_some(())
    };
    cluster.until("commit index on disk", saved).await;
    cluster.shutdown().await;
}

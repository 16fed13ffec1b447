//! Clusters of five and seven members: they serve while a majority runs, and wait without one.

use std::collections::BTreeSet;

use client::{Client, Get, Put};
use futures_util::future::join_all;
use harness::{Cluster, eventually};

use super::load::Load;

#[tokio::test(flavor = "multi_thread")]
async fn five_members_tolerate_two_failures() {
    let mut cluster = Cluster::of(5).await;
    assert_tolerates(&mut cluster, 2).await;
    assert_needs_a_quorum(&mut cluster, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seven_members_tolerate_three_failures_and_shrink_to_five() {
    let mut cluster = Cluster::of(7).await;
    assert_tolerates(&mut cluster, 3).await;
    assert_needs_a_quorum(&mut cluster, 4).await;

    let before = keys(&cluster.client()).await;
    for (at, voters) in [(6, 6), (5, 5)] {
        let name = cluster.member(at).name.clone();
        cluster.run(&["cluster", "remove", &name, "--endpoints", &cluster.endpoints()]).await.unwrap();
        cluster.wait_for_exit(at).await;
        cluster.wait_for_voters(voters).await;
    }
    let after = keys(&cluster.client()).await;
    assert!(after.is_superset(&before));
    let audit_events = after.difference(&before).filter(|key| key.starts_with(b"/mesh/history/entries/"));
    assert_eq!(audit_events.count(), 2);
}

/// Kills the leader and others at once. Returns their indexes.
async fn kill_leader_and_others(cluster: &mut Cluster, count: usize) -> Vec<usize> {
    let leader = cluster.leader().await;
    let members = cluster.len();
    let lost: Vec<_> = (0..count).map(|step| (leader + step) % members).collect();
    for at in &lost {
        cluster.kill(*at);
    }
    lost
}

/// Starts the killed members. Waits until all are healthy and have equal hashes.
async fn restart(cluster: &mut Cluster, lost: &[usize]) {
    for at in lost {
        cluster.start(*at).await;
    }
    cluster.wait_for_voters(cluster.len()).await;
    let endpoints = cluster.endpoints();
    let same = || async {
        let hashes = cluster.run(&["endpoint", "hashkv", "--endpoints", &endpoints]).await.ok()?;
        let hashes: Vec<_> = hashes.lines().filter_map(|line| line.split(", ").nth(1)).collect();
        (hashes.len() == cluster.len() && hashes.iter().all(|hash| *hash == hashes[0])).then_some(())
    };
    eventually("equal hashes", same).await;
}

/// Kills `count` members under load. Clients continue, and no acknowledged write is lost.
async fn assert_tolerates(cluster: &mut Cluster, count: usize) {
    let load = Load::start(cluster);
    load.more(200).await;
    let lost = kill_leader_and_others(cluster, count).await;
    load.more(200).await;
    let report = cluster.report().await.unwrap();
    assert_eq!(report["votersHealthy"], cluster.len() - count);
    for at in &lost {
        cluster.start(*at).await;
    }
    load.more(200).await;
    load.end(cluster).await;
    restart(cluster, &[]).await;
}

/// Kills `count` members, more than a minority. Writes and linearizable reads fail, serializable reads work.
async fn assert_needs_a_quorum(cluster: &mut Cluster, count: usize) {
    let before = keys(&cluster.client()).await;
    let lost = kill_leader_and_others(cluster, count).await;
    let survivors: Vec<_> = (0..cluster.len()).filter(|at| !lost.contains(at)).collect();
    join_all(survivors.iter().map(|at| assert_rejects_requests(cluster.client_of(*at), &before))).await;

    restart(cluster, &lost).await;
    let after = keys(&cluster.client()).await;
    assert!(after.is_superset(&before), "lost: {:?}", before.difference(&after).collect::<Vec<_>>());
}

/// Checks one member without a quorum.
async fn assert_rejects_requests(client: Client, before: &BTreeSet<Vec<u8>>) {
    let written = client.put(Put::new("without a quorum", "1")).await;
    assert!(written.is_err(), "a write without a quorum was acknowledged: {written:?}");
    let read = client.get(Get { limit: Some(1), ..Get::prefix("") }).await;
    assert!(read.is_err(), "a linearizable read without a quorum was served: {read:?}");
    let stale = client.get(Get { serializable: true, ..Get::prefix("") }).await.unwrap();
    let stale: BTreeSet<_> = stale.kvs.into_iter().map(|kv| kv.key.to_vec()).collect();
    assert_eq!(stale, *before);
}

async fn keys(client: &Client) -> BTreeSet<Vec<u8>> {
    let read = || async { client.get(Get::prefix("")).await.ok() };
    eventually("a read", read).await.kvs.into_iter().map(|kv| kv.key.to_vec()).collect()
}

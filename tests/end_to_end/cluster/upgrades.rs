//! Rolling upgrades under load.
//!
//! The previous release is the binary that `MESHSTORE_PREVIOUS_RELEASE` names. Without it, this tests a rolling
//! restart.

use harness::{Cluster, eventually, peer_certificates};
use serde_json::Value;
use types::Release;

use super::load::Load;

/// Checks through one member that the upgrade is complete.
async fn probe(cluster: &Cluster, at: usize) -> Result<String, String> {
    let endpoint = cluster.member(at).etcd.to_string();
    cluster.run(&["cluster", "probe", "--endpoints", &endpoint]).await
}

/// The cluster's version as each member reports it; `None` if it reports none.
async fn versions(cluster: &Cluster) -> Vec<Option<String>> {
    let mut versions = Vec::new();
    for at in 0..cluster.len() {
        let output = cluster.client_of(at).versions().await.unwrap();
        versions.push(output.map(|versions| versions.cluster_version));
    }
    versions
}

/// Waits until all members report this binary's release as the cluster's version.
async fn upgraded(cluster: &Cluster) {
    let this = Some(Release::CURRENT.to_string());
    let all = || async { versions(cluster).await.iter().all(|version| *version == this).then_some(()) };
    eventually("all members report the new version", all).await;
}

/// A member's release, as `cluster members` lists it.
async fn release_of(cluster: &Cluster, name: &str) -> Value {
    let listed = cluster.run(&["cluster", "members", "-o", "json", "--endpoints", &cluster.endpoints()]).await.unwrap();
    let listed: Value = serde_json::from_str(&listed).unwrap();
    listed["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap()["version"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_member_by_member_under_load() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepare(&["a", "b", "c"], &peer_certificates(dir.path()));
    for at in 0..3 {
        cluster.member_mut(at).is_previous_release = true;
        cluster.spawn(at);
    }
    cluster.wait_for_voters(3).await;
    let load = Load::start(&cluster);

    // The leader is last, as `docs/operations/upgrade.md` says.
    let leader = cluster.leader().await;
    let order: Vec<_> = (0..3).filter(|at| *at != leader).chain([leader]).collect();
    for (done, at) in order.iter().copied().enumerate() {
        load.more(100).await;
        restart_as(&mut cluster, at, false).await;
        if done == 0 {
            // The first upgrade can still be rolled back.
            restart_as(&mut cluster, at, true).await;
            load.more(100).await;
            restart_as(&mut cluster, at, false).await;
        }
        load.more(500).await;
        assert_eq!(release_of(&cluster, &cluster.member(at).name).await, env!("CARGO_PKG_VERSION"));
    }
    upgraded(&cluster).await;
    for at in 0..3 {
        probe(&cluster, at).await.unwrap();
    }
    let report = cluster.wait_for_voters(3).await;
    assert_eq!(report["version"], Release::CURRENT.to_string());
    load.more(100).await;
    load.end(&cluster).await;
    let hashes = cluster.run(&["endpoint", "hashkv", "--endpoints", &cluster.endpoints()]).await.unwrap();
    let hashes: Vec<_> = hashes.lines().map(|line| line.split(", ").nth(1).unwrap().to_owned()).collect();
    assert!(hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// Restarts a member as the previous release or as this one.
async fn restart_as(cluster: &mut Cluster, at: usize, previous: bool) {
    assert_eq!(cluster.stop(at).await, Some(0));
    cluster.member_mut(at).is_previous_release = previous;
    cluster.start(at).await;
    cluster.wait_for_voters(3).await;
}

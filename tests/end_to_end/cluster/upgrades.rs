//! Rolling upgrades under load.
//!
//! The previous release is the binary that `MESHSTORE_PREVIOUS_RELEASE` names. Without it, this tests a rolling restart.

use harness::{Cluster, eventually, peer_certificates};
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

/// A member's line in the table of `cluster members`.
async fn line_of(cluster: &Cluster, name: &str) -> String {
    let table = cluster.run(&["cluster", "members", "--endpoints", &cluster.endpoints()]).await.unwrap();
    table.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_member_by_member_under_load() {
    let this = Release::CURRENT.to_string();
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
        let own = &cluster.member(at).name;
        assert!(
            line_of(&cluster, own).await.contains(&format!(" {this}.")),
            "the table must show the release of {own}"
        );
    }
    upgraded(&cluster).await;
    for at in 0..3 {
        let probed = probe(&cluster, at).await.unwrap();
        assert!(probed.contains(&format!("(cluster version {this})")), "{probed}");
    }
    let report = cluster.wait_for_voters(3).await;
    assert_eq!(report["version"], this.as_str());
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

//! Rolling upgrades under load, from the binary of the previous release. `make test-upgrade` runs them.

use std::sync::Mutex;

use client::Get;
use harness::{Cluster, eventually, peer_certificates};
use types::Release;

use super::load::Load;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release in MESHSTORE_PREVIOUS_RELEASE"]
async fn a_cluster_is_upgraded_member_by_member_under_load() {
    upgrade_under_load(&[]).await;
}

/// A member that restarts may find its own log purged, and catches up by a snapshot of the other release.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release in MESHSTORE_PREVIOUS_RELEASE"]
async fn a_cluster_that_purges_its_log_is_upgraded_under_load() {
    upgrade_under_load(&["--snapshot-count=20", "--snapshot-catchup-entries=10"]).await;
}

async fn upgrade_under_load(flags: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let mut all_flags = peer_certificates(dir.path());
    all_flags.extend(flags.iter().map(ToString::to_string));
    let mut cluster = Cluster::prepare(&["a", "b", "c"], &all_flags);
    for at in 0..3 {
        cluster.member_mut(at).is_previous_release = true;
        cluster.spawn(at);
    }
    cluster.wait_for_voters(3).await;
    wait_for_version(&cluster, Release::CURRENT.previous()).await;
    let load = Load::start(&cluster);
    load.more(100).await;

    // The leader is last, as `docs/operations/upgrade.md` says.
    let leader = cluster.leader().await;
    for at in (0..3).filter(|at| *at != leader) {
        restart_as(&mut cluster, at, Release::CURRENT).await;
        load.more(500).await;
        // Until the last member is upgraded, each other one can be downgraded: after a stop, and after a crash.
        restart_as(&mut cluster, at, Release::CURRENT.previous()).await;
        load.more(100).await;
        restart_as(&mut cluster, at, Release::CURRENT).await;
        load.more(500).await;
        cluster.kill(at);
        start_as(&mut cluster, at, Release::CURRENT.previous()).await;
        load.more(100).await;
        assert_same_keys(&cluster).await;
        restart_as(&mut cluster, at, Release::CURRENT).await;
    }
    wait_for_version(&cluster, Release::CURRENT.previous()).await;
    restart_as(&mut cluster, leader, Release::CURRENT).await;
    wait_for_version(&cluster, Release::CURRENT).await;
    for at in 0..3 {
        probe(&cluster, at).await.unwrap();
    }
    assert_eq!(cluster.wait_for_voters(3).await["version"], Release::CURRENT.to_string());
    wait_for_same_state(&mut cluster).await;
    load.more(100).await;
    load.end(&cluster).await;

    assert_same_keys(&cluster).await;
    assert_eq!(cluster.client().alarms().await.unwrap().alarms, []);
    for at in 0..3 {
        assert!(!cluster.member(at).data.join("state/damaged").exists(), "member {at} has repaired itself");
    }
}

/// Stops a member by SIGTERM, and starts it as that release.
async fn restart_as(cluster: &mut Cluster, at: usize, release: Release) {
    assert_eq!(cluster.stop(at).await, Some(0));
    start_as(cluster, at, release).await;
}

/// Starts a member as the previous release or as this one, and waits until it is healthy.
async fn start_as(cluster: &mut Cluster, at: usize, release: Release) {
    cluster.member_mut(at).is_previous_release = release != Release::CURRENT;
    cluster.start(at).await;
    let report = cluster.wait_for_voters(3).await;
    let member = report["members"].as_array().unwrap().iter().find(|one| one["name"] == cluster.member(at).name);
    assert!(member.unwrap()["version"].as_str().unwrap().starts_with(&format!("{release}.")), "{report}");
}

/// Waits until all members report this release as the cluster's version.
async fn wait_for_version(cluster: &Cluster, release: Release) {
    for at in 0..cluster.len() {
        let client = cluster.client_of(at);
        let reported =
            || async { client.versions().await.ok()?.filter(|one| one.cluster_version == release.to_string()) };
        eventually(&format!("member {at} reports the cluster version {release}"), reported).await;
    }
}

/// Waits until a leader has compared all replicated state, and has found no difference.
async fn wait_for_same_state(cluster: &mut Cluster) {
    let cluster = Mutex::new(cluster);
    let log = |at| cluster.lock().unwrap().member_mut(at).process().unwrap().log();
    let logged = || async { (0..3).map(log).find(|log| log.contains("the members have the same state")) };
    eventually("the leader has compared the members", logged).await;
}

/// Compares the hashes of the members' keys at one revision, which also the previous release can compute.
async fn assert_same_keys(cluster: &Cluster) {
    let client = cluster.client();
    let revision = eventually("a read", || async { client.get(Get::key("any")).await.ok() }).await.revision;
    let mut hashes = Vec::new();
    for at in 0..cluster.len() {
        let client = cluster.client_of(at);
        hashes.push(eventually("a hash", || async { client.hash_kv(Some(revision)).await.ok() }).await.hash);
    }
    assert_eq!(hashes, [hashes[0]; 3], "at revision {revision}");
}

/// Checks through one member that the upgrade is complete.
async fn probe(cluster: &Cluster, at: usize) -> Result<String, String> {
    let endpoint = cluster.member(at).etcd.to_string();
    cluster.run(&["cluster", "probe", "--endpoints", &endpoint]).await
}

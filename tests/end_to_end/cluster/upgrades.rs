//! Rolling upgrades under load.
//!
//! The previous release is this binary with `--as-release`, or the binary that `MESHSTORE_PREVIOUS_RELEASE` names.

use harness::{Cluster, Process, eventually, peer_certificates};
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
    let before = Release::CURRENT.previous().to_string();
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
        let not_upgraded: Vec<_> = order[done + 1..].iter().map(|at| cluster.member(*at).name.clone()).collect();
        if not_upgraded.is_empty() {
            break;
        }
        // While an old member remains, no entry is written that it cannot read.
        load.more(500).await;
        let rejection = probe(&cluster, at).await.unwrap_err();
        assert!(rejection.contains(&format!("all members must run release {this} for this")), "{rejection}");
        for name in &not_upgraded {
            assert!(rejection.contains(&format!("{name} runs {before}")), "{rejection}");
        }
        assert!(versions(&cluster).await.iter().flatten().all(|version| *version == before));
        let own = &cluster.member(at).name;
        assert!(
            line_of(&cluster, own).await.contains(&format!(" {this}.")),
            "the table must show the release of {own}"
        );
        let other = line_of(&cluster, &not_upgraded[0]).await;
        assert!(other.contains(&format!(" {before}")), "{other}");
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

    assert_no_downgrade(&mut cluster, 0).await;
}

/// Restarts a member as the previous release or as this one.
async fn restart_as(cluster: &mut Cluster, at: usize, previous: bool) {
    assert_eq!(cluster.stop(at).await, Some(0));
    cluster.member_mut(at).is_previous_release = previous;
    cluster.start(at).await;
    cluster.wait_for_voters(3).await;
}

/// After the upgrade, a member of the previous release must stop without harming the cluster.
async fn assert_no_downgrade(cluster: &mut Cluster, at: usize) {
    assert_eq!(cluster.stop(at).await, Some(0));
    cluster.member_mut(at).is_previous_release = true;
    cluster.spawn(at);
    if std::env::var_os("MESHSTORE_PREVIOUS_RELEASE").is_none() {
        assert_stops(cluster, at).await;
        cluster.member_mut(at).is_previous_release = false;
        cluster.start(at).await;
        cluster.wait_for_voters(3).await;
    }
    let other = (at + 1) % cluster.len();
    eventually("the other members serve", || async { probe(cluster, other).await.ok() }).await;
}

/// Waits until an old member stops. It gets the version from its own state, from the others or from the log.
async fn assert_stops(cluster: &mut Cluster, at: usize) {
    let (code, log) = cluster.wait_for_exit(at).await;
    let this = Release::CURRENT;
    let before = Release::CURRENT.previous();
    let reported = [
        format!(
            "this is release {before}, and the cluster is at {this}, which it does not understand: start this member with"
        ),
        format!(
            "a command that release {before} does not understand (it is new in release {this}): start this member with"
        ),
    ];
    assert!(code != Some(0) && reported.iter().any(|reported| log.contains(reported)), "{code:?} {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_its_members_release_and_accepts_no_older_member() {
    let dir = tempfile::tempdir().unwrap();
    let flags = peer_certificates(dir.path());
    let mut cluster = Cluster::with_initial_cluster(&["a", "b"], &flags).await;
    cluster.wait_for_voters(2).await;
    upgraded(&cluster).await;

    let third = cluster.prepare_member("c", &flags);
    cluster.client_of(0).member_add(vec![cluster.member(third).peer_url()], false).await.unwrap();
    cluster.member_mut(third).is_previous_release = true;
    cluster.spawn(third);
    if std::env::var_os("MESHSTORE_PREVIOUS_RELEASE").is_none() {
        assert_stops(&mut cluster, third).await;
    } else {
        cluster.member_mut(third).process().map(Process::kill);
    }
    cluster.member_mut(third).is_previous_release = false;
    cluster.start(third).await;
    cluster.wait_for_voters(3).await;
}

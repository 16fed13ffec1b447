//! Members that start on an old copy of their data directory.

use std::{path::Path, process::Command};

use client::{Get, Put};
use harness::{Cluster, eventually};

/// Copies a directory, as `cp -a` does.
fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Starts a member on a copy of its data directory, which must fail. Returns its log, and restores the real directory.
async fn start_on_copy(cluster: &mut Cluster, at: usize, copy: &Path) -> String {
    let data = cluster.member(at).data.clone();
    let before = data.with_extension("before");
    std::fs::rename(&data, &before).unwrap();
    self::copy(copy, &data);
    cluster.spawn(at);
    let (code, log) = cluster.wait_for_exit(at).await;
    assert_ne!(code, Some(0), "{log}");
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&before, &data).unwrap();
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_is_rejected_and_no_acknowledged_write_is_lost() {
    let mut cluster = Cluster::of_three().await;
    let (stopped, running) =
        (Path::new(&cluster.path("stopped")).to_owned(), Path::new(&cluster.path("running")).to_owned());
    cluster.client().put(Put::new("k", "1")).await.unwrap();
    cluster.stop(2).await;
    copy(&cluster.member(2).data, &stopped);
    cluster.start(2).await;
    cluster.wait_for_voters(3).await;
    // Two followers detect each other's restarts only by their pings.
    let restarted = &*cluster.member_mut(2).process().unwrap();
    let has_pinged = || async { (restarted.log().matches("member is reachable").count() >= 2).then_some(()) };
    eventually("both other members know of the restart", has_pinged).await;
    cluster.stop(1).await;
    let put = || async { cluster.client().put(Put::new("x", "acknowledged")).await.ok() };
    eventually("a put on two members", put).await;
    cluster.kill(0);
    cluster.kill(2);
    cluster.spawn(1);
    let log = start_on_copy(&mut cluster, 2, &stopped).await;
    assert!(log.contains("had another boot") && log.contains("cluster replace"), "{log}");
    assert!(cluster.client().put(Put::new("y", "1")).await.is_err(), "acknowledged by one of three members");

    cluster.start(0).await;
    let client = cluster.client_of(1);
    let read = || async { client.get(Get::key("x")).await.ok() };
    assert_eq!(eventually("a read", read).await.kvs.len(), 1, "the acknowledged write is lost");
    cluster.start(2).await;
    cluster.wait_for_voters(3).await;

    // The leader knows which entries this member has acknowledged.
    copy(&cluster.member(2).data, &running);
    for number in 0..10 {
        cluster.client().put(Put::new(format!("k{number}"), "1")).await.unwrap();
    }
    cluster.client_of(2).get(Get::key("k9")).await.unwrap();
    cluster.kill(2);
    let log = start_on_copy(&mut cluster, 2, &running).await;
    assert!(log.contains("this disk is an older copy") && log.contains("cluster replace"), "{log}");

    let name = cluster.member(2).name.clone();
    let line = cluster.join_command(&["replace", &name]).await.unwrap();
    cluster.join(&line, &name).await.unwrap();
    cluster.wait_for_voters(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_can_be_forced_when_no_other_member_is_left() {
    let mut cluster = Cluster::of_three().await;
    cluster.client().put(Put::new("k", "1")).await.unwrap();
    cluster.client_of(2).get(Get::key("k")).await.unwrap();
    cluster.stop(2).await;
    let data = cluster.member(2).data.clone();
    let old = Path::new(&cluster.path("old")).to_owned();
    copy(&data, &old);
    cluster.start(2).await;
    cluster.wait_for_voters(3).await;
    // With this read the leader detects the member's restart.
    cluster.client_of(2).get(Get::key("k")).await.unwrap();
    cluster.kill(2);
    std::fs::remove_dir_all(&data).unwrap();
    copy(&old, &data);
    cluster.spawn(2);
    let (code, log) = cluster.wait_for_exit(2).await;
    assert!(code != Some(0) && log.contains("had another boot"), "{code:?} {log}");
    cluster.kill(0);
    cluster.kill(1);
    cluster.spawn(2);
    let (code, log) = cluster.wait_for_exit(2).await;
    assert!(code != Some(0) && log.contains("had another boot"), "the next start must fail too: {code:?} {log}");

    cluster.member_mut(2).add_flag("--force-new-cluster");
    cluster.start(2).await;
    cluster.wait_for_voters(1).await;
    assert_eq!(cluster.client_of(2).get(Get::key("k")).await.unwrap().kvs.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_member_is_exported_without_contacting_the_cluster() {
    let mut cluster = Cluster::of_three().await;
    cluster.client().put(Put::new("k", "1")).await.unwrap();
    let known = |cluster: &Cluster| {
        let client = cluster.client();
        async move { client.member_list().await.unwrap().members }
    };
    let before = known(&cluster).await;
    cluster.client_of(2).get(Get::key("k")).await.unwrap();
    cluster.stop(2).await;
    let file = cluster.path("exported.db");
    let empty = cluster.path("empty");
    let data = cluster.member(2).data_dir().to_owned();
    cluster.run(&["snapshot", "export", &file, "--data-dir", &data]).await.unwrap();
    let reported = cluster.run(&["snapshot", "status", &file, "-w", "json"]).await.unwrap();
    assert!(!reported.contains("\"totalKey\":0"), "{reported}");
    assert_eq!(known(&cluster).await, before);
    cluster.start(2).await;
    cluster.wait_for_voters(3).await;
    assert_eq!(known(&cluster).await, before);

    std::fs::create_dir(&empty).unwrap();
    let rejection = cluster.run(&["snapshot", "export", &file, "--data-dir", &empty]).await.unwrap_err();
    assert!(rejection.contains("is not a member's data directory"), "{rejection}");
    assert_eq!(std::fs::read_dir(&empty).unwrap().count(), 0);
}

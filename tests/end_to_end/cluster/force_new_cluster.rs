//! `--force-new-cluster`: one member continues alone after the quorum is lost permanently.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use client::{Client, Get, Put};
use harness::{Cluster, eventually};
use tokio::task::JoinSet;
use types::Revision;

const FORCE: &str = "--force-new-cluster";
const WRITERS: usize = 4;

/// Puts one key after another, and records the acknowledged ones.
async fn write(client: Client, writer: usize, acknowledged: Arc<Mutex<BTreeSet<String>>>) {
    for number in 0..u64::MAX {
        let key = format!("{writer}/{number:06}");
        if client.put(Put::new(key.clone(), key.clone())).await.is_ok() {
            acknowledged.lock().unwrap().insert(key);
        }
    }
}

/// The keys on one member.
async fn keys_of(cluster: &Cluster, at: usize) -> BTreeSet<String> {
    let client = cluster.client_of(at);
    let get = Get { serializable: true, ..Get::prefix("") };
    let read = || async { client.get(get.clone()).await.ok() };
    let found = eventually("a read", read).await;
    found.kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

async fn hash(cluster: &Cluster, at: usize, revision: Option<Revision>) -> Option<(u32, Revision)> {
    let hash = cluster.client_of(at).hash_kv(revision).await.ok()?;
    Some((hash.hash, hash.revision))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_member_continues_with_all_its_data() {
    let mut cluster = Cluster::of_three().await;
    let survivor = (cluster.leader().await + 1) % 3;
    let lost: Vec<_> = (0..3).filter(|at| *at != survivor).collect();
    let acknowledged = Arc::<Mutex<BTreeSet<String>>>::default();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(cluster.client(), writer, Arc::clone(&acknowledged)));
    }
    eventually("300 acknowledged puts", || async { (acknowledged.lock().unwrap().len() > 300).then_some(()) }).await;
    let acknowledged_keys = acknowledged.lock().unwrap().clone();
    // After a linearizable read the member has all acknowledged keys.
    cluster.client_of(survivor).get(Get::key("0/000000")).await.unwrap();
    for at in &lost {
        cluster.kill(*at);
    }
    writers.shutdown().await;
    let before = keys_of(&cluster, survivor).await;
    assert!(acknowledged_keys.is_subset(&before));
    let (hashed, revision) = eventually("a hash", || hash(&cluster, survivor, None)).await;
    cluster.kill(survivor);

    cluster.member_mut(survivor).add_flag(FORCE);
    cluster.start(survivor).await;
    let report = cluster.wait_for_voters(1).await;
    let log = cluster.member_mut(survivor).process().unwrap().log();
    for at in &lost {
        let name = &cluster.member(*at).name;
        assert!(
            log.contains("made this the only member of the cluster") && log.contains(&format!("({name})")),
            "{log}"
        );
    }
    assert_eq!(report["members"][0]["name"].as_str(), Some(cluster.member(survivor).name.as_str()));
    cluster.client().put(Put::new("after", "1")).await.unwrap();
    let now = keys_of(&cluster, survivor).await;
    assert!(before.is_subset(&now) && now.contains("after"));
    let same = eventually("a hash", || hash(&cluster, survivor, Some(revision))).await;
    assert_eq!(same.0, hashed, "earlier data has changed");

    // The two old members would be a quorum of the old cluster.
    for at in &lost {
        cluster.spawn(*at);
    }
    for at in &lost {
        let (code, log) = cluster.wait_for_exit(*at).await;
        assert!(code != Some(0) && log.contains("was removed from the cluster"), "{code:?} {log}");
    }
    cluster.client_of(survivor).put(Put::new("undisturbed", "1")).await.unwrap();

    let line = cluster.join_command(&["add", "new"]).await.unwrap();
    let new = cluster.join(&line, "new").await.unwrap();
    cluster.wait_for_voters(2).await;
    let equal = || async {
        let first = hash(&cluster, survivor, None).await?;
        let second = hash(&cluster, new, None).await?;
        (first == second).then_some(())
    };
    eventually("equal hashes", equal).await;
    assert!(before.is_subset(&keys_of(&cluster, new).await));

    // The operator forgot to remove the flag.
    cluster.kill(survivor);
    cluster.spawn(survivor);
    let (code, log) = cluster.wait_for_exit(survivor).await;
    assert!(code != Some(0) && log.contains("others have joined since"), "{code:?} {log}");
    cluster.member_mut(survivor).remove_flag(FORCE);
    cluster.start(survivor).await;
    cluster.wait_for_voters(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_data_directory_cannot_be_forced() {
    let cluster = Cluster::bootstrap().await;
    let empty = cluster.path("empty");
    let rejection = cluster.run(&["server", "--data-dir", &empty, FORCE]).await.unwrap_err();
    assert!(rejection.contains("is empty") && rejection.contains("--data-dir"), "{rejection}");
    assert!(!std::path::Path::new(&empty).join("state").exists());
}

//! `--corrupt-check-time`: finds a member whose data differs although all checksums are valid.

use std::path::Path;

use ca::CaLog;
use client::{Get, Put};
use engine::{Batch, Durability, EngineDir, Keyspace, Options, Read};
use harness::{Cluster, eventually};
use store::Store;

/// Replaces `from` by `to`, of equal length, in all keys and values of a stopped member. The checksums stay valid.
pub(super) fn rewrite(data: &Path, from: &[u8], to: &[u8]) {
    let keyspaces = [Store::KEYSPACES, CaLog::KEYSPACES, &[Keyspace::new("raft")]].concat();
    let engine_dir = EngineDir::open(&data.join("state"), &keyspaces, &Options::default()).unwrap();
    let engine = engine_dir.engine();
    let mut batch = Batch::new();
    let mut rewritten = 0;
    for &keyspace in Store::KEYSPACES {
        for (key, mut value) in engine.rows(keyspace).unwrap() {
            if let Some(at) = value.windows(from.len()).position(|part| part == from) {
                value[at..at + to.len()].copy_from_slice(to);
                batch.put(keyspace, key, value);
                rewritten += 1;
            }
        }
    }
    assert!(rewritten > 0, "no row contains the text");
    engine.write(batch, Durability::Synced).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_names_the_member_whose_data_differs() {
    let mut cluster = Cluster::of_three().await;
    cluster.client().put(Put::new("k", "as it was written")).await.unwrap();
    cluster.client_of(2).get(Get::key("k")).await.unwrap();
    for at in [0, 1, 2] {
        cluster.stop(at).await;
        cluster.member_mut(at).add_flag("--corrupt-check-time=200ms");
        if at == 2 {
            rewrite(&cluster.member(2).data, b"as it was written", b"as it was altered");
        }
        cluster.start(at).await;
        if at != 2 {
            cluster.wait_for_voters(3).await;
        }
    }

    let name = cluster.member(2).name.clone();
    let endpoints = cluster.endpoints();
    let listed = cluster.run(&["member", "list", "--endpoints", &endpoints]).await.unwrap();
    let id = listed.lines().find(|line| line.contains(&format!(", {name},"))).and_then(|line| line.split(',').next());
    let id = u64::from_str_radix(id.unwrap(), 16).unwrap();
    let alarms = || async {
        let listed = cluster.run(&["alarm", "list", "--endpoints", &endpoints]).await.ok()?;
        Some(listed).filter(|listed| !listed.trim().is_empty())
    };
    assert_eq!(eventually("an alarm", alarms).await.trim(), format!("memberID:{id} alarm:CORRUPT"));
    let rejection = cluster.client().put(Put::new("k", "something else")).await.unwrap_err();
    assert!(rejection.to_string().contains("corrupt cluster"), "{rejection}");

    cluster.stop(2).await;
    let line = cluster.join_command(&["replace", &name]).await.unwrap();
    cluster.join(&line, &name).await.unwrap();
    cluster.run(&["alarm", "disarm", "--endpoints", &cluster.endpoints()]).await.unwrap();
    cluster.wait_for_voters(3).await;
    let read = cluster.client().get(Get::key("k")).await.unwrap();
    assert_eq!(read.kvs[0].value, "as it was written");
}

//! Clusters that grow with member tokens, lose members and replace them.

use std::{fs, path::Path};

use client::{Get, Put};
use harness::{Cluster, etcdctl_command, eventually};

/// etcd's own client, with all members' addresses.
fn etcdctl(endpoints: &str, args: &[&str]) -> String {
    let output = etcdctl_command(endpoints).args(args).output().expect("etcdctl is installed: scripts/setup.sh test");
    assert!(output.status.success(), "etcdctl {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn put(cluster: &Cluster, key: &str) {
    let client = cluster.client();
    let done = || async { client.put(Put::new(key.to_owned(), "1")).await.ok() };
    eventually(&format!("put {key}"), done).await;
}

async fn assert_keys_on(cluster: &Cluster, keys: &[&str], members: &[usize]) {
    for &at in members {
        let client = cluster.client_of(at);
        let found = || async { client.get(Get::prefix("")).await.ok() };
        let found = eventually("a read", found).await;
        let found: Vec<_> = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
        for key in keys {
            assert!(found.iter().any(|one| one == key), "{key} is not at {}: {found:?}", cluster.member(at).name);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_join_are_replaced_and_removed() {
    let mut cluster = Cluster::of_three().await;
    put(&cluster, "before").await;
    assert_keys_on(&cluster, &["before"], &[0, 1, 2]).await;
    let listed = etcdctl(&cluster.endpoints(), &["member", "list"]);
    assert_eq!((listed.lines().count(), listed.matches("started").count()), (3, 3), "{listed}");

    // Writes continue after the leader is killed.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    put(&cluster, "during").await;
    cluster.start(leader).await;
    cluster.wait_for_voters(3).await;
    assert_keys_on(&cluster, &["before", "during"], &[leader]).await;
    let health = etcdctl(&cluster.endpoints(), &["endpoint", "health"]);
    assert!(health.matches("is healthy").count() <= 3);

    // A fourth member joins as a learner and is promoted.
    let line = cluster.join_command(&["add", "d", "--learner"]).await.unwrap();
    let fourth = cluster.join(&line, "d").await.unwrap();
    let learner = || async {
        let report = cluster.report().await?;
        let members = report["members"].as_array()?.clone();
        members.into_iter().find(|member| member["role"] == "learner" && member["health"] == "healthy")
    };
    eventually("a learner", learner).await;
    let endpoints = cluster.endpoints();
    let promote = || async { cluster.run(&["cluster", "promote", "d", "--endpoints", &endpoints]).await.ok() };
    eventually("the learner is promoted", promote).await;
    cluster.wait_for_voters(4).await;
    assert_keys_on(&cluster, &["before", "during"], &[fourth]).await;

    // A member is lost permanently. A new one replaces it under the same name.
    let lost = cluster.len() - 2;
    let name = cluster.member(lost).name.clone();
    cluster.kill(lost);
    let line = cluster.join_command(&["replace", &name]).await.unwrap();
    let new = cluster.join(&line, &name).await.unwrap();
    cluster.wait_for_voters(4).await;
    assert_keys_on(&cluster, &["before", "during"], &[new]).await;

    // Another member becomes leader, and is then removed.
    let endpoints = cluster.endpoints();
    cluster.run(&["cluster", "transfer", "d", "--endpoints", &endpoints]).await.unwrap();
    let moved = || async { (cluster.leader().await == fourth).then_some(()) };
    eventually("d is the leader", moved).await;
    cluster.run(&["cluster", "remove", "d", "--endpoints", &endpoints]).await.unwrap();
    let (code, log) = cluster.wait_for_exit(fourth).await;
    assert!(code != Some(0) && log.contains("removed"), "{code:?} {log}");
    put(&cluster, "after").await;
    cluster.wait_for_voters(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_join_can_be_repeated() {
    let cluster = Cluster::bootstrap().await;
    let line = cluster.join_command(&["add", "c"]).await.unwrap();
    let member = cluster.new_member("c");
    let data_dir = Path::new(member.data_dir());
    // After a crash between the request and its response, only the request's nonce is on the disk.
    let interrupt = || {
        if data_dir.exists() {
            fs::remove_dir_all(data_dir).unwrap();
        }
        fs::create_dir(data_dir).unwrap();
        fs::write(data_dir.join("joining.nonce"), [7; 32]).unwrap();
    };
    interrupt();
    let first = cluster.join_as(&line, &member).await.unwrap();
    interrupt();
    assert_eq!(cluster.join_as(&line, &member).await.unwrap(), first, "the second join created another member");
    assert!(!data_dir.join("joining.nonce").exists());
    let rejection = cluster.join_as(&line, &cluster.new_member("c")).await.unwrap_err();
    assert!(rejection.contains("with the same --data-dir") || rejection.contains("already"), "{rejection}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_work_through_every_member() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.client_of(follower);
    let granted = client.lease_grant(std::time::Duration::from_mins(1), None).await.unwrap();
    client.put(Put { lease: Some(granted.id), ..Put::new("leased", "1") }).await.unwrap();
    let kept = client.lease_keep_alive_once(granted.id).await.unwrap();
    assert_eq!(kept.ttl, std::time::Duration::from_mins(1));
    for at in 0..3 {
        let left = cluster.client_of(at).lease_time_to_live(granted.id, true).await.unwrap();
        assert!(left.remaining.is_some_and(|ttl| ttl > std::time::Duration::from_secs(30)), "{left:?}");
        assert_eq!(left.keys.len(), 1);
        // The members' server discovery keys have leases, too.
        assert!(cluster.client_of(at).leases().await.unwrap().leases.contains(&granted.id));
    }
    let short = client.lease_grant(std::time::Duration::from_secs(2), None).await.unwrap();
    client.put(Put { lease: Some(short.id), ..Put::new("short", "1") }).await.unwrap();
    let expired = || async { client.get(Get::key("short")).await.ok().filter(|got| got.kvs.is_empty()) };
    eventually("the lease expires", expired).await;
    assert_eq!(client.get(Get::key("leased")).await.unwrap().kvs.len(), 1);
}

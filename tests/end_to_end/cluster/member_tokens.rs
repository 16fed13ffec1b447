//! Rejected attempts to join: the error says why, and what to do.

use std::fs;

use harness::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_token_is_valid_for_one_member_with_one_name_in_one_cluster() {
    let mut cluster = Cluster::bootstrap().await;
    let line = cluster.join_command(&["add", "c"]).await.unwrap();
    let token = line.split(' ').find(|word| word.starts_with("meshstore-join-")).unwrap().to_owned();

    let wrong = line.replace(&token, &format!("{token}x"));
    let rejection = cluster.join_as(&wrong, &cluster.new_member("c")).await.unwrap_err();
    assert!(rejection.contains("no such join token") && rejection.contains("cluster add"), "{rejection}");

    let rejection = cluster.join_as(&line.replace("--name c", "--name d"), &cluster.new_member("d")).await.unwrap_err();
    assert!(rejection.contains("is for a member named c"), "{rejection}");

    let other = Cluster::bootstrap().await;
    let theirs = other.join_command(&["add", "c"]).await.unwrap();
    let ca_cert_hash = |line: &str| line.split(' ').next_back().unwrap().to_owned();
    let foreign = line.replace(&ca_cert_hash(&line), &ca_cert_hash(&theirs));
    let rejection = cluster.join_as(&foreign, &cluster.new_member("c")).await.unwrap_err();
    assert!(rejection.contains("another CA than --ca-cert-hash"), "{rejection}");

    let as_a = format!("{line} --initial-advertise-peer-urls {}", cluster.member(0).peer_url());
    let rejection = cluster.join_as(&as_a, &cluster.new_member("c")).await.unwrap_err();
    assert!(
        rejection.contains("has the peer address") && rejection.contains("--initial-advertise-peer-urls"),
        "{rejection}"
    );

    // A new join token replaces a lost one.
    let lost = line;
    let line = cluster.join_command(&["add", "c"]).await.unwrap();
    let rejection = cluster.join_as(&lost, &cluster.new_member("c")).await.unwrap_err();
    assert!(rejection.contains("was revoked"), "{rejection}");
    let at = cluster.join(&line, "c").await.unwrap();
    cluster.wait_for_voters(2).await;
    let rejection = cluster.join_as(&line, &cluster.new_member("c")).await.unwrap_err();
    assert!(rejection.contains("member named c already") || rejection.contains("used already"), "{rejection}");
    let rejection = cluster.join_command(&["add", "c"]).await.unwrap_err();
    assert!(rejection.contains("a member named c already") && rejection.contains("cluster replace"), "{rejection}");
    let rejection = cluster.join_as(&theirs, cluster.member(at)).await.unwrap_err();
    assert!(rejection.contains("belongs to member c already"), "{rejection}");

    let expiring = cluster.join_command(&["add", "e", "--ttl", "1s"]).await.unwrap();
    let expired = || async {
        let rejection = cluster.join_as(&expiring, &cluster.new_member("e")).await.err();
        rejection.filter(|rejection| rejection.contains("expired"))
    };
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    eventually("the join token expires", expired).await;
    assert!(
        !fs::read_to_string(cluster.path(&log_of(&cluster, 0))).unwrap().contains(&token),
        "the log contains the token"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_cannot_have_the_same_name() {
    let mut cluster = Cluster::bootstrap().await;
    let line = cluster.join_command(&["add", "c"]).await.unwrap();
    let at = cluster.join(&line, "c").await.unwrap();
    cluster.wait_for_voters(2).await;
    assert_eq!(cluster.stop(at).await, Some(0));
    cluster.member_mut(at).rename("a");
    cluster.spawn(at);
    let (code, log) = cluster.wait_for_exit(at).await;
    assert_ne!(code, Some(0), "{log}");
    assert!(log.contains("there is a member named a already") && log.contains("another name (--name)"), "{log}");

    cluster.member_mut(at).rename("d");
    cluster.start(at).await;
    let names = |report: serde_json::Value| {
        let members = report["members"].as_array().unwrap().clone();
        members.iter().map(|member| member["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let renamed = || async { cluster.report().await.map(names).filter(|names| names == &["a", "d"]) };
    eventually("the member has a unique name", renamed).await;
}

fn log_of(cluster: &Cluster, at: usize) -> String {
    let member = cluster.member(at);
    format!("{}-{}.log", member.name, member.etcd.port())
}

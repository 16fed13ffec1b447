//! Clusters formed as with etcd: by `--initial-cluster`, with an operator's certificates.

use client::{Get, Put};
use harness::{Cluster, eventually, peer_certificates};

#[tokio::test(flavor = "multi_thread")]
async fn three_members_form_a_cluster_and_a_fourth_is_added() {
    let dir = tempfile::tempdir().unwrap();
    let flags = peer_certificates(dir.path());
    let mut cluster = Cluster::with_initial_cluster(&["a", "b", "c"], &flags).await;
    cluster.wait_for_voters(3).await;
    let client = cluster.client();
    client.put(Put::new("k", "v")).await.unwrap();
    for at in 0..3 {
        assert_eq!(cluster.client_of(at).get(Get::key("k")).await.unwrap().kvs.len(), 1);
    }

    let fourth = cluster.prepare_member("d", &flags);
    let url = cluster.member(fourth).peer_url();
    client.member_add(vec![url], false).await.unwrap();
    cluster.start(fourth).await;
    cluster.wait_for_voters(4).await;
    let read = || async { cluster.client_of(fourth).get(Get::key("k")).await.ok() };
    assert_eq!(eventually("a read through the fourth", read).await.kvs.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_must_be_added_before_it_starts() {
    let dir = tempfile::tempdir().unwrap();
    let flags = peer_certificates(dir.path());
    let mut cluster = Cluster::with_initial_cluster(&["a", "b"], &flags).await;
    cluster.wait_for_voters(2).await;
    let new_member = cluster.prepare_member("c", &flags);
    cluster.spawn(new_member);
    let (code, log) = cluster.wait_for_exit(new_member).await;
    assert!(code != Some(0) && log.contains("meshstore store member add"), "{code:?} {log}");
}

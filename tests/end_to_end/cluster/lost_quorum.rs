//! Members that lost the quorum, or their own disk.

use std::net::SocketAddr;

use client::Put;
use harness::{Cluster, Process, eventually};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

async fn http_get(address: SocketAddr, path: &str) -> String {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes()).await.unwrap();
    let mut page = String::new();
    connection.read_to_string(&mut page).await.unwrap();
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_member_reports_no_leader_and_cancels_watches() {
    let mut cluster = Cluster::of_three().await;
    let survivor = cluster.leader().await;
    let dir = tempfile::tempdir().unwrap();
    let address = cluster.member(survivor).etcd;
    // etcdctl requires a leader for its watches.
    let flags = [&format!("--endpoints={address}"), "watch", "k"];
    let watching = std::sync::Mutex::new(Process::start("watch", "etcdctl", flags, dir.path()));
    // The watch may start after the first puts.
    let writer = cluster.client();
    let event = || async {
        writer.put(Put::new("k", "seen")).await.unwrap();
        watching.lock().unwrap().log().contains("seen").then_some(())
    };
    eventually("an event", event).await;
    assert!(http_get(address, "/metrics").await.contains("\netcd_server_has_leader 1\n"));
    for other in (0..3).filter(|other| *other != survivor) {
        cluster.kill(other);
    }

    let unhealthy = || async { http_get(address, "/health").await.contains("RAFT NO LEADER").then_some(()) };
    eventually("no leader", unhealthy).await;
    let metrics = http_get(address, "/metrics").await;
    assert!(metrics.contains("\netcd_server_has_leader 0\n") && metrics.contains("\netcd_server_is_leader 0\n"));
    let status = cluster.client_of(survivor).status().await.unwrap();
    assert_eq!((status.leader, status.errors), (0, vec!["etcdserver: no leader".to_owned()]));
    eventually("the watch is canceled", || async { watching.lock().unwrap().exit_status() }).await;
    let reported = watching.lock().unwrap().log();
    assert!(reported.contains("etcdserver: no leader"), "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_its_disk_does_not_create_a_new_cluster() {
    let cluster = Cluster::bootstrap().await;
    let empty = cluster.path("empty");
    let args = ["server", "--data-dir", &empty, "--initial-cluster-state", "existing"];
    let rejection = cluster.run(&args).await.unwrap_err();
    assert!(rejection.contains("is empty") && rejection.contains("cluster replace"), "{rejection}");
    assert!(!std::path::Path::new(&empty).join("state").exists());
}

//! Rolling restarts under load, and notifications to systemd.

use std::{os::unix::net::UnixDatagram, time::Duration};

use super::load::Load;
use harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_causes_only_retryable_failures() {
    let mut cluster = Cluster::of_three().await;
    let load = Load::start(&cluster);
    for at in 0..3 {
        load.more(100).await;
        assert_eq!(cluster.stop(at).await, Some(0));
        cluster.start(at).await;
        cluster.wait_for_voters(3).await;
    }
    load.end(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_is_notified_when_a_member_serves_and_stops() {
    let mut cluster = Cluster::bootstrap().await;
    assert_eq!(cluster.stop(0).await, Some(0));
    let path = cluster.path("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    let reported = || {
        let mut message = [0; 64];
        let length = socket.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).trim().to_owned()
    };
    cluster.spawn_with(0, &["env", &format!("NOTIFY_SOCKET={path}")]);
    assert_eq!(reported(), "READY=1");
    assert!(std::net::TcpStream::connect(cluster.endpoints()).is_ok(), "not reachable although it is ready");
    cluster.stop(0).await;
    assert_eq!(reported(), "STOPPING=1");
}

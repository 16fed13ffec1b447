//! Disks on which fsync fails or hangs.

use std::time::Duration;

use client::Get;
use harness::{eventually, quick_or_long};

use harness::strace::SyncFault;

use crate::run::Run;

/// How long a sync hangs. It is much longer than an election takes.
const STALL: Duration = Duration::from_secs(30);

/// After a failed sync the contents of the disk are unknown. The member stops, and continues after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_stops_only_its_member() {
    let mut run = Run::start("a_failed_sync_stops_only_its_member").await;
    let leader = run.leader().await;
    let errors = [("EIO", "Input/output error"), ("ENOSPC", "No space left on device")];
    for (at, (error, text)) in [leader, (leader + 1) % 3].into_iter().zip(errors) {
        let pid = run.pid(at);
        let Some(fault) = SyncFault::fail(pid, error).await else { return };
        let (code, log) = run.wait_for_exit(at).await;
        assert!(code.is_some_and(|code| code != 0), "the exit code after a failed sync is {code:?}");
        assert!(log.contains(text), "{log}");
        drop(fault);
        run.wait_for_writes("without the member whose sync failed").await;
        run.spawn(at);
        run.wait_for_writes("after that member has recovered").await;
    }
    run.finish().await;
}

/// A leader that cannot write is replaced by one that can.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_steps_down() {
    let mut run = Run::start("a_leader_whose_disk_hangs_steps_down").await;
    for _ in 0..quick_or_long(1, 2) {
        let leader = run.leader().await;
        let pid = run.pid(leader);
        let Some(fault) = SyncFault::stall(pid, STALL).await else { return };
        let next = run.leader_except(&[leader]).await;
        assert_ne!(next, leader);
        run.wait_for_writes("under a leader with a working disk").await;
        drop(fault);
        run.wait_for_writes("when the disk works again").await;
        run.assert_no_member_exited();
    }
    run.finish().await;
}

/// A follower whose disk hangs delays no other member, and its clients fail over to others.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_hangs_delays_no_other_member() {
    let mut run = Run::start("a_follower_whose_disk_hangs_delays_no_other_member").await;
    let follower = (run.leader().await + 1) % 3;
    let pid = run.pid(follower);
    let Some(fault) = SyncFault::stall(pid, STALL).await else { return };
    let client = run.client_of(follower);
    let rejected = || async {
        let error = client.get(Get::key("k")).await.err()?.to_string();
        error.contains("no leader").then_some(())
    };
    eventually("the member rejects requests, so that clients try another", rejected).await;
    for _ in 0..5 {
        run.wait_for_writes("while a follower's disk hangs").await;
    }
    drop(fault);
    run.finish().await;
}

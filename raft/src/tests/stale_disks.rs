//! Members on older copies of their disks.

use std::time::Duration;

use super::{
    Disk,
    cluster::{Cluster, with_timeout},
    command,
};
use crate::{Config, RaftError, types::log_id};

/// Starts a member on `disk`, and returns why it stopped.
async fn rejected(cluster: &mut Cluster, member: u64, disk: Disk) -> String {
    cluster.disks.insert(member, disk);
    let fatal = match cluster.try_start(member, cluster.new_cluster()).await {
        Ok(()) => {
            let fatal = with_timeout("fatal error", cluster.raft(member).fatal()).await;
            drop(cluster.stop(member).await);
            fatal
        }
        Err(error) => error,
    };
    match fatal {
        RaftError::LostData { reason } => reason,
        other => panic!("{other}"),
    }
}

/// Starts a member, and waits until the others know of this boot.
async fn start_and_wait_until_known(cluster: &mut Cluster, member: u64) {
    cluster.start(member).await;
    cluster.all_pinged().await;
    let boot_count = |raft: crate::Raft<super::TestStateMachine>| {
        let known = raft.known();
        known.iter().find(|(id, _)| *id == member).map(|(_, known)| known.disk.boot_count)
    };
    let all: Vec<u64> = cluster.members.keys().copied().collect();
    let is_known = || all.iter().all(|id| boot_count(cluster.raft(*id)) == boot_count(cluster.raft(member)));
    cluster.until("all members to know the boot ID", || is_known().then_some(())).await;
}

async fn restart(cluster: &mut Cluster, member: u64) {
    cluster.stop(member).await.unwrap();
    start_and_wait_until_known(cluster, member).await;
}

fn others(member: u64) -> [u64; 2] {
    [1, 2, 3].into_iter().filter(|other| *other != member).collect::<Vec<_>>().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_on_an_older_copy_of_its_disk_is_rejected_permanently() {
    let mut cluster = Cluster::with_members(3).await;
    let member = cluster.follower().await;
    let [left, _] = others(member);
    cluster.all_pinged().await;
    for (boot_count, expected) in [(1, "had another boot"), (2, "this is boot"), (3, "this is boot")] {
        cluster.stop(member).await.unwrap();
        let copy = cluster.disks[&member].copy();
        start_and_wait_until_known(&mut cluster, member).await;
        for _ in 1..boot_count {
            restart(&mut cluster, member).await;
        }
        cluster.stop(member).await.unwrap();
        let current_disk = cluster.disks[&member].clone();
        let first = rejected(&mut cluster, member, copy.clone()).await;
        assert!(first.contains(expected), "{boot_count}: {first}");
        // Both others reject it, so either of them may be the first to report.
        let again = rejected(&mut cluster, member, copy).await;
        assert!(again.contains(expected), "it does not start again: {again}");
        with_timeout("response", cluster.raft(left).propose(command(boot_count))).await.unwrap();

        cluster.disks.insert(member, current_disk);
        start_and_wait_until_known(&mut cluster, member).await;
        with_timeout("read", cluster.raft(member).read_barrier()).await.unwrap();
    }
    cluster.shutdown().await;
}

/// By then the copy was started as many times as the member itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_was_started_several_times_in_isolation_is_rejected() {
    let mut cluster = Cluster::with_members(3).await;
    let member = cluster.follower().await;
    cluster.all_pinged().await;
    cluster.stop(member).await.unwrap();
    let copy = cluster.disks[&member].copy();
    start_and_wait_until_known(&mut cluster, member).await;
    cluster.stop(member).await.unwrap();

    cluster.disks.insert(member, copy.clone());
    cluster.net.isolate(member, [1, 2, 3]);
    for _ in 0..3 {
        cluster.start(member).await;
        cluster.stop(member).await.unwrap();
    }
    cluster.net.heal();
    let reason = rejected(&mut cluster, member, copy).await;
    assert!(reason.contains("had another boot"), "{reason}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_made_while_the_member_ran_is_rejected() {
    let mut cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let member = cluster.follower().await;
    cluster.all_pinged().await;
    let copy = cluster.disks[&member].copy();
    for number in 0..20 {
        cluster.raft(leader).propose(command(number)).await.unwrap();
    }
    cluster.wait_for_agreement(&[1, 2, 3], 20).await;
    cluster.stop(member).await.unwrap();
    let current_disk = cluster.disks[&member].clone();
    // The third member would take the copy for the member, and then the member for a copy.
    cluster.net.isolate(member, [6 - leader - member]);
    let reason = rejected(&mut cluster, member, copy).await;
    assert!(reason.contains("its log ended at"), "{reason}");
    with_timeout("response", cluster.raft(leader).propose(command(20))).await.unwrap();
    cluster.net.heal();

    cluster.disks.insert(member, current_disk);
    cluster.start(member).await;
    cluster.wait_for_agreement(&[1, 2, 3], 21).await;
    cluster.shutdown().await;
}

/// The leader that received the acknowledgements is down. Another member has recorded them, and has restarted since.
#[tokio::test(flavor = "multi_thread")]
async fn other_members_remember_the_entries_that_a_member_had() {
    let mut cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let member = cluster.follower().await;
    let other = 6 - leader - member;
    cluster.all_pinged().await;
    let copy = cluster.disks[&member].copy();
    for number in 0..20 {
        cluster.raft(leader).propose(command(number)).await.unwrap();
    }
    cluster.wait_for_agreement(&[1, 2, 3], 20).await;
    // It pings the leader when it starts, and saves the records in the response.
    restart(&mut cluster, other).await;
    let known =
        |raft: crate::Raft<super::TestStateMachine>| raft.known().into_iter().find(|(id, _)| *id == member).unwrap().1;
    cluster.until("acknowledged entries", || known(cluster.raft(other)).acknowledged.map(drop)).await;
    cluster.stop(other).await.unwrap();
    cluster.stop(member).await.unwrap();
    cluster.stop(leader).await.unwrap();
    cluster.start(other).await;
    let reason = rejected(&mut cluster, member, copy).await;
    assert!(reason.contains("its log ended at"), "{reason}");
    cluster.start(leader).await;
    cluster.wait_for_agreement(&[leader, other], 20).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_loses_no_acknowledged_write() {
    let mut cluster = Cluster::with_members(3).await;
    cluster.all_pinged().await;
    let leader = cluster.leader().await;
    let member = cluster.follower().await;
    let down = 6 - leader - member;
    cluster.stop(member).await.unwrap();
    let copy = cluster.disks[&member].copy();
    start_and_wait_until_known(&mut cluster, member).await;
    cluster.stop(down).await.unwrap();
    let among = [leader, member];
    let leader = cluster.leader_among(&among).await;
    cluster.raft(leader).propose(command(1)).await.unwrap();
    cluster.wait_for_agreement(&among, 1).await;

    // Now only one disk has the write, and its member is down.
    let one = among[0];
    cluster.stop(one).await.unwrap();
    cluster.stop(member).await.unwrap();
    cluster.start(down).await;
    rejected(&mut cluster, member, copy).await;
    assert_eq!(cluster.raft(down).status().leader, None);
    cluster.start(one).await;
    cluster.leader().await;
    assert_eq!(cluster.wait_for_agreement(&[one, down], 1).await, [command(1)]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_acknowledged_entries_stops() {
    let mut cluster = Cluster::with_members(3).await;
    cluster.all_pinged().await;
    let leader = cluster.leader().await;
    let member = cluster.follower().await;
    cluster.raft(leader).known_peers().report_lost_entries(member, &log_id(1, 1));
    let fatal = with_timeout("fatal error", cluster.raft(member).fatal()).await;
    assert!(matches!(&fatal, RaftError::LostData { reason } if reason.contains("lost entries")), "{fatal}");
    drop(cluster.stop(member).await);
    cluster.raft(leader).propose(command(0)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_started_while_the_member_runs_is_rejected() {
    // A member that is too busy to respond would be considered stopped.
    let slow_elections = |config| Config { election_timeout: Duration::from_secs(4), ..config };
    let mut cluster = Cluster::with_config(3, slow_elections).await;
    cluster.all_pinged().await;
    for member in [cluster.follower().await, cluster.leader().await] {
        let copy = cluster.disks[&member].copy();
        let fatal = match cluster.launch(member, cluster.new_cluster(), &copy).await {
            Ok(duplicate) => {
                let fatal = with_timeout("fatal error", duplicate.fatal()).await;
                drop(duplicate.shutdown().await);
                fatal
            }
            Err(fatal) => fatal,
        };
        assert!(matches!(&fatal, RaftError::LostData { reason } if reason.contains("this disk is a copy")), "{fatal}");
    }
    with_timeout("response", cluster.raft(1).propose(command(1))).await.unwrap();
    cluster.wait_for_agreement(&[1, 2, 3], 1).await;
    // The other members still accept the original member, also after a restart.
    let member = cluster.follower().await;
    restart(&mut cluster, member).await;
    cluster.shutdown().await;
}

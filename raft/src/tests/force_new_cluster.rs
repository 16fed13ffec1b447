//! `--force-new-cluster`: a member continues alone after the quorum is permanently lost.

use std::collections::BTreeSet;

use super::{
    Disk,
    cluster::{Cluster, node, with_timeout},
    command, config,
    membership::begin_voter_change,
};
use crate::{Config, MemberId, MembershipChangeError, RaftError, Role};

/// Starts a member with `--force-new-cluster`. It is the leader when this returns.
async fn force(cluster: &mut Cluster, member: u64) {
    cluster.config.force_new_cluster = true;
    cluster.start(member).await;
    cluster.config.force_new_cluster = false;
    let members = cluster.raft(member).members();
    let listed: Vec<_> = members.iter().map(|one| (one.id.0, one.role, one.node.name.clone())).collect();
    assert_eq!(listed, [(member, Role::Voter, node(member).name)]);
    assert_eq!(cluster.raft(member).joint_config(), [BTreeSet::from([member])]);
}

async fn stop_all(cluster: &mut Cluster) {
    while let Some(member) = cluster.members.keys().next().copied() {
        drop(cluster.stop(member).await);
    }
}

async fn add_voter(cluster: &mut Cluster, by: u64, member: u64) {
    cluster.raft(by).add_learner(MemberId(member), node(member)).await.unwrap();
    cluster.start(member).await;
    let raft = cluster.raft(by);
    let promoted = async {
        while let Err(error) = raft.promote(MemberId(member)).await {
            assert!(
                matches!(error, MembershipChangeError::NotReady { .. } | MembershipChangeError::WouldLoseQuorum),
                "{error}"
            );
            tokio::task::yield_now().await;
        }
    };
    with_timeout("promotion", promoted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remaining_member_keeps_all_data_and_rejects_the_others() {
    let mut cluster = Cluster::with_members(3).await;
    for number in 0..30 {
        cluster.raft(1).propose(command(number)).await.unwrap();
    }
    cluster.wait_for_agreement(&[1, 2, 3], 30).await;
    let survivor = cluster.follower().await;
    stop_all(&mut cluster).await;
    force(&mut cluster, survivor).await;
    cluster.raft(survivor).propose(command(30)).await.unwrap();
    cluster.raft(survivor).read_barrier().await.unwrap();
    assert_eq!(cluster.applied_commands(survivor), (0..31).map(command).collect::<Vec<_>>());

    // The other two are a quorum of the old cluster, until they reach the remaining member.
    let others: Vec<u64> = (1..=3).filter(|member| *member != survivor).collect();
    cluster.net.isolate(survivor, 1..=3);
    for other in &others {
        cluster.start(*other).await;
    }
    cluster.leader_among(&others).await;
    cluster.net.heal();
    for other in others {
        let fatal = with_timeout("fatal error", cluster.raft(other).fatal()).await;
        assert!(matches!(fatal, RaftError::Removed), "{fatal}");
        drop(cluster.stop(other).await);
    }
    assert!(cluster.raft(survivor).leadership().borrow().is_ready_leader, "nothing has disturbed it");

    add_voter(&mut cluster, survivor, 4).await;
    let all = cluster.wait_for_agreement(&[survivor, 4], 31).await;
    assert_eq!(all, (0..31).map(command).collect::<Vec<_>>());

    // The next boot still has the flag.
    cluster.stop(survivor).await.unwrap();
    cluster.config.force_new_cluster = true;
    let rejected = cluster.try_start(survivor, cluster.new_cluster()).await;
    assert!(matches!(rejected, Err(RaftError::ForceNewCluster { .. })), "{rejected:?}");
    cluster.config.force_new_cluster = false;
    cluster.start(survivor).await;
    with_timeout("response", cluster.raft(4).propose(command(31))).await.unwrap();
    assert_eq!(cluster.raft(survivor).members().len(), 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_entries_are_kept_and_joint_consensus_is_left() {
    let mut cluster = Cluster::with_members(3).await;
    cluster.raft(1).propose(command(0)).await.unwrap();
    let leader = cluster.leader().await;
    cluster.net.isolate(leader, 1..=3);
    let proposing = {
        let raft = cluster.raft(leader);
        tokio::spawn(async move { raft.propose(command(1)).await })
    };
    let raft = cluster.raft(leader);
    cluster
        .until("an entry that is not committed", || {
            let status = raft.status();
            (status.log_index > status.commit_index).then_some(())
        })
        .await;
    let voters = BTreeSet::from([1, 2, 3]);
    let without = voters.iter().copied().filter(|voter| *voter != leader).collect();
    let is_joint = || (raft.joint_config().len() == 2).then_some(());
    tokio::select! {
        () = begin_voter_change(&cluster, leader, [&voters, &without]) => panic!("no peer can have agreed"),
        () = cluster.until("a joint configuration", is_joint) => {}
    }
    drop(raft);
    stop_all(&mut cluster).await;
    drop(proposing.await);

    force(&mut cluster, leader).await;
    assert_eq!(cluster.applied_commands(leader), [command(0), command(1)]);
    cluster.raft(leader).propose(command(2)).await.unwrap();
    cluster.stop(leader).await.unwrap();
    cluster.start(leader).await;
    assert_eq!(cluster.applied_commands(leader), [0, 1, 2].map(command));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remaining_learner_becomes_the_only_voter() {
    let mut cluster = Cluster::with_members(1).await;
    cluster.raft(1).propose(command(0)).await.unwrap();
    cluster.raft(1).add_learner(MemberId(2), node(2)).await.unwrap();
    cluster.start(2).await;
    cluster.wait_for_agreement(&[1, 2], 1).await;
    stop_all(&mut cluster).await;
    force(&mut cluster, 2).await;
    cluster.raft(2).propose(command(1)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_changes_nothing_alone_and_fails_on_an_empty_disk() {
    let forced = || Config { force_new_cluster: true, ..config() };
    let disk = Disk::in_memory();
    let rejected = disk.start(forced()).await.map(drop);
    assert!(matches!(rejected, Err(RaftError::ForceNewCluster { .. })), "{rejected:?}");
    let raft = disk.start(config()).await.unwrap();
    raft.propose(command(0)).await.unwrap();
    raft.shutdown().await.unwrap();
    for number in 1..3 {
        let raft = disk.start(forced()).await.unwrap();
        raft.propose(command(number)).await.unwrap();
        raft.shutdown().await.unwrap();
    }
    assert_eq!(super::state_machine::read(&disk.state), [0, 1, 2].map(command));
}

//! Members are added, promoted, updated and removed.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Disk,
    cluster::{Cluster, node, with_timeout},
    command,
};
use crate::{ConnectionClass, InitialClusterState, MemberId, MembershipChangeError, ProposeError, RaftError, Role};

fn roles(cluster: &Cluster, member: u64) -> Vec<(u64, Role)> {
    cluster.raft(member).members().into_iter().map(|member| (member.id.0, member.role)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_from_one_member_to_three() {
    let mut cluster = Cluster::with_members(1).await;
    cluster.raft(1).propose(command(0)).await.unwrap();
    for member in [2, 3] {
        cluster.raft(1).add_learner(MemberId(member), node(member)).await.unwrap();
        cluster.start(member).await;
        let raft = cluster.raft(member);
        // A learner accepts proposals too. Here the new member gets the request for its own promotion.
        with_timeout("response", raft.propose(command(usize::try_from(member).unwrap()))).await.unwrap();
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
        assert_eq!(raft.members().last().map(|member| member.node.clone()), Some(node(member)));
    }
    let applied_commands = cluster.wait_for_agreement(&[1, 2, 3], 3).await;
    assert_eq!(applied_commands, [command(0), command(2), command(3)]);
    assert_eq!(roles(&cluster, 3), [(1, Role::Voter), (2, Role::Voter), (3, Role::Voter)]);

    // The cluster no longer needs the first member.
    cluster.stop(1).await.unwrap();
    with_timeout("response", cluster.raft(2).propose(command(4))).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_learner_is_not_promoted() {
    let cluster = Cluster::with_members(3).await;
    for number in 0..20 {
        cluster.raft(1).propose(command(number)).await.unwrap();
    }
    let raft = cluster.raft(cluster.follower().await);
    raft.add_learner(MemberId(4), node(4)).await.unwrap();
    let rejected = raft.promote(MemberId(4)).await;
    assert!(
        matches!(rejected, Err(MembershipChangeError::NotReady { member: MemberId(4), matched: 0, .. })),
        "{rejected:?}"
    );
    assert_eq!(raft.promote(MemberId(5)).await, Err(MembershipChangeError::NotFound(MemberId(5))));
    assert_eq!(raft.promote(MemberId(1)).await, Err(MembershipChangeError::NotLearner(MemberId(1))));
    assert_eq!(raft.transfer_leadership(MemberId(4)).await, Err(MembershipChangeError::NotVoter(MemberId(4))));
    assert_eq!(raft.add_learner(MemberId(4), node(4)).await, Err(MembershipChangeError::Exists(MemberId(4))));
    raft.remove(MemberId(4)).await.unwrap();
    assert_eq!(raft.add_learner(MemberId(4), node(4)).await, Err(MembershipChangeError::Removed(MemberId(4))));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_members_name_and_urls_can_change() {
    let cluster = Cluster::with_members(3).await;
    let updated = crate::Node { client_urls: vec!["http://clients".to_owned()], ..node(2) };
    cluster.raft(3).update(MemberId(2), updated.clone()).await.unwrap();
    assert_eq!(cluster.raft(3).members()[1].node, updated);
    let name_too_long = crate::Node { name: "n".repeat(5_000), ..node(2) };
    assert!(matches!(cluster.raft(3).update(MemberId(2), name_too_long).await, Err(MembershipChangeError::Invalid(_))));
    cluster.raft(1).propose(command(0)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_two_members_have_one_name() {
    let cluster = Cluster::with_members(3).await;
    let taken = |name: &str, by| Err(MembershipChangeError::NameTaken { name: name.to_owned(), by: MemberId(by) });
    for via in 1..=3 {
        let raft = cluster.raft(via);
        assert_eq!(raft.add_learner(MemberId(4), node(3)).await, taken("m3", 3));
        assert_eq!(raft.update(MemberId(2), node(1)).await, taken("m1", 1));
    }
    let raft = cluster.raft(1);
    // A member without a name does not conflict with another one.
    for member in [4, 5] {
        raft.add_learner(MemberId(member), crate::Node::default()).await.unwrap();
    }
    raft.remove(MemberId(4)).await.unwrap();
    raft.update(MemberId(5), node(4)).await.unwrap();
    assert_eq!(raft.members().last().map(|member| member.node.clone()), Some(node(4)));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_stops_permanently() {
    let mut cluster = Cluster::with_members(3).await;
    let follower = cluster.follower().await;
    let left: Vec<u64> = (1..=3).filter(|member| *member != follower).collect();
    cluster.raft(left[0]).remove(MemberId(follower)).await.unwrap();
    let fatal = with_timeout("fatal error", cluster.raft(follower).fatal()).await;
    assert!(matches!(fatal, RaftError::Removed), "{fatal}");
    assert!(matches!(cluster.stop(follower).await, Err(RaftError::Removed)));
    cluster.raft(left[1]).propose(command(0)).await.unwrap();
    assert_eq!(roles(&cluster, left[0]).len(), 2);

    // It cannot rejoin on its old disk either.
    let fatal = match cluster.try_start(follower, cluster.new_cluster()).await {
        Ok(()) => with_timeout("fatal error", cluster.raft(follower).fatal()).await,
        Err(error) => error,
    };
    assert!(matches!(fatal, RaftError::Removed), "{fatal}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_transfers_leadership_before_it_is_removed() {
    let cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    with_timeout("removal", cluster.raft(leader).remove(MemberId(leader))).await.unwrap();
    assert!(matches!(with_timeout("fatal error", cluster.raft(leader).fatal()).await, RaftError::Removed));
    let left: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
    assert!(left.contains(&cluster.leader_among(&left).await));
    cluster.raft(left[0]).propose(command(0)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_needed_for_a_quorum_is_not_removed() {
    let mut cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
    cluster.stop(followers[0]).await.unwrap();
    let raft = cluster.raft(leader);
    let rejected = async {
        // Until the leader has noticed the failure, it would allow the removal. So this waits for that, and then
        // removes the dead member first.
        while raft.progress().iter().any(|other| {
            other.member == MemberId(followers[0])
                && other.last_contact.is_some_and(|ago| ago < cluster.config.election_timeout * 2)
        }) {
            tokio::task::yield_now().await;
        }
        raft.remove(MemberId(followers[1])).await
    };
    assert_eq!(with_timeout("rejection", rejected).await, Err(MembershipChangeError::WouldLoseQuorum));
    raft.remove(MemberId(followers[0])).await.unwrap();
    raft.propose(command(0)).await.unwrap();
    cluster.shutdown().await;
}

/// Appends the joint configuration of a voter change, and leaves the change unfinished.
pub(super) async fn begin_voter_change(cluster: &Cluster, leader: u64, sets: [&BTreeSet<u64>; 2]) {
    let members: BTreeSet<u64> = sets[0].union(sets[1]).copied().collect();
    let nodes: BTreeMap<u64, crate::Node> = members.iter().map(|member| (*member, node(*member))).collect();
    let joint = crate::types::Membership::new(sets.map(Clone::clone).to_vec(), nodes).unwrap();
    cluster.raft(leader).openraft().append_membership(joint, openraft::EntryPayload::Blank, []).await.unwrap();
}

async fn wait_for_uniform_config(cluster: &Cluster, among: &BTreeSet<u64>, voters: &BTreeSet<u64>) {
    let one = || among.iter().all(|member| cluster.raft(*member).joint_config() == [voters.clone()]);
    cluster.until("a uniform configuration", || one().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_change_of_voters_is_completed() {
    let mut cluster = Cluster::with_members(3).await;
    cluster.raft(1).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    let leader = cluster.leader().await;
    let before = BTreeSet::from([1, 2, 3]);
    let after = BTreeSet::from([1, 2, 3, 4]);
    begin_voter_change(&cluster, leader, [&before, &after]).await;
    wait_for_uniform_config(&cluster, &after, &after).await;
    cluster.raft(4).propose(command(0)).await.unwrap();
    cluster.shutdown().await;
}

/// A leader completes an unfinished change after a quarter of an election timeout. It must crash before that.
async fn slow_elections(initial_voters: u64) -> Cluster {
    let election_timeout = std::time::Duration::from_secs(2);
    Cluster::with_config(initial_voters, |config| crate::Config { election_timeout, ..config }).await
}

/// The leader begins a voter change, is isolated as soon as the joint configuration is committed, and crashes.
async fn crash_during_voter_change(
    cluster: &mut Cluster,
    before: &BTreeSet<u64>,
    after: impl Fn(u64) -> BTreeSet<u64>,
) {
    let leader = cluster.leader().await;
    let after = after(leader);
    let all = cluster.members.keys().copied().collect::<BTreeSet<u64>>();
    let left: BTreeSet<u64> = after.iter().copied().filter(|member| *member != leader).collect();
    begin_voter_change(cluster, leader, [before, &after]).await;
    cluster.net.isolate(leader, all);
    assert!(
        left.iter().any(|member| cluster.raft(*member).is_in_joint_consensus()),
        "a quorum has the joint configuration"
    );
    drop(cluster.stop(leader).await);

    wait_for_uniform_config(cluster, &left, &after).await;
    let next = cluster.leader_among(&left.iter().copied().collect::<Vec<_>>()).await;
    with_timeout("response", cluster.raft(next).propose(command(0))).await.unwrap();
    cluster.net.heal();
    cluster.start(leader).await;
    wait_for_uniform_config(cluster, &after, &after).await;
    let listed = || after.iter().all(|member| roles(cluster, *member) == roles(cluster, leader));
    cluster.until("the same members everywhere", || listed().then_some(())).await;
    with_timeout("read", cluster.raft(leader).read_barrier()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_completes_an_addition_after_a_crash() {
    let mut cluster = slow_elections(3).await;
    cluster.raft(1).add_learner(MemberId(4), node(4)).await.unwrap();
    cluster.start(4).await;
    let before = BTreeSet::from([1, 2, 3]);
    let after = BTreeSet::from([1, 2, 3, 4]);
    cluster.wait_for_agreement(&[1, 2, 3, 4], 0).await;
    crash_during_voter_change(&mut cluster, &before, |_| after.clone()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_completes_a_removal_after_a_crash() {
    let mut cluster = slow_elections(4).await;
    let before = BTreeSet::from([1, 2, 3, 4]);
    let removed = cluster.follower().await;
    let after = |leader| {
        assert_ne!(leader, removed, "the leader has not changed");
        BTreeSet::from([1, 2, 3, 4].map(|member| if member == removed { leader } else { member }))
    };
    crash_during_voter_change(&mut cluster, &before, after).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_lost_its_disk_is_rejected() {
    let mut cluster = Cluster::with_members(3).await;
    cluster.raft(1).propose(command(0)).await.unwrap();
    cluster.all_pinged().await;
    for initial_state in [cluster.new_cluster(), InitialClusterState::Existing] {
        let wiped = cluster.follower().await;
        let left: Vec<u64> = (1..=3).filter(|member| *member != wiped).collect();
        cluster.stop(wiped).await.unwrap();
        let kept = cluster.disks.insert(wiped, Disk::in_memory()).unwrap();
        let fatal = match cluster.try_start(wiped, initial_state).await {
            Ok(()) => {
                let fatal = with_timeout("fatal error", cluster.raft(wiped).fatal()).await;
                assert!(matches!(
                    cluster.raft(wiped).propose(command(9)).await,
                    Err(ProposeError::Stopped | ProposeError::Unknown)
                ));
                cluster.stop(wiped).await.unwrap_err();
                fatal
            }
            // It was notified during startup.
            Err(error) => error,
        };
        assert!(matches!(fatal, RaftError::LostData { .. }), "{fatal}");
        cluster.leader_among(&left).await;
        with_timeout("response", cluster.raft(left[0]).propose(command(1))).await.unwrap();

        // On its original disk it is accepted.
        cluster.disks.insert(wiped, kept);
        cluster.start(wiped).await;
        with_timeout("read", cluster.raft(wiped).read_barrier()).await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_gets_the_log_at_its_new_address() {
    let mut cluster = Cluster::with_members(3).await;
    let leader = cluster.raft(cluster.leader().await);
    let moved = cluster.follower().await;
    leader.update(MemberId(moved), node(9)).await.unwrap();
    cluster.stop(moved).await.unwrap();
    cluster.net.close_urls(&node(moved), &[ConnectionClass::Log, ConnectionClass::Heartbeat]);
    cluster.start(moved).await;
    leader.propose(command(0)).await.unwrap();
    cluster.wait_for_agreement(&[1, 2, 3], 1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_gets_heartbeats_but_no_entries_is_not_healthy() {
    let mut cluster = Cluster::with_members(3).await;
    let stalled = cluster.follower().await;
    let others: Vec<u64> = (1..=3).filter(|member| *member != stalled).collect();
    cluster.stop(stalled).await.unwrap();
    cluster.net.close_urls(&node(stalled), &[ConnectionClass::Log]);
    let raft = cluster.raft(others[0]);
    raft.propose(command(0)).await.unwrap();
    cluster.start(stalled).await;
    let leader_of_stalled = || cluster.raft(stalled).status().leader;
    cluster.until("heartbeat", leader_of_stalled).await;
    cluster.until("stall", || leader_of_stalled().is_none().then_some(())).await;
    assert_eq!(raft.remove(MemberId(others[1])).await, Err(MembershipChangeError::WouldLoseQuorum));

    raft.update(MemberId(stalled), node(9)).await.unwrap();
    cluster.until("recovery", leader_of_stalled).await;
    cluster.shutdown().await;
}

//! Leader changes, and reads and proposals during them.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use tokio::{task::JoinSet, time::Instant};

use super::{
    cluster::{Cluster, with_timeout},
    command,
};
use crate::{Config, MemberId, ProposeError, ReadError, read::read_index_with_vote};

#[tokio::test(flavor = "multi_thread")]
async fn all_members_accept_proposals_and_apply_the_same_entries() {
    let cluster = Cluster::with_members(3).await;
    let mut callers = JoinSet::new();
    for member in 1..=3_u64 {
        let raft = cluster.raft(member);
        for number in 0..100 {
            let raft = raft.clone();
            let command = command(usize::try_from(member).unwrap() * 1_000 + number);
            callers.spawn(async move { (raft.propose(command.clone()).await.unwrap(), command) });
        }
    }
    let responses = with_timeout("responses", callers.join_all()).await;
    let applied_commands = cluster.wait_for_agreement(&[1, 2, 3], 300).await;
    for ((position, echoed), command) in responses {
        assert_eq!(echoed, command);
        assert_eq!(applied_commands[usize::try_from(position).unwrap()], command);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_on_any_member_follows_every_write_acknowledged_before_it() {
    let cluster = Cluster::with_members(3).await;
    for number in 0..30 {
        let writer = number % 3 + 1;
        let reader = (number / 3) % 3 + 1;
        let position = usize::try_from(number).unwrap();
        cluster.raft(writer).propose(command(position)).await.unwrap();
        with_timeout("read", cluster.raft(reader).read_barrier()).await.unwrap();
        assert!(
            cluster.applied_commands(reader).contains(&command(position)),
            "member {reader} read before it had {position}"
        );
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_do_not_notice_that_the_leader_shuts_down() {
    let mut cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let proposing = {
        let raft = cluster.raft(follower);
        tokio::spawn(async move {
            for number in 0..200 {
                assert_eq!(raft.propose(command(number)).await.map(|(_, echoed)| echoed), Ok(command(number)));
            }
        })
    };
    cluster.stop(leader).await.unwrap();
    with_timeout("responses", proposing).await.unwrap();
    let others: Vec<u64> = cluster.members.keys().copied().collect();
    assert_ne!(cluster.leader_among(&others).await, leader);
    cluster.start(leader).await;
    let applied_commands = cluster.wait_for_agreement(&[1, 2, 3], 200).await;
    assert_eq!(applied_commands, (0..200).map(command).collect::<Vec<_>>());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_acknowledges_nothing_and_loses_nothing() {
    let cluster = Cluster::with_config(3, |config| Config { request_timeout: Duration::from_secs(3), ..config }).await;
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|member| *member != old).collect();
    cluster.raft(old).propose(command(0)).await.unwrap();
    cluster.net.isolate(old, 1..=3);
    let lost = {
        let raft = cluster.raft(old);
        tokio::spawn(async move { raft.propose(command(1)).await })
    };

    cluster.leader_among(&others).await;
    cluster.raft(others[0]).propose(command(2)).await.unwrap();
    // The old leader may not have stepped down yet, and has not seen the latest writes.
    let read = with_timeout("rejection", cluster.raft(old).read_barrier()).await;
    assert!(matches!(read, Err(ReadError::NoLeader | ReadError::NoQuorum)), "{read:?}");
    assert_eq!(cluster.applied_commands(old), [command(0)]);
    let lost = with_timeout("rejection", lost).await.unwrap();
    assert!(matches!(lost, Err(ProposeError::Unknown | ProposeError::NoLeader)), "{lost:?}");

    cluster.net.heal();
    cluster.leader().await;
    with_timeout("read", cluster.raft(old).read_barrier()).await.unwrap();
    assert!(cluster.applied_commands(old).contains(&command(2)));
    cluster.shutdown().await;
}

/// A response to a request that was sent before the read must not count, however late it arrives.
#[tokio::test(flavor = "multi_thread")]
async fn responses_to_earlier_requests_do_not_confirm_the_leader() {
    let cluster = Cluster::with_config(3, |config| Config { request_timeout: Duration::from_secs(3), ..config }).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
    cluster.raft(leader).propose(command(0)).await.unwrap();
    cluster.wait_for_agreement(&[1, 2, 3], 1).await;
    // Both followers append an entry, but their responses are delayed.
    let last = cluster.raft(leader).status().log_index;
    for other in &others {
        cluster.net.partition(*other, leader);
    }
    let proposed = tokio::spawn({
        let raft = cluster.raft(leader);
        async move { raft.propose(command(1)).await }
    });
    let is_replicated = || others.iter().all(|other| cluster.raft(*other).status().log_index > last);
    cluster.until("the entry on both", || is_replicated().then_some(())).await;
    for other in &others {
        cluster.net.partition(leader, *other);
    }
    // From here on no member receives messages of the leader.
    let read = tokio::spawn({
        let raft = cluster.raft(leader);
        async move { raft.read_barrier().await }
    });
    tokio::time::sleep(cluster.config.heartbeat).await;
    // The first response commits the entry. The leader tries to notify both followers, and then the second response
    // arrives.
    cluster.net.reconnect(others[0], leader);
    with_timeout("response", proposed).await.unwrap().unwrap();
    cluster.net.reconnect(others[1], leader);
    let read = with_timeout("rejection", read).await.unwrap();
    assert!(matches!(read, Err(ReadError::NoLeader | ReadError::NoQuorum)), "{read:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_and_requesting_follower_are_a_quorum_of_three_but_not_of_five() {
    for (members, is_quorum) in [(3, true), (5, false)] {
        let cluster =
            Cluster::with_config(members, |config| Config { request_timeout: Duration::from_secs(3), ..config }).await;
        let leader = cluster.leader().await;
        let reader = cluster.follower().await;
        cluster.raft(leader).propose(command(0)).await.unwrap();
        let others: Vec<u64> = (1..=members).filter(|member| ![leader, reader].contains(member)).collect();
        for other in &others {
            cluster.net.isolate(*other, [leader, reader]);
        }
        if !is_quorum {
            cluster.leader_among(&others).await;
            cluster.raft(others[0]).propose(command(1)).await.unwrap();
        }
        let read = with_timeout("response", cluster.raft(reader).read_barrier()).await;
        if is_quorum {
            assert_eq!(read, Ok(()));
            assert_eq!(cluster.applied_commands(reader), [command(0)]);
        } else {
            // Both may still consider one of them the leader, and have not seen the latest writes.
            assert!(matches!(read, Err(ReadError::NoLeader | ReadError::NoQuorum)), "{read:?}");
        }
        cluster.net.heal();
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_voted_for_another_does_not_confirm_the_leader() {
    let cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.raft(leader).propose(command(0)).await.unwrap();
    let term = cluster.raft(leader).term();
    let is_confirmed = async |of: u64, voter, term| {
        read_index_with_vote(cluster.raft(of).openraft(), MemberId(of), (voter, term)).await.is_some()
    };
    assert!(is_confirmed(leader, follower, term).await);
    assert!(!is_confirmed(leader, follower, 0).await, "it has not voted");
    assert!(!is_confirmed(leader, follower, term - 1).await, "it does not know this leader yet");
    assert!(!is_confirmed(leader, follower, term + 1).await, "it has voted for a later leader");
    assert!(!is_confirmed(leader, 4, term).await, "it is no voter");
    assert!(!is_confirmed(follower, leader, term).await, "it is not the leader");
    cluster.shutdown().await;
}

/// On one thread, so that both commands are batched into one entry.
#[tokio::test]
async fn expired_commands_are_not_sent_to_a_new_leader() {
    let cluster = Cluster::with_members(3).await;
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|member| *member != old).collect();
    let follower = cluster.raft(others[0]);
    follower.propose(command(0)).await.unwrap();
    cluster.net.isolate(old, 1..=3);
    let deadline = Instant::now() + Duration::from_millis(50);
    let both = async {
        tokio::join!(follower.propose_with_deadline(command(1), Some(deadline)), follower.propose(command(2)))
    };
    let (late, no_deadline) = with_timeout("responses", both).await;
    assert_eq!((late, no_deadline.map(|(_, echoed)| echoed)), (Err(ProposeError::Expired), Ok(command(2))));
    cluster.net.heal();
    assert_eq!(cluster.wait_for_agreement(&[1, 2, 3], 2).await, [command(0), command(2)]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_does_not_append_after_the_deadline() {
    let cluster = Cluster::with_config(3, |config| Config { election_timeout: Duration::from_secs(2), ..config }).await;
    let leader = cluster.leader().await;
    let member = cluster.follower().await;
    let follower = cluster.raft(member);
    follower.propose(command(0)).await.unwrap();
    // The command is delayed for longer than its caller waits, but not long enough to lose the leader.
    cluster.net.partition(member, leader);
    let deadline = Instant::now() + Duration::from_millis(200);
    let late = tokio::spawn({
        let follower = follower.clone();
        async move { follower.propose_with_deadline(command(1), Some(deadline)).await }
    });
    tokio::time::sleep_until(deadline + Duration::from_millis(50)).await;
    let term = follower.status().term;
    cluster.net.heal();
    assert_eq!(with_timeout("response", late).await.unwrap(), Err(ProposeError::Expired));
    with_timeout("response", follower.propose(command(2))).await.unwrap();
    assert_eq!(follower.status().term, term, "the leader is the one that it was sent to");
    assert_eq!(cluster.wait_for_agreement(&[1, 2, 3], 2).await, [command(0), command(2)]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_status_reports_no_leader() {
    let cluster = Cluster::with_members(3).await;
    let leaders = || [1, 2, 3].map(|member| cluster.raft(member).status().leader);
    // The leader may change until all members report the same one.
    let one = || leaders()[0].filter(|first| leaders() == [Some(*first); 3]);
    cluster.until("agreed leader", one).await;
    for member in 1..=3 {
        cluster.net.isolate(member, 1..=3);
    }
    cluster.until("loss of the leader", || (leaders() == [None; 3]).then_some(())).await;
    cluster.net.heal();
    cluster.until("agreed leader", one).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_is_applied_twice_however_the_leaders_change() {
    let cluster = Cluster::with_members(3).await;
    let mut callers = JoinSet::new();
    for member in 1..=3_u64 {
        for task in 0..8 {
            let raft = cluster.raft(member);
            callers.spawn(async move {
                let mut acknowledged = Vec::new();
                for number in 0..25 {
                    let command = command(usize::try_from(member).unwrap() * 10_000 + task * 100 + number);
                    if raft.propose(command.clone()).await.is_ok() {
                        acknowledged.push(command);
                    }
                }
                acknowledged
            });
        }
    }
    for _ in 0..3 {
        let leader = cluster.leader().await;
        cluster.net.isolate(leader, 1..=3);
        let others: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
        cluster.leader_among(&others).await;
        cluster.net.heal();
    }
    let acknowledged: Vec<_> = with_timeout("responses", callers.join_all()).await.into_iter().flatten().collect();
    cluster.leader().await;
    join_all((1..=3).map(|member| {
        let raft = cluster.raft(member);
        async move { with_timeout("read", raft.read_barrier()).await.unwrap() }
    }))
    .await;
    let applied_commands = cluster.wait_for_agreement(&[1, 2, 3], cluster.applied_commands(1).len()).await;
    let applied: BTreeSet<_> = applied_commands.iter().collect();
    assert_eq!(applied.len(), applied_commands.len(), "something was applied twice");
    assert!(acknowledged.iter().all(|command| applied.contains(command)), "something acknowledged is missing");
    assert_eq!(acknowledged.len(), 600, "a leader change was noticed");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_receives_no_messages_does_not_force_an_election() {
    let cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let isolated = cluster.follower().await;
    let term = cluster.raft(leader).term();
    // It can still send, so without pre-votes it would campaign in ever higher terms.
    cluster.net.partition(leader, isolated);
    let others: Vec<u64> = (1..=3).filter(|member| *member != isolated).collect();
    for number in 0..20 {
        cluster.raft(leader).propose(command(number)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!((cluster.leader_among(&others).await, cluster.raft(leader).term()), (leader, term));
    cluster.net.heal();
    cluster.wait_for_agreement(&[1, 2, 3], 20).await;
    cluster.shutdown().await;
}

/// The leader retries a few times each heartbeat, not in a tight loop.
#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_member_is_not_dialed_in_a_loop() {
    let mut cluster = Cluster::with_members(3).await;
    let follower = cluster.follower().await;
    cluster.stop(follower).await.unwrap();
    let leader = cluster.leader().await;
    let heartbeats = 20;
    let before = cluster.net.refused();
    for number in 0..heartbeats {
        cluster.raft(leader).propose(command(number)).await.unwrap();
        tokio::time::sleep(cluster.config.heartbeat).await;
    }
    let refused = cluster.net.refused() - before;
    assert!(refused < heartbeats * 20, "{refused} connections were tried in {heartbeats} heartbeats");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_members_tolerate_two_failures() {
    let mut cluster = Cluster::with_members(5).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.stop(leader).await.unwrap();
    cluster.stop(follower).await.unwrap();
    let left: Vec<u64> = cluster.members.keys().copied().collect();
    for number in 0..10 {
        with_timeout("response", cluster.raft(left[number % 3]).propose(command(number))).await.unwrap();
    }
    cluster.wait_for_agreement(&left, 10).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_requests_fail_until_it_is_restored() {
    let mut cluster =
        Cluster::with_config(3, |config| Config { request_timeout: Duration::from_secs(2), ..config }).await;
    cluster.leader().await;
    cluster.stop(1).await.unwrap();
    cluster.stop(2).await.unwrap();
    // The error depends on how far the command had come when the leader stopped.
    let rejected = with_timeout("rejection", cluster.raft(3).propose(command(0))).await;
    assert!(
        matches!(rejected, Err(ProposeError::NoLeader | ProposeError::Unknown | ProposeError::Expired)),
        "{rejected:?}"
    );
    let rejected = with_timeout("rejection", cluster.raft(3).read_barrier()).await;
    assert!(matches!(rejected, Err(ReadError::NoLeader | ReadError::NoQuorum)), "{rejected:?}");
    cluster.start(2).await;
    cluster.leader_among(&[2, 3]).await;
    with_timeout("response", cluster.raft(3).propose(command(1))).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_to_the_requested_member() {
    let cluster = Cluster::with_members(3).await;
    for to in [2, 3, 1, 2] {
        let target = cluster.follower().await;
        with_timeout("transfer", cluster.raft(target).transfer_leadership(MemberId(to))).await.unwrap();
        assert_eq!(cluster.leader().await, to);
    }
    cluster.shutdown().await;
}

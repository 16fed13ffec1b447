//! Proposals and reads on a single member.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use engine::Read;
use futures_util::{future::join_all, poll};
use tokio::{task::JoinSet, time::Instant};

use super::{Disk, TestStateMachine, command, config, state_machine};
use crate::{Config, KEYSPACES, Leadership, MemberId, NoPeers, ProposeError, Raft, ReadError};

#[tokio::test(flavor = "multi_thread")]
async fn each_of_thousands_of_callers_gets_its_own_result() {
    const CALLERS: usize = 5_000;
    let disk = Disk::in_memory();
    let raft = disk.start(config()).await.unwrap();
    let mut callers = JoinSet::new();
    for number in 0..CALLERS {
        let raft = raft.clone();
        callers.spawn(async move { (number, raft.propose(command(number)).await.unwrap()) });
    }
    let responses = callers.join_all().await;
    let applied_commands = state_machine::read(&disk.state);
    assert_eq!(applied_commands.len(), CALLERS);
    for (number, (position, echoed)) in responses {
        assert_eq!(echoed, command(number));
        assert_eq!(applied_commands[usize::try_from(position).unwrap()], command(number));
    }
    let entries = raft.status().log_index;
    assert!(entries < CALLERS as u64 / 2, "{CALLERS} commands took {entries} entries");
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_becomes_leader_without_waiting_for_a_timeout() {
    let disk = Disk::in_memory();
    let member = MemberId(0xa);
    let mut last_term = 0;
    for _ in 1..4 {
        let raft = disk.start(config()).await.unwrap();
        let Leadership { term, leader, is_ready_leader } = *raft.leadership().borrow();
        assert!(is_ready_leader && leader == Some(member) && term > last_term);
        last_term = term;
        let status = raft.status();
        assert_eq!((status.member, status.leader, status.term), (member, Some(member), term));
        assert_eq!((status.commit_index, status.applied_index), (status.log_index, status.log_index));
        let leadership = raft.leadership();
        raft.shutdown().await.unwrap();
        assert_eq!(*leadership.borrow(), Leadership { term, leader: None, is_ready_leader: false });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_wait_become_one_entry() {
    let disk = Disk::in_memory();
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let config = Config { entries_in_flight_max: 1, ..config() };
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    let before = raft.status().log_index;
    let mut proposals: Vec<_> = (0..6).map(|number| Box::pin(raft.propose(command(number)))).collect();
    assert!(poll!(&mut proposals[0]).is_pending());
    gate_control.entered.recv().await.unwrap();
    for waiting in &mut proposals[1..] {
        assert!(poll!(waiting).is_pending());
    }
    drop(gate_control.permits);
    assert!(join_all(proposals).await.iter().all(Result::is_ok));
    assert_eq!(raft.status().log_index, before + 2);
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_rejects_new_commands() {
    let disk = Disk::in_memory();
    let config = Config { queue_commands_max: 2, entries_in_flight_max: 1, ..config() };
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();

    let mut proposals: Vec<_> = (0..4).map(|number| Box::pin(raft.propose(command(number)))).collect();
    assert!(poll!(&mut proposals[0]).is_pending());
    gate_control.entered.recv().await.unwrap();
    for waiting in &mut proposals[1..3] {
        assert!(poll!(waiting).is_pending());
    }
    assert_eq!(proposals.pop().unwrap().await, Err(ProposeError::Busy));

    drop(gate_control.permits);
    for (number, response) in join_all(proposals).await.into_iter().enumerate() {
        assert_eq!(response, Ok((number as u64, command(number))));
    }
    assert_eq!(state_machine::read(&disk.state), [command(0), command(1), command(2)]);
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queue_is_bounded_in_bytes_too() {
    let disk = Disk::in_memory();
    let limits = Config { entries_in_flight_max: 1, command_bytes_max: 60, queue_bytes_max: 100, ..config() };
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(limits, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    let long = Bytes::from_static(&[1; 60]);

    let mut in_flight = Box::pin(raft.propose(long.clone()));
    assert!(poll!(&mut in_flight).is_pending());
    gate_control.entered.recv().await.unwrap();
    let mut queued = Box::pin(raft.propose(long.clone()));
    assert!(poll!(&mut queued).is_pending());
    assert_eq!(raft.propose(long.clone()).await, Err(ProposeError::Busy));
    drop(gate_control.permits);
    assert_eq!(in_flight.await, Ok((0, long.clone())));
    assert_eq!(queued.await, Ok((1, long.clone())));
    assert_eq!(raft.propose(long.clone()).await, Ok((2, long)));
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_callers_free_their_slots() {
    let disk = Disk::in_memory();
    let config = Config { queue_commands_max: 2, entries_in_flight_max: 1, ..config() };
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();

    let mut batched = Box::pin(raft.propose(command(0)));
    assert!(poll!(&mut batched).is_pending());
    gate_control.entered.recv().await.unwrap();
    let mut queued = Box::pin(raft.propose(command(1)));
    assert!(poll!(&mut queued).is_pending());
    drop((batched, queued));
    drop(gate_control.permits);

    // The batched command is applied all the same. The queued one is dropped.
    assert_eq!(raft.propose(command(2)).await, Ok((1, command(2))));
    assert_eq!(state_machine::read(&disk.state), [command(0), command(2)]);
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_command_is_not_batched() {
    let disk = Disk::in_memory();
    let config = Config { entries_in_flight_max: 1, ..config() };
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();

    let mut batched = Box::pin(raft.propose(command(0)));
    assert!(poll!(&mut batched).is_pending());
    gate_control.entered.recv().await.unwrap();
    let deadline = Instant::now() + Duration::from_millis(20);
    let mut late = Box::pin(raft.propose_with_deadline(command(1), Some(deadline)));
    assert!(poll!(&mut late).is_pending());
    let mut no_deadline = Box::pin(raft.propose(command(2)));
    assert!(poll!(&mut no_deadline).is_pending());
    tokio::time::sleep_until(deadline).await;
    drop(gate_control.permits);

    assert_eq!(late.await, Err(ProposeError::Expired));
    assert_eq!((batched.await, no_deadline.await), (Ok((0, command(0))), Ok((1, command(2)))));
    assert_eq!(state_machine::read(&disk.state), [command(0), command(2)]);
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_above_the_size_limit_is_rejected() {
    let raft = Disk::in_memory().start(Config { command_bytes_max: 10, ..config() }).await.unwrap();
    assert!(raft.propose(Bytes::from_static(&[0; 10])).await.is_ok());
    let too_large = ProposeError::TooLarge { bytes: 11, bytes_max: 10 };
    assert_eq!(raft.propose(Bytes::from_static(&[0; 11])).await, Err(too_large));
    assert!(raft.propose(Bytes::new()).await.is_ok());
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_follows_every_write_acknowledged_before_it() {
    let raft = Disk::in_memory().start(config()).await.unwrap();
    let mut tasks = JoinSet::new();
    for task in 0..20 {
        let raft = raft.clone();
        tasks.spawn(async move {
            for number in 0..50 {
                raft.propose(command(task * 50 + number)).await.unwrap();
                let acknowledged = raft.status().applied_index;
                raft.read_barrier().await.unwrap();
                assert!(raft.status().applied_index >= acknowledged);
            }
        });
    }
    tasks.join_all().await;
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmed_read_waits_for_committed_entries_to_be_applied() {
    let disk = Disk::in_memory();
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(config(), disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    let proposal = tokio::spawn({
        let raft = raft.clone();
        async move { raft.propose(command(0)).await }
    });
    gate_control.entered.recv().await.unwrap();

    // A single voter need not wait: no other member can have acknowledged the entry in flight. Otherwise the read must
    // wait.
    raft.read_barrier().await.unwrap();
    let barrier = raft.wait_for_read_index();
    tokio::pin!(barrier);
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut barrier).await.is_err());
    assert!(state_machine::read(&disk.state).is_empty());
    gate_control.permits.send(()).unwrap();
    barrier.await.unwrap();
    assert_eq!(state_machine::read(&disk.state), [command(0)]);
    assert_eq!(proposal.await.unwrap(), Ok((0, command(0))));
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_entries_in_flight_and_rejects_the_rest() {
    let disk = Disk::in_memory();
    let config = Config { entries_in_flight_max: 1, ..config() };
    let (machine, mut gate_control) = TestStateMachine::new(disk.state.clone()).gated();
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    let mut in_flight = Box::pin(raft.propose(command(0)));
    assert!(poll!(&mut in_flight).is_pending());
    gate_control.entered.recv().await.unwrap();
    let mut queued = Box::pin(raft.propose(command(1)));
    assert!(poll!(&mut queued).is_pending());

    let mut shutdown = Box::pin(raft.shutdown());
    assert!(poll!(&mut shutdown).is_pending());
    assert_eq!(queued.await, Err(ProposeError::Stopped));
    drop(gate_control.permits);
    assert_eq!(in_flight.await, Ok((0, command(0))));
    shutdown.await.unwrap();

    assert_eq!(raft.propose(command(2)).await, Err(ProposeError::Stopped));
    assert_eq!(raft.read_barrier().await, Err(ReadError::Stopped));
    raft.shutdown().await.unwrap();
    assert_eq!(state_machine::read(&disk.state), [command(0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_up_to_the_durable_state() {
    let disk = Disk::in_memory();
    let config = Config { snapshot_count: 50, snapshot_catchup_entries: 20, entry_commands_max: 1, ..config() };
    let machine = TestStateMachine::new(disk.state.clone());
    let syncs = machine.syncs.clone();
    let raft = Raft::start(config.clone(), disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    for number in 0..300 {
        raft.propose(command(number)).await.unwrap();
    }
    while entries_on_disk(&disk) > 100 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(entries_on_disk(&disk) >= 20);
    assert!(syncs.load(Ordering::Relaxed) >= 1);
    raft.shutdown().await.unwrap();

    let raft = disk.start(config).await.unwrap();
    assert_eq!(raft.propose(command(300)).await, Ok((300, command(300))));
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_applied_while_the_state_is_made_durable() {
    let disk = Disk::in_memory();
    let config = Config { snapshot_count: 10, snapshot_catchup_entries: 0, entry_commands_max: 1, ..config() };
    let machine = TestStateMachine::new(disk.state.clone());
    let syncs = machine.syncs.clone();
    let stall = machine.stall.clone();
    let stalled = stall.lock().await;
    let raft = Raft::start(config, disk.log.clone(), machine, Arc::new(NoPeers)).await.unwrap();
    for number in 0..20 {
        raft.propose(command(number)).await.unwrap();
    }
    while syncs.load(Ordering::Relaxed) == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for number in 20..100 {
        raft.propose(command(number)).await.unwrap();
    }
    assert!(entries_on_disk(&disk) >= 100, "the log was purged beyond the durable state");
    drop(stalled);
    while entries_on_disk(&disk) > 50 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    raft.shutdown().await.unwrap();
}

fn entries_on_disk(disk: &Disk) -> usize {
    disk.log.rows(KEYSPACES[0]).unwrap().len()
}

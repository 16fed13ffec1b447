//! A state that has lost what was durable.

use types::Release;

use super::{
    Disk,
    cluster::{Cluster, with_timeout},
    command, copy,
    state_machine::{KEYSPACES, TestStateMachine, version},
};
use crate::{StateCheck, StateMachine, check_state, is_complete, recorded_members};

fn check(disk: &Disk, state: &engine::Engine) -> StateCheck {
    check_state(&disk.log, TestStateMachine::new(state.clone()).applied_state().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_state_is_replayable_until_the_log_is_purged() {
    let cluster = Cluster::with_members(3).await;
    let leader = cluster.leader().await;
    let (raft, disk) = (cluster.raft(leader), cluster.disks[&leader].clone());
    raft.propose(version(Release::new(0, 5))).await.unwrap();
    let older = copy(&disk.state, KEYSPACES);
    raft.propose(command(0)).await.unwrap();
    assert_eq!(recorded_members(&disk.log).unwrap(), [], "release 0.5 may still open this log");

    raft.propose(version(Release::new(0, 6))).await.unwrap();
    cluster.until("record", || (recorded_members(&disk.log).unwrap().len() == 3).then_some(())).await;
    assert_eq!(recorded_members(&disk.log).unwrap(), raft.members());
    assert_eq!(check(&disk, &disk.state), StateCheck::Intact);
    assert!(matches!(check(&disk, &older), StateCheck::Replayable(_)));
    assert!(is_complete(&disk.log).unwrap());

    with_timeout("purge", raft.purge_applied()).await.unwrap();
    cluster.shutdown().await;
    assert_eq!(check(&disk, &disk.state), StateCheck::Intact);
    assert!(matches!(check(&disk, &older), StateCheck::Lost(_)));
    assert!(matches!(check_state(&disk.log, None).unwrap(), StateCheck::Lost(_)));
    assert!(!is_complete(&disk.log).unwrap());
    assert_eq!(recorded_members(&disk.log).unwrap().len(), 3);
}

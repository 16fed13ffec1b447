//! Promotes new members to voters once they have caught up with the log.

use std::{sync::Arc, time::Duration};

use raft::{MemberId, MembershipChangeError, Role};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::core::Core;

/// How often the leader checks for learners to promote.
const TICK: Duration = Duration::from_millis(250);

/// Promotes learners while this member is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        sleep(TICK).await;
        if core.raft.leadership().borrow().is_ready_leader {
            for learner in candidates(&core) {
                promote(&core, learner).await;
            }
        }
    }
}

fn candidates(core: &Core) -> Vec<MemberId> {
    let members = core.raft.members().into_iter();
    members.filter(|member| member.role == Role::Learner && member.node.auto_promote).map(|member| member.id).collect()
}

async fn promote(core: &Core, learner: MemberId) {
    match core.raft.promote(learner).await {
        Ok(()) => info!(member = %learner, "promoted a learner to voter"),
        // The next tick tries again: the learner has not caught up, another change is in progress, or another member
        // is the leader.
        Err(
            MembershipChangeError::NotReady { .. }
            | MembershipChangeError::InProgress
            | MembershipChangeError::NotLearner(_)
            | MembershipChangeError::NotFound(_)
            | MembershipChangeError::NameTaken { .. }
            | MembershipChangeError::NoLeader
            | MembershipChangeError::Unknown
            | MembershipChangeError::WouldLoseQuorum
            | MembershipChangeError::Stopped,
        ) => {}
        Err(error) => warn!(member = %learner, %error, "cannot promote a learner, will try again"),
    }
}

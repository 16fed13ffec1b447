//! Membership changes and transfers of leadership. Only the leader makes them.
//!
//! - One change at a time. A voter change goes through a joint configuration. If the leader is lost in between, the
//!   next leader completes the change (see [`crate::watchdog`]).
//! - A change is rejected if too few reachable voters would remain for a quorum, or if it promotes a learner that
//!   has not caught up.
//! - No two members have the same name.
//! - The id of a removed member is never used again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use openraft::{
    ChangeMembers, Instant as _,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    metrics::RaftMetrics,
};
use proto::peer::{self as pb, change_request};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    Config, Leadership, MemberId, MembershipChangeError, Node,
    apply::Openraft,
    member_state::MemberState,
    membership::MemberSet,
    peer::{Peers, wire},
    types::Types,
};

/// A requested change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearner(MemberId, Node),
    Promote(MemberId),
    Remove(MemberId),
    Update(MemberId, Node),
    Transfer(MemberId),
}

/// Makes changes if this member is the leader, or forwards them to the leader.
pub(crate) struct MembershipChanges {
    pub(crate) config: Config,
    pub(crate) raft: Openraft,
    pub(crate) member_state: Arc<MemberState>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) member_set: watch::Receiver<Arc<MemberSet>>,
    pub(crate) peers: Arc<Peers>,
    /// The lock that is held during a change, so that only one change runs at a time.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
}

impl Change {
    pub(crate) fn into_wire(self) -> change_request::Change {
        let of = |member: MemberId, node| pb::MemberNode { member: member.0, node: Some(wire::node_to_wire(node)) };
        match self {
            Self::AddLearner(member, node) => change_request::Change::AddLearner(of(member, node)),
            Self::Promote(member) => change_request::Change::Promote(member.0),
            Self::Remove(member) => change_request::Change::Remove(member.0),
            Self::Update(member, node) => change_request::Change::Update(of(member, node)),
            Self::Transfer(member) => change_request::Change::Transfer(member.0),
        }
    }

    pub(crate) fn from_wire(change: change_request::Change) -> Self {
        let of = |of: pb::MemberNode| (MemberId(of.member), wire::node_from_wire(of.node.unwrap_or_default()));
        match change {
            change_request::Change::AddLearner(learner) => {
                let (member, node) = of(learner);
                Self::AddLearner(member, node)
            }
            change_request::Change::Promote(member) => Self::Promote(MemberId(member)),
            change_request::Change::Remove(member) => Self::Remove(MemberId(member)),
            change_request::Change::Update(updated) => {
                let (member, node) = of(updated);
                Self::Update(member, node)
            }
            change_request::Change::Transfer(member) => Self::Transfer(MemberId(member)),
        }
    }
}

impl MembershipChanges {
    /// Has the leader make the change, and returns when it is applied here.
    pub(crate) async fn change(&self, change: Change) -> Result<(), MembershipChangeError> {
        let deadline = Instant::now() + self.config.request_timeout;
        let mut leadership = self.leadership.clone();
        loop {
            let leader = leadership.borrow_and_update().leader;
            let result = match leader {
                Some(leader) if leader == self.member_state.member() => {
                    // After a timeout the change may still be made.
                    let result = timeout_at(deadline, self.change_as_leader(change.clone())).await;
                    result.unwrap_or(Err(MembershipChangeError::Unknown))
                }
                Some(leader) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    self.peers.change(leader, change.clone().into_wire(), left).await
                }
                None => Err(MembershipChangeError::NoLeader),
            };
            match result {
                // A removed member may never see the entry that removed it.
                Ok(_) if change == Change::Remove(self.member_state.member()) => return Ok(()),
                Ok(index) => return self.wait_for_member_set(index, deadline).await,
                Err(MembershipChangeError::NoLeader) if Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
            let again = timeout_at(deadline, timeout(self.config.heartbeat, leadership.changed())).await;
            if let Ok(Ok(Err(_))) = again {
                return Err(MembershipChangeError::Stopped);
            }
        }
    }

    /// Makes the change as the leader, and returns the index of its entry, or 0 if it needed none.
    pub(crate) async fn change_as_leader(&self, change: Change) -> Result<u64, MembershipChangeError> {
        let Ok(_guard) = timeout(self.config.request_timeout, self.change_lock.lock()).await else {
            return Err(MembershipChangeError::InProgress);
        };
        self.wait_until_applied().await?;
        self.leave_joint_config().await?;
        // The check is retried for a while, because a new leader has not had contact with all members yet, and takes
        // them for unreachable.
        let contact_deadline = Instant::now() + self.config.election_timeout * 2;
        while let Err(error) = self.check(&change) {
            if error != MembershipChangeError::WouldLoseQuorum || Instant::now() >= contact_deadline {
                return Err(error);
            }
            tokio::time::sleep(self.config.heartbeat).await;
        }
        match change {
            Change::AddLearner(member, node) => {
                self.submit(ChangeMembers::AddNodes(BTreeMap::from([(member.0, node)])), true).await
            }
            Change::Promote(member) => {
                let _changing = self.member_state.begin_voter_change();
                self.submit(ChangeMembers::AddVoterIds(BTreeSet::from([member.0])), true).await
            }
            Change::Remove(member) => self.remove(member).await,
            Change::Update(member, node) => {
                self.submit(ChangeMembers::SetNodes(BTreeMap::from([(member.0, node)])), true).await
            }
            Change::Transfer(member) => match self.transfer(member).await? {
                leader if leader == member => Ok(0),
                leader => Err(MembershipChangeError::Invalid(format!(
                    "member {leader} became the leader instead of {member}"
                ))),
            },
        }
    }

    /// Returns when the last membership change is applied here: only then are all removed members known.
    async fn wait_until_applied(&self) -> Result<(), MembershipChangeError> {
        let last = *self.metrics().membership_config.log_id();
        let mut member_set = self.member_set.clone();
        let applied = member_set.wait_for(|member_set| *member_set.membership.log_id() >= last);
        match timeout(self.config.request_timeout, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipChangeError::Stopped),
            Err(_) => Err(MembershipChangeError::InProgress),
        }
    }

    /// Rejects changes that are invalid or unsafe.
    fn check(&self, change: &Change) -> Result<(), MembershipChangeError> {
        if !self.leadership.borrow().is_ready_leader {
            return Err(MembershipChangeError::NoLeader);
        }
        let metrics = self.metrics();
        let member_set = self.member_set.borrow().clone();
        let view = ClusterView { metrics: &metrics, member_set: &member_set, peers: &self.peers };
        match change {
            Change::AddLearner(member, node) => view.check_add(*member, node),
            Change::Promote(member) => view.check_promote(*member),
            Change::Remove(member) => view.check_remove(*member),
            Change::Update(member, node) => view.check_update(*member, node),
            Change::Transfer(member) => view.check_transfer(*member),
        }
    }

    /// The leader does not remove itself. It transfers leadership, and the next leader removes it.
    async fn remove(&self, member: MemberId) -> Result<u64, MembershipChangeError> {
        if member == self.member_state.member() {
            let transferred = self.transfer_to_any_voter().await?;
            return Err(transferred.map_or(MembershipChangeError::WouldLoseQuorum, |_| MembershipChangeError::NoLeader));
        }
        if self.metrics().membership_config.voter_ids().any(|voter| voter == member.0) {
            let _changing = self.member_state.begin_voter_change();
            return self.submit(ChangeMembers::RemoveVoters(BTreeSet::from([member.0])), false).await;
        }
        self.submit(ChangeMembers::RemoveNodes(BTreeSet::from([member.0])), false).await
    }

    async fn submit(&self, change: ChangeMembers<u64, Node>, retain: bool) -> Result<u64, MembershipChangeError> {
        match self.raft.change_membership(change, retain).await {
            Ok(response) => Ok(response.log_id.index),
            Err(RaftError::APIError(error)) => Err(change_error(&error)),
            Err(RaftError::Fatal(_)) => Err(MembershipChangeError::Stopped),
        }
    }

    /// Leaves a joint configuration that another leader entered. Returns whether there was one.
    pub(crate) async fn complete_voter_change(&self) -> bool {
        let Ok(_guard) = self.change_lock.try_lock() else { return false };
        self.leave_joint_config().await == Ok(true)
    }

    /// Leaves a joint configuration. The caller holds `change_lock`. This must precede any other change, which would
    /// also complete the joint configuration, but would keep the members that were to be removed.
    async fn leave_joint_config(&self) -> Result<bool, MembershipChangeError> {
        let is_joint = self.metrics().membership_config.get_joint_config().len() > 1;
        if !is_joint || !self.leadership.borrow().is_ready_leader {
            return Ok(false);
        }
        let _changing = self.member_state.begin_voter_change();
        self.submit(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await.map(|_| true)
    }

    /// Transfers leadership to `member`, and returns the new leader.
    pub(crate) async fn transfer(&self, member: MemberId) -> Result<MemberId, MembershipChangeError> {
        if member == self.member_state.member() {
            return Ok(member);
        }
        let mut leadership = self.leadership.clone();
        self.raft.trigger().transfer_leader(member.0).await.map_err(|_| MembershipChangeError::Stopped)?;
        let me = self.member_state.member();
        let new_leader = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != me));
        match timeout(self.config.election_timeout * 2, new_leader).await {
            Ok(Ok(now)) => Ok(now.leader.unwrap_or(member)),
            Ok(Err(_)) => Err(MembershipChangeError::Stopped),
            Err(_) => Err(MembershipChangeError::Unknown),
        }
    }

    /// Transfers leadership to the reachable voter with the longest log, if there is one. Used before a shutdown, and
    /// when the disk is too slow.
    pub(crate) async fn transfer_to_any_voter(&self) -> Result<Option<MemberId>, MembershipChangeError> {
        let next = {
            let metrics = self.metrics();
            ClusterView { metrics: &metrics, member_set: &self.member_set.borrow().clone(), peers: &self.peers }
                .transferee()
        };
        match next {
            Some(next) => self.transfer(next).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    async fn wait_for_member_set(&self, index: u64, deadline: Instant) -> Result<(), MembershipChangeError> {
        let mut member_set = self.member_set.clone();
        let applied = member_set
            .wait_for(|member_set| member_set.membership.log_id().map_or(0, |changed| changed.index) >= index);
        match timeout_at(deadline, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipChangeError::Stopped),
            Err(_) => Err(MembershipChangeError::Unknown),
        }
    }
}

/// The leader's view of the cluster, to check a change against.
struct ClusterView<'a> {
    metrics: &'a RaftMetrics<Types>,
    member_set: &'a MemberSet,
    peers: &'a Peers,
}

impl ClusterView<'_> {
    fn node(&self, member: MemberId) -> Option<&Node> {
        self.metrics.membership_config.get_node(&member.0)
    }

    fn is_voter(&self, member: MemberId) -> bool {
        self.metrics.membership_config.voter_ids().any(|voter| voter == member.0)
    }

    /// Whether `member` is this member, or has responded recently and its replication is not stalled.
    fn is_active(&self, member: u64) -> bool {
        let last_ack = self.metrics.heartbeat.as_ref().and_then(|acks| acks.get(&member).copied().flatten());
        let responds = last_ack.is_some_and(|last_ack| last_ack.elapsed() < self.peers.config.election_timeout * 2);
        let is_stalled = self.peers.stalls.stalled_at(member) == Some(self.match_index(member));
        member == self.metrics.id || (responds && !is_stalled)
    }

    fn match_index(&self, member: u64) -> u64 {
        let matched = self.metrics.replication.as_ref().and_then(|matched| matched.get(&member).copied().flatten());
        matched.map_or(0, |matched| matched.index)
    }

    fn check_add(&self, member: MemberId, node: &Node) -> Result<(), MembershipChangeError> {
        if member.0 == 0 {
            return Err(MembershipChangeError::Invalid("member id 0 is reserved".to_owned()));
        }
        if self.member_set.removed.contains(&member.0) {
            return Err(MembershipChangeError::Removed(member));
        }
        if self.node(member).is_some() {
            return Err(MembershipChangeError::Exists(member));
        }
        self.check_name_is_free(member, &node.name)?;
        node.invalid_reason().map_or(Ok(()), |reason| Err(MembershipChangeError::Invalid(reason)))
    }

    /// Checks that no other member has this name, since people and tools identify members by name.
    fn check_name_is_free(&self, member: MemberId, name: &str) -> Result<(), MembershipChangeError> {
        let mut nodes = self.metrics.membership_config.nodes();
        let other = nodes.find(|(id, node)| **id != member.0 && !name.is_empty() && node.name == name);
        let taken =
            |(by, _): (&u64, &Node)| MembershipChangeError::NameTaken { name: name.to_owned(), by: MemberId(*by) };
        other.map(taken).map_or(Ok(()), Err)
    }

    fn check_update(&self, member: MemberId, node: &Node) -> Result<(), MembershipChangeError> {
        self.node(member).ok_or(MembershipChangeError::NotFound(member))?;
        self.check_name_is_free(member, &node.name)?;
        node.invalid_reason().map_or(Ok(()), |reason| Err(MembershipChangeError::Invalid(reason)))
    }

    /// A learner is promoted if it has nine tenths of the leader's log, and a quorum of the resulting voters is
    /// reachable. Source: etcd's `isLearnerReady` and `IsReadyToPromoteMember`.
    fn check_promote(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.node(member).ok_or(MembershipChangeError::NotFound(member))?;
        if self.is_voter(member) {
            return Err(MembershipChangeError::NotLearner(member));
        }
        let matched = self.match_index(member.0);
        let last = self.metrics.last_log_index.unwrap_or(0);
        if u128::from(matched) * 10 < u128::from(last) * 9 || !self.is_active(member.0) {
            return Err(MembershipChangeError::NotReady { member, matched, last });
        }
        self.check_quorum(&self.voters().chain([member.0]).collect())
    }

    /// An unreachable voter can always be removed if the others are reachable.
    fn check_remove(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.node(member).ok_or(MembershipChangeError::NotFound(member))?;
        if !self.is_voter(member) {
            return Ok(());
        }
        self.check_quorum(&self.voters().filter(|voter| *voter != member.0).collect())
    }

    fn check_transfer(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.node(member).ok_or(MembershipChangeError::NotFound(member))?;
        if !self.is_voter(member) {
            return Err(MembershipChangeError::NotVoter(member));
        }
        if self.is_active(member.0) { Ok(()) } else { Err(MembershipChangeError::WouldLoseQuorum) }
    }

    fn voters(&self) -> impl Iterator<Item = u64> {
        self.metrics.membership_config.voter_ids()
    }

    fn check_quorum(&self, voters: &BTreeSet<u64>) -> Result<(), MembershipChangeError> {
        let active = voters.iter().filter(|voter| self.is_active(**voter)).count();
        if active > voters.len() / 2 { Ok(()) } else { Err(MembershipChangeError::WouldLoseQuorum) }
    }

    /// The other reachable voter with the highest match index.
    fn transferee(&self) -> Option<MemberId> {
        let others = self.voters().filter(|voter| *voter != self.metrics.id && self.is_active(*voter));
        others.max_by_key(|voter| self.match_index(*voter)).map(MemberId)
    }
}

fn change_error(error: &ClientWriteError<Types>) -> MembershipChangeError {
    match error {
        ClientWriteError::ForwardToLeader(_) => MembershipChangeError::NoLeader,
        ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
            MembershipChangeError::Unknown
        }
        ClientWriteError::ChangeMembershipError(error) => match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                MembershipChangeError::InProgress
            }
            ChangeMembershipError::EmptyMembership(_) => MembershipChangeError::WouldLoseQuorum,
            ChangeMembershipError::LearnerNotFound(missing) => {
                MembershipChangeError::NotFound(MemberId(missing.node_id))
            }
            ChangeMembershipError::UnsupportedMembershipTransition(_)
            | ChangeMembershipError::UnprovenReadWriteIntersection(_)
            | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
            | ChangeMembershipError::UserDefined(_)
            | ChangeMembershipError::NodeMetadataChanged(_) => MembershipChangeError::Invalid(error.to_string()),
        },
    }
}

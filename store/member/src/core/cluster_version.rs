//! The cluster's version: the oldest release that any member runs, as recorded in the log.
//!
//! - A member proposes only commands that every member can decode: see [`Core::replicate`].
//! - Until a version was agreed on, it is the first release.

use raft::{MemberId, ProposeError};
use types::Release;

use crate::{
    core::Core,
    state_machine::{self, command::Proposal},
    wire::deadline::Deadline,
};

/// A member, and the release that it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberRelease {
    pub(crate) id: MemberId,
    pub(crate) name: String,
    /// What the member reported last; `None` if this member has had no contact with it since it started.
    pub(crate) release: Option<Release>,
    /// Whether the member is this one, or responded to the last ping.
    pub(crate) is_connected: bool,
}

/// A command that not all members can decode yet. Nothing was proposed.
#[derive(Debug, thiserror::Error)]
#[error("all members must run release {needed} for this, but the cluster is at {version}: {}", reasons(.members, *.needed))]
pub(crate) struct VersionTooLow {
    needed: Release,
    version: Release,
    members: Vec<MemberRelease>,
}

/// Why replicating a command failed. After a Raft error it may still be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicateError {
    #[error(transparent)]
    VersionTooLow(#[from] VersionTooLow),
    #[error(transparent)]
    Raft(#[from] ProposeError),
}

impl Core {
    /// The cluster's version, as far as this member has applied the log.
    pub(crate) fn version(&self) -> Release {
        self.raft.version().unwrap_or(Release::FIRST)
    }

    /// All members in the order of their ids, with their releases.
    pub(crate) fn member_releases(&self) -> Vec<MemberRelease> {
        let progress = self.raft.progress();
        let with_release = |member: raft::Member| {
            let is_this = member.id == self.member;
            let other = progress.iter().find(|other| other.member == member.id);
            let release = if is_this { Some(Release::CURRENT) } else { other.and_then(|other| other.release) };
            let is_connected = is_this || other.is_some_and(|other| other.round_trip.is_some());
            MemberRelease { id: member.id, name: member.node.name, release, is_connected }
        };
        self.raft.members().into_iter().map(with_release).collect()
    }

    /// Proposes a command, and returns its response once it is applied. Rejects a command that some member cannot
    /// decode yet. `deadline`: that of the call that it belongs to.
    pub(crate) async fn replicate(
        &self,
        proposal: Proposal,
        deadline: Option<Deadline>,
    ) -> Result<state_machine::ApplyResult, ReplicateError> {
        self.require_version(proposal.since())?;
        Ok(self.raft.propose_with_deadline(proposal.into_bytes(), deadline.map(|deadline| deadline.0)).await?)
    }

    /// Fails, and names the members to upgrade, if the cluster's version is below `needed`.
    pub(crate) fn require_version(&self, needed: Release) -> Result<(), VersionTooLow> {
        let version = self.version();
        if needed > version {
            return Err(VersionTooLow { needed, version, members: self.member_releases() });
        }
        Ok(())
    }
}

/// Which members block the upgrade to a release, and why.
fn reasons(members: &[MemberRelease], needed: Release) -> String {
    let name =
        |member: &MemberRelease| if member.name.is_empty() { member.id.to_string() } else { member.name.clone() };
    let reason = |member: &MemberRelease| match member.release {
        Some(release) if release < needed => Some(format!("{} runs {release}", name(member))),
        Some(_) if member.is_connected => None,
        Some(_) | None => Some(format!("{} is not connected", name(member))),
    };
    let reasons: Vec<_> = members.iter().filter_map(reason).collect();
    if reasons.is_empty() { "all of them do now, try again".to_owned() } else { reasons.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Release = Release::FIRST;
    const SECOND: Release = Release::new(0, 5);

    fn member(name: &str, release: Option<Release>, is_connected: bool) -> MemberRelease {
        MemberRelease { id: MemberId(0xa), name: name.to_owned(), release, is_connected }
    }

    #[test]
    fn the_error_names_the_members_to_upgrade() {
        let members = vec![
            member("a", Some(SECOND), true),
            member("b", Some(FIRST), true),
            member("", Some(FIRST), false),
            member("d", None, false),
            member("e", Some(SECOND), false),
        ];
        let text = VersionTooLow { needed: SECOND, version: FIRST, members }.to_string();
        let expected = "all members must run release 0.5 for this, but the cluster is at 0.4: \
            b runs 0.4, a runs 0.4, d is not connected, e is not connected";
        assert_eq!(text, expected);
        let text = VersionTooLow { needed: SECOND, version: FIRST, members: vec![member("a", Some(SECOND), true)] }
            .to_string();
        assert!(text.ends_with("all of them do now, try again"), "{text}");
    }
}

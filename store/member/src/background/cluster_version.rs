//! Raises the cluster's version once all members run a later release.
//!
//! - The version rises only while all members, learners too, are connected to the leader and have reported their
//!   release.
//! - It never decreases: data that was written under it may stay permanently. An older member is rejected (see
//!   [`raft::RaftError::TooOld`]).

use std::{sync::Arc, time::Duration};

use raft::ProposeError;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::Release;

use crate::{
    core::{Core, cluster_version::MemberRelease},
    state_machine::command::{ClusterCommand, Proposal},
};

/// How often the leader checks whether it can raise the cluster's version.
const TICK: Duration = Duration::from_millis(250);

/// Raises the version while this member is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        sleep(TICK).await;
        raise_if_due(&core).await;
    }
}

/// Raises the version if this member is the leader and all members run a later release.
pub(crate) async fn raise_if_due(core: &Core) {
    if core.raft.leadership().borrow().is_ready_leader
        && let Some(version) = due(core.raft.version(), &core.member_releases())
    {
        raise(core, version).await;
    }
}

/// The next version, if all members already run it and no release is skipped. A single member may skip releases.
/// A new cluster has no `version` yet.
fn due(version: Option<Release>, members: &[MemberRelease]) -> Option<Release> {
    let reported = |member: &MemberRelease| member.release.filter(|_| member.is_connected);
    let releases: Option<Vec<Release>> = members.iter().map(reported).collect();
    let least = releases?.into_iter().min()?;
    let oldest = if members.len() == 1 { Release::FIRST } else { least.previous() };
    version.is_none_or(|version| (oldest..least).contains(&version)).then_some(least)
}

async fn raise(core: &Core, version: Release) {
    let proposal = Proposal::cluster(&ClusterCommand::Version(version));
    match timeout(core.request_timeout(), core.raft.propose(proposal.into_bytes())).await {
        Ok(Ok(_)) => info!(%version, "raised the cluster's version, since all members run this release"),
        // These errors are temporary, and the next tick tries again.
        Ok(Err(
            ProposeError::NoLeader
            | ProposeError::Busy
            | ProposeError::Unknown
            | ProposeError::Expired
            | ProposeError::Stopped,
        ))
        | Err(_) => {}
        Ok(Err(error)) => warn!(%version, %error, "cannot raise the cluster's version, will try again"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use raft::MemberId;

    use super::*;

    const FIRST: Release = Release::FIRST;
    const SECOND: Release = Release::new(0, 5);

    fn member(name: &str, release: Option<Release>, is_connected: bool) -> MemberRelease {
        MemberRelease { id: MemberId(0xa), name: name.to_owned(), release, is_connected }
    }

    #[test]
    fn the_version_rises_once_all_members_report_the_release() {
        let all = |releases: &[(Option<Release>, bool)]| {
            due(
                Some(FIRST),
                &releases.iter().map(|(release, is_connected)| member("", *release, *is_connected)).collect::<Vec<_>>(),
            )
        };
        let [old, new] = [FIRST, SECOND].map(|release| (Some(release), true));
        assert_eq!(all(&[new]), Some(SECOND));
        assert_eq!(all(&[new, new, new]), Some(SECOND));
        assert_eq!(all(&[new, old, new]), None);
        assert_eq!(all(&[new, (None, false), new]), None, "it has not reported");
        assert_eq!(all(&[new, (Some(SECOND), false), new]), None, "it may restart with another release");
        assert_eq!(all(&[]), None);
        assert_eq!(due(Some(SECOND), &[member("", Some(SECOND), true)]), None, "it is there already");
        assert_eq!(due(Some(SECOND), &[member("", Some(FIRST), true)]), None, "it never decreases");
        assert_eq!(due(None, &[member("", Some(FIRST), true)]), Some(FIRST), "a new cluster records its version");
        let third = (Some(Release::new(0, 6)), true);
        assert_eq!(all(&[third, third]), None, "a cluster skips no release");
        assert_eq!(all(&[third]), third.0, "a single member does");
    }

    proptest! {
        #[test]
        fn the_version_is_never_above_a_members_release_and_never_decreases(
            version in 4..8_u32,
            members in vec((proptest::option::of(4..8_u32), any::<bool>()), 0..7),
        ) {
            let release = |number: u32| Release::from_number(number);
            let members: Vec<_> = members.into_iter().map(|(number, is_connected)| member("", number.map(release), is_connected)).collect();
            if let Some(due) = due(Some(release(version)), &members) {
                prop_assert!(due > release(version));
                prop_assert!(members.iter().all(|member| member.is_connected && member.release.is_some_and(|one| one >= due)));
            }
        }
    }
}

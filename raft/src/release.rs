//! Which releases may run in one cluster.
//!
//! Owns: this member's release, and the releases that other members have reported.
//!
//! - A member whose release is older than the cluster's version stops, because it could misread data. It stops
//!   whichever member reports that version, since it never decreases.
//! - A member whose release is too new for the cluster's version stops only if the leader reports it. Other members may
//!   not know the current version yet.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;
use types::Release;

use crate::{MemberId, RaftError};

/// What is known of releases, shared by everything that talks to other members.
#[derive(Debug)]
pub(crate) struct Releases {
    own: Release,
    /// The cluster's version as of the last applied entry.
    version: watch::Receiver<Option<Release>>,
    /// The release that each member reported last.
    others: Mutex<BTreeMap<u64, Release>>,
}

impl Releases {
    pub(crate) fn new(own: Release, version: watch::Receiver<Option<Release>>) -> Self {
        Self { own, version, others: Mutex::default() }
    }

    pub(crate) fn own(&self) -> Release {
        self.own
    }

    pub(crate) fn version(&self) -> Option<Release> {
        *self.version.borrow()
    }

    /// Records the release that a member reports, and returns the cluster's version to compare it with.
    pub(crate) fn record(&self, member: u64, release: Release) -> Option<Release> {
        self.others.lock().insert(member, release);
        self.version()
    }

    /// The release that a member reported last.
    pub(crate) fn of(&self, member: MemberId) -> Option<Release> {
        self.others.lock().get(&member.0).copied()
    }

    /// Whether this member may run in a cluster of this version.
    pub(crate) fn check(&self, version: Release) -> Result<(), RaftError> {
        check_not_too_old(self.own, version)?;
        check_not_too_new(self.own, version)
    }
}

/// Whether `release` can decode what is written at `version`.
pub(crate) fn check_not_too_old(release: Release, version: Release) -> Result<(), RaftError> {
    if version > release { Err(RaftError::TooOld { release, version }) } else { Ok(()) }
}

/// Whether `release` is at most one release ahead of `version`.
fn check_not_too_new(release: Release, version: Release) -> Result<(), RaftError> {
    if version < release.previous() { Err(RaftError::TooNew { release, version }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_runs_at_its_own_version_and_the_one_before() {
        let [previous, this, later] = [4, 5, 6].map(|minor| Release::new(0, minor));
        let check = |own, version| Releases::new(own, watch::channel(None).1).check(version);
        assert!(check(this, this).is_ok() && check(this, previous).is_ok() && check(previous, previous).is_ok());
        let too_old = check(previous, this).unwrap_err();
        assert!(matches!(too_old, RaftError::TooOld { release, version } if (release, version) == (previous, this)));
        assert!(too_old.to_string().contains(&format!("start this member with release {this}")), "{too_old}");
        assert!(matches!(check(this, later), Err(RaftError::TooOld { .. })));
        let too_new = check(later, previous).unwrap_err();
        assert!(matches!(too_new, RaftError::TooNew { .. }));
        assert!(too_new.to_string().ends_with(&format!("upgrades from is {this}")), "{too_new}");
        assert!(matches!(check(Release::FIRST, Release::new(0, 3)), Err(RaftError::TooNew { .. })));
    }

    #[test]
    fn the_last_reported_release_counts() {
        let (applied, version) = watch::channel(None);
        let second = Release::new(0, 5);
        let releases = Releases::new(second, version);
        assert_eq!(releases.record(2, Release::FIRST), None);
        applied.send_replace(Some(Release::FIRST));
        assert_eq!(releases.record(2, second), Some(Release::FIRST));
        assert_eq!(releases.of(MemberId(2)), Some(second));
        assert_eq!(releases.of(MemberId(4)), None);
    }
}

//! Releases of meshstore, for rolling upgrades.
//!
//! - Patch releases are compatible: only the major and minor numbers count.
//! - The members of a cluster may run two consecutive releases; see [`Release::previous`].

/// A release of meshstore, `MAJOR.MINOR`. Later releases are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{major}.{minor}")]
pub struct Release {
    major: u16,
    minor: u16,
}

impl Release {
    /// The first release. No release reads the data of an earlier build, or runs in a cluster with one.
    pub const FIRST: Self = Self::new(0, 4);
    /// This binary's release. Formats that the previous release cannot read are used once the cluster version is this
    /// one.
    pub const CURRENT: Self = Self::new(0, 6);

    /// The release `major.minor`.
    pub const fn new(major: u16, minor: u16) -> Self {
        Self { major, minor }
    }

    /// The previous minor release, with which this one can run in a cluster; for the first release, itself.
    #[must_use]
    pub fn previous(self) -> Self {
        Self::new(self.major, self.minor.saturating_sub(1)).max(Self::FIRST)
    }

    /// The number of the release in messages and on disk: greater for later releases, never 0.
    pub fn number(self) -> u32 {
        u32::from(self.major) << 16 | u32::from(self.minor)
    }

    /// The release with this number. A missing number, 0, is older than every release.
    pub fn from_number(number: u32) -> Self {
        let [major, minor] = [number >> 16, number & 0xffff].map(|half| u16::try_from(half).unwrap_or(u16::MAX));
        Self { major, minor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_matches_the_package_version() {
        assert!(env!("CARGO_PKG_VERSION").starts_with(&format!("{}.", Release::CURRENT)), "{}", Release::CURRENT);
    }

    #[test]
    fn every_release_but_the_first_has_a_previous_one() {
        assert_eq!(Release::new(0, 5).previous(), Release::new(0, 4));
        assert_eq!(Release::FIRST.previous(), Release::FIRST);
        assert!(
            Release::CURRENT.previous() < Release::CURRENT,
            "`previous` must name the release before a new major release"
        );
    }

    #[test]
    fn numbers_are_ordered_as_releases_are() {
        let releases = [Release::FIRST, Release::new(0, 10), Release::new(1, 0)];
        assert!(releases.is_sorted() && releases.map(Release::number).is_sorted());
        assert_eq!(releases.map(Release::number).map(Release::from_number), releases);
        assert!(Release::from_number(0) < Release::FIRST);
    }
}

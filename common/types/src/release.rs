//! Releases of meshstore, for rolling upgrades.
//!
//! - Patch releases are compatible: only the major and minor numbers count.
//! - The members of a cluster may run two consecutive releases; see [`Release::previous`].

use std::str::FromStr;

/// A release of meshstore, `MAJOR.MINOR`. Later releases are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{major}.{minor}")]
pub struct Release {
    major: u16,
    minor: u16,
}

impl Release {
    /// The first release. It does not report its release to other members.
    pub const FIRST: Self = Self { major: 0, minor: 1 };
    /// The first release with a cluster version.
    pub const WITH_CLUSTER_VERSION: Self = Self { major: 0, minor: 2 };
    /// The first release whose CA log can have a plugged-in CA.
    pub const WITH_PLUGGED_IN_CA: Self = Self { major: 0, minor: 3 };
    /// This binary's release. Formats that the previous release cannot read are used once the cluster version is this one.
    pub const CURRENT: Self = Self::WITH_PLUGGED_IN_CA;
    /// All releases up to this one, ascending. Add a new release at the end.
    const ALL: [Self; 3] = [Self::FIRST, Self::WITH_CLUSTER_VERSION, Self::CURRENT];

    /// The previous release, with which this one can run in a cluster; for the first release, itself.
    #[must_use]
    pub fn previous(self) -> Self {
        Self::ALL.into_iter().rev().find(|earlier| *earlier < self).unwrap_or(Self::FIRST)
    }

    /// The number of the release in messages and on disk: greater for later releases, never 0.
    pub fn number(self) -> u32 {
        u32::from(self.major) << 16 | u32::from(self.minor)
    }

    /// The release with this number; 0, a missing number, is the first release.
    pub fn from_number(number: u32) -> Self {
        let [major, minor] = [number >> 16, number & 0xffff].map(|half| u16::try_from(half).unwrap_or(u16::MAX));
        if number == 0 { Self::FIRST } else { Self { major, minor } }
    }
}

/// The string names neither this release nor an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown release: the releases up to this one are {}", Release::ALL.map(|known| known.to_string()).join(", "))]
pub struct UnknownRelease;

/// Accepts this release and earlier ones.
impl FromStr for Release {
    type Err = UnknownRelease;

    fn from_str(text: &str) -> Result<Self, UnknownRelease> {
        Self::ALL.into_iter().find(|release| release.to_string() == text).ok_or(UnknownRelease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_matches_the_package_version() {
        assert!(env!("CARGO_PKG_VERSION").starts_with(&format!("{}.", Release::CURRENT)), "{}", Release::CURRENT);
        assert!(Release::ALL.is_sorted() && Release::ALL.last() == Some(&Release::CURRENT));
    }

    #[test]
    fn a_release_is_compatible_with_the_previous_one() {
        assert_eq!(Release::CURRENT.previous(), Release::WITH_CLUSTER_VERSION);
        assert_eq!(Release::FIRST.previous(), Release::FIRST);
    }

    #[test]
    fn a_release_is_parsed_from_its_number_and_from_its_name() {
        for release in Release::ALL {
            assert_eq!(Release::from_number(release.number()), release);
            assert_eq!(release.to_string().parse(), Ok(release));
        }
        assert_eq!(Release::from_number(0), Release::FIRST);
        assert!(Release::from_number(u32::MAX) > Release::CURRENT);
        assert!(Release::FIRST.number() < Release::CURRENT.number());
        for unknown in ["", "0", "0.0", "0.2.0", "9.9"] {
            assert_eq!(unknown.parse::<Release>(), Err(UnknownRelease), "{unknown}");
        }
    }
}

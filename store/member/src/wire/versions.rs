//! The versions that clients see.
//!
//! - etcd's clients derive a server's features from its version. They see the version of etcd's API, never ours: they
//!   would take our 0.4 for a very old etcd.

use types::Release;

use crate::ETCD_API_VERSION;

/// The version of etcd's API by release, oldest first.
const ETCD_API: [(Release, &str); 1] = [(Release::FIRST, ETCD_API_VERSION)];

/// The version of etcd's API that a member of this release speaks.
fn etcd_api(release: Release) -> &'static str {
    let supported = ETCD_API.iter().rev().find(|(since, _)| *since <= release);
    supported.map_or(ETCD_API_VERSION, |(_, version)| version)
}

/// The version of etcd's API without the patch version, for a whole cluster: `3.6`.
pub(crate) fn etcd_minor(release: Release) -> &'static str {
    let version = etcd_api(release);
    version.rsplit_once('.').map_or(version, |(minor, _patch)| minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_version_of_etcds_api() {
        assert_eq!(etcd_api(Release::CURRENT), ETCD_API_VERSION);
        assert_eq!((etcd_api(Release::FIRST), etcd_minor(Release::FIRST)), ("3.6.0", "3.6"));
        assert!(ETCD_API.is_sorted_by_key(|(since, _)| *since));
    }
}

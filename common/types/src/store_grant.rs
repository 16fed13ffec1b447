//! A `StoreGrant` as the store enforces it.
//!
//! The control plane writes this form below [`KEY_PREFIX`], in the transaction that stores the resource. The store
//! reads it when it applies that transaction. So a grant takes effect at one point of the log, and snapshots and
//! backups contain it like any other key.

use std::collections::BTreeSet;

/// The prefix of the mesh's own keys, which no grant reaches.
pub const MESH_PREFIX: &str = "/mesh/";
/// The key of a grant is this prefix, followed by the grant's name.
pub const KEY_PREFIX: &str = "/mesh/store-grants/";
/// A store that was rebuilt without the keys of applications starts with this key, and refuses their calls until an
/// administrator deletes it.
pub const DATA_LOST_KEY: &str = "/mesh/data-lost";
/// What a member's status has among its errors while [`DATA_LOST_KEY`] exists. Each refusal begins with it, too.
pub const DATA_LOST_ERROR: &str = "etcdserver: the store has lost the keys of applications";
/// Why backups fail meanwhile: they would in time replace those that have the lost keys.
pub const NO_BACKUP_ERROR: &str =
    "no backup is taken until one is restored, or the loss of the applications' keys is accepted";

/// Access of service accounts to the keys with one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The prefix of the granted keys. It has to satisfy [`is_grantable`].
    pub prefix: String,
    /// The service accounts that may read and watch, as `NAMESPACE/NAME`.
    pub readers: BTreeSet<String>,
    /// The service accounts that may also write, and hold leases.
    pub writers: BTreeSet<String>,
    /// What these service accounts may use.
    pub limits: GrantLimits,
}

/// The limits of a grant. Only `bytes` is shared. Each service account has the other limits to itself, so that it
/// cannot exhaust them for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantLimits {
    /// The size of the live keys and values with the prefix.
    pub bytes: u64,
    /// Writes of one service account at one member.
    pub writes_per_second: u32,
    /// Open watches of one service account at one member.
    pub watches: u32,
    /// Leases of one service account.
    pub leases: u32,
}

impl Default for GrantLimits {
    fn default() -> Self {
        Self { bytes: 16 << 20, writes_per_second: 100, watches: 256, leases: 1000 }
    }
}

/// Whether no key of the mesh has this prefix.
pub fn is_grantable(prefix: &str) -> bool {
    !prefix.starts_with(MESH_PREFIX) && !MESH_PREFIX.starts_with(prefix)
}

impl Grant {
    /// The value in the store: one line each for the limits, the readers and the writers, and then the prefix.
    pub fn encode(&self) -> String {
        let GrantLimits { bytes, writes_per_second, watches, leases } = self.limits;
        let line = |accounts: &BTreeSet<String>| accounts.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
        let limits = format!("{bytes} {writes_per_second} {watches} {leases}");
        [&limits, &line(&self.readers), &line(&self.writers), &self.prefix].map(String::as_str).join("\n")
    }

    /// Reads what [`Grant::encode`] wrote. `None` for any other value, and for a prefix that reaches the mesh's keys.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(value).ok()?.splitn(4, '\n');
        let mut numbers = lines.next()?.split(' ');
        let limits = GrantLimits {
            bytes: numbers.next()?.parse().ok()?,
            writes_per_second: numbers.next()?.parse().ok()?,
            watches: numbers.next()?.parse().ok()?,
            leases: numbers.next()?.parse().ok()?,
        };
        let readers = lines.next()?.split_whitespace().map(str::to_owned).collect();
        let writers = lines.next()?.split_whitespace().map(str::to_owned).collect();
        let prefix = lines.next().filter(|prefix| is_grantable(prefix))?.to_owned();
        Some(Self { prefix, readers, writers, limits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_decodes_unless_it_reaches_the_keys_of_the_mesh() {
        let cases = [
            ("/a/", true),
            ("a\nb", true),
            ("/meshy", true),
            ("", false),
            ("/", false),
            ("/mesh", false),
            ("/mesh/a", false),
        ];
        for (prefix, is_valid) in cases {
            let writers = ["db/a".to_owned(), "db/b".to_owned()].into();
            let grant =
                Grant { prefix: prefix.to_owned(), readers: BTreeSet::new(), writers, limits: GrantLimits::default() };
            assert_eq!(Grant::decode(grant.encode().as_bytes()), is_valid.then_some(grant), "{prefix:?}");
        }
    }
}

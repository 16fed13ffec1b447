//! Leases: keys that expire unless their client renews them.
//!
//! Owns: when leases expire, renewing them at the leader, and deleting the keys of revoked leases.
//!
//! - Only the leader tracks lease deadlines. The log decides which leases exist.

pub(crate) mod expiry;
pub(crate) mod key_cleanup;
pub(crate) mod renewal;

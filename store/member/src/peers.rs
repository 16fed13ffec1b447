//! Connections between members.
//!
//! Owns: the certificates of members, connections to them, and the check that a client of the peer port is one.
//!
//! - The peer port accepts only mTLS. A client without a member's certificate fails in the handshake.
//! - A member cannot impersonate another: its certificate names it, and its messages must match.

pub(crate) mod certificates;
pub(crate) mod connections;
pub(crate) mod dialer;
pub(crate) mod find_own_id;
pub(crate) mod members_only;
pub(crate) mod spiffe_id;
pub(crate) mod traffic;

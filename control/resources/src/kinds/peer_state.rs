//! `PeerState`: the last roots, revocations and addresses that a peer has sent. The servers write it.

use super::{ConfigKind, Names, check::Check};
use crate::document::field::message;

message! {
    /// What this cluster has learned from the `ClusterPeer` of the same name.
    PeerState {
        /// The roots of the `ClusterPeer` by which the rest was learned. If that gets other roots, this state does not count.
        first_roots: String,
        /// The peer's name for these roots and revocation lists.
        digest: String,
        roots: String,
        revocations: String,
        servers: Vec<String>,
        gateways: Vec<PeerGateway>,
    }
}

message! {
    /// An east-west gateway of a peer.
    PeerGateway {
        /// `IP:PORT`.
        address: String,
        locality: String,
        /// It has failed the last probe, so callers try it last.
        unreachable: bool,
    }
}

impl ConfigKind for PeerState {
    const NAMES: Names = Names::meshstore("PeerState", "peerstates", &[]);

    const HAS_REFERENCES: bool = false;

    const IS_LEARNED: bool = true;

    /// The link checks what a peer sends before it stores it.
    fn validate(&self, _check: &mut Check) {}
}

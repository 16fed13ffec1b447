//! Communication between members.
//!
//! Owns: the connections to the other members, and what is known of them.
//! In:   openraft's calls to other members; the headers of calls that [`crate::service`] receives.
//! Out:  calls to the gRPC service `meshstore.peer.v1.Peer` of other members; rejections.
//!
//! - Every call is checked before it is handled. The caller must belong to this cluster, still be a member, and run on
//!   its original disk; and it must address this member, on this disk. Both sides thereby notice a voter that lost its
//!   votes.
//! - Heartbeats and votes have a connection of their own, and so do snapshots.
//! - Data from another member has size limits, and is either valid or an error. It never causes a panic.

mod client;
mod known_peers;
mod network;
mod ping;
mod rejection;
mod replication_stalls;
mod snapshot_sender;
pub(crate) mod wire;

pub(crate) use self::{
    client::{PROGRESS_KEY, Peers, ProposalStream, ReadIndexStream, message_bytes_max},
    known_peers::KnownPeers,
    network::Network,
    ping::{PingResults, ping_peers},
    rejection::Rejection,
    replication_stalls::ReplicationStalls,
};

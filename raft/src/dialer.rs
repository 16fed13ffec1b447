//! How connections to other members are made. The caller of this crate provides it.

use std::{error::Error, time::Duration};

use tonic::transport::{Channel, Endpoint};

use crate::{Config, MemberId, Node};

/// The purpose of a connection. Each purpose has a connection of its own, so that none waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionClass {
    /// Entries, proposals and read index requests.
    Log,
    /// Heartbeats, votes and pings: small and urgent.
    Heartbeat,
    /// Snapshots of the state.
    Snapshots,
}

/// Why a member cannot be dialed.
pub type DialError = Box<dyn Error + Send + Sync>;

/// Makes connections to other members.
pub trait Dialer: Send + Sync + 'static {
    /// Returns a channel to a member, which connects lazily and reconnects. Called once for each connection class, and
    /// again when the member's URLs change. The connection must authenticate both sides as members of the cluster.
    /// Apply [`tune_endpoint`] to the endpoint, so that a dead connection is noticed in time.
    ///
    /// # Errors
    /// If the member's URLs are unusable. The member is then considered unreachable, and is dialed again later.
    fn dial(&self, member: MemberId, node: &Node, class: ConnectionClass) -> Result<Channel, DialError>;
}

/// The dialer of a single-member cluster.
#[derive(Clone, Copy, Debug)]
pub struct NoPeers;

impl Dialer for NoPeers {
    fn dial(&self, member: MemberId, _node: &Node, _class: ConnectionClass) -> Result<Channel, DialError> {
        Err(format!("this member was started without connections to others: cannot reach member {member}").into())
    }
}

/// The HTTP/2 flow-control window between members. It is large enough for a chunk of a snapshot or a burst of entries.
const WINDOW_BYTES: u32 = 8 << 20;

/// Shortest connect timeout. On an overloaded machine a handshake takes long, and starting all of them again would make
/// it worse.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Sets timeouts, keep-alives and flow-control windows for a connection between members. An unresponsive connection is
/// closed after an election timeout if it carries heartbeats, and otherwise after two and a half.
pub fn tune_endpoint(endpoint: Endpoint, config: &Config, class: ConnectionClass) -> Endpoint {
    let idle_timeout = config.election_timeout.min(Duration::from_secs(30));
    // A ping waits behind all data in the socket. So a connection with much data is pinged only after it has been
    // silent for as long as a stream may be.
    let ping_interval = if class == ConnectionClass::Heartbeat { idle_timeout / 2 } else { idle_timeout * 2 };
    endpoint
        .connect_timeout(idle_timeout.max(CONNECT_TIMEOUT_MIN))
        .http2_keep_alive_interval(ping_interval)
        .keep_alive_timeout(idle_timeout / 2)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * 2)
}

//! Queries the cluster for this member's id.
//!
//! - Needed by a member that an operator has added with `MemberAdd`. It knows only its own addresses and those of some
//!   others.

use std::{sync::Arc, time::Duration};

use proto::member::{ListMembersRequest, peers_client::PeersClient};
use raft::{ClusterId, MemberId};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{
    error::ServerError,
    peers::{certificates::PeerSecurity, dialer::PeerDialer},
};

/// How long one member may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries one member after another until one responds. `own_urls`: the peer URLs of this member.
///
/// # Errors
/// [`ServerError::NotAdded`] if the cluster has no member with our URLs; [`ServerError::NoMemberResponds`] if no member
/// responds.
pub(crate) async fn find_own_id(
    security: &PeerSecurity,
    own_urls: &[String],
    others: &[Vec<String>],
) -> Result<(ClusterId, MemberId), ServerError> {
    let dialer = PeerDialer::new(security.clone(), raft::Config::new(ClusterId(0), MemberId(0)), Arc::default());
    for addresses in others {
        let mut peers = PeersClient::new(dialer.channel(None, addresses, raft::ConnectionClass::Log));
        let responding = peers.list_members(ListMembersRequest { peer_urls: own_urls.to_vec() });
        let response = match timeout(RESPONSE_TIMEOUT, responding).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                warn!(peers = ?addresses, error = status.message(), "a member did not report this member's id");
                continue;
            }
            Err(_elapsed) => {
                warn!(peers = ?addresses, "a member did not respond");
                continue;
            }
        };
        let cluster = ClusterId(response.cluster_id);
        let member = MemberId(response.member_id);
        if member.0 == 0 {
            return Err(ServerError::NotAdded { cluster, peer_urls: own_urls.to_vec() });
        }
        info!(%cluster, %member, "received this member's id from the cluster");
        return Ok((cluster, member));
    }
    Err(ServerError::NoMemberResponds { peer_urls: others.concat() })
}

//! Invites new members to a cluster, and joins by invitation. To invite, the client needs the administrator's
//! certificate.
//!
//! The messages are documented in `meshstore/member.proto`.

use std::time::Duration;

use proto::member::membership_client::MembershipClient;
pub use proto::member::{JoinRequest, JoinResponse};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

/// The new member to invite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invite {
    /// Its name.
    pub name: String,
    /// Time until the invitation expires, in whole seconds. `None` is one hour.
    pub ttl: Option<Duration>,
    /// Keep it a learner until it is promoted manually.
    pub learner: bool,
    /// A member to remove first.
    pub replaces: Option<u64>,
}

/// A single-use secret for a new member.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Invitation {
    /// The secret.
    #[debug(skip)]
    pub token: String,
    /// Expiry as Unix time in seconds.
    pub expires_at: i64,
    /// The hash of the cluster's CA. A member must only send the secret to a server with this CA.
    #[debug(skip)]
    pub ca_cert_hash: String,
}

impl Client {
    /// Invites a new member.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is the administrator; [`ClientError::Rejected`] if the name is taken.
    pub async fn invite_member(&self, invite: Invite) -> Result<Invitation, ClientError> {
        let Invite { name, ttl, learner, replaces } = invite;
        let request = proto::member::InviteRequest {
            name,
            ttl_seconds: ttl.map_or(0, |ttl| i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX)),
            learner,
            replaces: replaces.unwrap_or(0),
        };
        let made = rpc!(self, Retry::IfUnsent, MembershipClient::invite(request))?;
        Ok(Invitation { token: made.token, expires_at: made.expires_at, ca_cert_hash: made.ca_cert_hash })
    }

    /// Joins a cluster by invitation. The response has the private keys that all members share. The same request can be
    /// sent again, and gets the same response.
    ///
    /// # Errors
    /// [`ClientError::Denied`] if the invitation is not accepted; [`ClientError::Rejected`] if name or addresses are
    /// taken.
    pub async fn join_cluster(&self, request: JoinRequest) -> Result<JoinResponse, ClientError> {
        rpc!(self, Retry::Always, MembershipClient::join(request))
    }
}

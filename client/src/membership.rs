//! Creates member tokens, and joins a cluster with one. To create a token, the client needs the administrator's
//! certificate.
//!
//! The messages are documented in `meshstore/internal/member.proto`.

use std::time::Duration;

use proto::member::membership_client::MembershipClient;
pub use proto::member::{IssuingCa, JoinRequest, JoinResponse, MemberAddresses};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

/// The member that a token is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// The name of the new member.
    pub name: String,
    /// Time until the member token expires, in whole seconds. `None` is one hour.
    pub ttl: Option<Duration>,
    /// Whether the member stays a learner until it is promoted manually.
    pub learner: bool,
    /// A member to remove first.
    pub replaces: Option<u64>,
}

/// A single-use secret for a new member.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct MemberToken {
    /// The secret.
    #[debug(skip)]
    pub token: String,
    /// Expiry as Unix time in seconds.
    pub expires_at: i64,
    /// The hash that pins the cluster's CA certificate. A member must only send the secret to a server with this CA.
    #[debug(skip)]
    pub ca_cert_hash: String,
}

impl Client {
    /// The addresses of all members, from a control plane port.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn member_addresses(&self) -> Result<Vec<MemberAddresses>, ClientError> {
        Ok(rpc!(self, Retry::Always, MembershipClient::list_addresses(proto::member::ListAddressesRequest {}))?.members)
    }

    /// Creates a join token for a new member.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is the administrator; [`ClientError::Rejected`] if the name is taken.
    pub async fn create_member_token(&self, member: NewMember) -> Result<MemberToken, ClientError> {
        let NewMember { name, ttl, learner, replaces } = member;
        let request = proto::member::CreateMemberTokenRequest {
            name,
            ttl_seconds: ttl.map_or(0, |ttl| i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX)),
            learner,
            replaces: replaces.unwrap_or(0),
        };
        let response = rpc!(self, Retry::IfUnsent, MembershipClient::create_member_token(request))?;
        Ok(MemberToken { token: response.token, expires_at: response.expires_at, ca_cert_hash: response.ca_cert_hash })
    }

    /// Joins a cluster with a member token. The response has the private keys that all members share. The call is
    /// idempotent: a retry gets the same response.
    ///
    /// # Errors
    /// [`ClientError::Denied`] if the member token is not accepted; [`ClientError::Rejected`] if name or addresses are
    /// taken.
    pub async fn join_cluster(&self, request: JoinRequest) -> Result<JoinResponse, ClientError> {
        rpc!(self, Retry::Always, MembershipClient::join(request))
    }
}

//! Why the CA log rejects a command. The messages are shown to the user who sent it.

use types::SpiffeId;

use crate::time::Time;

/// Why a command was rejected. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The CA is initialized only once.
    #[error("this cluster already has a CA")]
    CaExists,
    /// Nothing is issued before the CA is initialized.
    #[error("this cluster has no CA: run 'meshstore cluster bootstrap' first")]
    NoCa,
    /// The command's time is more than an hour ahead of the CA log's. [`CaLogCommand::Tick`](super::CaLogCommand::Tick)
    /// advances the CA log's time.
    #[error(
        "the server's clock ({}) is over an hour ahead of the cluster's last entry ({}): try again in a minute, and check the servers' clocks",
        .requested.rfc3339(),
        .ca_log.rfc3339()
    )]
    ClockAhead {
        /// The command's time.
        requested: Time,
        /// The CA log's time.
        ca_log: Time,
    },
    /// The token was never created, was deleted after it expired, or was revoked.
    #[error(
        "this mesh does not know the join token: it has expired, was revoked when a backup was restored, or belongs \
         to another mesh. Make another with \
         'meshstore cluster token create NAMESPACE/SERVICE_ACCOUNT'"
    )]
    TokenUnknown,
    /// The token has expired.
    #[error("the join token has expired: make another with 'meshstore cluster token create NAMESPACE/SERVICE_ACCOUNT'")]
    TokenExpired,
    /// The token was used for another certificate.
    #[error(
        "the join token was used already, and tokens are single-use: make another with \
         'meshstore cluster token create NAMESPACE/SERVICE_ACCOUNT'"
    )]
    TokenUsed,
    /// The CA log has a token with the same hash.
    #[error("the join token exists already: try again")]
    TokenExists,
    /// The caller may not get a certificate for this identity.
    #[error("no certificate for {0}: the caller has another identity, or the mesh does not issue this one")]
    IdentityNotAllowed(SpiffeId),
    /// Only administrators and the cluster's members get DNS and IP SANs.
    #[error("workloads' certificates have no DNS or IP SANs")]
    SansNotAllowed,
    /// The proposing member has another issuing key than the CA log names.
    #[error("this server's issuing key is not the cluster's")]
    WrongIssuer,
    /// Another certificate has the serial number: generate another.
    #[error("the serial number is in use: try again")]
    SerialTaken,
    /// The issuing certificate has expired, or is about to.
    #[error("the CA's issuing certificate expires at {}: replace it with 'meshstore identity rotate'", .0.rfc3339())]
    IssuerExpires(Time),
    /// A rotation is already in progress.
    #[error("a CA rotation is already in progress: 'meshstore identity rotate --status' shows its state")]
    RotationInProgress,
    /// Earlier CAs are still trusted.
    #[error(
        "the certificates of several previous CAs are still in use: 'meshstore identity rotate --status' lists them"
    )]
    TooManyCas,
    /// The active CA cannot be removed.
    #[error("this is the active CA: rotate it first, with 'meshstore identity rotate'")]
    CaActive,
    /// The CA is not at this step: another member has taken it, or the CA was removed.
    #[error("the CA has already completed this rotation step, or was removed")]
    StepAlreadyDone,
    /// The caller's certificate was revoked. It no longer authenticates.
    #[error(
        "the certificate was revoked: make a join token with 'meshstore cluster token create NAMESPACE/SERVICE_ACCOUNT', and \
         give it to the proxy"
    )]
    CertificateRevoked,
    /// The certificate was issued on behalf of a workload, by an administrator or by a proxy's Workload API.
    #[error(
        "this certificate does not renew itself: get the next one as this one was obtained, by 'meshstore identity issue' \
         or from the Workload API"
    )]
    NotRenewable,
    /// The public key was revoked. It never gets a certificate again.
    #[error("the key was revoked: generate a new one")]
    KeyRevoked,
    /// The members' own identity cannot be revoked, but single certificates of it can.
    #[error(
        "all servers share this identity, so revoking it would make them unreachable: revoke one certificate with --serial"
    )]
    ServersRevoked,
    /// No valid certificate and no unused join token matches.
    #[error("there is nothing to revoke: no valid certificate and no unused join token matches")]
    NothingToRevoke,
    /// A field has an invalid value.
    #[error("invalid {0}")]
    Malformed(&'static str),
}

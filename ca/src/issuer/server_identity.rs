//! The certificate that a server presents to proxies and administrators.
//!
//! - It is renewed after half of its lifetime, when it is revoked, and when the CA that signed it was removed.

use std::{net::IpAddr, sync::Arc, time::Duration};

use tasks::Backoff;
use tls::{Credentials, CredentialsError, Svid, TrustBundle};
use tokio::time::{Instant, timeout};
use tracing::{error, info};
use types::SpiffeId;

use super::{IssueError, Issuer};
use crate::{ca_log::Rejection, signer::KeyStore};

/// How often the certificate is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The backoff after a failed renewal.
const RENEWAL_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The backoff between attempts to get the first certificate, while there is no leader or no log.
const FIRST_RETRY: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(150));

/// Why a server has no certificate or no roots for its control plane port.
#[derive(Debug, thiserror::Error)]
pub enum ServerIdentityError {
    /// The CA failed, or rejected the request.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// TLS cannot use what the CA has returned.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

/// Issues and renews the certificate of one server.
#[derive(Debug)]
pub struct ServerIdentity {
    /// The CA of this member.
    pub issuer: Arc<Issuer>,
    /// The certificate's IP SANs.
    pub addresses: Vec<IpAddr>,
    /// The certificate's DNS SANs.
    pub names: Vec<String>,
    /// The certificate's lifetime.
    pub ttl: Duration,
}

impl ServerIdentity {
    /// Issues the first certificate. Waits until this member knows the trust domain and the cluster has a leader.
    ///
    /// # Errors
    /// A non-retryable failure, such as missing keys.
    pub async fn first_certificate(&self, keys: &KeyStore) -> Result<Credentials, ServerIdentityError> {
        let mut backoff = FIRST_RETRY;
        let mut waiting = false;
        while self.issuer.ca_log().ca_init().map_err(IssueError::from)?.is_none() {
            if !std::mem::replace(&mut waiting, true) {
                info!("the server's certificate waits for the Raft log to be replicated");
            }
            backoff.sleep().await;
        }
        loop {
            let issued = async {
                self.issuer.adopt_newer_ca(keys).await?;
                self.issue().await
            };
            match issued.await {
                Ok((bundle, svid)) => return Ok(Credentials::new(bundle, Some(svid))?),
                Err(ServerIdentityError::Issue(error)) if is_transient(&error) => {
                    if !std::mem::replace(&mut waiting, true) {
                        info!(%error, "the server's certificate waits for the cluster");
                    }
                    backoff.sleep().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Keeps the certificate in `credentials` valid. Runs until dropped.
    pub async fn renew(self, credentials: Credentials) {
        let mut issued = Instant::now();
        let mut replaced = credentials.rotations();
        let mut backoff = RENEWAL_RETRY;
        loop {
            // A revoked certificate is rotated immediately.
            let _either = timeout(CHECK_INTERVAL, replaced.changed()).await;
            // The lifetime is read from the certificate, because the expiry of a plugged-in CA can make it shorter than
            // `ttl`.
            let lifetime = credentials.svid().map_or(self.ttl, |svid| svid.validity().lifetime());
            let is_fresh = issued.elapsed() < lifetime / 2 && !credentials.is_revoked();
            if is_fresh && self.is_signed_by_oldest_ca(&credentials) {
                continue;
            }
            match self.issue().await.and_then(|(_, svid)| Ok(credentials.replace_svid(&svid)?)) {
                Ok(()) => {
                    issued = Instant::now();
                    backoff.reset();
                }
                Err(error) => {
                    error!(%error, "cannot renew the server's certificate, will try again");
                    backoff.sleep().await;
                }
            }
        }
    }

    async fn issue(&self) -> Result<(TrustBundle, Svid), ServerIdentityError> {
        let id = SpiffeId::server(self.issuer.trust_domain()?);
        Ok(self.issuer.issue_internal(id, self.names.clone(), self.addresses.clone(), self.ttl).await?.for_tls()?)
    }

    /// Whether the CA that all clients trust has signed the certificate. Joining members check it against
    /// `--ca-cert-hash`.
    fn is_signed_by_oldest_ca(&self, credentials: &Credentials) -> bool {
        let Ok(ca) = self.issuer.oldest_ca() else { return true };
        credentials.svid().is_some_and(|svid| svid.chain().iter().any(|presented| **presented == *ca.issuing))
    }
}

/// Whether a certificate can be issued later: once there is a leader, the CA log's time has caught up, and another
/// member has finished its step of a rotation.
fn is_transient(error: &IssueError) -> bool {
    use Rejection::{ClockAhead, RotationInProgress, StepAlreadyDone};
    matches!(error, IssueError::Log(_) | IssueError::Rejected(ClockAhead { .. } | RotationInProgress | StepAlreadyDone))
}

//! The certificates that members present to each other.
//!
//! - The cluster's own CA issues certificates that name one member of one cluster.
//! - With an operator's certificates, any certificate of the configured CA is accepted as a member's. A server's
//!   certificate must have a SAN for the address at which it is reached. The listener reloads changed files; a client
//!   reads them for each connection.

use std::{sync::Arc, time::Duration};

use ca::{KeyStore, MemberCa, Time};
use raft::{ClusterId, MemberId};
use rustls::{ClientConfig, ServerConfig};
use tls::{
    ClientAuth, Credentials, CredentialsError, ExpectedPeer, Policy,
    web::{self, ServerFiles, ServerVerification},
};
use tokio::time::sleep;
use tracing::{error, info};

use crate::{config::PeerFiles, error::ServerError, peers::spiffe_id};

/// Validity of a member's certificate. It is rotated after half of this time.
const TTL: Duration = Duration::from_hours(24);
/// Retry interval after a failed rotation.
const RETRY: Duration = Duration::from_secs(30);

/// How members authenticate to each other.
#[derive(Clone, Debug)]
pub(crate) enum PeerSecurity {
    /// Members present certificates of the cluster's own CA.
    ClusterCa { cluster: ClusterId, credentials: Credentials, member_ca: Arc<MemberCa>, member: MemberId },
    /// Members present certificates that an operator provides.
    Files(PeerFiles),
}

impl PeerSecurity {
    /// Uses the operator's certificates if configured, else the cluster's CA. `None` if this member has neither.
    pub(crate) fn open(
        files: Option<&PeerFiles>,
        key_store: &KeyStore,
        (cluster, member): (ClusterId, MemberId),
    ) -> Result<Option<Self>, ServerError> {
        if let Some(files) = files {
            let security = Self::Files(files.clone());
            security.server_config()?;
            security.client_config(None)?;
            return Ok(Some(security));
        }
        let Some(member_ca) = MemberCa::open(key_store)? else { return Ok(None) };
        let found = member_ca.cluster();
        let expected = spiffe_id::members_trust_domain(cluster);
        if *found != expected {
            return Err(ServerError::ForeignCa { found: found.clone(), expected });
        }
        let (bundle, svid) = member_ca.issue(&spiffe_id::identity(cluster, member), TTL, Time::now())?;
        let credentials = Credentials::new(bundle, Some(svid))?;
        Ok(Some(Self::ClusterCa { cluster, credentials, member_ca: Arc::new(member_ca), member }))
    }

    /// The TLS configuration of the peer port. Clients without a member's certificate fail in the handshake.
    pub(crate) fn server_config(&self) -> Result<Arc<ServerConfig>, CredentialsError> {
        match self {
            Self::ClusterCa { credentials, .. } => {
                Ok(tls::server_config(credentials, ClientAuth::Required, ExpectedPeer::OwnTrustDomain, tls::H2))
            }
            Self::Files(files) => {
                let files = ServerFiles {
                    client_ca: Some(files.trusted_ca.clone()),
                    client_crl: files.crl.clone(),
                    allowed_hostnames: files.allowed_hosts.clone(),
                    allowed_common_names: files.allowed_names.clone(),
                    ..ServerFiles::new(files.cert.clone(), files.key.clone())
                };
                web::server_config(files, &Policy::default(), tls::H2)
            }
        }
    }

    /// The TLS configuration for a connection to the member `to`, or to any member if its id is not known yet.
    pub(crate) fn client_config(&self, to: Option<MemberId>) -> Result<Arc<ClientConfig>, CredentialsError> {
        match self {
            Self::ClusterCa { cluster, credentials, .. } => {
                let one = |member| ExpectedPeer::OneOf(vec![spiffe_id::identity(*cluster, member)]);
                Ok(tls::client_config(credentials, to.map_or(ExpectedPeer::OwnTrustDomain, one), tls::H2))
            }
            Self::Files(files) => {
                let identity = Some((files.cert.as_path(), files.key.as_path()));
                web::client_config(&ServerVerification::File(files.trusted_ca.clone()), identity, tls::H2)
            }
        }
    }

    /// Rotates the member's certificate after half of its validity. Runs until dropped. This member issues the new one
    /// itself.
    pub(crate) async fn renew_certificate(self) {
        let Self::ClusterCa { cluster, credentials, member_ca, member } = self else { return };
        let id = spiffe_id::identity(cluster, member);
        let mut wait = TTL / 2;
        loop {
            sleep(wait).await;
            let issued = member_ca.issue(&id, TTL, Time::now()).map_err(|error| error.to_string());
            let replaced = issued
                .and_then(|(bundle, svid)| credentials.replace(bundle, Some(&svid)).map_err(|error| error.to_string()));
            wait = match replaced {
                Ok(()) => {
                    info!(%member, "rotated the member's certificate");
                    TTL / 2
                }
                Err(error) => {
                    error!(%member, error, "cannot rotate the member's certificate, will try again");
                    RETRY
                }
            };
        }
    }
}

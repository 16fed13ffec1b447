//! The identity of a host that has joined the mesh. It attests the first certificates of the host's workloads.
//!
//! - No process belongs to the host. Its certificate is valid for weeks, and each of its workloads renews it when it is due.

use std::{
    io,
    time::{Duration, SystemTime},
};

use tls::Credentials;
use tokio::time::sleep;

use super::{Attestation, FIRST_KEY_FILE, Identity, IdentityError, new_key, request};
use crate::{servers::Servers, settings::Config, state_dir::StateDir};

/// A certificate of this age is renewed.
const RENEWAL_AGE: Duration = Duration::from_hours(24);
/// How often, and how long, a workload waits for another one that uses the host's directory.
const LOCK_ATTEMPTS: usize = 1_000;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The credentials of a host, from `config.state_dir`. With `config.token`, it gets new ones.
///
/// # Errors
/// The token is rejected, or without one, the directory has no valid certificate. A failed renewal is only logged.
pub async fn host_credentials(config: &Config) -> Result<Credentials, IdentityError> {
    let identity = Identity::load(config, lock(config).await?)?;
    let is_due = |not_before: SystemTime| not_before.elapsed().is_ok_and(|age| age > RENEWAL_AGE);
    match (&config.token, identity.credentials.svid()) {
        (Some(token), _) => {
            // The control plane would reject a connection that presents a revoked certificate.
            identity.credentials.clear_svid();
            obtain(&identity, &identity.first_key()?, Attestation::Token(token)).await?;
            identity.dir.remove(FIRST_KEY_FILE)?;
        }
        (None, None) => return Err(IdentityError::HostExpired),
        (None, Some(svid)) if is_due(svid.validity().not_before) => {
            if let Err(error) = obtain(&identity, &new_key()?, Attestation::Certificate).await {
                tracing::warn!(%error, "cannot renew the certificate of this host");
            }
        }
        (None, Some(_)) => {}
    }
    Ok(identity.credentials)
}

async fn lock(config: &Config) -> io::Result<StateDir> {
    for _ in 0..LOCK_ATTEMPTS {
        match StateDir::open(&config.state_dir, &config.hot_restart) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => sleep(LOCK_RETRY_INTERVAL).await,
            opened => return opened,
        }
    }
    Err(io::Error::new(io::ErrorKind::ResourceBusy, "another workload keeps the host's directory locked"))
}

async fn obtain(identity: &Identity, key: &rcgen::KeyPair, attestation: Attestation<'_>) -> Result<(), IdentityError> {
    let servers = Servers::load(&identity.config.servers, &identity.credentials, identity.dir.clone())?;
    let issued = request(&servers, &identity.id(), key, attestation).await?;
    // A host has no SDS stream that would push removed roots. The response has the whole trust bundle.
    identity.trust_store.replace(issued.root.as_bytes(), b"")?;
    identity.credentials.replace_svid(&issued.svid)?;
    Ok(identity.save(issued).await?)
}

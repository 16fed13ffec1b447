//! The identity of a host that has joined the mesh. It attests the first certificates of the host's workloads.
//!
//! - No process belongs to the host. Its certificate is valid for weeks, and each of its workloads renews it when it is
//!   due.
//! - A host has no SDS stream. It detects a CA rotation through the proxies of its workloads, and gets the roots with a
//!   new certificate.

use std::{convert::Infallible, io, time::Duration};

use tasks::Backoff;
use tls::{Credentials, TrustBundle};
use tokio::time::{sleep, timeout};

use super::{Attestation, FIRST_KEY_FILE, Identity, IdentityError, IssuedCertificate, new_key, request};
use crate::{servers::Servers, settings::Config, state_dir::StateDir, trusted_directory};

/// A certificate of this age is renewed.
const RENEWAL_AGE: Duration = Duration::from_hours(24);
/// How often a running workload checks that age.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// The backoff while the host has other roots than its proxy.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));
/// How often, and how long, a workload waits for another one that uses the host's directory.
const LOCK_ATTEMPTS: usize = 1_000;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The credentials of a host, from `config.state_dir`. With `config.token`, it gets new ones.
///
/// # Errors
/// The token is rejected, or without one, the directory has no valid certificate. A failed renewal is only logged.
pub async fn host_credentials(config: &Config) -> Result<Credentials, IdentityError> {
    let dir = lock(config).await?;
    let identity = match Identity::load(config, dir.clone()) {
        // A host that has missed a CA rotation knows none of its new token's roots. Its certificate still has to have
        // the same identity.
        Err(IdentityError::OtherMesh(_)) if config.token.is_some() => {
            Identity::with_bundle(config, dir, TrustBundle::from_pem(&config.trust_bundle)?)?
        }
        loaded => loaded?,
    };
    match (&config.token, identity.credentials.svid()) {
        (Some(token), _) => {
            // The control plane would reject a connection that presents a revoked certificate.
            identity.credentials.clear_svid();
            obtain(&identity, &identity.first_key()?, Attestation::Token(token)).await?;
            identity.dir.remove(FIRST_KEY_FILE)?;
        }
        (None, None) => recover(&identity).await?,
        (None, Some(_)) if is_due(&identity) => {
            if let Err(error) = obtain(&identity, &new_key()?, Attestation::Certificate).await {
                tracing::warn!(%error, "cannot renew the certificate of this host");
            }
        }
        (None, Some(_)) => {}
    }
    Ok(identity.credentials)
}

/// Renews the host's certificate and roots, unless the certificate is recent and the roots are `expected`.
///
/// # Errors
/// The host has no valid certificate, or the control plane issues none.
pub async fn renew_host(config: &Config, expected: Option<&TrustBundle>) -> Result<Credentials, IdentityError> {
    let identity = Identity::load(config, lock(config).await?)?;
    if identity.credentials.svid().is_none() {
        recover(&identity).await?;
    } else if is_due(&identity)
        || expected.is_none_or(|expected| expected.roots() != identity.credentials.bundle().roots())
    {
        obtain(&identity, &new_key()?, Attestation::Certificate).await?;
    }
    Ok(identity.credentials)
}

/// Renews the host's certificate daily, and at each step of a CA rotation. `shared`: the [`Config::host`] of a running
/// proxy, which keeps their roots current, and needs their certificate if its own expires.
pub async fn keep_host_renewed(config: &Config, shared: &Credentials) -> Infallible {
    let mut rotations = shared.rotations();
    let mut saved = shared.bundle();
    let mut backoff = RETRY;
    loop {
        let roots_change = async {
            while shared.bundle().roots() == saved.roots() {
                rotations.changed().await;
            }
        };
        let _either = timeout(CHECK_INTERVAL, roots_change).await;
        let expected = shared.bundle();
        let renewed = renew_host(config, Some(&expected)).await.and_then(|renewed| {
            shared.replace_svid(&renewed.svid().ok_or(IdentityError::HostExpired)?)?;
            Ok(renewed.bundle())
        });
        match renewed {
            Ok(bundle) => saved = bundle,
            Err(error) => tracing::warn!(%error, "cannot renew the certificate of this host"),
        }
        if saved.roots() == expected.roots() {
            backoff.reset();
        } else {
            backoff.sleep().await;
        }
    }
}

fn is_due(identity: &Identity) -> bool {
    let age = identity.credentials.svid().and_then(|svid| svid.validity().not_before.elapsed().ok());
    age.is_some_and(|age| age > RENEWAL_AGE)
}

async fn lock(config: &Config) -> io::Result<StateDir> {
    // `StateDir` checks this too, but its error names another flag.
    trusted_directory::create(&config.state_dir, 0o700, "--host-dir")?;
    for _ in 0..LOCK_ATTEMPTS {
        match StateDir::open(&config.state_dir, &config.hot_restart) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => sleep(LOCK_RETRY_INTERVAL).await,
            opened => return opened,
        }
    }
    Err(io::Error::new(io::ErrorKind::ResourceBusy, "another workload keeps the host's directory locked"))
}

async fn obtain(identity: &Identity, key: &rcgen::KeyPair, attestation: Attestation<'_>) -> Result<(), IdentityError> {
    let servers = Servers::load(&identity.config.servers, &identity.credentials, identity.dir.clone(), None)?;
    install(identity, request(&servers, &identity.id(), key, attestation).await?).await
}

/// Replaces an expired certificate, which is possible only if it has expired together with its CA.
async fn recover(identity: &Identity) -> Result<(), IdentityError> {
    install(identity, identity.renew_after_ca_expiry().await?.ok_or(IdentityError::HostExpired)?).await
}

async fn install(identity: &Identity, issued: IssuedCertificate) -> Result<(), IdentityError> {
    // A host has no SDS stream that would push removed roots. The response has the whole trust bundle.
    identity.trust_store.replace(issued.root.as_bytes(), b"")?;
    identity.credentials.replace_svid(&issued.svid)?;
    Ok(identity.save(issued).await?)
}

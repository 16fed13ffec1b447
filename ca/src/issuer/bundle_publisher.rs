//! Publishes the roots and the revocations of the CA log: to a member's own connections, and to its proxies.

use std::{sync::Arc, time::Duration};

use tasks::{Backoff, TaskGroup};
use tls::{Credentials, Revocations, TrustBundle};
use tokio::sync::watch;
use tracing::error;

use super::{IssueError, Issuer, ServerIdentityError, TrustBundleSnapshot};

/// The backoff after the CA log could not be read.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Applies the current state to `credentials`, so that a listener rejects revoked certificates from its start. A task
/// of `tasks` applies later states. The receiver has each state as `encode` returns it.
///
/// # Errors
/// The CA log cannot be read, or its roots and CRLs are unusable.
pub async fn publish_trust_bundle<T: Send + Sync + 'static>(
    issuer: Arc<Issuer>,
    credentials: Credentials,
    encode: fn(&TrustBundleSnapshot) -> T,
    tasks: &TaskGroup,
) -> Result<watch::Receiver<T>, ServerIdentityError> {
    let mut changes = issuer.ca_log().trust_bundle_changes();
    changes.mark_unchanged();
    let mut last = read(&issuer).await?;
    apply(&last, &credentials)?;
    let (sender, receiver) = watch::channel(encode(&last));
    // A failure of this task stops the member, because revoked certificates would stay valid without it.
    tasks.spawn("revocations", async move {
        let mut backoff = RETRY;
        while changes.changed().await.is_ok() {
            match read(&issuer).await {
                // Unchanged content keeps its version, so that no proxy has to acknowledge it again.
                Ok(trust_bundle) if last.has_same_content(&trust_bundle) => {}
                Ok(trust_bundle) => {
                    match apply(&trust_bundle, &credentials) {
                        Ok(()) => drop(sender.send_replace(encode(&trust_bundle))),
                        Err(error) => error!(%error, "cannot use the roots and CRLs in the CA log"),
                    }
                    last = trust_bundle;
                    backoff.reset();
                }
                Err(error) => {
                    error!(%error, "cannot read the roots and CRLs from the CA log, will try again");
                    backoff.sleep().await;
                    changes.mark_changed();
                }
            }
        }
    });
    Ok(receiver)
}

async fn read(issuer: &Arc<Issuer>) -> Result<TrustBundleSnapshot, IssueError> {
    let issuer = Arc::clone(issuer);
    tokio::task::spawn_blocking(move || issuer.trust_bundle()).await.map_err(|_| IssueError::Interrupted)?
}

fn apply(trust_bundle: &TrustBundleSnapshot, credentials: &Credentials) -> Result<(), ServerIdentityError> {
    let revocations = Revocations::from_pem(trust_bundle.crls.as_bytes())?;
    credentials.replace_bundle(&TrustBundle::from_pem(trust_bundle.roots.as_bytes())?)?;
    credentials.replace_revocations(&revocations);
    Ok(())
}

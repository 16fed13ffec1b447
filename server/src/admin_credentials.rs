//! The administrator's credentials in a server's pod, for commands that `kubectl exec` runs.
//!
//! - They are reissued if they are missing, after half of their lifetime, and whenever a CA rotation changes the roots.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use ca::Issuer;
use tls::{Credentials, TrustBundle};
use tokio::time::timeout;
use tracing::warn;

use crate::bootstrap::{admin_files, write_admin};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until dropped. `own`: the server's credentials, which have the current roots.
pub(super) async fn keep_renewed(issuer: Arc<Issuer>, ttl: Duration, directory: PathBuf, own: Credentials) {
    let mut rotations = own.rotations();
    loop {
        if !are_fresh(&directory, &own.bundle(), SystemTime::now())
            && let Err(error) = write_admin(&issuer, ttl, &directory).await
        {
            warn!("cannot renew the administrator's credentials, will try again: {error:#}");
        }
        let _either = timeout(CHECK_INTERVAL, rotations.changed()).await;
    }
}

fn are_fresh(directory: &Path, current: &TrustBundle, now: SystemTime) -> bool {
    let [certificate, key, roots] = admin_files(directory);
    let Ok(found) = Credentials::from_files(&certificate, &key, &roots) else { return false };
    let bundle = found.bundle();
    // The file has the root of its own certificate first.
    bundle.roots().len() == current.roots().len()
        && current.roots().iter().all(|root| bundle.roots().contains(root))
        && found.svid().is_some_and(|svid| now < svid.validity().half_life())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap;

    /// Creates a mesh with its credentials in `directory`, and returns its roots.
    async fn create_mesh(directory: &Path) -> TrustBundle {
        let settings = bootstrap::Settings {
            member: member::Config { data_dir: directory.join("data"), ..member::Config::default() },
            trust_domain: None,
            mtls: None,
            credentials_dir: directory.to_owned(),
            join: Vec::new(),
            new_members: Vec::new(),
        };
        let [.., roots] = bootstrap::run(&settings).await.unwrap().credentials;
        TrustBundle::from_file(&roots).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn missing_old_and_untrusted_credentials_are_replaced() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let roots = create_mesh(one.path()).await;
        let now = SystemTime::now();
        assert!(are_fresh(one.path(), &roots, now));
        assert!(!are_fresh(one.path(), &roots, now + Duration::from_hours(200 * 24)));
        assert!(!are_fresh(other.path(), &roots, now));
        assert!(!are_fresh(one.path(), &create_mesh(other.path()).await, now));
    }
}

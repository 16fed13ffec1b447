//! The administrator's credentials in a server's pod, for commands that `kubectl exec` runs.
//!
//! - They last as long as the certificate of a workload. A copy of the volume therefore gives no lasting access.
//! - They are reissued if they are missing, after half of their lifetime, and at each step of a CA rotation.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use ca::Issuer;
use tls::{Credentials, TrustBundle, Validity};
use tokio::time::timeout;
use tracing::warn;

use crate::bootstrap::{admin_files, write_admin};

/// How often the credentials are checked. The interval is shorter than the time for which a rotation keeps an unused
/// CA, so they are reissued before their CA is removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The tolerated clock skew when a certificate's lifetime is checked. Another member, whose clock is ahead, may have
/// issued the certificate.
const LIFETIME_MARGIN: Duration = Duration::from_mins(10);

/// Runs until dropped. `own`: the server's credentials, which have the current roots.
pub(super) async fn keep_renewed(issuer: Arc<Issuer>, ttl: Duration, directory: PathBuf, own: Credentials) {
    let mut rotations = own.rotations();
    loop {
        let [certificate, key, roots] = admin_files(&directory);
        let found = Credentials::from_files(&certificate, &key, &roots);
        let is_current =
            |found| are_fresh(&found, &own.bundle(), ttl, SystemTime::now()) && is_of_active_ca(&found, &issuer);
        if !found.is_ok_and(is_current)
            && let Err(error) = write_admin(&issuer, ttl, &directory).await
        {
            warn!("cannot renew the administrator's credentials, will try again: {error:#}");
        }
        let _either = timeout(CHECK_INTERVAL, rotations.changed()).await;
    }
}

/// Whether the credentials have the current roots, and a short-lived certificate in the first half of its lifetime. The
/// bootstrap and release 0.4.0 write credentials that last for a year, which are never fresh.
fn are_fresh(found: &Credentials, current: &TrustBundle, ttl: Duration, now: SystemTime) -> bool {
    let is_fresh = |validity: Validity| now < validity.half_life() && validity.not_after <= now + ttl + LIFETIME_MARGIN;
    let bundle = found.bundle();
    // The roots are compared in any order, because the file has the root of its own certificate first.
    bundle.roots().len() == current.roots().len()
        && current.roots().iter().all(|root| bundle.roots().contains(root))
        && found.svid().is_some_and(|svid| is_fresh(svid.validity()))
}

fn is_of_active_ca(found: &Credentials, issuer: &Issuer) -> bool {
    let ca_log = issuer.ca_log();
    let record = found.svid().and_then(|svid| ca_log.record(&svid.serial()?).ok()?);
    record
        .zip(ca_log.ca_init().ok().flatten())
        .is_some_and(|(record, active)| record.issuer_key_id == active.issuer_key_id)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
    async fn long_lived_old_and_untrusted_credentials_are_replaced() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let roots = create_mesh(one.path()).await;
        let now = SystemTime::now();
        let [certificate, key, roots_file] = admin_files(one.path());
        let found = Credentials::from_files(&certificate, &key, &roots_file).unwrap();
        let year = Duration::from_hours(365 * 24);
        assert!(are_fresh(&found, &roots, year, now));
        assert!(!are_fresh(&found, &roots, Duration::from_hours(24), now));
        assert!(!are_fresh(&found, &roots, year, now + Duration::from_hours(200 * 24)));
        assert!(!are_fresh(&found, &create_mesh(other.path()).await, year, now));
    }
}

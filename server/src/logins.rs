//! Revokes the certificate of each login that has lost any of its access. That also ends its sessions, connections and
//! taps.
//!
//! Every member does this, since a repeated revocation changes nothing.

use std::{sync::Arc, time::Duration};

use ca::{IssueError, Issuer, Rejection, RevocationTarget};
use compiler::Snapshot;
use control::{ConfigStore, Control, LoginSource, MeshApi};
use kubernetes::ApiClient;
use resources::Kind;
use tasks::TaskGroup;
use tokio::time::{Instant, sleep};
use tracing::debug;
use types::SpiffeId;

use crate::certificate_log;

/// How often the configuration is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often all logins are checked while the configuration is unchanged. This needs polling, because Kubernetes'
/// authorizer cannot be watched.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn start(issuer: Arc<Issuer>, control: &Control, kubernetes: Option<ApiClient>, tasks: &TaskGroup) {
    let api = control.mesh_api();
    let configuration = control.config_store();
    tasks.spawn_restarting("logins", move || {
        revoke_outdated(issuer.clone(), api.clone(), configuration.clone(), kubernetes.clone())
    });
}

async fn revoke_outdated(issuer: Arc<Issuer>, api: MeshApi, configuration: ConfigStore, kubernetes: Option<ApiClient>) {
    let mut checked = None::<(Snapshot, Instant)>;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(now) = configuration.snapshot() else { continue };
        let is_current = |(then, at): &(Snapshot, Instant)| {
            at.elapsed() < REVIEW_INTERVAL && now.shares(then, [Kind::SingleSignOn, Kind::EditorGrant])
        };
        if checked.as_ref().is_some_and(is_current) {
            continue;
        }
        match check(&issuer, &api, kubernetes.as_ref()).await {
            Ok(()) => checked = Some((now, Instant::now())),
            Err(error) => debug!("cannot check the logins, will try again: {error:#}"),
        }
    }
}

async fn check(issuer: &Issuer, api: &MeshApi, kubernetes: Option<&ApiClient>) -> anyhow::Result<()> {
    let records = issuer.certificates_of_logins().await?;
    let mut logins: Vec<_> =
        records.iter().filter_map(|record| Some((record.serial, certificate_log::login(record)?))).collect();
    if logins.is_empty() {
        return Ok(());
    }
    // Kubernetes logins are checked last, so that an API server that is down does not delay the other revocations.
    logins.sort_by_key(|(_, login)| matches!(login.source, LoginSource::Kubernetes { .. }));
    // The configuration is read after the logins, so that it has every resource that granted one of them.
    let compiled = api.compiled().await?;
    let server = SpiffeId::server(issuer.trust_domain()?);
    // Equal logins are checked only once, because each command of a Kubernetes user may have a login of its own.
    let mut granted = Vec::new();
    for (serial, login) in logins {
        if granted.contains(&login) {
            continue;
        }
        let is_granted = match (&login.source, kubernetes) {
            (LoginSource::Oidc { .. }, _) => login.is_granted_by(&compiled.snapshot),
            (LoginSource::Kubernetes { .. }, Some(api)) => kubernetes::login::is_granted(api, &login).await?,
            (LoginSource::Kubernetes { .. }, None) => false,
        };
        if is_granted {
            granted.push(login);
        } else {
            match issuer.revoke(RevocationTarget::Serial(serial), "the login has lost access".to_owned(), &server).await
            {
                Ok(_) | Err(IssueError::Rejected(Rejection::NothingToRevoke)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

//! The first start of a pod in the servers' `StatefulSet`: it creates the mesh, or joins it.
//!
//! - The trust bundle in the servers' namespace records that a mesh exists. Pod 0 creates a mesh only without that record, so a lost
//!   volume never makes a second one. No proxy or member can depend on a mesh before it is recorded, since they need those roots.
//! - Any other pod with an empty volume joins, with its service account token. It replaces the member of its name.
//! - A pod whose volume has a member starts without the API server.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, anyhow, bail};
use client::{Client, membership::JoinRequest};
use kubernetes::{ApiClient, CONTROL_PLANE_PORT, published_trust_bundle, server_host, server_name};
use member::{member_ca_keys, workload_ca_keys};
use tasks::Backoff;
use tls::{Credentials, ExpectedPeer, TrustBundle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use types::SpiffeId;

use crate::{
    LocalPod,
    bootstrap::{self, MtlsMode},
};

/// After this long the server exits, so that the pod's status shows the reason.
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);
/// A request to join includes a `TokenReview` and two changes of the membership.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));

/// What a data directory has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Volume {
    /// No CA, or the leftovers of an interrupted attempt to join.
    Empty,
    /// A store and the mesh's CA, but no CA for members: a restored backup, or an interrupted bootstrap.
    Restored,
    Member,
}

impl Volume {
    fn of(data_dir: &Path) -> anyhow::Result<Self> {
        Ok(if member::last_boot(data_dir)?.is_none() || !workload_ca_keys(data_dir).exists() {
            Self::Empty
        } else if member_ca_keys(data_dir).exists() {
            Self::Member
        } else {
            Self::Restored
        })
    }
}

/// Returns once the data directory has a member of the mesh, or `stop` is cancelled.
pub async fn become_member(
    member: &member::Config,
    pod: &LocalPod,
    mtls: Option<MtlsMode>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let volume = Volume::of(&member.data_dir)?;
    if volume == Volume::Member {
        return Ok(());
    }
    let api = ApiClient::try_default().await.context("--kubernetes-token-file: this is no pod")?;
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut backoff = RETRY;
    let mut reported = String::new();
    loop {
        let joined = match published_trust_bundle(api.clone()).await {
            Ok(roots) if bootstraps(&member.name, volume, roots.is_some()) => return create(member, pod, mtls).await,
            Ok(Some(roots)) => stop.run_until_cancelled(join(member, pod, &roots)).await.unwrap_or(Ok(())),
            Ok(None) => Err(anyhow!("{} has not created the mesh yet", server_name(0))),
            Err(reason) => Err(anyhow!(reason)),
        };
        let Err(error) = joined else { return Ok(()) };
        let reason = format!("{error:#}");
        if Instant::now() >= deadline {
            bail!(reason);
        }
        if reason != reported {
            warn!("{reason}");
            reported = reason;
        }
        if stop.run_until_cancelled(backoff.sleep()).await.is_none() {
            return Ok(());
        }
    }
}

/// Bootstrapping keeps the CA of a restored volume, so it makes no other mesh.
fn bootstraps(name: &str, volume: Volume, is_recorded: bool) -> bool {
    name == server_name(0) && (volume == Volume::Restored || !is_recorded)
}

async fn create(member: &member::Config, pod: &LocalPod, mtls: Option<MtlsMode>) -> anyhow::Result<()> {
    let settings = bootstrap::Settings {
        member: member.clone(),
        trust_domain: None,
        mtls,
        credentials_dir: pod.credentials_dir.clone(),
        join: Vec::new(),
        new_members: Vec::new(),
    };
    let trust_domain = bootstrap::run(&settings).await?.trust_domain;
    info!(%trust_domain, "bootstrapped the first member of the mesh");
    Ok(())
}

async fn join(member: &member::Config, pod: &LocalPod, roots: &str) -> anyhow::Result<()> {
    let roots = TrustBundle::from_pem(roots.as_bytes()).context("the published trust bundle is invalid")?;
    let credentials = Credentials::new(roots, None)?;
    let trust_domain = credentials.trust_domain();
    let servers = ExpectedPeer::OneOf(vec![SpiffeId::server(trust_domain.clone())]);
    let client = Client::connect(&client::Config {
        endpoints: vec![format!("{}:{CONTROL_PLANE_PORT}", server_host())],
        tls: Some(tls::client_config(&credentials, servers, tls::H2)),
        request_timeout: REQUEST_TIMEOUT,
        ..client::Config::default()
    })?;
    let token =
        fs::read_to_string(&pod.token_file).with_context(|| format!("cannot read {}", pod.token_file.display()))?;
    let request = JoinRequest {
        token: token.trim().to_owned(),
        nonce: member::join_nonce(&member.data_dir)?.to_vec().into(),
        name: member.name.clone(),
        peer_urls: member.advertise_peer_urls.clone(),
    };
    let response = client.join_cluster(request).await.map_err(|error| {
        anyhow!(
            "the volume is empty, and no server of the existing mesh {trust_domain} has let this one join: {error}. If the only \
             volume is lost, or two of three, restore a backup (docs/operations/kubernetes.md), or start over with 'meshstore \
             uninstall --purge'"
        )
    })?;
    let joined = member::create_joined_member(&member.data_dir, &member.name, &member.advertise_peer_urls, &response)?;
    info!(member = %joined.member, %trust_domain, "joined the other servers");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_volume_never_makes_a_second_mesh() {
        for (name, volume, is_recorded, expected) in [
            ("meshstore-0", Volume::Empty, false, true),
            ("meshstore-0", Volume::Empty, true, false),
            ("meshstore-0", Volume::Restored, true, true),
            ("meshstore-1", Volume::Empty, false, false),
            ("meshstore-1", Volume::Restored, true, false),
        ] {
            assert_eq!(bootstraps(name, volume, is_recorded), expected, "{name} {volume:?} {is_recorded}");
        }
    }

    #[test]
    fn an_attempt_to_join_leaves_the_volume_empty() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        assert_eq!(Volume::of(&data_dir).unwrap(), Volume::Empty);
        member::join_nonce(&data_dir).unwrap();
        assert_eq!(Volume::of(&data_dir).unwrap(), Volume::Empty);
    }
}

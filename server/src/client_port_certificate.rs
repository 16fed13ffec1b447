//! The client port's certificate from the mesh's CA.
//!
//! - It has DNS and IP SANs, since etcd's clients and browsers do not verify SPIFFE IDs.
//! - Issuing needs a quorum, and operators need this port most when there is none. So the certificate is saved in the
//!   data directory, and a restarted member presents it until it gets a new one.

use std::{io, net::TcpListener, sync::Arc, time::Duration};

use anyhow::Context;
use ca::{Issuer, ServerIdentity};
use member::Member;
use net::{HttpServer, Security};
use tasks::TaskGroup;
use tls::{ClientAuth, Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use zeroize::Zeroizing;

use super::{Settings, certificate_names::server_identity, dispatch::Services};

/// The certificate is renewed after half of this time. The other half is how long the port outlasts a lost quorum.
const TTL: Duration = Duration::from_hours(60 * 24);

/// The certificate, once there is one. Clones share it.
#[derive(Clone, Default)]
pub(super) struct MeshCertificate(Arc<SetOnce<Credentials>>);

impl MeshCertificate {
    /// Starts the task that obtains and renews the certificate. Fails without an issuer.
    pub(super) fn start(
        member: &Member,
        issuer: Option<Arc<Issuer>>,
        settings: &Settings,
        tasks: &TaskGroup,
    ) -> anyhow::Result<Self> {
        let issuer = issuer.context(
            "the client port needs a certificate, and this server has no CA: run 'meshstore cluster bootstrap'",
        )?;
        let identity = server_identity(settings, issuer, TTL);
        let certificate = Self::default();
        let stop = tasks.stop_token().clone();
        let renewing =
            certificate.clone().renew(identity, settings.member.clone(), member.supervisor().group(stop.clone()));
        tasks.spawn_fallible("client-port-certificate", async move {
            stop.run_until_cancelled(renewing).await.unwrap_or(Ok(()))
        });
        Ok(certificate)
    }

    /// Waits for the certificate, and then serves by TLS until `stop`.
    pub(super) async fn serve(
        self,
        server: HttpServer,
        services: Services,
        listener: TcpListener,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let Some(credentials) = stop.run_until_cancelled(self.0.wait()).await else { return Ok(()) };
        let tls =
            tls::server_config(credentials, ClientAuth::Optional, ExpectedPeer::OwnTrustDomain, tls::H2_AND_HTTP1);
        let server = HttpServer { security: Security::Mesh(tls), credentials: Some(credentials.clone()), ..server };
        server.serve(Services { has_mesh_certificate: true, ..services }, listener, stop).await
    }

    /// Obtains the certificate and keeps it renewed. Runs until it is dropped, or the CA fails permanently.
    async fn renew(self, identity: ServerIdentity, member: member::Config, tasks: TaskGroup) -> anyhow::Result<()> {
        let keys = member.workload_ca_keys();
        let saved = load(&member, &identity.issuer);
        let is_saved = saved.is_some();
        let credentials = match saved {
            Some(saved) => saved,
            None => identity.first_certificate(&keys).await?,
        };
        ca::publish_trust_bundle(Arc::clone(&identity.issuer), credentials.clone(), |_| (), &tasks).await?;
        self.0.set(credentials.clone())?;
        // A saved certificate is replaced at once, because the member's addresses may have changed since it was saved.
        if is_saved && let Some(svid) = identity.first_certificate(&keys).await?.svid() {
            credentials.replace_svid(&svid)?;
        }
        tokio::join!(save_each(&member, &credentials), identity.renew(credentials.clone()));
        Ok(())
    }
}

fn load(member: &member::Config, issuer: &Issuer) -> Option<Credentials> {
    let pem = member.client_port_key()?;
    let svid = Svid::from_pem(&pem, &pem).ok()?;
    let roots = TrustBundle::from_pem(issuer.trust_bundle().ok()?.roots.as_bytes());
    Credentials::new(roots.ok()?, Some(svid)).ok()
}

/// Saves the current certificate, and each later one. Runs until it is dropped.
async fn save_each(member: &member::Config, credentials: &Credentials) {
    let mut rotations = credentials.rotations();
    let mut saved = None;
    loop {
        if let Some(svid) = credentials.svid().filter(|svid| svid.serial() != saved) {
            let chain: String = svid.chain().iter().map(|certificate| tls::certificate_pem(certificate)).collect();
            let pem = Zeroizing::new(chain + tls::private_key_pem(svid.private_key()).as_str());
            match member.save_client_port_key(pem.as_bytes()) {
                Ok(()) => saved = svid.serial(),
                Err(error) => warn!(%error, "cannot save the client port's certificate"),
            }
        }
        rotations.changed().await;
    }
}

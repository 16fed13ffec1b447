//! Federation: clusters that share services, each with its own Raft log, CA and trust domain.
//!
//! Owns: peering tokens, the stream to and from each peer, and the keys below `/mesh/federation/`.
//! In:   the configuration's peers and exports; this cluster's CA log; what peers send.
//! Out:  the resources `PeerState` and `ServiceImport` in the local store, from which the control plane configures the
//!       proxies.
//!
//! - Only an update from the peer or an administrator removes state that was synced. A broken peering stream removes
//!   nothing.
//! - A peer is authoritative for itself only. Nothing that it sends is forwarded, so trust is not transitive.
//! - All that a peer sends passes `boundary`. Whether a peer is trusted is decided by
//!   [`Peering`](resources::kinds::peer_state::Peering) alone.

mod acknowledgement;
mod admin;
mod admission;
mod boundary;
mod ca_log;
mod dial;
mod error;
mod peering;
mod peering_stream;
mod peering_token;
mod removal;
mod status;
mod supervisor;
mod update_stream;

use std::{fmt::Display, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ca::{CaPhase, Issuer, LaggingProxies, LaggingProxiesError, Time};
use client::{Client, Get};
use control::{Attribution, Change, ConfigStore, Directory, Mode, Outcome, StreamLimiter, federation::FederationWatch};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::{
    federation::{
        PeerTrustBundle,
        federation_server::{self, FederationServer},
        peering_tokens_server::{PeeringTokens, PeeringTokensServer},
    },
    mesh::ProxiesResponse,
};
use resources::Diagnostic;
use sha2::{Digest, Sha256};
use tasks::TaskGroup;
use tls::{Credentials, ExpectedPeer, Revocations};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Status, service::Routes};
use types::{Namespace, Revision, ServiceAccount};

pub use boundary::{BundleError, parse_bundle};
pub use status::PeerStatusReader;

/// The prefix of this crate's own keys in the store.
const KEY_PREFIX: &str = "/mesh/federation/";
/// The longest time between two updates of a stream.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Maximum number of bytes of a message between peers.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

types::limits! {
    /// The limits for federated clusters.
    #[derive(Clone, Debug)]
    pub struct Limits {
        /// Services that one federated cluster exports to this one; more are ignored.
        pub peer_services_max: usize = 5000,
        /// Ports, subsets, service accounts and instances of all these services together, with each port counted ten
        /// times; further services are ignored.
        pub peer_service_items_max: usize = 60_000,
        /// The xDS clusters of all these services together, one for each port and subset; further services are ignored.
        /// An Envoy applies no policy while it updates them, so raise it only in a mesh without Envoys.
        pub peer_xds_clusters_max: usize = 1000,
        /// Bytes of a federated cluster's roots and CRLs. A revoked certificate takes about 90.
        pub peer_trust_bundle_bytes_max: usize = 1 << 20,
        /// Bytes that the services of one federated cluster write to the store in an hour; further changes wait. Its
        /// roots and CRLs never wait for them.
        pub peer_written_bytes_max: u64 = 64 << 20,
        /// The same for its roots and CRLs, and once more for its addresses.
        pub peer_state_written_bytes_max: u64 = 256 << 20,
        /// Requests from one federated cluster in a minute.
        pub peer_requests_max: u64 = 1200,
        /// A new CA waits this long for federated clusters that have not acknowledged its root.
        pub peer_rotation_wait: Duration = Duration::from_hours(7 * 24),
    }
}

/// Lists the proxies of all members.
pub type AllProxies = Box<dyn Fn() -> BoxFuture<'static, ProxiesResponse> + Send + Sync>;

/// What the federation needs of its member.
pub struct Config {
    /// The local store.
    pub store: Client,
    /// The write path of the local configuration.
    pub config_store: ConfigStore,
    /// The peers and the exports.
    pub configuration: FederationWatch,
    /// The control plane ports of this cluster.
    pub directory: Directory,
    /// This cluster's CA.
    pub issuer: Arc<Issuer>,
    /// The server's certificate. The federation adds the roots of the peers.
    pub credentials: Credentials,
    /// Lists the proxies, to check that they have acknowledged a peer's revocations.
    pub proxies: AllProxies,
    /// Counts the streams of peers.
    pub streams: StreamLimiter,
    /// See [`Limits`].
    pub limits: Limits,
    /// Closes the streams of peers.
    pub stop: CancellationToken,
}

/// One member's part in the federation. Clones share it.
#[derive(Clone)]
pub struct Federation(Arc<Config>);

impl Federation {
    /// Starts nothing: see [`Self::start`].
    pub fn new(config: Config) -> Self {
        Self(Arc::new(config))
    }

    /// Watches the peers until `tasks` stops. Without peers, it neither writes nor connects.
    pub fn start(&self, tasks: &TaskGroup) {
        let (publish, installed) = watch::channel(Revision::FIRST);
        // Without this task, the control plane port would continue accepting a removed or revoked peer.
        tasks.spawn("federated-bundles", supervisor::sync_federated_bundles(self.0.clone(), publish));
        let config = self.0.clone();
        tasks.spawn_restarting("federation-peerings", move || {
            supervisor::run_peerings_as_leader(config.clone(), installed.clone())
        });
    }

    /// The clients that the control plane port accepts: all identities of this cluster, and the servers of peers.
    pub fn clients(&self) -> ExpectedPeer {
        ExpectedPeer::OwnTrustDomainOr(Namespace::system(), ServiceAccount::server())
    }

    /// All services for clients of other trust domains, and for those that an east-west gateway forwards. The control
    /// plane port must offer them no others.
    pub fn routes_for_peers(&self) -> Routes {
        peering::routes(&self.0).add_service(self.handshake())
    }

    /// The service for administrators.
    pub fn admin_service(&self) -> FederationServer<impl federation_server::Federation + use<>> {
        FederationServer::new(admin::AdminService(self.0.clone()))
    }

    /// The peering handshake, for clusters that present a peering token. Their certificates cannot be verified yet.
    pub fn handshake(&self) -> PeeringTokensServer<impl PeeringTokens + use<>> {
        PeeringTokensServer::new(peering_token::HandshakeService(self.0.clone()))
            .max_decoding_message_size(peering_token::BYTES_MAX)
    }

    /// Makes a CA rotation wait for the proxies of the peers, besides the `own` ones.
    pub fn with_lagging_peers(&self, own: LaggingProxies) -> LaggingProxies {
        let config = self.0.clone();
        let lacked_root_at = Arc::new(Mutex::new(Instant::now()));
        Arc::new(move |entries| {
            let (config, lacked_root_at) = (config.clone(), lacked_root_at.clone());
            let own = own(entries);
            Box::pin(async move {
                let own = own.await?;
                if config.has_waited_for_peers() {
                    return Ok(own);
                }
                let peers = acknowledgement::lagging(&config).await;
                let peers = peers.map_err(|status| LaggingProxiesError::Peers(status.message().to_owned()))?;
                acknowledgement::for_rotation(own, &peers, &mut lacked_root_at.lock())
            })
        })
    }
}

impl Config {
    /// A linearizable read: waits until this member has applied all that the cluster has committed. Fails without a
    /// leader.
    async fn read_barrier(&self) -> Result<(), Status> {
        self.store.get(Get::key(KEY_PREFIX)).await.map(drop).map_err(unavailable)
    }

    /// Commits an administrator's change of a `ClusterPeer`.
    async fn commit(&self, change: Change, author: impl Into<Attribution>, dry_run: bool) -> Result<(), Status> {
        let mode = Mode::AllOrNothing { dry_run, require_references: false };
        let outcome = self.config_store.commit(vec![change], author, mode).await.map_err(unavailable)?;
        if let Some(Diagnostic { field, message, suggestion, .. }) = outcome.errors.first() {
            let text = format!("{field}: {message}: {suggestion}");
            return Err(Status::invalid_argument(boundary::excerpt(text.trim_end_matches([':', ' ']))));
        }
        self.await_compiled(&outcome).await;
        Ok(())
    }

    /// Waits until the administrator's next command sees this change.
    async fn await_compiled(&self, outcome: &Outcome) {
        if let Some(revision) = outcome.revision {
            self.configuration.clone().at_least(revision).await;
        }
    }

    /// This cluster's roots and CRLs.
    async fn own_trust_bundle(&self) -> Result<PeerTrustBundle, Status> {
        let issuer = self.issuer.clone();
        let read = move || {
            let ca::TrustBundleSnapshot { roots, crls, .. } = issuer.trust_bundle().map_err(unavailable)?;
            // The digest covers the revoked serial numbers and not the CRLs, because each member signs its own CRLs,
            // whose bytes differ.
            let serials = Revocations::from_pem(crls.as_bytes()).map_err(unavailable)?.serials();
            let digest = digest(&[roots.as_bytes(), serials.as_flattened()].concat());
            let mut bundle = PeerTrustBundle { digest, roots, crls, ..PeerTrustBundle::default() };
            for serial in serials {
                let expiry = issuer.expiry_of(&serial).map_err(unavailable)?;
                bundle.expirations.extend(expiry.map(|expiry| (const_hex::encode(serial), expiry.get())));
            }
            Ok(bundle)
        };
        tokio::task::spawn_blocking(read).await.map_err(unavailable)?
    }

    /// Where peers reach the control plane port. Empty if they cannot.
    async fn own_servers(&self) -> Vec<String> {
        let forwarded = self.configuration.clone().current().await.forwarded_servers();
        if !forwarded.is_empty() {
            return forwarded;
        }
        // In another Kubernetes cluster, the name of a server's pod would mean that cluster's own server.
        let direct = self.directory.servers().into_values().map(|server| server.address);
        direct.filter(|address| !address.contains(".svc:")).collect()
    }

    /// Whether the next CA has waited long enough. An unreachable peer must not make the active CA expire, so the wait
    /// also ends after half of the time that the active CA had left.
    fn has_waited_for_peers(&self) -> bool {
        let cas = self.issuer.ca_log().trusted_cas().unwrap_or_default();
        let mut prepared = cas.iter().filter(|one| one.phase == CaPhase::Prepared);
        let active = cas.iter().filter(|one| one.phase == CaPhase::Active);
        let wait = active
            .map(|one| one.issuer_not_after.since(Time::now()))
            .fold(self.limits.peer_rotation_wait, Duration::min);
        prepared.any(|one| Time::now().since(one.since) >= wait)
    }
}

/// SHA-256, truncated to half, as a string.
fn digest(content: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(content)[..16])
}

/// A failure of this member, after which the caller may try again.
fn unavailable(error: impl Display) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod testing;

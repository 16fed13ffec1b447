//! Receives the updates of a peer.
//!
//! - A part that is rejected is reported, and does not block the others. So a bad service never delays a
//!   revocation.
//! - If its roots and CRLs are rejected, the peer is suspended: the old ones would accept certificates that it has
//!   revoked.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use control::{
    Change,
    federation::{Import, put_import, read_imports},
};
use net::{DecodeLimit, LimitedMessages};
use prost::Message;
use proto::federation::{
    ExportedService, PeerTrustBundle, Topology, Update, WatchUpdatesRequest, peering_client::PeeringClient,
};
use resources::kinds::cluster_peer::{ADDRESSES_MAX, is_host_port};
use tasks::Backoff;
use tls::TrustBundle;
use tokio::time::{Instant, timeout};
use tonic::{Streaming, body::Body, codegen::http};
use tower::util::MapResponse;
use tracing::{info, warn};

use super::{Peering, PeeringError, change};
use crate::{
    HEARTBEAT, MESSAGE_BYTES_MAX, dial,
    error::{FailureReason, PeerCallError, UpdateRejection},
    excerpt,
    status::now,
};

/// A stream without an update for this time counts as dead.
const HEARTBEAT_TIMEOUT: Duration = HEARTBEAT.saturating_mul(4);
/// The reconnect backoff.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The reasons of this many consecutive failures are all stored.
const FIRST_FAILURES: u64 = 6;
/// While a peer is unreachable, a new reason is stored at most this often. Each of its servers has another.
const REASON_INTERVAL: Duration = Duration::from_secs(10);
/// A refusal counts only if all attempts are refused for this long. A server that restarts can close a connection in
/// the same way.
const REFUSAL_GRACE_PERIOD: Duration = Duration::from_secs(4);
/// Maximum number of rejections that are kept.
const REJECTIONS_MAX: usize = 16;
/// The memory of one decoded update.
const DECODE_LIMIT: DecodeLimit = DecodeLimit::of::<Update, ExportedService>(64 << 20);

struct UpdateReceiver<'a> {
    peering: &'a Peering<'a>,
    /// By `NAMESPACE/NAME`.
    imports: BTreeMap<String, Import>,
    /// The sum of their [`Import::items`].
    items: usize,
    /// The sum of their [`Import::clusters`].
    clusters: usize,
    /// The parts that were rejected on this stream, each with the reason.
    rejections: BTreeMap<String, String>,
}

/// Watches the peer, and reconnects whenever the stream closes.
pub(super) async fn watch(peering: &Peering<'_>) -> Result<Infallible, PeeringError> {
    let imports = read_imports(peering.peer, &peering.config.config_store).await?;
    let items = imports.iter().map(|import| import.items).sum();
    let clusters = imports.iter().map(|import| import.clusters).sum();
    let imports = imports.into_iter().map(|import| (import.service.clone(), import)).collect();
    let mut receiver = UpdateReceiver { peering, imports, items, clusters, rejections: BTreeMap::new() };
    let mut backoff = RECONNECT;
    let mut failures = 0;
    let mut next_reason = Instant::now();
    let mut refused_since = None;
    loop {
        let error = receiver.receive().await?;
        if peering.status.borrow().connected {
            warn!(
                peer = peering.peer.name(),
                %error, "lost the peering stream to a peer cluster, keeping its last state"
            );
            backoff.reset();
            failures = 0;
            refused_since = None;
        }
        if error.reason() == FailureReason::Unreachable {
            refused_since = None;
        } else if refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_GRACE_PERIOD {
            change(&peering.status, |status| status.lacks_mutual_trust = true);
        }
        // The errors of the first reconnects are more useful than that of the closed stream.
        if failures < FIRST_FAILURES || next_reason <= Instant::now() {
            next_reason = Instant::now() + REASON_INTERVAL;
            change(&peering.status, |status| {
                status.connected = false;
                status.reason = error.reason();
                status.last_error = error.to_string();
            });
        }
        failures += 1;
        backoff.sleep().await;
    }
}

impl UpdateReceiver<'_> {
    /// Reads one stream. Returns why it has closed.
    async fn receive(&mut self) -> Result<PeerCallError, PeeringError> {
        let mut updates = match self.open().await {
            Ok(updates) => updates,
            Err(error) => return Ok(error),
        };
        self.rejections.clear();
        let reason = loop {
            match timeout(HEARTBEAT_TIMEOUT, updates.message()).await {
                Ok(Ok(Some(update))) => self.apply(update).await?,
                Ok(Ok(None)) => break "the peer has closed the stream".to_owned(),
                Ok(Err(status)) => break dial::reason(&status),
                Err(_) => break format!("no heartbeat within {HEARTBEAT_TIMEOUT:?}"),
            }
        };
        Ok(PeerCallError::Status(reason))
    }

    async fn open(&self) -> Result<Streaming<Update>, PeerCallError> {
        let limit = |response: http::Response<Body>| response.map(|body| LimitedMessages::new(body, DECODE_LIMIT));
        let mut client = PeeringClient::new(MapResponse::new(self.peering.connect().await?, limit))
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let trust_bundle = self.peering.sync_state.borrow().trust_bundle.digest.clone();
        let services = self.imports.iter().map(|(name, import)| (name.clone(), import.digest.clone())).collect();
        let opened = dial::with_timeout(client.watch_updates(WatchUpdatesRequest { trust_bundle, services })).await;
        opened.map_err(|status| dial::first_call_error(&status))
    }

    async fn apply(
        &mut self,
        Update { trust_bundle, topology, services, removed, ca_log_size }: Update,
    ) -> Result<(), PeeringError> {
        let peering = self.peering;
        if !peering.status.borrow().connected {
            info!(
                peer = peering.peer.name(),
                changed_services = services.len() + removed.len(),
                "connected to a peer cluster"
            );
        }
        if let Some(trust_bundle) = trust_bundle {
            let outcome = self.apply_trust_bundle(trust_bundle);
            if outcome.is_err() {
                // Without a digest, the next stream gets them again.
                change(&peering.sync_state, |sync_state| {
                    (sync_state.suspended, sync_state.trust_bundle.digest) = (true, String::new());
                });
            }
            self.record_outcome("roots", outcome);
        }
        if let Some(topology) = topology {
            self.apply_topology(topology);
        }
        peering.commit(self.remove_services(&removed)).await?;
        peering.commit(self.apply_services(services)).await?;
        change(&peering.ca_log_size, |size| *size = ca_log_size);
        // The time is stored with the next change only.
        peering.status.send_if_modified(|status| {
            status.last_update_at = Some(now());
            false
        });
        let last_error =
            self.rejections.first_key_value().map(|(part, reason)| format!("rejected its {part}: {reason}"));
        change(&peering.status, |status| {
            status.connected = true;
            status.lacks_mutual_trust = false;
            status.last_error = last_error.unwrap_or_default();
        });
        Ok(())
    }

    fn apply_trust_bundle(&self, trust_bundle: PeerTrustBundle) -> Result<(), UpdateRejection> {
        let Peering { config, peer, sync_state, .. } = self.peering;
        if trust_bundle.encoded_len() > config.limits.peer_trust_bundle_bytes_max {
            return Err(UpdateRejection::TrustBundleTooLarge);
        }
        let bundle =
            TrustBundle::federated(peer.trust_domain(), trust_bundle.roots.as_bytes(), trust_bundle.crls.as_bytes());
        // Proxies get only the certificates that were checked, without any text around them.
        let roots = bundle?.to_pem();
        change(sync_state, |sync_state| {
            (sync_state.suspended, sync_state.trust_bundle) = (false, PeerTrustBundle { roots, ..trust_bundle });
        });
        Ok(())
    }

    fn apply_topology(&self, Topology { servers, gateways }: Topology) {
        let servers: Vec<_> = servers.into_iter().filter(|server| is_host_port(server)).take(ADDRESSES_MAX).collect();
        // A member that has just started does not know the servers yet.
        if !servers.is_empty() {
            change(&self.peering.sync_state, |sync_state| sync_state.servers = servers);
        }
        let gateways = gateways.into_iter().filter(|gateway| is_host_port(&gateway.address)).take(ADDRESSES_MAX);
        change(&self.peering.advertised, |advertised| *advertised = gateways.collect());
    }

    fn remove_services(&mut self, names: &[String]) -> Vec<Change> {
        let remove = |name: &String| {
            self.record_outcome(&format!("service {name}"), Ok(()));
            let import = self.imports.remove(name)?;
            self.items -= import.items;
            self.clusters -= import.clusters;
            Some(import.delete())
        };
        names.iter().filter_map(remove).collect()
    }

    fn apply_services(&mut self, services: Vec<ExportedService>) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut seen = BTreeSet::new();
        for service in services {
            let name = format!("{}/{}", service.namespace, service.name);
            // A transaction must not write a key twice.
            if seen.insert(name.clone()) {
                let outcome = self.apply_service(&name, service).map(|put| changes.push(put));
                self.record_outcome(&format!("service {name}"), outcome);
            }
        }
        changes
    }

    fn apply_service(&mut self, name: &str, service: ExportedService) -> Result<Change, UpdateRejection> {
        if !self.imports.contains_key(name) && self.imports.len() >= self.peering.config.limits.peer_services_max {
            return Err(UpdateRejection::TooManyServices);
        }
        let (import, put) = put_import(self.peering.peer, service)?;
        let items = self.items - self.imports.get(name).map_or(0, |replaced| replaced.items) + import.items;
        if items > self.items.max(self.peering.config.limits.peer_service_items_max) {
            return Err(UpdateRejection::TooManyItems);
        }
        let clusters = self.clusters - self.imports.get(name).map_or(0, |replaced| replaced.clusters) + import.clusters;
        if clusters > self.clusters.max(self.peering.config.limits.peer_xds_clusters_max) {
            return Err(UpdateRejection::TooManyClusters);
        }
        self.items = items;
        self.clusters = clusters;
        self.imports.insert(import.service.clone(), import);
        Ok(put)
    }

    fn record_outcome(&mut self, part: &str, outcome: Result<(), UpdateRejection>) {
        let part = excerpt(part);
        self.rejections.remove(&part);
        if let Err(reason) = outcome
            && self.rejections.len() < REJECTIONS_MAX
        {
            self.rejections.insert(part, excerpt(&reason.to_string()));
        }
    }
}

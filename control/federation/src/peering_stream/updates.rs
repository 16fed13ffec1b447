//! Receives the updates of a peer, and hands their parts to the peering's state machine and to its imports.
//!
//! - A peer sends each version of a part once for each stream. So the stream is opened again to get what was rejected.

use std::{convert::Infallible, time::Duration};

use net::{DecodeLimit, LimitedMessages};
use proto::federation::{ExportedService, Topology, Update, WatchUpdatesRequest, peering_client::PeeringClient};
use resources::kinds::peer_state::PeerState;
use tasks::Backoff;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tonic::{Streaming, body::Body, codegen::http};
use tower::util::MapResponse;
use tracing::{info, warn};

use super::{PeeringTask, change};
use crate::{
    HEARTBEAT, MESSAGE_BYTES_MAX,
    boundary::{self, PeerUpdate, excerpt},
    dial,
    error::{FailureReason, PeerCallError},
    status::now,
};

/// A stream without an update for this time counts as dead.
const HEARTBEAT_TIMEOUT: Duration = HEARTBEAT.saturating_mul(4);
/// The reconnect backoff. Only a stream that has lasted resets it, so a peer cannot make this member dial faster.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The reasons of this many consecutive failures are all stored.
const FIRST_FAILURES: u64 = 6;
/// While a peer is unreachable, a new reason is stored at most this often. Each of its servers has another.
const REASON_INTERVAL: Duration = Duration::from_secs(10);
/// A refusal counts only if all attempts are refused for this long. A server that restarts can close a connection in
/// the same way.
const REFUSAL_GRACE_PERIOD: Duration = Duration::from_secs(4);
/// How often all that was rejected is requested again. Time alone can make it acceptable: a revoked certificate
/// expires, or an upgrade ends.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);
/// After an update, reading pauses for this many times the time that the update took. That bounds a peer's CPU use.
const PAUSE_FACTOR: u32 = 2;
/// The memory of one decoded update.
const DECODE_LIMIT: DecodeLimit = DecodeLimit::of::<Update, ExportedService>(64 << 20);

/// Watches the peer, and reconnects whenever the stream closes.
pub(super) async fn watch(task: &PeeringTask<'_>) -> Infallible {
    let mut backoff = RECONNECT;
    let mut failures = 0;
    let mut next_reason = Instant::now();
    let mut refused_since = None;
    loop {
        if let Err(error) = receive(task, &mut backoff).await {
            if task.status.borrow().connected {
                warn!(peer = task.peer.name(), %error, "lost the peering stream to a peer cluster, keeping its last state");
                failures = 0;
                refused_since = None;
            }
            if error.reason() == FailureReason::Unreachable {
                // Reports that this member may be cut off, so that another can take over. The heartbeats of any other
                // peer cancel this report, so one peer's outage interrupts no other peering.
                task.tenure.report(false);
                refused_since = None;
            } else if refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_GRACE_PERIOD {
                change(&task.status, |status| status.lacks_mutual_trust = true);
            }
            // The errors of the first reconnects are more useful than that of the closed stream.
            if failures < FIRST_FAILURES || next_reason <= Instant::now() {
                next_reason = Instant::now() + REASON_INTERVAL;
                change(&task.status, |status| {
                    status.connected = false;
                    status.reason = error.reason();
                    status.last_error = error.to_string();
                });
            }
            failures += 1;
        }
        backoff.sleep().await;
    }
}

/// Reads one stream, until it breaks or until what was rejected is due again.
async fn receive(task: &PeeringTask<'_>, backoff: &mut Backoff) -> Result<(), PeerCallError> {
    let mut updates = open(task).await?;
    let opened = Instant::now();
    loop {
        let update = match timeout(HEARTBEAT_TIMEOUT, updates.message()).await {
            Ok(Ok(Some(update))) => Ok(update),
            Ok(Ok(None)) => Err("the peer has closed the stream".to_owned()),
            Ok(Err(status)) => Err(dial::reason(&status)),
            Err(_) => Err(format!("no heartbeat within {HEARTBEAT_TIMEOUT:?}")),
        };
        let update = update.map_err(PeerCallError::Status)?;
        task.tenure.report(true);
        let arrived = Instant::now();
        let (peer, limits) = (task.peer.clone(), task.config.limits.clone());
        let parsed = spawn_blocking(move || boundary::parse_update(update, peer.name(), peer.trust_domain(), &limits));
        apply(task, parsed.await.map_err(|error| PeerCallError::Status(error.to_string()))?);
        backoff.reset_if_stable(opened.elapsed());
        let is_retry_due = opened.elapsed() >= RETRY_INTERVAL && task.status.borrow().rejections().next().is_some();
        // Each new stream first gets the time to send what was rejected before.
        if is_retry_due || (opened.elapsed() >= HEARTBEAT && task.imports.lock().has_room_for_rejected()) {
            return Ok(());
        }
        sleep(arrived.elapsed() * PAUSE_FACTOR).await;
    }
}

async fn open(task: &PeeringTask<'_>) -> Result<Streaming<Update>, PeerCallError> {
    let limit = |response: http::Response<Body>| response.map(|body| LimitedMessages::new(body, DECODE_LIMIT));
    let mut client =
        PeeringClient::new(MapResponse::new(task.connect().await?, limit)).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let trust_bundle = known_digest(&task.state.borrow()).to_owned();
    let request = WatchUpdatesRequest { trust_bundle, services: task.imports.lock().begin_stream() };
    dial::with_timeout(client.watch_updates(request)).await.map_err(|status| dial::first_call_error(&status))
}

/// The digest of the bundle that the peer need not send again. It is empty if the bundle was rejected, or if it is from
/// release 0.4.0 and so lacks the expirations of its revocations.
pub(crate) fn known_digest(state: &PeerState) -> &str {
    if state.suspended || (state.expirations.is_empty() && !state.revocations.is_empty()) { "" } else { &state.digest }
}

fn apply(task: &PeeringTask<'_>, update: PeerUpdate) {
    let PeerUpdate { bundle, topology, removed, services, ca_log_size, rejections } = update;
    if !task.status.borrow().connected {
        let changed_services = services.len() + removed.len();
        info!(peer = task.peer.name(), changed_services, "connected to a peer cluster");
    }
    if let Some(bundle) = bundle {
        let rejection = change(&task.state, |state| state.receive(bundle, now())).err();
        let rejection = rejection.map(|error| excerpt(&error.to_string()));
        change(&task.status, |status| status.rejected_bundle = rejection);
    }
    if let Some(Topology { servers, gateways }) = topology {
        // A member that has just started does not know the servers yet.
        if !servers.is_empty() {
            change(&task.state, |state| state.servers = servers);
        }
        change(&task.advertised, |advertised| *advertised = gateways);
    }
    task.edit_imports(|imports| {
        for name in removed {
            imports.remove(&name, now());
        }
        for (name, service) in services {
            imports.put(name, service, now());
        }
    });
    change(&task.ca_log_size, |size| *size = ca_log_size);
    // The time of the update causes no write by itself. It is stored with the next change of the status.
    task.status.send_if_modified(|status| {
        status.last_update_at = Some(now());
        false
    });
    change(&task.status, |status| {
        status.connected = true;
        status.lacks_mutual_trust = false;
        status.last_error.clear();
        if let Some(rejections) = rejections {
            status.rejected_by_peer = rejections;
        }
    });
}

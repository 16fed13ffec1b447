//! The update stream to one peer.
//!
//! - The peer sends the digests of its state, and receives a delta. That holds for any member, and after a restored
//!   backup.
//! - Changes are not delayed here. The peer coalesces and throttles them, and shows that as its lag.
//! - A new trust bundle overtakes the services that are not sent yet.
//! - A member without a leader sends nothing, so that a peer never loses a revocation to a stale state.

use std::{collections::HashMap, mem, sync::Arc};

use compiler::Peer;
use control::federation::{FederationView, FederationWatch};
use prost::Message;
use proto::federation::{ExportedService, Rejections, Topology, Update, WatchUpdatesRequest};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use tonic::Status;
use types::SpiffeId;

use crate::{Config, HEARTBEAT, digest, status::PeeringStatus, unavailable};

/// Diffs of the exports start at least this many times their duration apart, which bounds their CPU use.
const DIFF_SPACING: u32 = 5;
/// The encoded services in one update. It is well within the peer's limits for a message.
const UPDATE_BYTES_MAX: usize = 256 << 10;

pub(crate) struct UpdateStream {
    config: Arc<Config>,
    caller: SpiffeId,
    configuration: FederationWatch,
    trust_bundle_changes: watch::Receiver<()>,
    /// What the peer has.
    known: WatchUpdatesRequest,
    /// The topology that the peer was last sent. `None` before the first update.
    topology: Option<Topology>,
    /// What the peer was last told about its own updates. `None` before the first update.
    rejections: Option<Rejections>,
    next_diff: Instant,
    /// Changed services that did not fit into the last update.
    unsent: Vec<ExportedService>,
}

/// The trigger of an update, which decides what is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Start,
    TrustBundle,
    Configuration,
    Heartbeat,
}

impl UpdateStream {
    pub(crate) fn new(config: Arc<Config>, caller: SpiffeId, known: WatchUpdatesRequest) -> Self {
        let configuration = config.configuration.clone();
        let trust_bundle_changes = config.issuer.ca_log().trust_bundle_changes();
        Self {
            config,
            caller,
            configuration,
            trust_bundle_changes,
            known,
            topology: None,
            rejections: None,
            next_diff: Instant::now(),
            unsent: Vec::new(),
        }
    }

    /// Waits for the next change, or until a heartbeat is due.
    pub(crate) async fn next(&mut self) -> Result<Update, Status> {
        let heartbeat = Instant::now() + HEARTBEAT;
        loop {
            let mut update = Update::default();
            if self.unsent.is_empty() {
                let trigger = self.trigger(heartbeat).await;
                update = self.delta(trigger).await?;
                self.unsent = mem::take(&mut update.services);
            } else if self.trust_bundle_changes.borrow_and_update().has_changed() {
                update = self.delta(Trigger::TrustBundle).await?;
            }
            update.services.extend(self.unsent.drain(..fitting(&self.unsent)));
            if update != Update::default() || Instant::now() >= heartbeat {
                let ca_log_size = self.config.issuer.ca_log().tree_head().map_err(unavailable)?.size;
                return Ok(Update { ca_log_size, ..update });
            }
        }
    }

    async fn trigger(&mut self, heartbeat: Instant) -> Trigger {
        if self.topology.is_none() {
            return Trigger::Start;
        }
        let configuration_changed = async {
            sleep_until(self.next_diff).await;
            self.configuration.changed().await;
        };
        tokio::select! {
            Ok(()) = self.trust_bundle_changes.changed() => Trigger::TrustBundle,
            () = configuration_changed => Trigger::Configuration,
            () = sleep_until(heartbeat) => Trigger::Heartbeat,
        }
    }

    async fn delta(&mut self, trigger: Trigger) -> Result<Update, Status> {
        self.config.read_barrier().await?;
        let mut update = Update::default();
        let mut topology =
            Topology { servers: self.config.own_servers().await, ..self.topology.clone().unwrap_or_default() };
        if matches!(trigger, Trigger::Start | Trigger::Configuration) {
            let view = self.configuration.current().await;
            let peer = peer_of(&view, &self.caller)?;
            let started = Instant::now();
            topology.gateways = view.gateways();
            let known = mem::take(&mut self.known.services);
            let compared = spawn_blocking(move || compare(view.exports(&peer), known));
            (update, self.known.services) = compared.await.map_err(unavailable)?;
            self.next_diff = started + started.elapsed() * DIFF_SPACING;
        }
        if matches!(trigger, Trigger::Start | Trigger::TrustBundle) {
            let trust_bundle = self.config.own_trust_bundle().await?;
            update.trust_bundle = (mem::replace(&mut self.known.trust_bundle, trust_bundle.digest.clone())
                != trust_bundle.digest)
                .then_some(trust_bundle);
        }
        update.topology = (self.topology.replace(topology.clone()).as_ref() != Some(&topology)).then_some(topology);
        let rejections = self.rejections().await?;
        update.rejections =
            (self.rejections.replace(rejections.clone()).as_ref() != Some(&rejections)).then_some(rejections);
        Ok(update)
    }

    /// What this cluster has rejected of the caller's updates. Any member may run that peering.
    async fn rejections(&self) -> Result<Rejections, Status> {
        let peer = peer_of(&self.configuration.clone().current().await, &self.caller)?;
        let status = PeeringStatus::read(&self.config.store, peer.name(), peer.peering()).await.map_err(unavailable)?;
        Ok(Rejections { messages: status.rejections().collect() })
    }
}

/// How many of the first services fit into one update: at least one, if there is any.
fn fitting(services: &[ExportedService]) -> usize {
    let mut bytes = 0;
    let fits = |service: &&ExportedService| {
        let is_first = bytes == 0;
        bytes += service.encoded_len();
        is_first || bytes <= UPDATE_BYTES_MAX
    };
    services.iter().take_while(fits).count()
}

/// The peer that `caller` belongs to.
pub(crate) fn peer_of(view: &FederationView, caller: &SpiffeId) -> Result<Peer, Status> {
    let peer = view.peer_of(caller.trust_domain().as_str());
    peer.ok_or_else(|| Status::permission_denied("the remote cluster has removed this cluster from its peers"))
}

/// The delta from the `known` digests to `exports`, and the digests after it.
fn compare(exports: Vec<ExportedService>, mut known: HashMap<String, String>) -> (Update, HashMap<String, String>) {
    let mut services = Vec::new();
    let mut digests = HashMap::new();
    for service in exports {
        let name = format!("{}/{}", service.namespace, service.name);
        let digest = digest(&service.encode_to_vec());
        if known.remove(&name).as_ref() != Some(&digest) {
            services.push(ExportedService { digest: digest.clone(), ..service });
        }
        digests.insert(name, digest);
    }
    (Update { services, removed: known.into_keys().collect(), ..Update::default() }, digests)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, service_account: &str) -> ExportedService {
        let service_accounts = vec![service_account.to_owned()];
        ExportedService { namespace: "shop".to_owned(), name: name.to_owned(), service_accounts, ..Default::default() }
    }

    fn large_service() -> ExportedService {
        let instance = proto::federation::ExportedInstance { id: "i".repeat(90), ..Default::default() };
        ExportedService { instances: vec![instance; 500], ..service("large", "a") }
    }

    #[test]
    fn an_update_is_bounded_by_its_bytes() {
        assert_eq!([0, 3, 100].map(|count| fitting(&vec![large_service(); count])), [0, 3, 5]);
    }

    #[test]
    fn a_peer_gets_only_the_delta() {
        let exports = vec![service("kept", "a"), service("changed", "a"), service("gone", "a")];
        let (first, known) = compare(exports.clone(), HashMap::new());
        assert_eq!(first.services.len(), 3);
        assert_eq!(compare(exports, known.clone()).0, Update::default());
        let (next, _) = compare(vec![service("kept", "a"), service("changed", "b"), service("new", "a")], known);
        assert_eq!(next.services.iter().map(|one| &one.name).collect::<Vec<_>>(), ["changed", "new"]);
        assert_eq!(next.removed, ["shop/gone"]);
    }
}

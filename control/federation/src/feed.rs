//! The update stream to one peer.
//!
//! - The peer sends the digests of its state, and receives a delta. That holds for any member, and after a restored
//!   backup.
//! - A member without a leader sends nothing, so that a peer never loses a revocation to a stale state.

use std::{collections::HashMap, mem, sync::Arc};

use config::Peer;
use control::federation::{FederationView, FederationWatch};
use prost::Message;
use proto::federation::{ExportedService, FollowRequest, Topology, Update};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use tonic::Status;
use types::SpiffeId;

use crate::{Config, HEARTBEAT, digest, unavailable};

/// Comparisons of the exports start at least this many times their duration apart, which bounds their CPU use.
const COMPARISON_SPACING: u32 = 5;
/// Services in one update. With the largest imports, it stays within the peer's limits for a message.
const UPDATE_SERVICES_MAX: usize = 200;

pub(crate) struct Feed {
    config: Arc<Config>,
    caller: SpiffeId,
    configuration: FederationWatch,
    trust_changes: watch::Receiver<()>,
    /// What the peer has.
    known: FollowRequest,
    /// `None` before the first update.
    topology: Option<Topology>,
    next_comparison: Instant,
    /// Changed services that did not fit into the last update.
    unsent: Vec<ExportedService>,
}

/// The trigger of an update, which decides what is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Start,
    PeerTrust,
    Configuration,
    Heartbeat,
}

impl Feed {
    pub(crate) fn new(config: Arc<Config>, caller: SpiffeId, known: FollowRequest) -> Self {
        let configuration = config.configuration.clone();
        let trust_changes = config.issuer.ledger().trust_changes();
        Self {
            config,
            caller,
            configuration,
            trust_changes,
            known,
            topology: None,
            next_comparison: Instant::now(),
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
            }
            update.services.extend(self.unsent.drain(..self.unsent.len().min(UPDATE_SERVICES_MAX)));
            if update != Update::default() || Instant::now() >= heartbeat {
                let ledger_size = self.config.issuer.ledger().tree_head().map_err(unavailable)?.size;
                return Ok(Update { ledger_size, ..update });
            }
        }
    }

    async fn trigger(&mut self, heartbeat: Instant) -> Trigger {
        if self.topology.is_none() {
            return Trigger::Start;
        }
        let configuration_changed = async {
            sleep_until(self.next_comparison).await;
            self.configuration.changed().await;
        };
        tokio::select! {
            Ok(()) = self.trust_changes.changed() => Trigger::PeerTrust,
            () = configuration_changed => Trigger::Configuration,
            () = sleep_until(heartbeat) => Trigger::Heartbeat,
        }
    }

    async fn delta(&mut self, trigger: Trigger) -> Result<Update, Status> {
        self.config.catch_up().await?;
        let mut update = Update::default();
        let mut topology = Topology { servers: self.config.own_servers(), ..self.topology.clone().unwrap_or_default() };
        if matches!(trigger, Trigger::Start | Trigger::Configuration) {
            let view = self.configuration.current().await;
            let peer = peer_of(&view, &self.caller)?;
            let started = Instant::now();
            topology.gateways = view.gateways();
            let known = mem::take(&mut self.known.services);
            let compared = spawn_blocking(move || compare(view.exports(&peer), known));
            (update, self.known.services) = compared.await.map_err(unavailable)?;
            self.next_comparison = started + started.elapsed() * COMPARISON_SPACING;
        }
        if matches!(trigger, Trigger::Start | Trigger::PeerTrust) {
            let trust = self.config.own_trust().await?;
            update.trust = (mem::replace(&mut self.known.trust, trust.digest.clone()) != trust.digest).then_some(trust);
        }
        update.topology = (self.topology.replace(topology.clone()).as_ref() != Some(&topology)).then_some(topology);
        Ok(update)
    }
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

    fn service(name: &str, account: &str) -> ExportedService {
        let service_accounts = vec![account.to_owned()];
        ExportedService { namespace: "shop".to_owned(), name: name.to_owned(), service_accounts, ..Default::default() }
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

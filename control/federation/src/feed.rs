//! The updates that one peer gets.
//!
//! - The peer says what it has by digests, and gets what differs. That holds for any member, and after a restored backup.
//! - A member without a leader sends nothing, so that a peer never trades a revocation for an older state.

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

/// Comparing the exports takes at most the reciprocal of this as a fraction of the time, however often the
/// configuration changes.
const COMPARISON_SHARE: u32 = 5;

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
}

/// What an update has to look at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Start,
    PeerTrust,
    Configuration,
    Heartbeat,
}

impl Feed {
    pub(crate) fn new(config: Arc<Config>, caller: SpiffeId, known: FollowRequest) -> Self {
        let configuration = config.configuration.clone();
        let trust_changes = config.issuer.ledger().trust_changes();
        Self { config, caller, configuration, trust_changes, known, topology: None, next_comparison: Instant::now() }
    }

    /// Waits for the next change, or until a heartbeat is due.
    pub(crate) async fn next(&mut self) -> Result<Update, Status> {
        let heartbeat = Instant::now() + HEARTBEAT;
        loop {
            let cause = self.cause(heartbeat).await;
            let update = self.differences(cause).await?;
            if update != Update::default() || Instant::now() >= heartbeat {
                let ledger_size = self.config.issuer.ledger().tree_head().map_err(unavailable)?.size;
                return Ok(Update { ledger_size, ..update });
            }
        }
    }

    async fn cause(&mut self, heartbeat: Instant) -> Cause {
        if self.topology.is_none() {
            return Cause::Start;
        }
        let configuration_changed = async {
            sleep_until(self.next_comparison).await;
            self.configuration.changed().await;
        };
        tokio::select! {
            Ok(()) = self.trust_changes.changed() => Cause::PeerTrust,
            () = configuration_changed => Cause::Configuration,
            () = sleep_until(heartbeat) => Cause::Heartbeat,
        }
    }

    async fn differences(&mut self, cause: Cause) -> Result<Update, Status> {
        self.config.catch_up().await?;
        let mut update = Update::default();
        let mut topology = Topology { servers: self.config.own_servers(), ..self.topology.clone().unwrap_or_default() };
        if matches!(cause, Cause::Start | Cause::Configuration) {
            let view = self.configuration.current().await;
            let peer = peer_of(&view, &self.caller)?;
            let begun = Instant::now();
            topology.gateways = view.gateways();
            let known = mem::take(&mut self.known.services);
            let compared = spawn_blocking(move || compare(view.exports(&peer), known));
            (update, self.known.services) = compared.await.map_err(unavailable)?;
            self.next_comparison = begun + begun.elapsed() * COMPARISON_SHARE;
        }
        if matches!(cause, Cause::Start | Cause::PeerTrust) {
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
    peer.ok_or_else(|| Status::permission_denied("the other side has removed this cluster from its peers"))
}

/// The update that leads from the `known` digests to `exports`, and the digests after it.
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
    fn a_peer_gets_only_what_differs() {
        let exports = vec![service("kept", "a"), service("changed", "a"), service("gone", "a")];
        let (first, known) = compare(exports.clone(), HashMap::new());
        assert_eq!(first.services.len(), 3);
        assert_eq!(compare(exports, known.clone()).0, Update::default());
        let (next, _) = compare(vec![service("kept", "a"), service("changed", "b"), service("new", "a")], known);
        assert_eq!(next.services.iter().map(|one| &one.name).collect::<Vec<_>>(), ["changed", "new"]);
        assert_eq!(next.removed, ["shop/gone"]);
    }
}

//! Watches the list of peers: every member trusts their roots, and one member runs the peering streams to them.
//!
//! - That member holds a lock in the store. The lock fences each write of a peering, so a former holder changes
//!   nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::{ClientError, Comparison, Op, Txn};
use compiler::Peer;
use control::{
    Mode,
    federation::{FederationView, OrphanedPeer},
};
use resources::Author;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::{Config, KEY_PREFIX, peering_stream, status::PeeringStatus};

/// Another member takes over this long after the holder of the lock has failed.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// Keeps the roots and CRLs of the peers in the server's credentials.
pub(crate) async fn sync_federated_bundles(config: Arc<Config>) {
    let mut configuration = config.configuration.clone();
    let mut trusted = Vec::new();
    loop {
        let peers = configuration.current().await.peers();
        let versions: Vec<_> = peers.iter().map(Peer::changed_at).collect();
        if versions != trusted {
            let usable = |peer: &Peer| {
                peer.bundle().inspect_err(|error| warn!(peer = peer.name(), %error, "cannot use a peer's roots")).ok()
            };
            config.credentials.replace_federated(&peers.iter().filter_map(usable).collect::<Vec<_>>());
            trusted = versions;
        }
        configuration.changed().await;
    }
}

/// Runs the peerings while there are peers and this member holds the lock.
pub(crate) async fn run_peerings_as_leader(config: Arc<Config>) {
    let needed = || async {
        let mut configuration = config.configuration.clone();
        while !has_work(&configuration.current().await) {
            configuration.changed().await;
        }
    };
    let lock = format!("{KEY_PREFIX}lock");
    config.store.run_as_leader(&lock, LOCK_TTL, needed, |fence| run_peerings(&config, fence)).await;
}

fn has_work(view: &FederationView) -> bool {
    !view.peers().is_empty() || !view.orphaned_peers().is_empty()
}

/// Runs one peering for each peer, until there are no peers and no orphaned peer resources.
async fn run_peerings(config: &Arc<Config>, fence: Comparison) -> Result<(), ClientError> {
    info!("this member runs the peering streams to peer clusters");
    let mut configuration = config.configuration.clone();
    let mut peerings = BTreeMap::new();
    loop {
        let view = configuration.current().await;
        if !has_work(&view) {
            return Ok(());
        }
        let keep_or_start = |peer: Peer| {
            let version = (peer.name().to_owned(), peer.declared_at());
            let start =
                || AbortOnDropHandle::new(tokio::spawn(peering_stream::run(config.clone(), peer, fence.clone())));
            let peering = peerings.remove(&version).unwrap_or_else(start);
            (version, peering)
        };
        peerings = view.peers().into_iter().map(keep_or_start).collect();
        for OrphanedPeer { peer, is_removed, deletions } in view.orphaned_peers() {
            let delete_status =
                Txn::new().when(fence.clone()).when(is_removed.clone()).then(Op::delete(PeeringStatus::key(&peer)));
            config.store.txn(delete_status).await?;
            config
                .config_store
                .commit(deletions, Author::Peer(peer), Mode::PerObject { fence: vec![fence.clone(), is_removed] })
                .await?;
        }
        tokio::select! {
            () = configuration.changed() => {}
            () = tasks::propagate_failure(peerings.values_mut().collect()) => {}
        }
    }
}

//! Watches the list of peers: every member trusts their roots, and one member runs the peering streams to them.
//!
//! - That member holds a lock in the store. The lock fences each write of a peering, so a former holder changes
//!   nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::{ClientError, Tenure};
use compiler::Peer;
use control::federation::FederationView;
use parking_lot::Mutex;
use resources::kinds::peer_state::PemBundle;
use tls::TrustBundle;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use types::Revision;

use crate::{
    Config, KEY_PREFIX,
    peering_stream::{self, RateLimiters},
    removal::delete_imports,
};

/// Another member takes over this long after the holder of the lock has failed.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// The name of a peer, and the revision of its `ClusterPeer`.
type PeeringVersion = (String, Revision);

/// Keeps the roots and CRLs for the servers of peers in this server's credentials. `installed` gets the revision of the
/// newest change of a peer that the credentials have.
pub(crate) async fn sync_federated_bundles(config: Arc<Config>, installed: watch::Sender<Revision>) {
    let mut configuration = config.configuration.clone();
    let mut trusted = Vec::new();
    loop {
        let peers = configuration.current().await.peers();
        let versions: Vec<_> = peers.iter().map(Peer::changed_at).collect();
        if versions != trusted {
            let usable = |peer: &Peer| {
                let PemBundle { roots, crls } = peer.peering().for_servers()?;
                let bundle = TrustBundle::federated(peer.trust_domain(), roots.as_bytes(), crls.as_bytes());
                bundle.inspect_err(|error| warn!(peer = peer.name(), %error, "cannot use a peer's roots")).ok()
            };
            config.credentials.replace_federated(&peers.iter().filter_map(usable).collect::<Vec<_>>());
            installed.send_modify(|newest| *newest = versions.iter().copied().fold(*newest, Revision::max));
            trusted = versions;
        }
        configuration.changed().await;
    }
}

/// Runs the peerings while there are peers and this member holds the lock. `installed`: see [`sync_federated_bundles`].
pub(crate) async fn run_peerings_as_leader(config: Arc<Config>, installed: watch::Receiver<Revision>) {
    let needed = || async {
        let mut configuration = config.configuration.clone();
        while !has_work(&configuration.current().await) {
            configuration.changed().await;
        }
    };
    let lock = format!("{KEY_PREFIX}lock");
    let rate_limiters = Mutex::default();
    let work = |tenure| run_peerings(&config, &installed, &rate_limiters, tenure);
    config.store.run_as_leader(&lock, LOCK_TTL, needed, work).await;
}

fn has_work(view: &FederationView) -> bool {
    !view.peers().is_empty() || !view.orphaned_peers().is_empty()
}

/// Runs one peering for each peer, until there are no peers and no orphaned imports.
///
/// `rate_limiters` outlasts the tenure. A peer can cause a handover by being unreachable, and must not get a new budget
/// by that.
async fn run_peerings(
    config: &Arc<Config>,
    installed: &watch::Receiver<Revision>,
    rate_limiters: &Mutex<BTreeMap<PeeringVersion, Arc<Mutex<RateLimiters>>>>,
    tenure: Tenure,
) -> Result<(), ClientError> {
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
            let new_limiters = || Arc::new(Mutex::new(RateLimiters::new(&config.limits)));
            let limiters = rate_limiters.lock().entry(version.clone()).or_insert_with(new_limiters).clone();
            let (config, tenure, mut installed) = (config.clone(), tenure.clone(), installed.clone());
            let run = async move {
                // After a reset, no bundle must come from a server that only the roots from before it accept.
                if installed.wait_for(|newest| *newest >= peer.declared_at()).await.is_ok() {
                    peering_stream::run(config, peer, tenure, &limiters).await;
                }
            };
            let start = || AbortOnDropHandle::new(tokio::spawn(run));
            let peering = peerings.remove(&version).unwrap_or_else(start);
            (version, peering)
        };
        peerings = view.peers().into_iter().map(keep_or_start).collect();
        rate_limiters.lock().retain(|version, _| peerings.contains_key(version));
        for peer in view.orphaned_peers() {
            delete_imports(config, &peer).await?;
        }
        tokio::select! {
            () = configuration.changed() => {}
            () = tasks::propagate_failure(peerings.values_mut().collect()) => {}
        }
    }
}

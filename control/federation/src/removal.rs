//! Removes a peer, and all that this cluster has learned from it.
//!
//! Deleting a `ClusterPeer` deletes only the peer's imports. A tool that deletes a manifest and applies it again must
//! not undo revocations.

use client::{ClientError, Compare, Comparison, Op, Txn};
use control::{Caller, Change, Mode, Outcome, federation::read_imports};
use resources::{Author, Id, Kind, kinds::cluster_peer::PEERS_NAMESPACE};
use tonic::Status;

use crate::{Config, peering_token, status::PeeringStatus, unavailable};

/// Deletes all that the store has about the peer with this name, also if its `ClusterPeer` is deleted already.
pub(crate) async fn remove(config: &Config, name: &str, caller: &Caller) -> Result<(), Status> {
    let [declared, state] = [Kind::ClusterPeer, Kind::PeerState].map(|kind| Id::new(kind, PEERS_NAMESPACE, name));
    let exists = async |id| config.config_store.get(id, None).await.map(|found| found.is_some()).map_err(unavailable);
    let had_token = peering_token::revoke(config, name, None).await? > 0;
    if exists(&declared).await? {
        config.commit(Change::delete(&declared), caller, false).await?;
    } else if !exists(&state).await? && !had_token {
        return Err(Status::not_found(format!("there is no peer {name}: 'meshstore federation status' lists them")));
    }
    delete_imports(config, name).await.map_err(unavailable)?;
    let delete_status = Txn::new().when(is_deleted(name)).then(Op::delete(PeeringStatus::key(name)));
    config.store.txn(delete_status).await.map_err(unavailable)?;
    // The `PeerState` goes last. If this member fails before, the command can be repeated.
    let outcome = delete(config, name, vec![Change::delete(&state)]).await.map_err(unavailable)?;
    config.await_compiled(&outcome).await;
    Ok(())
}

/// Deletes the imports of a peer whose `ClusterPeer` is deleted.
pub(crate) async fn delete_imports(config: &Config, name: &str) -> Result<(), ClientError> {
    let imports = read_imports(name, &config.config_store).await?;
    delete(config, name, imports.iter().map(|import| Change::delete(&import.id)).collect()).await.map(drop)
}

async fn delete(config: &Config, name: &str, deletions: Vec<Change>) -> Result<Outcome, ClientError> {
    let mode = Mode::PerObject { fence: vec![is_deleted(name)] };
    config.config_store.commit(deletions, Author::Peer(name.to_owned()), mode).await
}

/// The condition that the peer has not been added again.
fn is_deleted(name: &str) -> Comparison {
    Compare::version(Id::new(Kind::ClusterPeer, PEERS_NAMESPACE, name).key()).equal(0)
}

//! A `ClusterPeer` together with its `PeerState`.

use std::sync::Arc;

use client::{Client, ClientError, Compare, Comparison, Get, Op};
use config::{Learned, Peer};
use resources::{Resource, Stored};

/// The same from the store, which may be ahead of this member's configuration.
pub async fn read_learned(peer: &Peer, store: &Client) -> Result<Learned, ClientError> {
    let id = peer.state_id();
    let state = store.get(Get::key(id.key())).await?.kvs.first().and_then(|kv| {
        let resource = Resource::from_json(&id, &kv.value).ok()?;
        Some(Arc::new(Stored { resource, created: kv.create_revision, modified: kv.mod_revision }))
    });
    Ok(peer.with_state(state).learned())
}

/// The operation that stores `learned`.
pub fn put_learned(peer: &Peer, learned: Learned) -> Op {
    let state = peer.state_with(learned);
    Op::put(state.id.key(), state.to_json())
}

/// The condition that nobody has changed or removed its `ClusterPeer`.
pub fn is_unchanged(peer: &Peer) -> Comparison {
    Compare::mod_revision(peer.id().key()).equal(peer.declared_at().get())
}

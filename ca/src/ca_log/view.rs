//! Read access to the CA log: its applied and written state.
//!
//! - Each read uses one engine. When a snapshot replaces the engine, all clones of the view switch atomically.

use std::sync::Arc;

use arc_swap::ArcSwap;
use engine::Engine;
use tokio::sync::watch;

use super::{
    CaLogError, KEYSPACE, MemberToken,
    command::CaInit,
    leaf_index::LeafIndex,
    merkle::TreeHead,
    record::{Head, IssuedRecord, Token, key},
};
use crate::{codec::DecodeError, time::Time};

/// Reads the CA log. Clones share its state.
#[derive(Clone, Debug)]
pub struct CaLogView {
    engine: Arc<ArcSwap<Engine>>,
    trust_bundle_changed: watch::Sender<()>,
}

impl CaLogView {
    pub(super) fn new(engine: Engine) -> Self {
        Self { engine: Arc::new(ArcSwap::from_pointee(engine)), trust_bundle_changed: watch::Sender::default() }
    }

    /// Reads from this engine from now on.
    pub(super) fn replace(&self, engine: Engine) {
        self.engine.store(Arc::new(engine));
        self.notify_trust_bundle_changed();
    }

    /// Notifies the readers that CAs or revocations have changed.
    pub(super) fn notify_trust_bundle_changed(&self) {
        self.trust_bundle_changed.send_replace(());
    }

    /// Changes whenever CAs or revocations may have changed, after the new state can be read.
    pub fn trust_bundle_changes(&self) -> watch::Receiver<()> {
        self.trust_bundle_changed.subscribe()
    }

    pub(super) fn engine(&self) -> Engine {
        Engine::clone(&self.engine.load())
    }

    /// Visits the key and the value of each row of a kind, in the order of the keys.
    pub(super) fn scan(
        &self,
        kind: u8,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), CaLogError>,
    ) -> Result<(), CaLogError> {
        let engine = self.engine();
        let mut cursor = engine.cursor(KEYSPACE)?;
        cursor.seek(&[kind]);
        while let Some((found, row)) = cursor.entry().filter(|(found, _)| found[0] == kind) {
            visit(found, row)?;
            cursor.next();
        }
        Ok(cursor.status()?)
    }

    /// The CA's trust domain and certificates; `None` if the cluster has no CA.
    pub fn ca_init(&self) -> Result<Option<CaInit>, CaLogError> {
        ca_init(&self.engine())
    }

    /// The CA log's time.
    pub fn time(&self) -> Result<Time, CaLogError> {
        head(&self.engine()).map(|head| head.time)
    }

    /// The Merkle tree over all entries so far.
    pub fn tree_head(&self) -> Result<TreeHead, CaLogError> {
        head(&self.engine()).map(|head| head.tree.head())
    }

    /// The certificate that an entry issued; `None` if it issued none, or if the record was deleted after it expired.
    pub fn issued(&self, leaf_index: LeafIndex) -> Result<Option<IssuedRecord>, CaLogError> {
        Ok(self.engine().get(KEYSPACE, &key::issued(leaf_index))?.as_deref().map(IssuedRecord::decode).transpose()?)
    }

    /// The identity that a join token is for; `None` if the token is unknown or has expired. Used tokens are included,
    /// since a repeated request gets the same certificate again.
    pub(crate) fn token_identity(&self, hash: &[u8; 32], now: Time) -> Result<Option<types::SpiffeId>, CaLogError> {
        let token = self.engine().get(KEYSPACE, &key::token(hash))?.as_deref().map(Token::decode).transpose()?;
        Ok(token.filter(|token| token.used || token.expires > now).map(|token| token.spiffe_id))
    }

    /// The member token whose secret has this hash; `None` if there is none, or if it was deleted after it expired.
    pub fn member_token(&self, hash: &[u8; 32]) -> Result<Option<MemberToken>, CaLogError> {
        let row = self.engine().get(KEYSPACE, &key::member_token(hash))?;
        Ok(row.as_deref().map(MemberToken::decode).transpose()?)
    }

    /// The member tokens that are neither used nor expired, with the hashes of their secrets.
    pub fn pending_member_tokens(&self) -> Result<Vec<([u8; 32], MemberToken)>, CaLogError> {
        let now = self.time()?;
        let mut unused = Vec::new();
        self.scan(key::MEMBER_TOKEN, |found, row| {
            let member_token = MemberToken::decode(row)?;
            if member_token.used_by.is_none() && member_token.expires > now {
                let hash = found[1..].try_into().map_err(|_| DecodeError("member token key"))?;
                unused.push((hash, member_token));
            }
            Ok(())
        })?;
        Ok(unused)
    }
}

pub(super) fn ca_init(engine: &Engine) -> Result<Option<CaInit>, CaLogError> {
    Ok(engine.get(KEYSPACE, key::CA_INIT)?.as_deref().map(CaInit::decode).transpose()?)
}

pub(super) fn head(engine: &Engine) -> Result<Head, CaLogError> {
    let row = engine.get(KEYSPACE, key::HEAD)?;
    Ok(row.as_deref().map(Head::decode).transpose()?.unwrap_or_else(Head::empty))
}

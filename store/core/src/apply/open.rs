//! Opens a store, and replaces its state by a later one.
//!
//! - A state is replaced atomically: a read uses either the old or the new one.
//! - Watches continue. They read the revisions between both states from the new state's history, or are canceled if
//!   those are compacted.

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::AtomicU64},
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use engine::Engine;
use parking_lot::RwLock;
use tokio::sync::watch;
use types::KeyRange;

use super::{GrantLedger, Overlay, Store};
use crate::{
    GrantUsage, Limits, StoreError, View, WatchHub, auth,
    key_index::{KeyIndex, LatestVersion},
    layout,
    lease_cleanup::LeaseCleanups,
    pins::PinnedRevisions,
    raised_alarms::Alarms,
    revision_reader::RevisionReader,
    row_cache::RowCache,
    state::{Head, PublishedRevisions, StoreState},
    watch::DispatchQueue,
};

impl Store {
    /// Opens the store on an engine. An empty engine is an empty store.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails or has invalid data.
    pub fn open(engine: Engine, limits: Limits) -> Result<(Self, View), StoreError> {
        let shared = Arc::new(read(engine, limits, Arc::default())?);
        let current = Arc::new(ArcSwap::new(Arc::clone(&shared)));
        let hub = WatchHub::new(Arc::clone(&current));
        let published = shared.published();
        let store = Self {
            dispatch_queue: DispatchQueue::start(hub.clone(), shared.engine.execution_mode())?,
            hub: hub.clone(),
            revision: published.revision,
            compacted: published.compacted,
            alarms: shared.alarms.read().clone(),
            lease_cleanups: shared.lease_cleanups.borrow().clone(),
            is_published: true,
            auth: shared.auth.load_full(),
            ledger: GrantLedger::of(&shared),
            written_bytes: 0,
            overlay: Overlay::default(),
            events: Vec::new(),
            shared: Arc::clone(&shared),
            current: Arc::clone(&current),
        };
        Ok((store, View::new(current, hub)))
    }

    /// Replaces the state by that of another engine, which must have applied more of the same log. Existing views,
    /// watches and physical compactors use the new state from now on. Reads that are in progress finish on the old
    /// state.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails, or has invalid data or an earlier state. Readers then keep the old state,
    /// and the member must stop.
    pub fn reopen(&mut self, engine: Engine) -> Result<(), StoreError> {
        let shared = Arc::new(read(engine, self.shared.limits.clone(), Arc::clone(&self.shared.compacted_rows))?);
        let PublishedRevisions { revision, compacted } = shared.published();
        if revision < self.revision {
            return Err(layout::corrupt(layout::HISTORY, "the new state is older than the current one"));
        }
        let before = std::mem::replace(&mut self.revision, revision);
        self.compacted = compacted;
        self.alarms = shared.alarms.read().clone();
        self.lease_cleanups = shared.lease_cleanups.borrow().clone();
        self.is_published = true;
        self.auth = shared.auth.load_full();
        self.ledger = GrantLedger::of(&shared);
        self.overlay.clear();
        self.events.clear();
        self.shared = Arc::clone(&shared);
        self.current.swap(shared).replaced.send_replace(true);
        self.dispatch_queue.skip_to(before, revision);
        Ok(())
    }
}

/// Reads the state from an engine.
fn read(engine: Engine, limits: Limits, compacted_rows: Arc<AtomicU64>) -> Result<StoreState, StoreError> {
    let published = PublishedRevisions { revision: layout::revision(&engine)?, compacted: layout::compacted(&engine)? };
    let lease_cleanups = LeaseCleanups::new(layout::lease_cleanups(&engine)?);
    let cursor = engine.cursor(layout::KEYS)?;
    let mut reader = RevisionReader::published(cursor, published.revision, published.compacted, lease_cleanups.clone());
    let grants = GrantUsage::read_all(&mut reader, &[])?;
    let key_index = build_key_index(reader)?;
    let mut auth = auth::load(&engine)?;
    auth.set_grants(&grants, published.revision);
    Ok(StoreState {
        alarms: RwLock::new(Alarms::load(&engine)?),
        auth: ArcSwap::from_pointee(auth),
        auth_changes: watch::Sender::new(()),
        grants: RwLock::new(grants),
        leases: RwLock::new(layout::leases(&engine)?),
        row_cache: RowCache::new(limits.row_cache_bytes_max),
        compacted_rows,
        finished_compaction: watch::Sender::new(layout::finished_compaction(&engine)?),
        compacted: watch::Sender::new(published.compacted),
        head: RwLock::new(Head { published, key_index_is_exact: lease_cleanups.is_empty(), key_index }),
        lease_cleanups: watch::Sender::new(lease_cleanups),
        pinned_revisions: PinnedRevisions::new(limits.revision_pinned_max),
        replaced: watch::Sender::new(false),
        engine,
        limits,
    })
}

/// Builds the index of all current keys.
fn build_key_index(mut reader: RevisionReader<'_>) -> Result<KeyIndex, StoreError> {
    let mut index = KeyIndex::default();
    reader.scan(&KeyRange::FromKey(Bytes::new()), reader.revision(), |found| {
        index.insert(found.prefix, LatestVersion { mod_revision: found.mod_revision, meta: found.meta });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(index)
}

//! Applies committed commands.
//!
//! Owns: the writer: the store's revision and compaction, and the unpublished effects of the current batch.
//! In:   commands in log order, on one thread.
//! Out:  rows for the caller's batch, one response for each command, and at `publish` the new state for readers and
//!       watchers.
//!
//! - A command is rejected before it writes anything, or it is applied completely.
//! - A command sees the effects of all earlier commands, even if they are not on the engine yet.
//! - The effects depend only on the log: not on limits, clocks, map order, or the progress of a physical compaction.

mod authorize;
mod grants;
mod lease;
pub(crate) mod lease_cleanup;
mod open;
mod overlay;
mod txn;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use engine::{Batch, Keyspace};
use types::Revision;

use self::{grants::GrantLedger, overlay::Overlay};
use crate::{
    AlarmChange, AlarmResponse, Auth, Command, CommandResponse, Compact, CompactResponse, Entry, Failure,
    PhysicalCompactor, Rejection, StoreError, WatchHub, auth,
    layout::{self, CompactedRevision},
    lease_cleanup::LeaseCleanups,
    raised_alarms::Alarms,
    revision_reader::RevisionReader,
    state::{CurrentState, PublishedRevisions, StoreState},
    watch::{DispatchQueue, WatchUpdate},
};

/// The writer of a store. There is one for each engine.
#[derive(Debug)]
pub struct Store {
    /// The state that `current` points to.
    shared: Arc<StoreState>,
    current: CurrentState,
    hub: WatchHub,
    dispatch_queue: DispatchQueue,
    revision: Revision,
    compacted: CompactedRevision,
    alarms: Alarms,
    lease_cleanups: LeaseCleanups,
    /// Whether readers have the current alarms and lease cleanups.
    is_published: bool,
    auth: Arc<Auth>,
    ledger: GrantLedger,
    written_bytes: u64,
    overlay: Overlay,
    events: Vec<WatchUpdate>,
}

impl Store {
    /// The keyspaces that the engine must be opened with.
    pub const KEYSPACES: &'static [Keyspace] = &[
        layout::KEYS,
        layout::HISTORY,
        layout::LEASES,
        layout::ATTACHED,
        layout::ALARMS,
        layout::LEASE_CLEANUPS,
        layout::META,
        auth::KEYSPACE,
    ];

    /// Applies a committed entry. Adds its rows to `batch`, which the caller writes.
    ///
    /// The outer error means that this member's disk failed. The batch may then have a part of the entry, and the
    /// member must stop.
    pub fn apply(
        &mut self,
        batch: &mut Batch,
        entry: impl Into<Entry>,
    ) -> Result<Result<CommandResponse, Rejection>, StoreError> {
        let Entry { principal, command } = entry.into();
        if let Some(rejection) = self.alarms.rejection(&principal, &command) {
            return Ok(Err(rejection));
        }
        match self.authorize(&principal, &command).and_then(|()| self.run(batch, command, principal.service_account()))
        {
            Ok(response) => self.refresh_grants().map(|()| Ok(response)),
            Err(Failure::Rejected(rejection)) => Ok(Err(rejection)),
            Err(Failure::Storage(error)) => Err(error),
        }
    }

    /// The approximate size of the history that this writer has added since it was opened. It is no part of the
    /// replicated state.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Runs a command. `account` is the service account whose limits apply, if the command is an application's.
    fn run(
        &mut self,
        batch: &mut Batch,
        command: Command,
        account: Option<&Arc<str>>,
    ) -> Result<CommandResponse, Failure> {
        match command {
            Command::Put(put) => self.put(batch, &put, account).map(CommandResponse::Put),
            Command::DeleteRange(delete) => self.delete_range(batch, &delete).map(CommandResponse::DeleteRange),
            Command::Txn(txn) => self.txn(batch, &txn, account).map(CommandResponse::Txn),
            Command::Compact(compact) => self.compact(batch, compact).map(CommandResponse::Compact),
            Command::LeaseGrant(grant) => self.lease_grant(batch, grant, account).map(CommandResponse::LeaseGrant),
            Command::LeaseRevoke(revoke) => self.lease_revoke(batch, &revoke).map(CommandResponse::LeaseRevoke),
            Command::LeaseCheckpoint(checkpoint) => {
                Ok(CommandResponse::LeaseCheckpoint(self.lease_checkpoint(batch, checkpoint)))
            }
            Command::Alarm(change) => Ok(CommandResponse::Alarm(self.alarm(batch, change))),
            Command::CleanUpLeases => {
                self.clean_up_leases(batch).map(CommandResponse::LeaseCleanup).map_err(Failure::from)
            }
            Command::Auth(command) => self.auth(batch, &command).map(CommandResponse::Auth),
        }
    }

    /// Makes everything applied since the last call visible to readers and watchers. Write the batch to the engine
    /// first.
    pub fn publish(&mut self) {
        let published = PublishedRevisions { revision: self.revision, compacted: self.compacted };
        self.overlay.publish_leases(&mut self.shared.leases.write());
        if !std::mem::replace(&mut self.is_published, true) {
            self.shared.alarms.write().clone_from(&self.alarms);
            self.shared.lease_cleanups.send_replace(self.lease_cleanups.clone());
        }
        // The permissions are published before the revision, because a reader that sees new keys must also see the
        // permissions for them.
        if !Arc::ptr_eq(&self.auth, &self.shared.auth.load()) {
            self.shared.auth.store(Arc::clone(&self.auth));
            self.shared.auth_changes.send_replace(());
        }
        if !std::mem::replace(&mut self.ledger.is_published, true) {
            self.shared.grants.write().clone_from(&self.ledger.grants);
        }
        let stale = self.overlay.update_row_cache(&self.shared.row_cache);
        {
            let mut head = self.shared.head.write();
            head.published = published;
            head.key_index_is_exact = self.lease_cleanups.is_empty();
            self.overlay.update_key_index(&mut head.key_index);
        }
        for position in stale {
            self.shared.row_cache.remove(position);
        }
        self.overlay.clear();
        self.dispatch_queue.push(self.events.drain(..), self.revision);
        self.shared
            .compacted
            .send_if_modified(|compacted| std::mem::replace(compacted, published.compacted) != published.compacted);
    }

    /// Creates the physical compactor, which deletes the rows of compacted history. Run only one at a time.
    pub fn compactor(&self) -> PhysicalCompactor {
        PhysicalCompactor::new(Arc::clone(&self.current))
    }

    /// Creates a reader that includes the rows of the current batch.
    fn reader(&self, revision: Revision) -> Result<RevisionReader<'_>, StoreError> {
        let cursor = self.shared.engine.cursor(layout::KEYS)?;
        Ok(RevisionReader::uncommitted(
            cursor,
            self.overlay.rows(),
            revision,
            self.compacted,
            self.lease_cleanups.clone(),
        ))
    }

    fn compact(&mut self, batch: &mut Batch, compact: Compact) -> Result<CompactResponse, Failure> {
        let requested = compact.revision;
        if requested <= self.compacted.0 {
            return Err(Rejection::Compacted { requested, oldest: self.compacted.0 }.into());
        }
        if requested > self.revision.get() {
            return Err(Rejection::FutureRevision { requested, current: self.revision }.into());
        }
        self.compacted = CompactedRevision(requested);
        batch.put(layout::META, layout::COMPACTED_KEY, Bytes::copy_from_slice(&requested.to_be_bytes()));
        Ok(CompactResponse { revision: self.revision })
    }

    fn alarm(&mut self, batch: &mut Batch, change: AlarmChange) -> AlarmResponse {
        let differs = self.alarms.change(change);
        self.is_published &= !differs;
        if change.raised {
            batch.put(layout::ALARMS, change.alarm.key(), Bytes::new());
        } else {
            batch.delete(layout::ALARMS, change.alarm.key());
        }
        AlarmResponse { revision: self.revision, alarm: (differs || change.raised).then_some(change.alarm) }
    }
}

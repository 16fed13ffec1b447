//! Reads the published state.

use std::ops::ControlFlow;
use std::sync::{Arc, atomic::Ordering};

use arc_swap::Guard;
use bytes::Bytes;
use engine::Engine;
use types::{KeyRange, LeaseId, Revision};

use crate::{
    Access, Alarm, Auth, AuthRejection, AuthVersion, Command, Failure, GrantUsage, KeyValue, Lease, Principal, Range,
    RangeResponse, ReadCost, ReadOnlyTxn, Rejection, StoreError, TxnResponse, WatchHub, indexed_read,
    key_set::KeySet,
    layout,
    response::OpResponse,
    state::{CurrentState, StoreState},
};

/// Read access to the store. Clones share it.
#[derive(Clone, Debug)]
pub struct View {
    current: CurrentState,
    hub: WatchHub,
}

impl View {
    pub(crate) fn new(current: CurrentState, hub: WatchHub) -> Self {
        Self { current, hub }
    }

    /// The latest published revision.
    pub fn revision(&self) -> Revision {
        self.shared().published().revision
    }

    /// The oldest readable revision; `None` before the first compaction.
    pub fn compacted(&self) -> Option<Revision> {
        Revision::new(self.shared().published().compacted.0)
    }

    /// Waits until the physical compactor has deleted all rows that it can delete for the published compaction. Needs a
    /// running [`PhysicalCompactor`](crate::PhysicalCompactor).
    pub async fn finished_compaction(&self) {
        loop {
            let shared = self.shared_owned();
            let target = shared.pinned_revisions.deletable(shared.published().compacted);
            let mut finished_compaction = shared.finished_compaction.subscribe();
            tokio::select! {
                _ = finished_compaction.wait_for(|finished_compaction| *finished_compaction >= target) => return,
                () = shared.replaced() => {}
            }
        }
    }

    /// Reads the keys of a range at the requested revision, or at the latest one.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] and [`Rejection::FutureRevision`]; [`Failure::Storage`] if the disk fails.
    pub fn range(&self, range: &Range) -> Result<RangeResponse, Failure> {
        Ok(self.range_within(range, usize::MAX)?.expect("there is no size limit"))
    }

    /// Like [`View::range`], but returns `None` if that would take more than `bytes_max` bytes of memory, as
    /// [`KeyValue::bytes`] counts them.
    ///
    /// # Errors
    /// The errors of [`View::range`].
    pub fn range_within(&self, range: &Range, bytes_max: usize) -> Result<Option<RangeResponse>, Failure> {
        let shared = self.shared();
        if let Some(outcome) = indexed_read::range_at_latest(&shared, range, bytes_max)? {
            return Ok(outcome.whole());
        }
        // A paginated read visits each block once, so caching its blocks would only evict those of other reads.
        let is_later_page = range.revision.is_some() && range.limit.is_some();
        let mut reader = if is_later_page { shared.reader_with(Engine::uncached_cursor)? } else { shared.reader()? };
        let at = reader.at(range.revision)?;
        let count = if range.may_end_early() { indexed_read::count(&shared, &range.keys, at)? } else { None };
        Ok(reader.range_within(range, bytes_max, count)?.whole())
    }

    /// Like [`View::range`], but returns `None` if that would read the disk or return more than `keys_max` keys. Does
    /// not block.
    ///
    /// # Errors
    /// [`Failure::Storage`] if a cached row is corrupt.
    pub fn range_from_memory(&self, range: &Range, keys_max: usize) -> Result<Option<RangeResponse>, Failure> {
        Ok(indexed_read::range_from_memory(&self.shared(), range, keys_max)?)
    }

    /// The first key of a range at the latest revision. Unlike [`View::range`], this does not count the other keys.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub fn first_key(&self, keys: &KeyRange) -> Result<Option<KeyValue>, StoreError> {
        let shared = self.shared();
        let mut reader = shared.reader()?;
        let mut first = None;
        reader.scan(keys, reader.revision(), |found| {
            first = Some(found.whole()?);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }

    /// Runs a read-only transaction at the latest published revision.
    ///
    /// # Errors
    /// The errors of [`View::range`].
    pub fn txn_read_only(&self, txn: &ReadOnlyTxn) -> Result<TxnResponse, Failure> {
        let shared = self.shared();
        let mut reader = shared.reader()?;
        let succeeded = reader.holds(&txn.compares)?;
        let ranges = if succeeded { &txn.success } else { &txn.failure };
        let ops =
            ranges.iter().map(|range| Ok(OpResponse::Range(reader.range(range)?))).collect::<Result<_, Failure>>()?;
        Ok(TxnResponse { revision: reader.revision(), succeeded, ops })
    }

    /// All leases, sorted by id.
    pub fn leases(&self) -> Vec<Lease> {
        self.shared().leases.read().values().cloned().collect()
    }

    /// A lease by its id.
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.shared().lease(id)
    }

    /// The keys attached to a lease, in key order. May already include the effects of a batch that is about to be
    /// published.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]; [`Failure::Storage`] if the disk fails.
    pub fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Failure> {
        let shared = self.shared();
        shared.lease(id).ok_or(Rejection::LeaseNotFound(id))?;
        Ok(layout::attached(&shared.engine, id)?)
    }

    /// Whether a lease has a key within a range. `false` for an unknown lease.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub fn lease_holds_any_of(&self, id: LeaseId, keys: &KeyRange) -> Result<bool, StoreError> {
        let shared = self.shared();
        let first = layout::attached_from(&shared.engine, id, keys.start(), 1)?;
        Ok(shared.lease(id).is_some() && first.iter().any(|key| keys.contains(key)))
    }

    /// Number of rows that physical compactions have deleted since the store was opened. Their space is free after the
    /// engine has compacted its files.
    pub fn compacted_rows(&self) -> u64 {
        self.shared().compacted_rows.load(Ordering::Relaxed)
    }

    /// The approximate number of rows of the keys and their history, including deleted rows that the engine has not
    /// compacted yet.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub fn history_rows(&self) -> Result<u64, StoreError> {
        let shared = self.shared();
        Ok(shared.engine.key_count(layout::KEYS)? + shared.engine.key_count(layout::HISTORY)?)
    }

    /// The raised alarms, sorted by kind and member.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared().alarms.read().raised().collect()
    }

    /// Waits until keys of revoked leases must be deleted. One member then has to propose
    /// [`Command::CleanUpLeases`](crate::Command::CleanUpLeases) until none are left.
    pub async fn lease_cleanup_needed(&self) {
        loop {
            let shared = self.shared_owned();
            let mut lease_cleanups = shared.lease_cleanups.subscribe();
            tokio::select! {
                _ = lease_cleanups.wait_for(|lease_cleanups| !lease_cleanups.is_empty()) => return,
                () = shared.replaced() => {}
            }
        }
    }

    /// The current state. Values that belong together must be read from the same state.
    pub(crate) fn shared(&self) -> Guard<Arc<StoreState>> {
        self.current.load()
    }

    /// Like [`View::shared`], for reads that take longer.
    pub(crate) fn shared_owned(&self) -> Arc<StoreState> {
        self.current.load_full()
    }

    /// The current users, roles and permissions.
    pub fn auth(&self) -> Arc<Auth> {
        self.shared().auth.load_full()
    }

    /// Whether authentication is enabled.
    pub fn auth_is_enabled(&self) -> bool {
        self.shared().auth.load().is_enabled()
    }

    /// The auth revision, which counts changes of users and roles from 1.
    pub fn auth_revision(&self) -> u64 {
        self.shared().auth.load().revision()
    }

    /// The version of all permissions, including grants.
    pub fn auth_version(&self) -> AuthVersion {
        self.shared().auth.load().version()
    }

    /// Waits until the version of the permissions is no longer `known`. Cancel-safe.
    pub async fn auth_changed(&self, known: AuthVersion) {
        loop {
            let shared = self.shared_owned();
            let mut changes = shared.auth_changes.subscribe();
            tokio::select! {
                _ = changes.wait_for(|()| shared.auth.load().version() != known) => return,
                () = shared.replaced() => {}
            }
        }
    }

    /// All grants with their usage, sorted by name.
    pub fn grants(&self) -> Vec<GrantUsage> {
        self.shared().grants.read().clone()
    }

    /// Measures what the command of a service account would read at the published revision. Reads the disk.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`] for a key outside its grants. [`Rejection::Grant`] if a transaction reads
    /// too many bytes, or more than `rows_max` rows.
    pub fn measure(&self, command: &Command, account: &str, rows_max: u64) -> Result<ReadCost, Failure> {
        ReadCost::of(command, self.auth().application(account)?, self.shared().reader()?, rows_max)
    }

    /// Reads on behalf of a principal. `authorize` checks the permissions. A user's read fails if users or roles change
    /// meanwhile.
    ///
    /// # Errors
    /// The errors of `authorize`, `read` and [`Auth::access`]; [`AuthRejection::OldRevision`] after a change: retry.
    pub fn read_as<T>(
        &self,
        principal: &Principal,
        authorize: impl FnOnce(&Access<'_>) -> Result<(), Failure>,
        read: impl FnOnce(&Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let auth = self.auth();
        if auth.is_unrestricted(principal) {
            return read(self);
        }
        authorize(&auth.access(principal)?)?;
        let response = read(self)?;
        let is_current = principal.service_account().is_some() || self.auth_revision() == auth.revision();
        if is_current { Ok(response) } else { Err(AuthRejection::OldRevision.into()) }
    }

    /// Checks whether a principal may revoke or renew a lease. This needs write permission for all keys of the lease.
    ///
    /// # Errors
    /// The errors of [`Auth::access`]; [`AuthRejection::PermissionDenied`].
    pub fn check_lease_write(&self, principal: &Principal, id: LeaseId) -> Result<(), Failure> {
        self.auth().access(principal)?.lease(id, &|id, set| self.lease_within(id, set))
    }

    /// Checks whether a principal may see a lease's keys. This needs read permission for all of them.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`]; [`Failure::Storage`] if the disk fails.
    pub fn check_lease_read(&self, access: &Access<'_>, id: LeaseId) -> Result<(), Failure> {
        match access.read_set() {
            Some(set) if !self.lease_within(id, set)? => Err(AuthRejection::PermissionDenied.into()),
            Some(_) | None => Ok(()),
        }
    }

    fn lease_within(&self, id: LeaseId, set: &KeySet) -> Result<bool, Failure> {
        // The keys of a revoked lease are being deleted and need no permission.
        let shared = self.shared();
        Ok(shared.lease(id).is_none() || layout::attached_within(&shared.engine, id, set, |_| false)?)
    }

    /// The hub that starts watches.
    pub fn watches(&self) -> WatchHub {
        self.hub.clone()
    }
}

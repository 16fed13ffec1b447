//! Deletes old entries of the history.
//!
//! - Audit events, changes and replaced versions each have a share of the limit. So large resources evict only replaced
//!   versions, and no number of changes evicts an audit event.
//! - Changes are deleted oldest first, so the undo log has no gap.
//! - Every member does this. A transaction succeeds only if no other member has committed it, so they need no leader.

use std::time::{Duration, SystemTime};

use client::{ClientError, Compare, Op, Txn};
use tokio::time::{sleep, timeout};
use tracing::warn;
use types::Revision;

use super::{
    History, PAGE, PRUNED,
    entry::{ENTRIES, EntryId, VERSIONS, unix_micros},
};
use crate::{Limits, tenant_quota::TenantQuota};

/// The least that a history entry counts against the size limit. This bounds the number of entries, whose keys each
/// query lists.
const ENTRY_BYTES_MIN: usize = 512;
const INTERVAL: Duration = Duration::from_mins(1);
/// How often a member checks how much has been written.
const TICK: Duration = Duration::from_secs(1);

impl History {
    /// Runs until dropped. `quota` counts the replaced versions of resources, which the history keeps.
    pub(crate) async fn enforce_retention(self, limits: Limits, quota: TenantQuota) {
        loop {
            // A fast writer could fill the store within one interval, so a large amount of writes starts the next
            // cleanup early.
            let much_is_written = async {
                let before = quota.replaced_bytes();
                while quota.replaced_bytes().wrapping_sub(before) <= limits.change_history_bytes_max / 4 {
                    sleep(TICK).await;
                }
            };
            let _elapsed = timeout(limits.change_history_retention.clamp(TICK, INTERVAL), much_is_written).await;
            if let Err(error) = self.prune(&limits, SystemTime::now()).await {
                warn!(%error, "cannot delete expired entries of the history, will try again");
            }
        }
    }

    async fn prune(&self, limits: &Limits, now: SystemTime) -> Result<(), ClientError> {
        let oldest = now.checked_sub(limits.change_history_retention).map_or(0, unix_micros);
        let eighth = limits.change_history_bytes_max / 8;
        let entry_bytes = |id: &EntryId| id.entry_bytes.max(ENTRY_BYTES_MIN);
        let (events, changes): (Vec<_>, Vec<_>) =
            self.list(ENTRIES).await?.1.into_iter().partition(|(_, id)| id.is_event);
        let (_, versions) = self.list(VERSIONS).await?;
        for page in evicted(&changes, oldest, eighth, entry_bytes).chunks(PAGE) {
            let newest = page.last().map(|(revision, _)| Op::put(PRUNED, revision.to_string()));
            self.delete(page, EntryId::entry_key, newest).await?;
        }
        for page in evicted(&events, oldest, eighth, entry_bytes).chunks(PAGE) {
            self.delete(page, EntryId::entry_key, None).await?;
        }
        for page in evicted(&versions, oldest, 6 * eighth, |id| id.versions_bytes.max(ENTRY_BYTES_MIN)).chunks(PAGE) {
            self.delete(page, EntryId::versions_key, None).await?;
        }
        Ok(())
    }

    async fn delete(
        &self,
        page: &[(Revision, EntryId)],
        key: fn(&EntryId) -> String,
        also: Option<Op>,
    ) -> Result<(), ClientError> {
        let exists = page.last().map(|(revision, id)| Compare::mod_revision(key(id)).equal(revision.get()));
        let txn = exists.into_iter().fold(Txn::new(), Txn::when);
        let txn = page.iter().map(|(_, id)| Op::delete(key(id))).chain(also).fold(txn, Txn::then);
        self.client.txn(txn).await.map(drop)
    }
}

/// The keys at the start of `keys` that are from before the time `oldest`, or beyond `bytes_max`.
fn evicted(
    keys: &[(Revision, EntryId)],
    oldest: i64,
    bytes_max: usize,
    size: impl Fn(&EntryId) -> usize,
) -> &[(Revision, EntryId)] {
    let expired = keys.iter().take_while(|(_, id)| id.time < oldest).count();
    let mut bytes = 0;
    let fitting = keys.iter().rev().take_while(|(_, id)| {
        bytes += size(id);
        bytes <= bytes_max
    });
    let excess = keys.len() - fitting.count();
    if excess > expired {
        warn!(keys = excess - expired, "the history exceeds change-history-bytes-max, deleting its oldest part");
    }
    &keys[..expired.max(excess)]
}

#[cfg(test)]
mod tests {
    use resources::{Author, Id, Kind};

    use super::*;
    use crate::{
        Attribution,
        history::RecordedChange,
        testing::{Store, cipher},
    };

    #[tokio::test]
    async fn large_changes_evict_versions_before_entries_and_never_an_event() {
        let store = Store::new();
        let history = History::new(store.client());
        let author = Author::Administrator("admin".to_owned());
        history.record_event(author.clone(), "revoked".to_owned()).await.unwrap();
        let key = (&Id::new(Kind::Service, "default", "a")).into();
        store.client().put(client::Put::new("large", vec![1; 4000])).await.unwrap();
        let large = store.client().get(client::Get::key("large")).await.unwrap().kvs.pop();
        for _ in 4..=7 {
            let change = RecordedChange { key: &key, is_deletion: false, replaced: large.as_ref() };
            let operations = Attribution::from(author.clone()).record_changes(&[change], &cipher());
            store.client().txn(operations.into_iter().fold(Txn::new(), Txn::then)).await.unwrap();
        }
        let limits = Limits { change_history_bytes_max: 8 * 3 * ENTRY_BYTES_MIN, ..Limits::default() };
        let left = async |now| {
            history.prune(&limits, now).await.unwrap();
            history.newest(None, 0, 10, Some).await.unwrap().iter().map(|entry| entry.revision).collect::<Vec<_>>()
        };
        let can_undo = async |revision| {
            let index = history.index().await.unwrap();
            let span = [Revision::new(revision).unwrap(), index.revision];
            let undone = history.undo(&index, span, &cipher(), |_| true).await;
            undone.ok().map(|undone| undone.values().all(|undo| undo.replaced.is_ok()))
        };
        assert_eq!(left(SystemTime::now()).await, [7, 6, 5, 2]);
        assert_eq!([can_undo(3).await, can_undo(4).await, can_undo(5).await], [None, Some(false), Some(true)]);
        assert_eq!(left(SystemTime::now() + Duration::from_hours(31 * 24)).await, [0; 0]);
        assert_eq!([can_undo(6).await, can_undo(7).await], [None, Some(true)]);
    }
}

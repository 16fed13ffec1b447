//! The history of the configuration, which is also the audit log: the author, time and reason of each change, and what it replaced.
//!
//! Owns: the keys below `/mesh/history/`.
//! In:   the writes of each commit; the events of administrative calls.
//! Out:  entries; resources as they were at a revision.
//!
//! - An entry is written by the transaction of its change. So no change lacks one, and its `create_revision` is that of the change.
//! - It is an undo log: a resource at a revision is what its next change replaced, or else the current one. It does not depend on
//!   the store's own history, which compaction removes.
//! - Replaced values stay as the store had them, so those of Secrets stay encrypted.
//! - Endpoints that workloads, Kubernetes or other clusters report are not recorded. They would be nearly all of it.

mod audit;
mod entry;

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use client::{Client, ClientError, Code, Get, KeyValue, Txn, WatchOptions};
use futures_util::StreamExt;
use prost::Message;
use proto::mesh::{self, HistoryEntry, ReplacedVersion, ReplacedVersions, change::Action};
use resources::Key;
use tracing::warn;
use types::{KeyRange, Revision};

use crate::Limits;
use entry::{ENTRIES, EntryId};

pub use audit::Audited;
pub use entry::Attribution;
pub(crate) use entry::{MESSAGE_BYTES_MAX, OPS_PER_ENTRY, RecordedChange};

/// Entries that are read, exported or deleted at once.
const PAGE: usize = 50;
/// Each query lists the keys of all entries, so their number is bounded apart from their bytes.
const ENTRIES_MAX: usize = 100_000;
/// How often each member deletes expired entries.
const PRUNE_INTERVAL: Duration = Duration::from_mins(5);

/// Reads the history, and adds audit events to it.
#[derive(Clone, Debug)]
pub struct History {
    client: Client,
}

/// The entries that exist at one revision of the store.
pub(crate) struct Index {
    /// That revision.
    pub(crate) revision: Revision,
    /// Oldest first.
    entries: Vec<(Revision, EntryId)>,
}

/// The first change of a resource after some revision, and what that replaced.
pub(crate) struct Undo {
    /// The value at that revision; `None` if there was none.
    pub(crate) replaced: Option<KeyValue>,
    /// The revision of its latest change.
    pub(crate) last_changed: Revision,
}

impl History {
    /// The history in this store.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    /// Lists the entries, without reading them.
    pub(crate) async fn index(&self) -> Result<Index, ClientError> {
        let found = self.client.get(Get { keys_only: true, ..Get::prefix(ENTRIES) }).await?;
        let listed = |kv: &KeyValue| Some((kv.create_revision, EntryId::parse(&kv.key)?));
        let mut entries: Vec<_> = found.kvs.iter().filter_map(listed).collect();
        // The members' clocks differ, so the order of the keys is not quite that of the revisions.
        entries.sort_unstable();
        Ok(Index { revision: found.revision, entries })
    }

    /// The newest `limit` entries below the revision `before` that `select` keeps, newest first. `since`: Unix time in microseconds.
    pub(crate) async fn newest(
        &self,
        before: Option<Revision>,
        since: i64,
        limit: usize,
        select: impl Fn(HistoryEntry) -> Option<HistoryEntry>,
    ) -> Result<Vec<HistoryEntry>, ClientError> {
        let mut index = self.index().await?;
        index.entries.retain(|(revision, id)| before.is_none_or(|before| *revision < before) && id.time >= since);
        let mut entries = Vec::new();
        for page in index.entries.rchunks(PAGE) {
            entries.extend(self.read(page, index.revision).await?.into_iter().rev().filter_map(&select));
            if entries.len() >= limit {
                break;
            }
        }
        entries.truncate(limit);
        Ok(entries)
    }

    /// The next entries after the revision `last`, oldest first. Waits until there is one.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn next_entries(&self, last: i64) -> Result<Vec<HistoryEntry>, ClientError> {
        loop {
            let index = self.index().await?;
            if let Some(page) = index.after(last).chunks(PAGE).next() {
                return self.read(page, index.revision).await;
            }
            let options = WatchOptions { start: Some(index.revision.next()), ..WatchOptions::default() };
            self.client.watch(KeyRange::prefix(ENTRIES), options).await?.next().await.transpose()?;
        }
    }

    /// The wanted resources that have changed after `revision`, as they were then.
    ///
    /// # Errors
    /// `OutOfRange` if the history does not cover the revision, or lacks a value.
    pub(crate) async fn undo(
        &self,
        index: &Index,
        revision: Revision,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<BTreeMap<Key, Undo>, ClientError> {
        index.check_covers(revision)?;
        let mut undone = BTreeMap::<Key, Undo>::new();
        for page in index.after(revision.get()).chunks(PAGE) {
            for ((changed, id), entry) in page.iter().zip(self.read(page, index.revision).await?) {
                let mut replaced = None;
                for change in &entry.changes {
                    let Some(key) = key_of(change).filter(&is_wanted) else { continue };
                    if let Some(undo) = undone.get_mut(&key) {
                        undo.last_changed = *changed;
                        continue;
                    }
                    let value = match (change.action(), &mut replaced) {
                        (Action::Created, _) => None,
                        (_, Some(versions)) => Some(take_value(versions, &key)?),
                        (_, None) => Some(take_value(replaced.insert(self.replaced(id, index.revision).await?), &key)?),
                    };
                    undone.insert(key, Undo { replaced: value, last_changed: *changed });
                }
            }
        }
        Ok(undone)
    }

    /// One entry for each of `page`, in its order.
    async fn read(&self, page: &[(Revision, EntryId)], at: Revision) -> Result<Vec<HistoryEntry>, ClientError> {
        let read = |(revision, id): &(Revision, EntryId)| {
            let revision = revision.get();
            let entry = self.decode::<HistoryEntry>(id.entry_key(), at);
            async move { Ok(HistoryEntry { revision, ..entry.await? }) }
        };
        futures_util::future::try_join_all(page.iter().map(read).collect::<Vec<_>>()).await
    }

    /// The values that an entry has replaced, by their keys.
    async fn replaced(&self, id: &EntryId, at: Revision) -> Result<BTreeMap<String, ReplacedVersion>, ClientError> {
        let ReplacedVersions { versions } = self.decode(id.versions_key(), at).await?;
        Ok(versions.into_iter().map(|version| (version.key.clone(), version)).collect())
    }

    async fn decode<T: Message + Default>(&self, key: String, at: Revision) -> Result<T, ClientError> {
        let found = self.client.get(Get { revision: Some(at), ..Get::key(key.clone()) }).await?.kvs.pop();
        let text = format!("the history is corrupt at the key {key}");
        found.and_then(|kv| T::decode(kv.value).ok()).ok_or(ClientError::Rejected { code: Code::DataLoss, text })
    }

    /// Deletes expired entries until dropped. Deletions are idempotent, so the members need no leader for it.
    pub(crate) async fn enforce_retention(self, limits: Limits) {
        loop {
            tokio::time::sleep(limits.change_history_retention.clamp(Duration::from_secs(1), PRUNE_INTERVAL)).await;
            if let Err(error) = self.prune(&limits, SystemTime::now()).await {
                warn!(%error, "cannot delete expired entries of the history, will try again");
            }
        }
    }

    /// Deletes oldest first, so that the rest has no gap.
    async fn prune(&self, limits: &Limits, now: SystemTime) -> Result<(), ClientError> {
        let Index { entries, .. } = self.index().await?;
        let oldest = now.checked_sub(limits.change_history_retention).map_or(0, entry::unix_micros);
        let expired = entries.iter().take_while(|(_, id)| id.time < oldest).count();
        let mut bytes = 0;
        let fitting = entries.iter().rev().take(ENTRIES_MAX).take_while(|(_, id)| {
            bytes += id.bytes;
            bytes <= limits.change_history_bytes_max
        });
        let excess = entries.len() - fitting.count();
        if excess > expired {
            warn!(entries = excess - expired, "the history is full, deleting entries before they expire");
        }
        for page in entries[..expired.max(excess)].chunks(PAGE) {
            self.client.txn(page.iter().flat_map(|(_, id)| id.deletions()).fold(Txn::new(), Txn::then)).await?;
        }
        Ok(())
    }
}

impl Index {
    fn after(&self, revision: i64) -> &[(Revision, EntryId)] {
        &self.entries[self.entries.partition_point(|(changed, _)| changed.get() <= revision)..]
    }

    /// Checks that all changes after `revision` are recorded.
    fn check_covers(&self, revision: Revision) -> Result<(), ClientError> {
        let oldest = self.entries.first().and_then(|(first, _)| first.previous()).unwrap_or(self.revision);
        if revision > self.revision {
            return Err(out_of_range(format!("there is no revision {revision} yet: the latest is {}", self.revision)));
        }
        if revision < oldest {
            return Err(out_of_range(format!("revision {revision} is not in the history, which starts at {oldest}")));
        }
        Ok(())
    }
}

/// The resource that a change names.
pub(crate) fn key_of(change: &mesh::Change) -> Option<Key> {
    let mesh::Resource { group, kind, namespace, name, .. } = change.resource.clone()?;
    Some(Key { group: if group.is_empty() { "core".to_owned() } else { group }, kind, namespace, name })
}

fn take_value(versions: &mut BTreeMap<String, ReplacedVersion>, key: &Key) -> Result<KeyValue, ClientError> {
    let value = |version: ReplacedVersion| {
        Some(KeyValue {
            key: version.key.into(),
            value: Some(version.value).filter(|value| !value.is_empty())?,
            create_revision: Revision::new(version.create_revision)?,
            mod_revision: Revision::new(version.mod_revision)?,
            version: version.version,
            lease: None,
        })
    };
    let too_large = || out_of_range(format!("the history lacks the earlier version of {key}, which was too large"));
    versions.remove(&key.path()).and_then(value).ok_or_else(too_large)
}

fn out_of_range(text: String) -> ClientError {
    ClientError::Rejected { code: Code::OutOfRange, text }
}

#[cfg(test)]
mod tests {
    use resources::Author;

    use super::*;
    use crate::testing::Store;

    #[tokio::test]
    async fn entries_are_deleted_by_age_and_by_size() {
        let history = History::new(Store::new().client());
        for event in ["a", "b", "c"] {
            history.record_event(Author::Administrator("admin".to_owned()), event.repeat(1000)).await.unwrap();
        }
        let left = async |limits: Limits, now| {
            history.prune(&limits, now).await.unwrap();
            let entries = history.newest(None, 0, 10, Some).await.unwrap();
            entries.iter().map(|entry| &entry.event[..1]).collect::<String>()
        };
        let now = SystemTime::now();
        assert_eq!(left(Limits::default(), now).await, "cba");
        assert_eq!(left(Limits { change_history_bytes_max: 2500, ..Limits::default() }, now).await, "cb");
        let index = history.index().await.unwrap();
        assert!(index.check_covers(Revision::FIRST).is_err() && index.check_covers(Revision::FIRST.next()).is_ok());
        assert_eq!(left(Limits::default(), now + Duration::from_hours(31 * 24)).await, "");
    }
}

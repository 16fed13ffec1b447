//! The history of the configuration, which is also the audit log: the author, time and reason of each change, and what
//! it replaced.
//!
//! Owns: the keys below `/mesh/history/`.
//! In:   the writes of each commit; the events of administrative calls.
//! Out:  entries; resources as they were at a revision.
//!
//! - An entry is written by the transaction of its change. So no change lacks one, and its `create_revision` is that of
//!   the change.
//! - It is an undo log: a resource at a revision is what its next change replaced, or else the current one. It does not
//!   depend on the store's own history, which compaction removes.
//! - Endpoints that workloads, Kubernetes or other clusters report are not recorded. They would be nearly all of it.

mod entry;
mod retention;

use std::collections::BTreeMap;

use client::{Client, ClientError, Code, Get, KeyValue, Txn, WatchOptions};
use futures_util::{StreamExt, future::try_join_all};
use prost::Message;
use proto::mesh::{self, HistoryEntry, ReplacedVersion, ReplacedVersions, change::Action};
use resources::Key;
use types::{KeyRange, Revision};

use crate::Cipher;
use entry::{ENTRIES, EntryId};

pub use entry::Attribution;
pub(crate) use entry::{MESSAGE_BYTES_MAX, OPS_PER_ENTRY, RecordedChange, is_discovery_data};

/// Entries that are read, exported or deleted in one batch.
const PAGE: usize = 50;
/// The revision of the newest change whose entry has been deleted.
const PRUNED: &str = "/mesh/history/pruned";

/// Reads the history, and adds audit events to it.
#[derive(Clone, Debug)]
pub struct History {
    client: Client,
}

/// The entries that exist at one revision of the store.
pub(crate) struct Index {
    /// The revision of the store at which the entries were listed.
    pub(crate) revision: Revision,
    /// The oldest revision after which all changes are recorded.
    start: Revision,
    /// The entries with their revisions, oldest first.
    entries: Vec<(Revision, EntryId)>,
}

/// The first change of a resource after some revision, and what that replaced.
pub(crate) struct Undo {
    /// The value at that revision; `None` if there was none. An error if the history lacks it.
    pub(crate) replaced: Result<Option<KeyValue>, ClientError>,
    /// The revision of its latest change.
    pub(crate) last_changed: Revision,
}

impl History {
    /// The history in this store.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    /// Records an administrative call that changes no resource, such as a new join token or a revocation.
    pub async fn record_event(&self, author: impl Into<Attribution>, event: String) -> Result<(), ClientError> {
        self.client.txn(Txn::new().then(author.into().record_event(event))).await.map(drop)
    }

    /// Lists the entries, without reading them.
    pub(crate) async fn index(&self) -> Result<Index, ClientError> {
        let (revision, entries) = self.list(ENTRIES).await?;
        let pruned = self.client.get(Get { revision: Some(revision), ..Get::key(PRUNED) }).await?.kvs.pop();
        let pruned = pruned.and_then(|kv| Revision::new(std::str::from_utf8(&kv.value).ok()?.parse().ok()?));
        let start = pruned.or_else(|| entries.first()?.0.previous()).unwrap_or(revision);
        Ok(Index { revision, start, entries })
    }

    /// The store's revision, and the keys with a prefix, oldest first.
    async fn list(&self, prefix: &'static str) -> Result<(Revision, Vec<(Revision, EntryId)>), ClientError> {
        let found = self.client.get(Get { keys_only: true, ..Get::prefix(prefix) }).await?;
        let listed = |kv: &KeyValue| Some((kv.create_revision, EntryId::parse(&kv.key)?));
        let mut keys: Vec<_> = found.kvs.iter().filter_map(listed).collect();
        // The members' clocks differ, so the order of the keys is not quite that of the revisions.
        keys.sort_unstable();
        Ok((found.revision, keys))
    }

    /// The newest `limit` entries below the revision `before` that `select` keeps, newest first. `since`: Unix time in
    /// microseconds.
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

    /// The wanted resources that have changed after the revision `from` and up to `until`, as they were at `from`.
    ///
    /// # Errors
    /// `OutOfRange` if the history does not cover the revisions.
    pub(crate) async fn undo(
        &self,
        index: &Index,
        [from, until]: [Revision; 2],
        cipher: &Cipher,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<BTreeMap<Key, Undo>, ClientError> {
        index.check_covers(from)?;
        index.check_covers(until)?;
        let entries = index.after(from.get());
        let mut undone = BTreeMap::<Key, Undo>::new();
        for page in entries[..entries.partition_point(|(changed, _)| *changed <= until)].chunks(PAGE) {
            for ((changed, id), entry) in page.iter().zip(self.read(page, index.revision).await?) {
                let mut versions = None;
                for change in &entry.changes {
                    let Some(key) = key_of(change).filter(&is_wanted) else { continue };
                    if let Some(undo) = undone.get_mut(&key) {
                        undo.last_changed = *changed;
                        continue;
                    }
                    let replaced = match (change.action(), &mut versions) {
                        (Action::Created, _) => Ok(None),
                        (_, Some(versions)) => take_value(versions, &key).map(Some),
                        (_, None) => take_value(versions.insert(self.replaced(id, cipher).await?), &key).map(Some),
                    };
                    undone.insert(key, Undo { replaced, last_changed: *changed });
                }
            }
        }
        Ok(undone)
    }

    /// One entry for each of `page`, in its order.
    async fn read(&self, page: &[(Revision, EntryId)], at: Revision) -> Result<Vec<HistoryEntry>, ClientError> {
        let reads: Vec<_> = page.iter().map(|(revision, id)| self.read_entry(*revision, id.entry_key(), at)).collect();
        try_join_all(reads).await
    }

    async fn read_entry(&self, revision: Revision, key: String, at: Revision) -> Result<HistoryEntry, ClientError> {
        let found = self.client.get(Get { revision: Some(at), ..Get::key(key) }).await?.kvs.pop();
        let Some(entry) = found.and_then(|kv| HistoryEntry::decode(kv.value).ok()) else {
            let text = format!("the entry of revision {revision} in the history is corrupt");
            return Err(ClientError::Rejected { code: Code::DataLoss, text });
        };
        Ok(HistoryEntry { revision: revision.get(), ..entry })
    }

    /// The values that an entry has replaced, by their keys. Empty if they are deleted, or were encrypted by another
    /// mesh.
    async fn replaced(&self, id: &EntryId, cipher: &Cipher) -> Result<BTreeMap<String, ReplacedVersion>, ClientError> {
        let key = id.versions_key();
        let found = self.client.get(Get::key(key.clone())).await?.kvs.pop();
        let decoded = found.and_then(|kv| ReplacedVersions::decode(&cipher.decrypt(&key, &kv.value).ok()?[..]).ok());
        Ok(decoded.unwrap_or_default().versions.into_iter().map(|version| (version.key.clone(), version)).collect())
    }
}

impl Index {
    fn after(&self, revision: i64) -> &[(Revision, EntryId)] {
        &self.entries[self.entries.partition_point(|(changed, _)| changed.get() <= revision)..]
    }

    /// Checks that all changes after `revision` are recorded.
    fn check_covers(&self, revision: Revision) -> Result<(), ClientError> {
        if revision > self.revision {
            return Err(out_of_range(format!("there is no revision {revision} yet: the latest is {}", self.revision)));
        }
        if revision < self.start {
            return Err(out_of_range(format!(
                "revision {revision} is not in the history, which starts at {}",
                self.start
            )));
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
    let missing =
        || out_of_range(format!("the history lacks the earlier version of {key}: see change-history-bytes-max"));
    versions.remove(&key.path()).and_then(value).ok_or_else(missing)
}

fn out_of_range(text: String) -> ClientError {
    ClientError::Rejected { code: Code::OutOfRange, text }
}

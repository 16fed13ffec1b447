//! The format of etcd's snapshots: buckets, keys and values.
//!
//! Source: etcd `server/storage/schema`, `server/storage/mvcc/revision.go`, `server/lease/leasepb`.

use std::{io::Write, time::Duration};

use bbolt::Writer;
use bytes::Bytes;
use engine::Keyspace;
use prost::Message;
use proto::{etcdserverpb::AlarmMember, mvccpb};
use store::{Alarm, Change, KeyValue, KeyWrite, Lease};
use types::{LeaseId, Release, Revision};

use crate::{snapshot::SnapshotError, wire::convert};

/// Keys with their history, by revision.
pub(crate) const KEY: &str = "key";
/// Leases, by their id.
pub(crate) const LEASE: &str = "lease";
/// Log index, versions and compactions: see [`meta`].
pub(crate) const META: &str = "meta";
/// Members, by their id, in JSON.
pub(crate) const MEMBERS: &str = "members";
/// Alarms, as keys without values.
pub(crate) const ALARM: &str = "alarm";
/// Buckets that etcd expects. They stay empty.
pub(crate) const EMPTY: [&str; 2] = ["cluster", "members_removed"];

/// Keys of [`META`].
pub(crate) mod meta {
    /// The index of the last log entry in the file, 8 bytes.
    pub(crate) const INDEX: &str = "consistent_index";
    /// The term of that entry, 8 bytes.
    pub(crate) const TERM: &str = "term";
    /// The voters, in JSON.
    pub(crate) const VOTERS: &str = "confState";
    /// The oldest release of etcd that can read the file.
    pub(crate) const STORAGE_VERSION: &str = "storageVersion";
    /// The cluster's version: the release of meshstore that can read the file, 4 bytes. etcd ignores it.
    pub(crate) const MESHSTORE: &str = "meshstoreVersion";
    /// The store's revision when meshstore saved the file, 8 bytes. etcd keeps it, and so it shows what etcd has
    /// written since.
    pub(crate) const SAVED_AT: &str = "meshstoreRevision";
    /// The last compaction that was requested, as the key of a revision.
    pub(crate) const SCHEDULED: &str = "scheduledCompactRev";
    /// The last compaction that was completed, as the key of a revision.
    pub(crate) const FINISHED: &str = "finishedCompactRev";
}

/// The prefix of our own buckets. Each holds one keyspace.
const OURS: &str = "meshstore.";

/// The bucket of a keyspace that etcd does not have.
pub(crate) fn own_bucket(keyspace: Keyspace) -> String {
    format!("{OURS}{}", keyspace.name())
}

pub(crate) fn is_own_bucket(bucket: &[u8]) -> bool {
    bucket.starts_with(OURS.as_bytes())
}

const REVISION_BYTES: usize = 17;
const SEPARATOR: u8 = b'_';
const TOMBSTONE: u8 = b't';

/// The key of a write. `sub_revision`: its position in the revision.
pub(crate) fn revision_key(revision: i64, sub_revision: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(REVISION_BYTES + 1);
    key.extend(revision.to_be_bytes());
    key.push(SEPARATOR);
    key.extend(u64::from(sub_revision).to_be_bytes());
    key
}

/// Decodes the key of a write: the revision, the position in it, and whether it is a tombstone.
pub(crate) fn read_revision_key(key: &[u8]) -> Option<(i64, u64, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let (&separator, rest) = rest.split_first()?;
    let (sub_revision, mark) = rest.split_first_chunk()?;
    let revision = i64::from_be_bytes(*revision);
    let sub_revision = u64::from_be_bytes(*sub_revision);
    let is_well_formed = separator == SEPARATOR && mark.len() <= 1 && revision >= 0;
    is_well_formed.then_some((revision, sub_revision, mark == [TOMBSTONE]))
}

/// A write as an entry of [`KEY`].
pub(crate) fn entry(key_write: KeyWrite) -> (Vec<u8>, Vec<u8>) {
    let mut key = revision_key(key_write.revision().get(), key_write.sub_revision);
    let value = match key_write.change {
        Change::Put(kv) => convert::key_value(kv),
        Change::Delete { key: deleted, .. } => {
            key.push(TOMBSTONE);
            mvccpb::KeyValue { key: deleted, ..Default::default() }
        }
    };
    (key, value.encode_to_vec())
}

/// An entry of [`KEY`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// A write.
    Write(KeyWrite),
    /// An entry without a key, which `etcdutl snapshot restore --bump-revision` writes.
    Filler,
}

/// Decodes an entry of [`KEY`]. The error says what is wrong with it.
pub(crate) fn read_entry(key: &[u8], value: &[u8]) -> Result<Entry, &'static str> {
    let (revision, sub_revision, deleted) = read_revision_key(key).ok_or("a key is not a revision")?;
    let kv = mvccpb::KeyValue::decode(value).map_err(|_| "a value is not a key-value pair")?;
    if kv.key.is_empty() {
        return Ok(Entry::Filler);
    }
    let revision = Revision::new(revision).ok_or("a revision is not positive")?;
    let sub_revision = u32::try_from(sub_revision).map_err(|_| "a revision has too many writes")?;
    let change = if deleted { Change::Delete { key: kv.key, revision } } else { put(kv, revision)? };
    Ok(Entry::Write(KeyWrite { sub_revision, change }))
}

fn put(kv: mvccpb::KeyValue, revision: Revision) -> Result<Change, &'static str> {
    if kv.mod_revision != revision.get() {
        return Err("the revisions of a key and its value differ");
    }
    Ok(Change::Put(KeyValue {
        create_revision: Revision::new(kv.create_revision).ok_or("a create revision is not positive")?,
        key: kv.key,
        value: kv.value,
        mod_revision: revision,
        version: kv.version,
        lease: LeaseId::new(kv.lease),
    }))
}

/// A lease in etcd's format.
#[derive(Clone, PartialEq, Eq, Message)]
struct LeaseRecord {
    #[prost(int64, tag = "1")]
    id: i64,
    /// The granted TTL, in seconds.
    #[prost(int64, tag = "2")]
    ttl: i64,
    /// Seconds left at the last checkpoint; 0 means the whole TTL.
    #[prost(int64, tag = "3")]
    remaining: i64,
    /// Our own field, which etcd ignores: see [`Lease::owner`].
    #[prost(string, optional, tag = "1000")]
    owner: Option<String>,
}

/// A lease as an entry of [`LEASE`].
pub(crate) fn lease_entry(lease: Lease) -> ([u8; 8], Vec<u8>) {
    let seconds = |duration: Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
    let id = lease.id.get();
    let ttl = seconds(lease.ttl);
    let remaining = lease.remaining.map_or(0, seconds);
    let owner = lease.owner.map(|owner| owner.to_string());
    (id.to_be_bytes(), LeaseRecord { id, ttl, remaining, owner }.encode_to_vec())
}

/// Decodes an entry of [`LEASE`].
pub(crate) fn read_lease(key: &[u8], value: &[u8]) -> Option<Lease> {
    let record = LeaseRecord::decode(value).ok()?;
    if record.id.to_be_bytes() != key {
        return None;
    }
    let duration = |seconds: i64| Some(Duration::from_secs(u64::try_from(seconds).ok()?));
    let id = LeaseId::new(record.id)?;
    let ttl = duration(record.ttl)?;
    let remaining = duration(record.remaining)?;
    Some(Lease {
        id,
        ttl,
        remaining: Some(remaining).filter(|left| !left.is_zero() && *left < ttl),
        owner: record.owner.map(Into::into),
    })
}

/// An alarm as a key of [`ALARM`].
pub(crate) fn alarm_key(alarm: Alarm) -> Vec<u8> {
    convert::alarm_member(alarm).encode_to_vec()
}

/// Decodes a key of [`ALARM`].
pub(crate) fn read_alarm(key: &[u8]) -> Option<Alarm> {
    let alarm = AlarmMember::decode(key).ok()?;
    let kind = convert::alarm_kind(alarm.alarm).ok().flatten()?;
    Some(Alarm { kind, member: alarm.member_id })
}

/// The content of the bucket [`META`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) scheduled: Option<i64>,
    pub(crate) finished: Option<i64>,
    pub(crate) storage_version: String,
    /// The cluster's version. Files of etcd have none, nor do those of a cluster that has not agreed on one yet.
    pub(crate) release: Option<Release>,
    /// The store's revision when meshstore saved the file.
    pub(crate) saved_at: Option<i64>,
}

impl Meta {
    /// Decodes one entry. Others are only for etcd.
    pub(crate) fn read(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let compaction =
            || read_revision_key(value).map(|(revision, ..)| Some(revision)).ok_or("a compaction is not a revision");
        match std::str::from_utf8(key) {
            Ok(meta::SCHEDULED) => self.scheduled = compaction()?,
            Ok(meta::FINISHED) => self.finished = compaction()?,
            Ok(meta::MESHSTORE) => {
                let number = value.try_into().map_err(|_| "the cluster's version does not have 4 bytes")?;
                self.release = Some(Release::from_number(u32::from_be_bytes(number)));
            }
            Ok(meta::SAVED_AT) => {
                let revision = value.try_into().map_err(|_| "the saved revision does not have 8 bytes")?;
                self.saved_at = Some(i64::from_be_bytes(revision));
            }
            Ok(meta::STORAGE_VERSION) => self.storage_version = String::from_utf8_lossy(value).into_owned(),
            _ => {}
        }
        Ok(())
    }

    /// The last compaction, completed or not.
    pub(crate) fn compacted(&self) -> Option<i64> {
        self.scheduled.max(self.finished)
    }
}

/// Copies bytes from a file.
pub(crate) fn owned(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Writes one bucket. `entries` are in the order of their keys.
pub(super) fn write_bucket(
    writer: &mut Writer<impl Write>,
    name: &str,
    entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> Result<(), SnapshotError> {
    let mut bucket = writer.bucket(name.as_bytes())?;
    for (key, value) in entries {
        bucket.put(key.as_ref(), value.as_ref())?;
    }
    Ok(bucket.finish()?)
}

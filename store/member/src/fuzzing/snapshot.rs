//! Fuzzes restoring snapshots.

use std::{collections::BTreeMap, fs::File, path::Path};

use bbolt::Writer;
use bytes::{Buf, Bytes};
use ca::CaLog;
use engine::Engine;
use store::{Export, Limits, Range, Store};
use tokio::runtime::Builder;
use types::KeyRange;

use crate::{
    offline::snapshot_status::snapshot_status,
    snapshot::{
        format::{self, ALARM, KEY, LEASE, MEMBERS, META},
        load::load_snapshot,
        read::SnapshotFile,
    },
};

/// The buckets for entries, by the entry's first byte.
const BUCKETS: [&str; 9] = [KEY, LEASE, META, ALARM, MEMBERS, "auth", "authUsers", "authRoles", "cluster"];

type Buckets = BTreeMap<String, BTreeMap<Bytes, Bytes>>;

/// Restores a snapshot with the entries in `bytes`. Each has one byte for the bucket, two for the lengths of key and
/// value, and both of these. A restored store must open, and everything in it must be readable.
///
/// # Panics
/// If it does not open, or cannot be read.
pub fn snapshot(bytes: &[u8]) {
    let mut buckets = Buckets::new();
    let mut rest = Bytes::copy_from_slice(bytes);
    while rest.remaining() >= 3 {
        let bucket = rest.get_u8();
        let key = usize::from(rest.get_u8());
        let value = usize::from(rest.get_u8());
        let name = match BUCKETS.get(usize::from(bucket) % (BUCKETS.len() + 1)) {
            Some(&name) => name.to_owned(),
            None => format::own_bucket(CaLog::KEYSPACES[0]),
        };
        let key = rest.split_to(key.min(rest.len()));
        let value = rest.split_to(value.min(rest.len()));
        if !key.is_empty() {
            buckets.entry(name).or_default().insert(key, value);
        }
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("snapshot");
    write(&buckets, &path);
    restored(&path);
}

fn write(buckets: &Buckets, path: &Path) {
    let mut writer = Writer::new(File::create_new(path).expect("a new file")).expect("a file");
    for (name, entries) in buckets {
        let mut bucket = writer.bucket(name.as_bytes()).expect("a bucket");
        for (key, value) in entries {
            bucket.put(key, value).expect("in order");
        }
        bucket.finish().expect("a bucket");
    }
    writer.finish().expect("a file");
}

fn restored(path: &Path) {
    // The result is ignored, because the fuzzer only checks that reading the status does not panic.
    let _status = snapshot_status(path);
    let source = SnapshotFile::open(path, false, |_| {}).expect("it was just written");
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    for bump in [None, Some(1_000)] {
        let engine = Engine::in_memory(&[Store::KEYSPACES, CaLog::KEYSPACES].concat());
        let Ok(loaded) = load_snapshot(&source, &engine, bump, |_| {}) else { continue };
        let (_store, view) = Store::open(engine.clone(), Limits::default()).expect("what was loaded opens");
        assert_eq!(view.revision(), loaded.revision);
        view.range(&Range::new(KeyRange::all())).expect("the latest revision is readable");
        let history = runtime.block_on(view.complete_history(None));
        history.hash_keys().expect("history is read");
        let pinned = engine.snapshot();
        let export = Export::new(&pinned).expect("it is saved again");
        assert_eq!(export.key_writes().expect("history is read").filter(Result::is_err).count(), 0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};
    use store::{Change, KeyValue, KeyWrite};
    use types::{LeaseId, Revision};

    use super::*;

    fn entry(bucket: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
        let lengths = [key.len(), value.len()].map(|length| u8::try_from(length).expect("short"));
        [&[bucket], &lengths[..], key, value].concat()
    }

    /// Two puts, a tombstone, a lease, a compaction, an alarm, and entries that only etcd reads.
    fn sample() -> Vec<Vec<u8>> {
        let revision = |number| Revision::new(number).expect("positive");
        let put = |at, version| {
            let key = "k".into();
            let value = "v".into();
            let lease = LeaseId::new(7);
            Change::Put(KeyValue {
                key,
                value,
                create_revision: revision(2),
                mod_revision: revision(at),
                version,
                lease,
            })
        };
        let changes = [put(2, 1), put(3, 2), Change::Delete { key: "k".into(), revision: revision(4) }];
        let key_writes = changes.map(|change| format::entry(KeyWrite { sub_revision: 0, change }));
        let keys = key_writes.map(|(key, value)| entry(0, &key, &value));
        let ttl = std::time::Duration::from_mins(1);
        let lease = store::Lease { id: LeaseId::new(7).expect("not 0"), ttl, remaining: None, owner: None };
        let (id, lease) = format::lease_entry(lease);
        let compacted = format::revision_key(2, 0);
        let others = [
            entry(1, &id, &lease),
            entry(2, b"scheduledCompactRev", &compacted),
            entry(2, b"finishedCompactRev", &compacted),
            entry(3, &format::alarm_key(store::Alarm { kind: store::AlarmKind::NoSpace, member: 1 }), b""),
            entry(5, b"authEnabled", &[1]),
            entry(5, b"authRevision", &1_u64.to_be_bytes()),
            entry(6, b"root", b"\x0a\x04root\x12\x01p\x1a\x04root"),
            entry(7, b"root", b"\x0a\x04root"),
        ];
        keys.into_iter().chain(others).collect()
    }

    #[test]
    fn the_sample_is_restored() {
        snapshot(&sample().concat());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn any_entries_are_restored_or_rejected(bytes in vec(any::<u8>(), 0..200)) {
            snapshot(&bytes);
        }

        #[test]
        fn corrupt_entries_are_restored_or_rejected(
            corruption in vec((any::<Index>(), prop_oneof![Just(0_u8), Just(1), Just(255), any::<u8>()]), 0..6),
        ) {
            let mut bytes = sample().concat();
            for (at, byte) in corruption {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            snapshot(&bytes);
        }
    }
}

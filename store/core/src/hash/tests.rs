//! Compares hashes with a direct implementation of etcd's rules.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    Command, Limits,
    tests::{Fixture, bytes, compact, delete, grant, one, put, put_with_lease, revision, revoke, strategy::command},
};

/// All writes: the key, whether it was deleted, and the entry in etcd's bucket.
type Log = BTreeMap<HistoryPosition, (Vec<u8>, bool, Vec<u8>)>;

/// All writes of a store that was never physically compacted.
fn log(fixture: &mut Fixture) -> Log {
    let versions: BTreeMap<_, _> = fixture.rows(KEYS).into_iter().collect();
    let change = |(key, row): (Vec<u8>, Vec<u8>)| {
        let position = layout::decode_history_key(&key).expect("well formed");
        let HistoryRow { key, deleted, .. } = HistoryRow::decode(&row).expect("well formed");
        let bucket = match Row::decode(&versions[&layout::version_key(key, position.revision)]).expect("well formed") {
            Row::Put(meta, value) => etcd::put(position, key, meta, value),
            Row::Tombstone => etcd::tombstone(position, key),
        };
        (position, (key.to_vec(), deleted, bucket))
    };
    fixture.rows(layout::HISTORY).into_iter().map(change).collect()
}

/// The last write of each key up to a revision.
fn last_changes(log: &Log, at: i64) -> BTreeSet<HistoryPosition> {
    let mut last = BTreeMap::new();
    for (position, (key, ..)) in log.iter().filter(|(position, _)| position.revision.get() <= at) {
        last.insert(key, *position);
    }
    last.into_values().collect()
}

fn as_etcd_does(log: &Log, at: i64, compacted: i64) -> u32 {
    let deleted = |position: &HistoryPosition| log[position].1;
    let left_by_compaction: BTreeSet<HistoryPosition> = last_changes(log, compacted)
        .into_iter()
        .filter(|position| !deleted(position) || position.revision.get() == compacted)
        .collect();
    let keep: BTreeSet<HistoryPosition> =
        last_changes(log, at).into_iter().filter(|position| !deleted(position)).collect();
    let mut hash = crc32c::crc32c(b"key");
    for (position, (_, deleted, bucket)) in log {
        let main = position.revision.get();
        let is_retained = main > compacted || left_by_compaction.contains(position);
        let is_skipped =
            (main <= compacted && !keep.is_empty() && !keep.contains(position)) || (main == compacted && *deleted);
        if is_retained && main <= at && !is_skipped {
            hash = crc32c::crc32c_append(hash, bucket);
        }
    }
    hash
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn it_matches_etcds_hash_after_any_physical_compaction(commands in vec(command(), 1..60), finished_compaction in vec(any::<bool>(), 60)) {
        let limits = Limits { compaction_batch_limit: 3, ..Limits::default() };
        let mut fixture = Fixture::with_limits(limits);
        let mut uncompacted = Fixture::in_memory();
        for (command, compact_physically) in commands.into_iter().zip(finished_compaction) {
            uncompacted.run(command.clone()).ok();
            fixture.run(command).ok();
            if compact_physically {
                fixture.compact_physically();
            }
        }
        let view = fixture.view();
        let log = log(&mut uncompacted);
        let compacted = view.compacted().map_or(-1, Revision::get);
        for at in compacted.max(1)..=view.revision().get() {
            let hash = fixture.hash_keys(Some(revision(at))).expect("readable");
            prop_assert_eq!(hash.hash, as_etcd_does(&log, at, compacted), "at {}, compacted {}", at, compacted);
        }
    }
}

/// The result of etcd 3.5.30.
#[test]
fn it_matches_the_hash_of_a_real_etcd() {
    let fixture = Fixture::in_memory();
    let empty = fixture.hash_keys(None).expect("readable");
    assert_eq!((empty.hash, empty.compacted, empty.hashed), (1_084_519_789, -1, revision(1)));
    assert_eq!(crc32c::crc32c(b"key"), 1_084_519_789);
}

#[test]
fn a_long_value_hashes_as_a_short_one_does() {
    let value = "x".repeat(3 * ENTRY_BYTES_MAX);
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("long", &value), put("b", "2")]);
    let log = log(&mut fixture);
    assert_eq!(fixture.hash_keys(None).expect("readable").hash, as_etcd_does(&log, 4, -1));
}

#[test]
fn the_hash_covers_more_changes_than_one_batch() {
    let mut fixture = Fixture::in_memory();
    let puts = WRITES_PER_BATCH + 7;
    fixture.apply((0..puts).map(|i| put(&format!("{:04}", (i * 7919) % 5000), "v")).collect());
    let log = log(&mut fixture);
    let at = fixture.view().revision();
    assert_eq!(fixture.hash_keys(None).expect("readable").hash, as_etcd_does(&log, at.get(), -1));
}

#[test]
fn the_whole_hash_covers_leases() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1")]);
    let before = fixture.hash_all().expect("readable");
    fixture.apply(vec![grant(7)]);
    let after = fixture.hash_all().expect("readable");
    assert_eq!(before.revision, after.revision);
    assert_ne!(before.hash, after.hash);
}

#[test]
fn revisions_that_cannot_be_read_cannot_be_hashed() {
    let mut fixture = Fixture::in_memory();
    let commands: Vec<Command> = vec![put("a", "1"), grant(1), put_with_lease("b", 1), delete(one("a")), compact(3)];
    fixture.apply(commands);
    let view = fixture.view();
    assert!(matches!(fixture.hash_keys(Some(revision(2))), Err(Failure::Rejected(crate::Rejection::Compacted { .. }))));
    assert!(matches!(
        fixture.hash_keys(Some(revision(5))),
        Err(Failure::Rejected(crate::Rejection::FutureRevision { .. }))
    ));
    assert_eq!(fixture.hash_keys(Some(revision(3))).expect("readable").compacted, 3);
    assert!(view.range(&crate::Range::new(KeyRange::One(bytes("b")))).is_ok());
}

/// In a simulation, one thread runs whole members. A hash that blocks it would wait forever for the tombstones of the
/// lease.
#[tokio::test]
async fn a_hash_waits_for_a_revoked_lease_without_blocking_its_thread() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![grant(1)]);
    fixture.apply(["a", "b", "c"].map(|key| put_with_lease(key, 1)).to_vec());
    fixture.apply_without_cleanup(vec![revoke(&[1])]);
    let view = fixture.view();
    let hash = tokio::spawn(async move { view.complete_history(None).await.hash_keys().expect("readable") });
    tokio::task::yield_now().await;
    assert!(!hash.is_finished(), "the keys of the lease are not deleted yet");
    fixture.clean_up_leases();
    assert_eq!(hash.await.expect("it completed"), fixture.hash_keys(None).expect("readable"));
}

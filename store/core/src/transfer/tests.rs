//! Compares a loaded store with the exported one.

use bytes::Bytes;
use engine::Engine;
use proptest::{collection::vec, prelude::*};
use types::{KeyRange, LeaseId, Revision};

use super::*;
use crate::{
    KeyValue, Limits, Range, Rejection, Store, View,
    tests::{
        Fixture,
        strategy::{command, range},
    },
};

fn revision(value: i64) -> Revision {
    Revision::new(value).expect("positive")
}

fn reloaded(from: &Engine) -> (Engine, LoadStats) {
    let pinned = from.snapshot();
    let to = Engine::in_memory(Store::KEYSPACES);
    let export = Export::new(&pinned).expect("readable");
    let mut load = Loader::new(&to).expect("empty");
    for lease in export.leases().expect("readable") {
        load.lease(&lease).expect("the engine works");
    }
    for alarm in export.alarms().expect("readable") {
        load.alarm(alarm).expect("the engine works");
    }
    for key_write in export.key_writes().expect("readable") {
        load.key_write(&key_write.expect("readable")).expect("in order");
    }
    let loaded = load.finish(export.compacted(), export.finished_compaction()).expect("the engine works");
    assert_eq!(loaded.revision, export.revision());
    (to, loaded)
}

fn open(engine: &Engine) -> (Store, View) {
    Store::open(engine.clone(), Limits::default()).expect("the engine works")
}

/// The results of reads at every revision.
fn reads(view: &View, ranges: &[Range]) -> Vec<String> {
    let mut responses = vec![format!("{:?} {:?} {:?}", view.revision(), view.compacted(), view.leases())];
    responses.extend(view.leases().iter().map(|lease| format!("{:?}", view.lease_keys(lease.id).expect("it exists"))));
    let oldest = view.compacted().unwrap_or(Revision::FIRST);
    for at in oldest.get()..=view.revision().get() {
        for range in ranges {
            let range = Range { revision: Some(revision(at)), ..range.clone() };
            responses.push(format!("{:?}", view.range(&range).expect("readable")));
        }
    }
    responses
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn it_returns_the_same_for_every_read(
        commands in vec(command(), 1..60), batches in vec(any::<bool>(), 60), ranges in vec(range(), 4), later in vec(command(), 1..8),
    ) {
        let mut fixture = Fixture::with_limits(Limits { compaction_batch_limit: 3, ..Limits::default() });
        for (command, compact_physically) in commands.into_iter().zip(batches) {
            fixture.run(command).ok();
            if compact_physically {
                fixture.compact_physically();
            }
        }
        let ranges: Vec<_> = ranges.into_iter().chain([Range::new(KeyRange::FromKey(Bytes::new()))]).collect();
        let (engine, _) = reloaded(&fixture.engine());
        prop_assert_eq!(reads(&open(&engine).1, &ranges), reads(&fixture.view(), &ranges));
        let mut reloaded = Fixture::on(engine);
        for command in later {
            prop_assert_eq!(reloaded.run(command.clone()), fixture.run(command));
        }
        reloaded.finish_compaction();
        fixture.finish_compaction();
        prop_assert_eq!(reads(&reloaded.view(), &ranges), reads(&fixture.view(), &ranges));
    }

    #[test]
    fn without_a_physical_compaction_the_rows_are_identical(commands in vec(command(), 1..60)) {
        let mut fixture = Fixture::in_memory();
        for command in commands {
            fixture.run(command).ok();
        }
        let mut reloaded = Fixture::on(reloaded(&fixture.engine()).0);
        for &keyspace in Store::KEYSPACES {
            prop_assert_eq!(reloaded.rows(keyspace), fixture.rows(keyspace), "{}", keyspace.name());
        }
    }
}

fn put(key: &'static str, at: i64, sub_revision: u32, version: i64, lease: Option<i64>) -> KeyWrite {
    let change = Change::Put(KeyValue {
        key: key.into(),
        value: "v".into(),
        create_revision: revision(at - version + 1),
        mod_revision: revision(at),
        version,
        lease: lease.and_then(LeaseId::new),
    });
    KeyWrite { sub_revision, change }
}

fn delete(key: &'static str, at: i64, sub_revision: u32) -> KeyWrite {
    KeyWrite { sub_revision, change: Change::Delete { key: key.into(), revision: revision(at) } }
}

fn loaded(key_writes: &[KeyWrite], compacted: Option<i64>) -> Result<(Engine, LoadStats), LoadError> {
    let engine = Engine::in_memory(Store::KEYSPACES);
    let mut load = Loader::new(&engine)?;
    let ttl = std::time::Duration::from_secs(9);
    load.lease(&crate::Lease { id: LeaseId::new(1).expect("not 0"), ttl, remaining: None, owner: None })?;
    key_writes.iter().try_for_each(|key_write| load.key_write(key_write))?;
    let loaded = load.finish(compacted, None)?;
    Ok((engine, loaded))
}

#[test]
fn the_last_write_of_a_key_in_a_revision_wins() {
    let put_then_deleted = [put("a", 2, 0, 1, Some(1)), put("a", 3, 0, 2, None), delete("a", 3, 1)];
    let deleted_then_put = [put("a", 2, 0, 1, Some(1)), delete("a", 3, 0), put("a", 3, 1, 1, Some(1))];
    for (key_writes, alive, attached) in [(put_then_deleted, 0, 0), (deleted_then_put, 1, 1)] {
        let (engine, loaded) = loaded(&key_writes, None).expect("loads");
        assert_eq!((loaded.key_writes, loaded.skipped), (2, 1));
        let (_, view) = open(&engine);
        assert_eq!(view.range(&Range::new(KeyRange::One("a".into()))).expect("readable").count, alive);
        assert_eq!(view.lease_keys(LeaseId::new(1).expect("not 0")).expect("it exists").len(), attached);
        assert_eq!(reloaded(&engine).1.key_writes, 2);
    }
}

#[test]
fn a_compaction_above_the_last_write_is_the_revision() {
    let (engine, loaded) = loaded(&[put("a", 2, 0, 1, None)], Some(1_000_000)).expect("loads");
    assert_eq!(loaded.revision, revision(1_000_000));
    let mut fixture = Fixture::on(engine);
    fixture.finish_compaction();
    assert_eq!(fixture.pairs(KeyRange::FromKey(Bytes::new())).len(), 1);
    let old = Range { revision: Some(revision(2)), ..Range::new(KeyRange::One("a".into())) };
    assert!(matches!(fixture.view().range(&old), Err(crate::Failure::Rejected(Rejection::Compacted { .. }))));
    fixture.reopen();
    assert_eq!(fixture.view().revision(), revision(1_000_000));
    assert_eq!(reloaded(&fixture.engine()).1.revision, revision(1_000_000));
}

#[test]
fn a_key_of_a_missing_lease_is_attached_to_none() {
    let (engine, _) = loaded(&[put("a", 2, 0, 1, Some(7)), put("a", 3, 0, 2, Some(1))], None).expect("loads");
    assert_eq!(open(&engine).1.lease_keys(LeaseId::new(1).expect("not 0")).expect("it exists"), ["a"]);
}

#[test]
fn invalid_rows_are_rejected() {
    let cases = [vec![put("a", 2, 0, 0, None)], vec![put("a", 3, 0, 1, None), put("b", 2, 0, 1, None)]];
    for key_writes in cases {
        assert!(matches!(loaded(&key_writes, None), Err(LoadError::InvalidWrite { .. })), "{key_writes:?}");
    }
    let (engine, _) = loaded(&[], None).expect("loads");
    assert!(matches!(Loader::new(&engine), Err(LoadError::NotEmpty)));
}

//! A store that installs a snapshot behaves as if it had applied the log itself.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use proptest::{collection::vec, prelude::*};
use types::{KeyRange, Revision};

use super::{
    Fixture, bytes, compact, delete,
    differential::assert_same_view,
    grant, lease,
    model::Model,
    one, put, put_op, put_with_lease, revision, revoke,
    strategy::{command, range},
};
use crate::{layout, *};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn installing_a_snapshot_equals_applying_the_log(
        commands in vec(command(), 1..60), splits in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
        batches in (0..4_usize, 0..4_usize), ranges in vec(range(), 8),
    ) {
        let splits = (splits.0.index(commands.len() + 1), splits.1.index(commands.len() + 1));
        let applied = splits.0.min(splits.1);
        let snapshot_index = splits.0.max(splits.1);
        let limits = Limits { compaction_batch_limit: 3, ..Limits::default() };
        let mut fixture = Fixture::with_limits(limits.clone());
        let mut other = Fixture::with_limits(limits);
        let mut model = Model::default();
        for command in &commands {
            let _response = model.apply(command);
        }
        let view = fixture.view();
        fixture.apply(commands[..applied].to_vec());
        for _ in 0..batches.0 {
            fixture.compact_physically();
        }
        other.apply_without_cleanup(commands[..snapshot_index].to_vec());
        for _ in 0..batches.1 {
            other.compact_physically();
        }

        fixture.install_snapshot(&other);
        for fixture in [&mut fixture, &mut other] {
            fixture.apply(commands[snapshot_index..].to_vec());
        }
        assert_same_view(&view, &model, &ranges);
        for at in view.compacted().map_or(1, Revision::get)..=view.revision().get() {
            let hash = |fixture: &Fixture| fixture.hash_keys(Some(revision(at))).expect("readable");
            prop_assert_eq!(hash(&fixture), hash(&other), "at {}", at);
        }
        prop_assert_eq!(fixture.hash_all().expect("readable"), other.hash_all().expect("readable"));
        fixture.finish_compaction();
        other.finish_compaction();
        for &keyspace in Store::KEYSPACES {
            prop_assert_eq!(fixture.rows(keyspace), other.rows(keyspace), "{}", keyspace.name());
        }
    }
}

#[test]
fn leases_alarms_and_users_are_those_of_the_new_state() {
    let mut fixture = Fixture::in_memory();
    let mut other = Fixture::in_memory();
    let view = fixture.view();
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: 7 };
    fixture.apply(vec![grant(1), grant(2), put_with_lease("a", 1)]);
    other.apply(vec![
        grant(1),
        grant(2),
        put_with_lease("a", 1),
        revoke(&[1]),
        put_with_lease("b", 2),
        Command::Auth(AuthCommand::RoleAdd { name: "r".to_owned() }),
        Command::Alarm(AlarmChange { alarm, raised: true }),
    ]);
    fixture.install_snapshot(&other);
    assert_eq!(view.leases(), other.view().leases());
    assert_eq!((view.lease(lease(1)), view.lease_keys(lease(2)).expect("it exists")), (None, vec![bytes("b")]));
    assert_eq!(view.alarms(), vec![alarm]);
    assert_eq!(view.auth(), other.view().auth());
    assert!(view.auth().role("r").is_some());
    assert_eq!(fixture.run(put("c", "1")), Err(Rejection::NoSpace), "the alarm is enforced at apply, too");
}

#[test]
fn a_stale_snapshot_is_rejected() {
    let mut fixture = Fixture::in_memory();
    let other = Fixture::in_memory();
    fixture.apply(vec![put("a", "1")]);
    let copy = other.copy_engine();
    assert!(fixture.opened().store.reopen(copy).is_err());
    assert_eq!(fixture.pairs(one("a")), ["a=1"]);
}

/// Each transaction writes the same value to both keys, and old versions are physically compacted immediately. A reader
/// that mixes two states finds missing rows or different values.
#[test]
fn no_reader_sees_a_mix_of_two_states() {
    const ROUNDS: i64 = 300;
    let mut fixture = Fixture::in_memory();
    let mut other = Fixture::in_memory();
    let both = |value: i64| {
        let value = value.to_string();
        let success = ["a", "b"].map(|key| Op::Put(put_op(key, &value))).to_vec();
        Command::Txn(Txn { compares: vec![], success, failure: vec![] })
    };
    other.apply(vec![both(0), put("c", "0")]);
    fixture.install_snapshot(&other);
    let view = fixture.view();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut seen = 0;
                while !done.load(Ordering::Relaxed) {
                    let keys = |keys: KeyRange| Range::new(keys);
                    let whole = view.range(&keys(KeyRange::all())).expect("readable");
                    assert_eq!((whole.kvs.len(), &whole.kvs[0].value), (3, &whole.kvs[1].value));
                    assert!(whole.kvs.iter().all(|kv| kv.mod_revision <= whole.revision));
                    let single = view.range(&keys(one("a"))).expect("readable");
                    assert!(
                        single.revision >= whole.revision && single.kvs[0].mod_revision >= whole.kvs[0].mod_revision
                    );
                    let txn = ReadOnlyTxn {
                        compares: vec![],
                        success: vec![keys(one("a")), keys(one("b"))],
                        failure: vec![],
                    };
                    let txn = view.txn_read_only(&txn).expect("readable");
                    let value = |op: &OpResponse| match op {
                        OpResponse::Range(range) => range.kvs[0].value.clone(),
                        other => panic!("{other:?}"),
                    };
                    assert_eq!(value(&txn.ops[0]), value(&txn.ops[1]));
                    seen += 1;
                }
                assert!(seen > 0);
            });
        }
        for round in 1..=ROUNDS {
            other.apply(vec![both(round), put("c", "x"), both(round)]);
            other.run(compact(other.view().revision().get())).expect("not compacted yet");
            other.finish_compaction();
            fixture.install_snapshot(&other);
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_eq!(fixture.pairs(one("a")), [format!("a={ROUNDS}")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_on_the_old_state_move_to_the_new_one() {
    let mut fixture = Fixture::in_memory();
    let mut other = Fixture::in_memory();
    let view = fixture.view();
    let compacting = tokio::spawn(fixture.take_compactor().run(()));
    let cleanup_needed = tokio::spawn({
        let view = view.clone();
        async move { view.lease_cleanup_needed().await }
    });
    other.apply(vec![grant(1)]);
    other.apply((0..5).map(|key| put_with_lease(&format!("k{key}"), 1)).collect());
    other.apply(vec![put("a", "1"), put("a", "2")]);
    other.apply_without_cleanup(vec![revoke(&[1]), compact(8)]);
    fixture.install_snapshot(&other);
    cleanup_needed.await.expect("it was notified of the pending lease cleanup");

    let hash = tokio::spawn({
        let view = view.clone();
        async move { view.complete_history(None).await.hash_keys().expect("readable") }
    });
    tokio::task::yield_now().await;
    other.clean_up_leases();
    fixture.install_snapshot(&other);
    assert_eq!(hash.await.expect("it completed"), other.hash_keys(None).expect("readable"));
    fixture.run(delete(one("a"))).expect("applied");
    fixture.run(compact(fixture.view().revision().get())).expect("not compacted yet");
    tokio::time::timeout(Duration::from_secs(30), view.finished_compaction()).await.expect("the compactor continued");
    compacting.abort();
    assert!(fixture.rows(layout::KEYS).len() <= 1);
}

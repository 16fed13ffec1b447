//! Properties that hold for every log.

use proptest::{collection::vec, prelude::*};

use super::{
    Fixture,
    differential::{Step, assert_matches_model},
    put,
    strategy::{command, keys, range},
};
use crate::*;

pub(crate) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => vec(command(), 1..6).prop_map(Step::Batch),
        1 => Just(Step::Reopen),
        1 => Just(Step::PhysicalCompaction),
        1 => Just(Step::CleanUpLeases),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn the_store_agrees_with_a_map(steps in vec(step(), 1..30), ranges in vec(range(), 12)) {
        // Tiny caches, so that rows are also read from the engine, and sorting takes several scans.
        let limits = Limits { compaction_batch_limit: 3, row_cache_bytes_max: 2 << 10, sorted_bytes_max: 100, ..Limits::default() };
        assert_matches_model(Fixture::with_limits(limits), steps, &ranges);
    }

    #[test]
    fn the_same_log_gives_the_same_bytes(
        commands in vec(command(), 1..60), sizes in (vec(1..9_usize, 60), vec(1..9_usize, 60)),
    ) {
        let mut one = Fixture::in_memory();
        let mut other = Fixture::in_memory();
        for (fixture, sizes) in [(&mut one, sizes.0), (&mut other, sizes.1)] {
            let mut rest = commands.clone();
            for size in sizes {
                let batch = rest.drain(..size.min(rest.len())).collect();
                fixture.apply(batch);
            }
        }
        for _ in 0..2 {
            for &keyspace in Store::KEYSPACES {
                prop_assert_eq!(one.rows(keyspace), other.rows(keyspace), "{}", keyspace.name());
            }
            one.finish_compaction();
            other.finish_compaction();
        }
    }

    #[test]
    fn the_replicated_rows_do_not_depend_on_the_physical_compaction(
        batches in vec((vec(command(), 1..6), 0..4_usize, any::<prop::sample::Index>()), 1..25),
    ) {
        let mut idle = Fixture::in_memory();
        let mut compacting = Fixture::with_limits(Limits { compaction_batch_limit: 2, ..Limits::default() });
        let rows = |fixture: &mut Fixture, keyspace, from: &[u8]| {
            let mut rows = Vec::new();
            let visit = |key: &[u8], value: &[u8]| {
                rows.push((key.to_vec(), value.to_vec()));
                std::ops::ControlFlow::Continue(())
            };
            visit_replicated_rows(&fixture.copy_engine(), keyspace, from, visit).expect("the engine works");
            rows
        };
        // Where a range that was hashed earlier has ended, in each keyspace.
        let mut positions = vec![Vec::new(); Store::KEYSPACES.len()];
        for (commands, steps, position) in batches {
            idle.apply_without_cleanup(commands.clone());
            compacting.apply_without_cleanup(commands);
            for _ in 0..steps {
                compacting.compact_physically();
            }
            for (&keyspace, from) in Store::KEYSPACES.iter().zip(&mut positions) {
                prop_assert_eq!(rows(&mut idle, keyspace, from), rows(&mut compacting, keyspace, from));
                let all = rows(&mut idle, keyspace, &[]);
                prop_assert_eq!(&all, &rows(&mut compacting, keyspace, &[]));
                if !all.is_empty() {
                    from.clone_from(&position.get(&all).0);
                }
            }
            let versions = rows(&mut compacting, layout::KEYS, &[]);
            for kv in idle.view().range(&Range::new(types::KeyRange::all())).expect("readable").kvs {
                let version = layout::version_key(&kv.key, kv.mod_revision);
                prop_assert!(versions.iter().any(|(key, _)| *key == version), "{kv:?} is left out");
            }
        }
    }

    #[test]
    fn history_reports_past_key_counts(commands in vec(command(), 1..30), keys in keys()) {
        let mut fixture = Fixture::in_memory();
        fixture.apply((0..100).map(|number| put(&format!("a{number}"), "")).collect());
        let view = fixture.view();
        let mut at = view.revision();
        fixture.apply(commands);
        while at <= view.revision() {
            let visited = view.range(&Range { revision: Some(at), ..Range::new(keys.clone()) }).expect("readable").kvs.len();
            if let Some(counted) = indexed_read::count(&view.shared(), &keys, at).expect("the engine works") {
                prop_assert_eq!(counted, visited as u64, "{}", at);
            }
            at = at.next();
        }
    }

    #[test]
    fn a_log_may_be_replayed_from_its_encoding(commands in vec(command(), 1..30)) {
        let mut one = Fixture::in_memory();
        let mut other = Fixture::in_memory();
        let decoded = commands.iter().map(|command| Entry::decode(&Entry::from(command.clone()).encode()).expect("our own").command).collect();
        prop_assert_eq!(one.apply(commands), other.apply(decoded));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn the_store_agrees_with_a_map_on_disk(steps in vec(step(), 1..20), ranges in vec(range(), 12)) {
        assert_matches_model(Fixture::on_disk(), steps, &ranges);
    }
}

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

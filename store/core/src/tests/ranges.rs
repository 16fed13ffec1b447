//! Examples of reads.

use std::num::NonZeroU64;

use types::KeyRange;

use super::*;

fn fruit() -> Fixture {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("apple", "3"), put("cherry", "1"), put("banana", "2"), put("apple", "4"), put("date", "0")]);
    fixture
}

#[test]
fn count_ignores_limit_and_filters_and_more_reports_truncation() {
    let fixture = fruit();
    let all = || Range::new(KeyRange::all());
    let filtered = Range { mod_revisions: Bounds::from_wire(4, 5), ..all() };
    let limit = |range: Range, limit| Range { limit: NonZeroU64::new(limit), ..range };
    let cases = [
        (all(), vec!["apple=4", "banana=2", "cherry=1", "date=0"], false),
        (limit(all(), 2), vec!["apple=4", "banana=2"], true),
        (limit(all(), 4), vec!["apple=4", "banana=2", "cherry=1", "date=0"], false),
        (filtered.clone(), vec!["apple=4", "banana=2"], false),
        (limit(filtered, 1), vec!["apple=4"], true),
        (Range { projection: Projection::CountOnly, ..limit(all(), 1) }, vec![], false),
        (
            Range { order: Order { by: OrderBy::Value, descending: false }, ..limit(all(), 2) },
            vec!["date=0", "cherry=1"],
            true,
        ),
        (Range { revision: Some(revision(3)), ..all() }, vec!["apple=3", "cherry=1"], false),
    ];
    for (range, expected, more) in cases {
        let response = fixture.view().range(&range).expect("readable");
        assert_eq!(response.kvs.iter().map(text).collect::<Vec<_>>(), expected, "{range:?}");
        let count = if range.revision.is_some() { 2 } else { 4 };
        assert_eq!((response.more, response.count, response.revision), (more, count, revision(6)), "{range:?}");
    }
}

#[test]
fn many_old_versions_are_skipped() {
    let mut fixture = Fixture::in_memory();
    for round in 0..100 {
        fixture.apply(vec![put("a", &round.to_string()), put("b", &round.to_string())]);
    }
    let at = |value| Range { revision: Some(revision(value)), ..Range::new(KeyRange::all()) };
    for (requested, expected) in
        [(2, vec!["a=0"]), (3, vec!["a=0", "b=0"]), (100, vec!["a=49", "b=48"]), (201, vec!["a=99", "b=99"])]
    {
        let response = fixture.view().range(&at(requested)).expect("readable");
        assert_eq!(response.kvs.iter().map(text).collect::<Vec<_>>(), expected, "{requested}");
    }
}

#[test]
fn only_readable_revisions_are_read() {
    let mut fixture = fruit();
    fixture.run(compact(4)).expect("not yet compacted");
    let read = |value| fixture.view().range(&Range { revision: Some(revision(value)), ..Range::new(one("apple")) });
    assert!(matches!(read(3), Err(Failure::Rejected(Rejection::Compacted { requested: 3, oldest: 4 }))));
    assert_eq!(read(4).expect("readable").kvs.len(), 1);
    assert!(matches!(read(7), Err(Failure::Rejected(Rejection::FutureRevision { requested: 7, .. }))));
}

#[test]
fn a_view_sees_nothing_before_it_is_published() {
    let mut fixture = Fixture::in_memory();
    let view = fixture.view();
    let OpenStore { engine, store, .. } = fixture.opened();
    let mut batch = Batch::new();
    store.apply(&mut batch, put("a", "1")).expect("the engine works").expect("a put");
    store.apply(&mut batch, grant(1)).expect("the engine works").expect("a grant");
    let seen = |view: &View| {
        (view.revision().get(), view.leases().len(), view.range(&Range::new(one("a"))).expect("readable").count)
    };
    assert_eq!(seen(&view), (1, 0, 0));
    engine.write(batch, Durability::Buffered).expect("the engine works");
    assert_eq!(seen(&view), (1, 0, 0));
    store.publish();
    assert_eq!(seen(&view), (2, 1, 1));
}

#[test]
fn recently_read_keys_and_their_updates_are_served_from_the_cache() {
    let mut fixture = Fixture::on_disk();
    fixture.apply((0..10).map(|number| put(&format!("k{number}"), "value")).collect());
    let all = Range::new(KeyRange::FromKey(bytes("k")));
    let from_memory = |fixture: &Fixture, keys_max| {
        let response = fixture.view().range_from_memory(&all, keys_max).expect("the engine works");
        response.map(|response| response.kvs.iter().map(text).collect::<Vec<_>>())
    };
    assert_eq!(from_memory(&fixture, 10), None, "only the disk has them");
    let read = fixture.pairs(KeyRange::FromKey(bytes("k")));
    assert_eq!(from_memory(&fixture, 10), Some(read));
    assert_eq!(from_memory(&fixture, 9), None, "too many");

    fixture.apply(vec![put("k3", "once"), put("k3", "twice"), put("k5", "once")]);
    let now = from_memory(&fixture, 10).expect("all are in memory");
    assert_eq!(now, fixture.pairs(KeyRange::FromKey(bytes("k"))));
    fixture.reopen();
    assert_eq!(from_memory(&fixture, 10), None, "only the disk has them");
}

#[test]
fn history_is_read_for_a_count_only_if_that_is_cheaper_than_a_scan() {
    let mut fixture = Fixture::in_memory();
    let of = |letter, number| (0..number).map(move |number| put(&format!("{letter}{number}"), ""));
    fixture.apply(of("a", 10).chain(of("b", 20)).collect());
    let view = fixture.view();
    let keys = KeyRange::prefix("a");
    let at = view.revision();
    let count = || indexed_read::count(&view.shared(), &keys, at).expect("the engine works");
    fixture.apply(vec![put("a0", "again"), put("a", "")]);
    assert_eq!(count(), Some(10));
    fixture.apply(vec![delete(KeyRange::prefix("b"))]);
    assert_eq!(count(), None, "one revision, and twenty writes");
    let page = Range { revision: Some(at), limit: NonZeroU64::new(3), ..Range::new(keys.clone()) };
    assert_eq!(view.range(&page).expect("readable").count, 10);
}

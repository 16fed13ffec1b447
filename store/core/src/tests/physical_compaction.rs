//! Which rows a physical compaction deletes.

use super::*;
use crate::layout;

fn sizes(fixture: &mut Fixture) -> (usize, usize) {
    (fixture.rows(layout::KEYS).len(), fixture.rows(layout::HISTORY).len())
}

#[test]
fn only_unreachable_rows_are_deleted() {
    let mut fixture = Fixture::in_memory();
    // Revisions 2 to 7. At revision 5 the visible versions are a@4 and c@5, and b is deleted at 6.
    fixture.apply(vec![put("a", "1"), put("b", "1"), put("a", "2"), put("c", "1"), delete(one("b")), put("a", "3")]);
    fixture.run(compact(5)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (5, 5), "a@2 is unreachable");
    fixture.run(compact(6)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (4, 4), "b@3 is unreachable, its tombstone at 6 is not");
    fixture.run(compact(7)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (2, 2), "a@4 and the tombstone are unreachable");
    assert_eq!(fixture.pairs(KeyRange::all()), ["a=3", "c=1"]);
}

#[test]
fn the_revision_never_decreases_even_if_nothing_is_left() {
    let mut fixture = Fixture::on_disk();
    fixture.apply(vec![put("a", "1"), delete(one("a"))]);
    fixture.run(compact(3)).expect("a compaction");
    fixture.finish_compaction();
    fixture.reopen();
    assert_eq!(fixture.view().revision(), revision(3));
    assert_eq!(
        fixture.run(put("a", "2")),
        Ok(CommandResponse::Put(PutResponse { revision: revision(4), prev_kv: None }))
    );
    fixture.run(compact(4)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (1, 1));
}

#[test]
fn a_physical_compaction_resumes_after_a_restart() {
    let mut fixture = Fixture::with_limits(Limits { compaction_batch_limit: 7, ..Limits::default() });
    for value in 0..50 {
        fixture.run(put("a", &value.to_string())).expect("a put");
    }
    fixture.run(compact(51)).expect("a compaction");
    for _ in 0..3 {
        assert_eq!(fixture.compact_physically(), PhysicalCompaction::More);
    }
    fixture.reopen();
    assert_eq!(sizes(&mut fixture), (30, 30));
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (1, 1));
    fixture.reopen();
    assert_eq!(fixture.compact_physically(), PhysicalCompaction::Done);
}

#[test]
fn a_revision_larger_than_a_step_is_compacted_too() {
    let mut fixture = Fixture::with_limits(Limits { compaction_batch_limit: 3, ..Limits::default() });
    let keys: Vec<String> = (0..20).map(|key| format!("k{key:02}")).collect();
    fixture.apply(keys.iter().map(|key| put(key, "v")).collect());
    fixture.run(delete(KeyRange::all())).expect("a delete");
    fixture.run(put("after", "v")).expect("a put");
    fixture.run(compact(23)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (1, 1));
}

#[tokio::test]
async fn a_running_compactor_follows_compactions() {
    let limits =
        Limits { compaction_batch_limit: 2, compaction_sleep_interval: Duration::from_millis(1), ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    let compactor = fixture.opened().store.compactor();
    let compacting = tokio::spawn(compactor.run(()));
    for value in 0..10 {
        fixture.run(put("a", &value.to_string())).expect("a put");
    }
    for (requested, left) in [(5, 7), (11, 1)] {
        fixture.run(compact(requested)).expect("a compaction");
        fixture.view().finished_compaction().await;
        assert_eq!(sizes(&mut fixture), (left, left));
    }
    compacting.abort();
}

fn at(value: i64) -> Range {
    Range { revision: Some(revision(value)), ..Range::new(KeyRange::all()) }
}

fn read(mut pages: PagedRange) -> Result<Vec<String>, Failure> {
    pages.next_page(10, usize::MAX).map(|kvs| kvs.iter().map(text).collect())
}

#[test]
fn a_paged_read_delays_the_physical_compaction_until_it_completes() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("b", "1"), put("a", "2"), delete(one("b"))]);
    let pages = fixture.view().paged_range(at(3)).expect("readable");
    fixture.run(compact(5)).expect("a compaction");
    fixture.finish_compaction();
    assert!(matches!(fixture.view().paged_range(at(3)), Err(Rejection::Compacted { .. })), "no new read may begin");
    assert_eq!(read(pages).expect("kept"), ["a=1", "b=1"]);
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (2, 2));
}

#[test]
fn an_overlong_read_does_not_block_the_physical_compaction_and_misses_nothing() {
    let mut fixture = Fixture::with_limits(Limits { revision_pinned_max: Duration::ZERO, ..Limits::default() });
    fixture.apply(vec![put("a", "1"), put("a", "2")]);
    let pages = || fixture.view().paged_range(at(2)).expect("readable");
    let one = pages();
    let other = pages();
    fixture.finish_compaction();
    assert_eq!(read(one).expect("not compacted"), ["a=1"]);
    fixture.run(compact(3)).expect("a compaction");
    fixture.finish_compaction();
    assert_eq!(sizes(&mut fixture), (1, 1));
    assert!(matches!(read(other), Err(Failure::Rejected(Rejection::Compacted { .. }))));
}

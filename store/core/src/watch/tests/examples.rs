//! Examples of watches.

use types::KeyRange;

use super::*;
use crate::{Limits, QueueLimits, tests::*};

fn at(value: i64) -> WatchStart {
    WatchStart::At(revision(value))
}

fn received_at(value: i64, changes: &[&str]) -> Received {
    (value, changes.iter().map(ToString::to_string).collect())
}

#[tokio::test]
async fn a_watcher_starts_at_the_next_revision_or_at_its_start_revision() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("b", "1"), put("a", "2")]);
    let mut stream = Reader::new(&fixture);
    assert_eq!(stream.watch(request(0, one("a"), WatchStart::Next)), Ok(revision(4)));
    assert_eq!(stream.watch(request(1, one("a"), at(2))), Ok(revision(4)));
    assert_eq!(stream.watch(request(2, one("a"), at(6))), Ok(revision(4)));
    assert_eq!(stream.watch(request(1, one("b"), at(2))), Err(DuplicateWatch(WatchId(1))));
    assert_eq!(events(&mut stream, 1).await, received_at(2, &["put a=1"]));
    assert_eq!(events(&mut stream, 1).await, received_at(4, &["put a=2"]));
    fixture.run(put("a", "3")).expect("a put");
    assert_eq!(events(&mut stream, 0).await, received_at(5, &["put a=3"]));
    assert_eq!(events(&mut stream, 1).await, received_at(5, &["put a=3"]));
    fixture.run(delete(one("a"))).expect("a delete");
    for id in 0..3 {
        assert_eq!(events(&mut stream, id).await, received_at(6, &["delete a"]));
    }
}

#[tokio::test]
async fn a_revision_is_delivered_whole_and_filtered() {
    let mut fixture = Fixture::in_memory();
    let mut stream = Reader::new(&fixture);
    let no_put = Filter { no_put: true, no_delete: false };
    let no_delete = Filter { no_put: false, no_delete: true };
    let all = || request(0, KeyRange::all(), WatchStart::Next);
    stream.watch(all()).expect("a free id");
    stream.watch(WatchRequest { id: WatchId(1), filter: no_put, prev_kv: true, ..all() }).expect("a free id");
    stream.watch(WatchRequest { id: WatchId(2), filter: no_delete, ..all() }).expect("a free id");
    fixture.apply(vec![put("a", "1"), put("b", "1")]);
    let ops = vec![
        crate::Op::DeleteRange(crate::DeleteRange { keys: KeyRange::prefix("a"), prev_kv: false }),
        crate::Op::Put(put_op("b", "2")),
        crate::Op::Put(put_op("c", "1")),
    ];
    fixture.run(crate::Command::Txn(crate::Txn { success: ops, ..crate::Txn::default() })).expect("a transaction");
    for id in [0, 2] {
        assert_eq!(events(&mut stream, id).await, received_at(2, &["put a=1"]));
    }
    for id in [0, 2] {
        assert_eq!(events(&mut stream, id).await, received_at(3, &["put b=1"]));
    }
    assert_eq!(events(&mut stream, 0).await, received_at(4, &["delete a", "put b=2", "put c=1"]));
    assert_eq!(events(&mut stream, 1).await, received_at(4, &["delete a was a=1"]));
    assert_eq!(events(&mut stream, 2).await, received_at(4, &["put b=2", "put c=1"]));
}

#[tokio::test]
async fn the_previous_key_value_is_sent_while_it_exists() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("a", "2"), delete(one("a")), put("a", "3")]);
    let mut stream = Reader::new(&fixture);
    stream.watch(WatchRequest { prev_kv: true, ..request(0, one("a"), at(2)) }).expect("a free id");
    for expected in [
        received_at(2, &["put a=1"]),
        received_at(3, &["put a=2 was a=1"]),
        received_at(4, &["delete a was a=2"]),
        received_at(5, &["put a=3"]),
    ] {
        assert_eq!(events(&mut stream, 0).await, expected);
    }
    fixture.run(put("a", "4")).expect("a put");
    assert_eq!(events(&mut stream, 0).await, received_at(6, &["put a=4 was a=3"]));
}

#[tokio::test]
async fn a_compacted_start_cancels_the_watcher_and_one_at_the_compaction_does_not() {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), delete(one("a")), put("b", "1")]);
    fixture.run(compact(3)).expect("a compaction");
    fixture.finish_compaction();
    let mut stream = Reader::new(&fixture);
    stream.watch(request(7, KeyRange::all(), at(2))).expect("a free id");
    assert!(
        matches!(next(&mut stream).await, WatchResponse::Compacted { watcher: WatchId(7), oldest } if oldest == revision(3))
    );
    assert!(!stream.contains(WatchId(7)));
    stream.watch(request(7, KeyRange::all(), at(3))).expect("the id is free again");
    assert_eq!(events(&mut stream, 7).await, received_at(3, &["delete a"]));
    assert_eq!(events(&mut stream, 7).await, received_at(4, &["put b=1"]));
}

#[tokio::test]
async fn a_watcher_catches_up_from_history_after_a_full_queue() {
    let watch_queue = QueueLimits { revisions: 3, ..Limits::default().watch_queue };
    let mut fixture = Fixture::with_limits(Limits { watch_queue, ..Limits::default() });
    let mut stream = Reader::new(&fixture);
    stream.watch(request(0, KeyRange::prefix("a"), WatchStart::Next)).expect("a free id");
    stream.watch(request(1, one("b"), at(1200))).expect("a free id");
    for value in 2..=1500 {
        fixture.run(put(if value % 2 == 0 { "a" } else { "b" }, &value.to_string())).expect("a put");
    }
    dispatched(&fixture).await;
    assert_eq!(stream.progress(WatchId(0)), Some(revision(1)), "the first one queued is 2");
    for value in 2..=1500 {
        if value % 2 == 0 {
            assert_eq!(events(&mut stream, 0).await, received_at(value, &[&format!("put a={value}")]));
        } else if value >= 1200 {
            assert_eq!(events(&mut stream, 1).await, received_at(value, &[&format!("put b={value}")]));
        }
    }
    stream.request_progress();
    assert!(
        matches!(next(&mut stream).await, WatchResponse::Progress { revision: reached, .. } if reached == revision(1500))
    );
    assert_eq!(stream.progress(WatchId(0)), Some(revision(1500)));
}

#[tokio::test]
async fn a_watcher_catches_up_from_history_after_a_full_dispatch_queue() {
    let dispatch_queue = QueueLimits { revisions: 2, ..Limits::default().dispatch_queue };
    let mut fixture = Fixture::with_limits(Limits { dispatch_queue, ..Limits::default() });
    let mut stream = Reader::new(&fixture);
    stream.watch(request(0, KeyRange::all(), WatchStart::Next)).expect("a free id");
    fixture.apply((2..=50).map(|value| put("a", &value.to_string())).collect());
    for value in 2..=50 {
        assert_eq!(events(&mut stream, 0).await, received_at(value, &[&format!("put a={value}")]));
    }
    fixture.run(put("a", "51")).expect("a put");
    assert_eq!(events(&mut stream, 0).await, received_at(51, &["put a=51"]));
}

#[tokio::test]
async fn a_later_watcher_reads_events_that_were_never_dispatched() {
    let mut fixture = Fixture::in_memory();
    for value in 2..=4 {
        fixture.run(put("a", &value.to_string())).expect("a put");
    }
    dispatched(&fixture).await;
    for last_seen in [4, 6] {
        let mut stream = Reader::new(&fixture);
        stream.watch(request(0, KeyRange::all(), WatchStart::Next)).expect("a free id");
        stream.watch(request(1, KeyRange::all(), at(3))).expect("a free id");
        fixture.run(put("a", &(last_seen + 1).to_string())).expect("a put");
        assert_eq!(events(&mut stream, 0).await, received_at(last_seen + 1, &[&format!("put a={}", last_seen + 1)]));
        for value in 3..=last_seen + 1 {
            assert_eq!(events(&mut stream, 1).await, received_at(value, &[&format!("put a={value}")]));
        }
        drop(stream);
        fixture.run(put("a", &(last_seen + 2).to_string())).expect("a put");
    }
}

#[tokio::test]
async fn progress_follows_its_events_and_reports_whether_all_have_started() {
    let mut fixture = Fixture::in_memory();
    let mut stream = Reader::new(&fixture);
    stream.watch(request(0, one("a"), WatchStart::Next)).expect("a free id");
    fixture.apply(vec![put("a", "1"), put("b", "1")]);
    stream.request_progress();
    assert_eq!(events(&mut stream, 0).await, received_at(2, &["put a=1"]));
    assert!(
        matches!(next(&mut stream).await, WatchResponse::Progress { revision: reached, .. } if reached == revision(3))
    );
    stream.watch(request(1, one("a"), at(5))).expect("a free id");
    stream.request_progress();
    assert!(matches!(next(&mut stream).await, WatchResponse::Progress { all_started: false, .. }));
    fixture.apply(vec![put("a", "2")]);
    assert_eq!(events(&mut stream, 0).await, received_at(4, &["put a=2"]));
    assert!(stream.has_started(WatchId(0), revision(4)) && !stream.has_started(WatchId(1), revision(4)));
    dispatched(&fixture).await;
    assert_eq!((stream.progress(WatchId(0)), stream.progress(WatchId(1))), (Some(revision(4)), None));
    fixture.apply(vec![put("b", "2")]);
    stream.request_progress();
    let WatchResponse::Progress { revision: reached, all_started: true } = next(&mut stream).await else {
        panic!("all started")
    };
    assert_eq!(reached, revision(5));
}

#[tokio::test]
async fn a_cancelled_watcher_receives_nothing_more_and_a_closed_store_closes_the_stream() {
    let mut fixture = Fixture::in_memory();
    let mut stream = Reader::new(&fixture);
    for id in 0..2 {
        stream.watch(request(id, one("a"), WatchStart::Next)).expect("a free id");
    }
    fixture.apply(vec![put("a", "1"), put("a", "2")]);
    assert_eq!(events(&mut stream, 0).await, received_at(2, &["put a=1"]));
    assert!(stream.cancel(WatchId(1)));
    assert!(!stream.cancel(WatchId(1)));
    assert_eq!(events(&mut stream, 0).await, received_at(3, &["put a=2"]));
    drop(fixture);
    assert!(with_timeout(stream.next()).await.expect("the engine works").is_none());
}

#[tokio::test]
async fn ten_thousand_watchers_of_one_stream_share_one_queued_revision() {
    let watch_queue = QueueLimits { revisions: 1, ..Limits::default().watch_queue };
    let mut fixture = Fixture::with_limits(Limits { watch_queue, ..Limits::default() });
    let mut stream = Reader::new(&fixture);
    for id in 0..10_000 {
        stream.watch(request(id, one("a"), WatchStart::Next)).expect("a free id");
    }
    fixture.run(put("a", "1")).expect("a put");
    for id in 0..10_000 {
        assert_eq!(events(&mut stream, id).await, received_at(2, &["put a=1"]));
    }
    assert_eq!(Reader::new(&fixture).progress(WatchId(0)), None);
}

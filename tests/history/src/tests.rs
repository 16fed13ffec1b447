//! The history of a correct store has no violations, and each rule finds a violation of it.

mod correct_store;

use std::sync::atomic::{AtomicU64, Ordering};

use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

use self::correct_store::CorrectStore;
use super::{
    Change, Compare, Event, Filter, History, Keys, Log, Notification, OpResult, Operation, Outcome, Recorder, Request,
    Rule, Target, Watch, WatchSpec, check, indeterminate, linearizability, real_time,
};

/// A history with all kinds of operations. Watch 0 is of all keys; watch 1 of puts to `a…`, from its start on.
fn sample() -> History {
    let mut store = CorrectStore::new();
    store.watch(WatchSpec::everything());
    store.issue(&Request::put("a1", "first"));
    store.watch(WatchSpec { keys: Keys::Prefix("a".into()), start: 0, prev: false, filter: Some(Filter::NoDelete) });
    store.issue(&Request::put("b", "second"));
    let both = vec![Request::put("a1", "third"), Request::put("a2", "fourth")];
    let compares = vec![Compare { key: "a1".into(), target: Target::Value("first".into()) }];
    store.issue(&Request::Txn { compares: compares.clone(), success: both, failure: Vec::new() });
    let never = vec![Request::put("a1", "never")];
    store.issue(&Request::Txn { compares, success: never, failure: vec![Request::read(Keys::One("a1".into()))] });
    store.issue(&Request::read(Keys::All));
    store.progress();
    store.issue(&Request::Range { keys: Keys::One("b".into()), revision: 0, serializable: true, limit: 0 });
    store.indeterminate(&Request::put("a3", "happened"));
    store.lost(Request::put("a3", "never happened"));
    store.issue(&Request::put("a4", "sixth"));
    store.issue(&Request::Delete { keys: Keys::Prefix("a".into()), prev: true });
    store.rejected(Request::put("a5", "rejected"));
    store.issue(&Request::Range { keys: Keys::All, revision: 4, serializable: false, limit: 1 });
    store.issue(&Request::put("a6", "last"));
    store.issue(&Request::read(Keys::Prefix("a".into())));
    store.progress();
    store.history()
}

/// The operation that writes this value, or tried to.
fn writer<'a>(history: &'a mut History, value: &str) -> &'a mut Operation {
    let writes = |operation: &&mut Operation| format!("{:?}", operation.request).contains(value);
    history.operations.iter_mut().find(writes).unwrap()
}

/// The linearizable read of all keys.
fn reader(history: &mut History) -> &mut Operation {
    history.operations.iter_mut().find(|operation| operation.request == Request::read(Keys::All)).unwrap()
}

fn revision_mut(operation: &mut Operation) -> &mut i64 {
    match &mut operation.outcome {
        Outcome::Succeeded(response) => &mut response.revision,
        other => panic!("{other:?}"),
    }
}

fn result_mut(operation: &mut Operation) -> &mut OpResult {
    match &mut operation.outcome {
        Outcome::Succeeded(response) => &mut response.result,
        other => panic!("{other:?}"),
    }
}

/// The events of a response. `at` counts the responses that have events.
fn events_mut(watch: &mut Watch, at: usize) -> &mut Vec<Event> {
    let mut events = watch.notifications.iter_mut().filter_map(|(_, notification)| match notification {
        Notification::Events { events, .. } => Some(events),
        _ => None,
    });
    events.nth(at).unwrap()
}

/// The index of the first progress response.
fn bookmark(watch: &Watch) -> usize {
    watch
        .notifications
        .iter()
        .position(|(_, notification)| matches!(notification, Notification::Progress { .. }))
        .unwrap()
}

/// Removes the events of one revision from the watch of all keys.
fn drop_revision(history: &mut History, revision: i64) {
    for (_, notification) in &mut history.watches[0].notifications {
        if let Notification::Events { events, .. } = notification {
            events.retain(|event| event.revision != revision);
        }
    }
}

#[test]
fn a_correct_history_breaks_no_rule() {
    let report = check(&sample()).unwrap();
    assert_eq!((report.unknown, report.unknown_applied, report.revision), (2, 1, 8), "{report}");
    assert_eq!(report.operations, sample().operations.len());
}

type Mutation = fn(&mut History);

/// Changes that make the history incorrect, with the rule that each one breaks.
const MUTATIONS: &[(Rule, &str, Mutation)] = &[
    (Rule::Complete, "a revision that no watcher received", |history| drop_revision(history, 5)),
    (Rule::Complete, "watchers that receive different changes", |history| {
        let Change::Put(kv) = &mut events_mut(&mut history.watches[1], 0)[0].change else { panic!() };
        kv.value = "other".into();
    }),
    (Rule::Durable, "a lost acknowledged write at the end", |history| {
        drop_revision(history, 8);
        drop_revision(history, 7);
    }),
    (Rule::Durable, "an acknowledged write that was stored with another value", |history| {
        writer(history, "second").request = Request::put("b", "written over");
    }),
    (Rule::AtMostOnce, "two writes acknowledged with the same revision", |history| {
        let mut twin = writer(history, "second").clone();
        twin.id = history.operations.len();
        history.operations.push(twin);
    }),
    (Rule::AtMostOnce, "a write acknowledged with the revision of another one", |history| {
        let first = writer(history, "first").outcome.clone();
        writer(history, "second").outcome = first;
    }),
    (Rule::AtMostOnce, "an indeterminate write that is applied twice", |history| {
        let sixth = writer(history, "sixth");
        sixth.request = Request::put("a9", "never");
        sixth.outcome = Outcome::Unknown("lost".into());
        let notifications = history.watches.iter_mut().flat_map(|watch| &mut watch.notifications);
        notifications.for_each(|(_, notification)| rewrite_sixth(notification));
    }),
    (Rule::Rejected, "a rejected write that was applied", |history| {
        writer(history, "sixth").outcome = Outcome::Failed("etcdserver: no".into());
    }),
    (Rule::Requested, "a change without a request", |history| {
        let id = writer(history, "happened").id;
        history.operations[id].request = Request::put("a3", "something else");
    }),
    (Rule::Requested, "an indeterminate write that was applied before its call", |history| {
        let last = writer(history, "last").returned;
        let indeterminate = writer(history, "happened");
        indeterminate.called = last.unwrap();
    }),
    (Rule::Consistent, "a read of a value that was never written", |history| {
        let OpResult::Range { kvs, .. } = result_mut(reader(history)) else { panic!() };
        kvs[0].value = "never written".into();
    }),
    (Rule::Consistent, "a read that misses a key", |history| {
        let OpResult::Range { kvs, count } = result_mut(reader(history)) else { panic!() };
        kvs.pop();
        *count -= 1;
    }),
    (Rule::Consistent, "a serializable read with the wrong revision", |history| {
        let reads = |operation: &&mut Operation| operation.request.is_serializable();
        *revision_mut(history.operations.iter_mut().find(reads).unwrap()) = 2;
    }),
    (Rule::Consistent, "a read at a future revision", |history| *revision_mut(reader(history)) = 9),
    (Rule::Consistent, "a wrong previous value in a response", |history| {
        let OpResult::Range { kvs, .. } = result_mut(reader(history)).clone() else { panic!() };
        *result_mut(writer(history, "sixth")) = OpResult::Put { prev: kvs.into_iter().next() };
    }),
    (Rule::Consistent, "a transaction that reports the wrong branch", |history| {
        let OpResult::Txn { succeeded, .. } = result_mut(writer(history, "never")) else { panic!() };
        *succeeded = true;
    }),
    (Rule::RealTime, "a read that is older than an acknowledged write", stale_read),
    (Rule::Monotonic, "the same, of one client", stale_read),
    (Rule::RealTime, "a write acknowledged with a revision from before its call", |history| {
        let last = writer(history, "last").returned;
        writer(history, "second").called = last.unwrap();
    }),
    (Rule::RealTime, "a read that is older than an event of a watcher", |history| {
        let last = history.watches[0].notifications.last().unwrap().0;
        let read = reader(history);
        read.client = 77;
        read.called = last;
    }),
    (Rule::Ordered, "events out of order", |history| {
        let first = events_mut(&mut history.watches[0], 0).clone();
        let second = events_mut(&mut history.watches[0], 1);
        let second = std::mem::replace(second, first);
        *events_mut(&mut history.watches[0], 0) = second;
    }),
    (Rule::Unique, "an event that is delivered twice", |history| {
        let last = history.watches[1].notifications.last().unwrap().clone();
        let again = events_mut(&mut history.watches[1], 0).clone();
        history.watches[1].notifications.push((last.0, Notification::Events { revision: 8, events: again }));
    }),
    (Rule::Reliable, "a missing event in the middle", |history| {
        events_mut(&mut history.watches[1], 1).clear();
    }),
    (Rule::Reliable, "half of a revision", |history| {
        events_mut(&mut history.watches[1], 0).pop();
    }),
    (Rule::Atomic, "a revision in two responses", |history| {
        let at = history.watches[1]
            .notifications
            .iter()
            .position(|(_, notification)| matches!(notification, Notification::Events { .. }))
            .unwrap();
        let half = events_mut(&mut history.watches[1], 0).pop().unwrap();
        let moment = history.watches[1].notifications[at].0;
        history.watches[1]
            .notifications
            .insert(at + 1, (moment, Notification::Events { revision: 4, events: vec![half] }));
    }),
    (Rule::Resumable, "a watch that starts too late", |history| {
        events_mut(&mut history.watches[1], 0).clear();
    }),
    (Rule::Resumable, "a watch that starts too early", |history| {
        history.watches[1].spec.start = 5;
    }),
    (Rule::Bookmarkable, "an event after the progress of a later revision", |history| {
        let at = bookmark(&history.watches[1]);
        let bookmark = history.watches[1].notifications.remove(at);
        history.watches[1].notifications.insert(1, bookmark);
    }),
    (Rule::Bookmarkable, "progress before all events were delivered", |history| {
        let late = history.watches[1].notifications.len() - 2;
        assert!(matches!(history.watches[1].notifications[late].1, Notification::Events { .. }));
        history.watches[1].notifications.remove(late);
    }),
    (Rule::Filtered, "a key that was not requested", |history| {
        history.watches[1].spec.keys = Keys::Prefix("a1".into());
    }),
    (Rule::Filtered, "an event that was filtered out", |history| {
        history.watches[1].spec.filter = Some(Filter::NoPut);
    }),
    (Rule::Created, "a wrong create revision", |history| {
        let Change::Put(kv) = &mut events_mut(&mut history.watches[1], 2)[0].change else { panic!() };
        kv.create_revision -= 1;
    }),
    (Rule::Created, "a wrong version", |history| {
        let Change::Put(kv) = &mut events_mut(&mut history.watches[0], 0)[0].change else { panic!() };
        kv.version = 2;
    }),
    (Rule::PrevKv, "a missing previous value", |history| {
        events_mut(&mut history.watches[0], 2)[0].prev = None;
    }),
    (Rule::PrevKv, "a previous value for a new key", |history| {
        let Change::Put(kv) = events_mut(&mut history.watches[0], 0)[0].change.clone() else { panic!() };
        events_mut(&mut history.watches[0], 0)[0].prev = Some(kv);
    }),
];

#[test]
fn each_rule_finds_its_violation() {
    for (rule, name, mutate) in MUTATIONS {
        let mut history = sample();
        mutate(&mut history);
        let found = check(&history).expect_err(name);
        assert!(found.iter().any(|violation| violation.rule == *rule), "{name}: {found:?}");
    }
}

/// Moves a read to the end, but keeps its old response.
fn stale_read(history: &mut History) {
    let last = writer(history, "last").returned.unwrap();
    reader(history).called = last;
}

/// Replaces the value in the event of the sixth write by the indeterminate write's value.
fn rewrite_sixth(notification: &mut Notification) {
    let Notification::Events { events, .. } = notification else { return };
    for event in events {
        if let Change::Put(kv) = &mut event.change
            && kv.value == "sixth"
        {
            "happened".clone_into(&mut kv.value);
        }
    }
}

/// Calls of many clients overlap randomly, and are applied and completed in random order.
#[test]
fn concurrent_clients_of_a_correct_store_break_no_rule() {
    for seed in 0..60 {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut store = CorrectStore::new();
        store.watch(WatchSpec::everything());
        for step in 0..300 {
            match rng.random_range(0..10) {
                0..4 => store.call(rng.random_range(0..8), request(&mut rng, step)),
                4..7 => store.execute(&mut rng),
                7..9 => store.respond(&mut rng),
                _ => store.progress(),
            }
        }
        let history = store.history();
        let report = check(&history).unwrap_or_else(|found| panic!("seed {seed}: {found:#?}"));
        assert!(report.unknown > 0 && report.acknowledged > 5, "seed {seed}: {report}");
    }
}

/// A random request. Each value is unique.
fn request(rng: &mut Xoshiro256PlusPlus, step: usize) -> Request {
    let key = format!("k{}", rng.random_range(0..4));
    match rng.random_range(0..6) {
        0 | 1 => Request::put(key, format!("v{step}")),
        2 => Request::Delete { keys: Keys::One(key), prev: true },
        3 => Request::Txn {
            compares: vec![Compare { key: key.clone(), target: Target::Version(rng.random_range(0..3)) }],
            success: vec![Request::put(key.clone(), format!("v{step}")), Request::put("both", format!("w{step}"))],
            failure: vec![Request::Delete { keys: Keys::One(key), prev: false }],
        },
        4 => Request::read(Keys::Prefix("k".into())),
        _ => Request::Range { keys: Keys::All, revision: 0, serializable: true, limit: 0 },
    }
}

/// In [`check`] the search runs only if no other rule is broken. It must also work alone.
#[test]
fn the_search_finds_violations_by_itself() {
    let cases: [(&str, Mutation); 4] = [
        ("a read that is older than an acknowledged write", stale_read),
        ("an acknowledged write without effect", |history| {
            writer(history, "second").request = Request::put("b", "another");
        }),
        ("a transaction that reports the wrong branch", |history| {
            let OpResult::Txn { succeeded, .. } = result_mut(writer(history, "never")) else { panic!() };
            *succeeded = true;
        }),
        ("a write with an earlier revision than a call before it", |history| {
            let last = writer(history, "last").returned.unwrap();
            writer(history, "second").called = last;
        }),
    ];
    let searched = |history: &History| {
        let log = Log::from_watches(&history.watches).unwrap();
        let found = indeterminate::assign(&log, &history.operations, &real_time::known_revisions(history));
        linearizability::check(&log, &history.operations, &found)
    };
    assert_eq!(searched(&sample()), None);
    for (name, mutate) in cases {
        let mut history = sample();
        mutate(&mut history);
        assert_eq!(searched(&history).expect(name).rule, Rule::Linearizable, "{name}");
    }
}

#[test]
fn a_saved_history_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history.jsonl");
    let history = sample();
    history.save(&path).unwrap();
    assert_eq!(History::load(&path).unwrap(), history);
}

#[test]
fn a_lease_expires_without_a_request_but_only_as_a_whole() {
    let leased = |key: &str, value: &str| Request::Put { key: key.into(), value: value.into(), lease: 7, prev: false };
    let mut store = CorrectStore::new();
    store.watch(WatchSpec::everything());
    store.issue(&leased("a", "1"));
    store.issue(&leased("b", "2"));
    store.apply(&Request::Delete { keys: Keys::All, prev: false });
    check(&store.history()).unwrap();

    let mut store = CorrectStore::new();
    store.watch(WatchSpec::everything());
    store.issue(&leased("a", "1"));
    store.issue(&leased("b", "2"));
    store.apply(&Request::Delete { keys: Keys::One("a".into()), prev: false });
    assert_eq!(check(&store.history()).unwrap_err()[0].rule, Rule::Requested);
}

/// Calls do not overlap just because the clock stands still.
#[test]
fn timestamps_are_ordered_even_if_the_clock_stands_still() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let recorder = Recorder::new(|| {
        CALLS.fetch_add(1, Ordering::Relaxed);
        0
    });
    let call = recorder.call(1, "a", Request::read(Keys::All));
    recorder.returned(call, Outcome::Failed("no".into()));
    recorder.call(1, "a", Request::read(Keys::All));
    let operations = recorder.history().operations;
    assert!(operations[0].returned.unwrap() < operations[1].called);
    assert_eq!(CALLS.load(Ordering::Relaxed), 3);
}

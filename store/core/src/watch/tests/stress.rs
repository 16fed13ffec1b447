//! Compares watchers with the model, with lag, logical and physical compactions, and watcher churn.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};
use types::{KeyRange, Revision};

use super::*;
use crate::{
    Change, Command, KeyValue, Limits, QueueLimits,
    tests::{
        Fixture,
        model::{Model, ModelEvent},
        strategy,
    },
};

/// One step of a test.
#[derive(Clone, Debug)]
enum Step {
    Batch(Vec<Command>),
    /// Another member applies more commands, and this store installs its snapshot.
    InstallSnapshot(Vec<Command>),
    PhysicalCompaction,
    PhysicalCompactionOfOther,
    Watch {
        id: i64,
        keys: KeyRange,
        start: Option<i64>,
        filter: Filter,
        prev_kv: bool,
    },
    Cancel {
        id: i64,
    },
    /// Number of messages to read from the stream.
    Read {
        responses: usize,
    },
    Progress,
}

fn step() -> impl Strategy<Value = Step> {
    let filter = prop_oneof![
        4 => Just(Filter::default()),
        1 => Just(Filter { no_put: true, no_delete: false }),
        1 => Just(Filter { no_put: false, no_delete: true }),
    ];
    prop_oneof![
        8 => vec(strategy::command(), 1..8).prop_map(Step::Batch),
        1 => vec(strategy::command(), 0..12).prop_map(Step::InstallSnapshot),
        1 => Just(Step::PhysicalCompaction),
        1 => Just(Step::PhysicalCompactionOfOther),
        4 => (0..6_i64, strategy::keys(), prop::option::of(1..40_i64), filter, any::<bool>())
            .prop_map(|(id, keys, start, filter, prev_kv)| Step::Watch { id, keys, start, filter, prev_kv }),
        1 => (0..6_i64).prop_map(|id| Step::Cancel { id }),
        4 => (1..12_usize).prop_map(|responses| Step::Read { responses }),
        1 => Just(Step::Progress),
    ]
}

/// A watcher, and what it must receive.
struct ModelWatcher {
    request: WatchRequest,
    next: i64,
}

struct WatchModelTest {
    fixture: Fixture,
    /// Another member with the same log.
    other: Fixture,
    model: Model,
    stream: WatchStream,
    watchers: BTreeMap<i64, ModelWatcher>,
    progress: Option<Revision>,
}

impl WatchModelTest {
    fn new() -> Self {
        let tiny = QueueLimits { revisions: 2, bytes: 1 << 20 };
        let limits =
            Limits { watch_queue: tiny, dispatch_queue: QueueLimits { revisions: 6, ..tiny }, ..Limits::default() };
        let other = Fixture::with_limits(limits.clone());
        let fixture = Fixture::with_limits(limits);
        let stream = fixture.view().watches().stream();
        Self { fixture, other, model: Model::default(), stream, watchers: BTreeMap::new(), progress: None }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Batch(commands) => {
                for command in &commands {
                    let _response = self.model.apply(command);
                }
                self.other.apply(commands.clone());
                self.fixture.apply(commands);
            }
            Step::InstallSnapshot(commands) => {
                for command in &commands {
                    let _response = self.model.apply(command);
                }
                self.other.apply_without_cleanup(commands);
                self.fixture.install_snapshot(&self.other);
                self.fixture.clean_up_leases();
                self.other.clean_up_leases();
            }
            Step::PhysicalCompaction => {
                self.fixture.compact_physically();
            }
            Step::PhysicalCompactionOfOther => {
                self.other.compact_physically();
            }
            Step::Watch { id, keys, start, filter, prev_kv } => self.watch(id, keys, start, filter, prev_kv),
            Step::Cancel { id } => assert_eq!(self.stream.cancel(WatchId(id)), self.watchers.remove(&id).is_some()),
            Step::Read { responses } => self.read(responses).await,
            Step::Progress => {
                self.stream.request_progress();
                self.progress = Some(self.model.revision());
            }
        }
    }

    fn watch(&mut self, id: i64, keys: KeyRange, start: Option<i64>, filter: Filter, prev_kv: bool) {
        let at = start.map_or(WatchStart::Next, |start| WatchStart::At(Revision::new(start).expect("positive")));
        let request = WatchRequest { id: WatchId(id), keys, start: at, filter, prev_kv };
        let created = self.stream.watch(request.clone());
        assert_eq!(created.is_err(), self.watchers.contains_key(&id));
        if created.is_ok() {
            let next = start.unwrap_or(self.model.revision().get() + 1);
            self.watchers.insert(id, ModelWatcher { request, next });
        }
    }

    /// Reads up to `responses` messages, if the watchers must get that many.
    async fn read(&mut self, responses: usize) {
        for _ in 0..responses {
            if self.watchers.values().all(|watcher| self.missing(watcher).is_none()) {
                return;
            }
            self.read_one().await;
        }
    }

    async fn read_one(&mut self) {
        match next(&mut self.stream).await {
            WatchResponse::Events(events) => self.check_events(&events),
            WatchResponse::Compacted { watcher, oldest } => {
                let cancelled = self.watchers.remove(&watcher.0).expect("an existing watcher");
                assert!(
                    cancelled.next < oldest.get() && oldest.get() <= self.model.compacted,
                    "cancelled without a reason"
                );
            }
            WatchResponse::Progress { revision, .. } => {
                assert!(revision >= self.progress.take().expect("requested"));
                let is_missing_events = |watcher: &ModelWatcher| {
                    self.missing(watcher).is_some_and(|(missing, _)| missing <= revision.get())
                };
                assert!(!self.watchers.values().any(is_missing_events), "progress overtook its events");
            }
        }
    }

    fn check_events(&mut self, events: &Events) {
        let id = events.watcher().0;
        let delivered: Vec<_> = events.iter().collect();
        for delivered in delivered.chunk_by(|(one, _), (next, _)| one.revision() == next.revision()) {
            let (revision, missing) =
                self.missing(&self.watchers[&id]).expect("nothing is delivered that is not expected");
            assert_eq!(delivered[0].0.revision().get(), revision, "watcher {id} has a gap or a duplicate");
            assert_eq!(delivered.iter().map(|(change, _)| model_event(change)).collect::<Vec<_>>(), missing);
            for (change, previous) in delivered {
                self.check_previous(&self.watchers[&id], revision, change.key(), *previous);
            }
            self.watchers.get_mut(&id).expect("it is there").next = revision + 1;
        }
        assert_eq!(events.revision().get(), self.watchers[&id].next - 1);
    }

    /// The previous key-value must be there if it was requested, unless it is compacted.
    fn check_previous(&self, watcher: &ModelWatcher, revision: i64, key: &bytes::Bytes, delivered: Option<&KeyValue>) {
        let before = usize::try_from(revision - 2).expect("the first revision has no events");
        let expected = self.model.states[before].get(key).filter(|_| watcher.request.prev_kv);
        let compacted = revision - 1 < self.model.compacted;
        assert!(delivered == expected || (delivered.is_none() && compacted), "{delivered:?} instead of {expected:?}");
    }

    /// The next revision that a watcher must receive, with its changes.
    fn missing(&self, watcher: &ModelWatcher) -> Option<(i64, Vec<ModelEvent>)> {
        (watcher.next..=self.model.revision().get()).find_map(|revision| {
            let events = &self.model.events[usize::try_from(revision - 1).expect("positive")];
            let wanted = |(key, kv): &&ModelEvent| {
                let Filter { no_put, no_delete } = watcher.request.filter;
                watcher.request.keys.contains(key) && !if kv.is_some() { no_put } else { no_delete }
            };
            let missing: Vec<_> = events.iter().filter(wanted).cloned().collect();
            (!missing.is_empty()).then_some((revision, missing))
        })
    }
}

fn model_event(change: &Change) -> ModelEvent {
    match change {
        Change::Put(kv) => (kv.key.clone(), Some(kv.clone())),
        Change::Delete { key, .. } => (key.clone(), None),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn every_watcher_sees_every_event_once_in_order(steps in vec(step(), 1..60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(async {
            let mut test = WatchModelTest::new();
            for step in steps {
                test.step(step).await;
            }
            test.read(usize::MAX).await;
        });
    }
}

/// A writer that does not wait, a physical compactor, and readers of different speed, each on its own thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_any_speed_receive_every_revision() {
    const REVISIONS: i64 = 6000;
    let queue = QueueLimits { revisions: 16, bytes: 1 << 20 };
    let mut fixture = Fixture::with_limits(Limits { watch_queue: queue, dispatch_queue: queue, ..Limits::default() });
    let readers: Vec<_> = (0..4_u64)
        .map(|pause_every| {
            let mut stream = Reader::new(&fixture);
            stream.watch(request(0, KeyRange::prefix("k"), WatchStart::Next)).expect("a free id");
            tokio::spawn(async move {
                for expected in 2..=REVISIONS {
                    assert_eq!(events(&mut stream, 0).await.0, expected);
                    if pause_every > 0 && expected % 500 == 0 {
                        tokio::time::sleep(Duration::from_millis(pause_every)).await;
                    }
                }
            })
        })
        .collect();
    let writer = tokio::task::spawn_blocking(move || {
        for first in (2..=REVISIONS).step_by(7) {
            let last = (first + 6).min(REVISIONS);
            fixture.apply((first..=last).map(|value| crate::tests::put(&format!("k{}", value % 10), "v")).collect());
        }
        fixture
    });
    for reader in readers {
        reader.await.expect("it received every revision");
    }
    drop(writer.await.expect("it wrote"));
}

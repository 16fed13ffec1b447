//! Each watcher gets each event once and in order, with lag, compactions, and watcher churn.

mod examples;
mod stress;

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    ops::{Deref, DerefMut},
    time::Duration,
};

use super::*;
use crate::tests::Fixture;

/// What a watcher received: the revision, and each change as text.
pub(super) type Received = (i64, Vec<String>);

/// The next message. Fails instead of hanging if there is none.
pub(super) async fn next(stream: &mut WatchStream) -> WatchResponse {
    with_timeout(stream.next()).await.expect("the engine works").expect("the store is open")
}

pub(super) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("no timeout")
}

pub(super) fn request(id: i64, keys: KeyRange, start: WatchStart) -> WatchRequest {
    WatchRequest { id: WatchId(id), keys, start, filter: Filter::default(), prev_kv: false }
}

/// Reads a stream revision by revision and watcher by watcher, even if several arrive together.
pub(super) struct Reader {
    stream: WatchStream,
    waiting: BTreeMap<WatchId, VecDeque<Received>>,
}

impl Reader {
    pub(super) fn new(fixture: &Fixture) -> Self {
        Self { stream: fixture.view().watches().stream(), waiting: BTreeMap::new() }
    }
}

impl Deref for Reader {
    type Target = WatchStream;

    fn deref(&self) -> &WatchStream {
        &self.stream
    }
}

impl DerefMut for Reader {
    fn deref_mut(&mut self) -> &mut WatchStream {
        &mut self.stream
    }
}

/// The next revision for watcher `id`. Fails if another message comes first.
pub(super) async fn events(reader: &mut Reader, id: i64) -> Received {
    loop {
        if let Some(delivered) = reader.waiting.get_mut(&WatchId(id)).and_then(VecDeque::pop_front) {
            return delivered;
        }
        match next(&mut reader.stream).await {
            WatchResponse::Events(events) => {
                reader.waiting.entry(events.watcher()).or_default().extend(received_from(&events));
            }
            other => panic!("{other:?} instead of events"),
        }
    }
}

fn received_from(events: &Events) -> Vec<Received> {
    let change = |(change, previous): &(&Change, Option<&crate::KeyValue>)| {
        let text = match change {
            Change::Put(kv) => format!("put {}", crate::tests::text(kv)),
            Change::Delete { key, .. } => format!("delete {}", String::from_utf8_lossy(key)),
        };
        previous.map_or(text.clone(), |previous| format!("{text} was {}", crate::tests::text(previous)))
    };
    let changes: Vec<_> = events.iter().collect();
    let revisions = changes.chunk_by(|(one, _), (next, _)| one.revision() == next.revision());
    revisions.map(|changes| (changes[0].0.revision().get(), changes.iter().map(change).collect())).collect()
}

/// Waits until everything published is dispatched.
pub(super) async fn dispatched(fixture: &Fixture) {
    let hub = fixture.view().watches();
    with_timeout(hub.dispatched(hub.published())).await;
}

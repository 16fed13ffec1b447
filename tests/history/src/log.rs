//! All changes of the store, in order.

use super::{
    Rule, Violation,
    operation::Keys,
    state::State,
    watch::{Change, Event, Watch},
};

/// The changes of revisions 2, 3 and so on, without a gap. Each event has the previous state of its key.
pub struct Log {
    revisions: Vec<Vec<Event>>,
}

/// The first revision with a change. The empty store is at revision 1.
const FIRST: i64 = 2;

impl Log {
    /// Merges the events of all watches of all keys. Where two watches differ, the first one wins; each watch is
    /// compared with the log later.
    ///
    /// # Errors
    /// [`Rule::Complete`] if a revision is missing; [`Rule::Created`] if changes do not follow from those before.
    pub fn from_watches(watches: &[Watch]) -> Result<Self, Violation> {
        let mut log = Self { revisions: Vec::new() };
        for watch in watches.iter().filter(|watch| watch.spec.keys == Keys::All && watch.spec.filter.is_none()) {
            let events: Vec<_> = watch.events().collect();
            for events in events.chunk_by(|one, other| one.revision == other.revision) {
                log.add_revision(events);
            }
        }
        if let Some(at) = log.revisions.iter().position(Vec::is_empty) {
            return Err(Violation::new(Rule::Complete, format!("no watcher received revision {}", revision(at))));
        }
        log.replay()?;
        Ok(log)
    }

    /// Adds the events of one revision, unless it is known. A key changes only once in a revision, so repeated events
    /// are an error of the watch.
    fn add_revision(&mut self, events: &[&Event]) {
        let Some(at) = position(events[0].revision) else { return };
        if self.revisions.len() <= at {
            self.revisions.resize(at + 1, Vec::new());
        }
        let known = &mut self.revisions[at];
        if known.is_empty() {
            for event in events {
                if known.iter().all(|known| known.key() != event.key()) {
                    known.push((*event).clone());
                }
            }
        }
    }

    /// Adds the previous state of the key to each event, and checks that the event follows from it.
    fn replay(&mut self) -> Result<(), Violation> {
        let mut state = State::default();
        for (at, events) in self.revisions.iter_mut().enumerate() {
            let revision = revision(at);
            for event in &mut *events {
                event.prev = state.get(event.key()).cloned();
                if !follows(revision, event) {
                    return Err(Violation::new(
                        Rule::Created,
                        format!("the event does not follow from the one before: {event:?}"),
                    ));
                }
            }
            state.apply(events);
        }
        Ok(())
    }

    /// The last revision. 1 if nothing was changed.
    pub fn last(&self) -> i64 {
        revision(self.revisions.len()) - 1
    }

    /// The changes of a revision. Empty if the log does not have it.
    pub fn at(&self, revision: i64) -> &[Event] {
        position(revision).and_then(|at| self.revisions.get(at)).map_or(&[], Vec::as_slice)
    }

    /// All revisions with their changes, in order.
    pub fn iter(&self) -> impl Iterator<Item = (i64, &[Event])> {
        self.revisions.iter().enumerate().map(|(at, events)| (revision(at), events.as_slice()))
    }

    /// All changes of the revisions `from` to `to`, both included.
    pub fn between(&self, from: i64, to: i64) -> impl Iterator<Item = &Event> {
        let end = position(to + 1).unwrap_or(0).min(self.revisions.len());
        let start = position(from).unwrap_or(0).min(end);
        self.revisions[start..end].iter().flatten()
    }
}

/// Whether two lists of events have the same changes, ignoring previous values.
pub(crate) fn same(one: &[Event], other: &[Event]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(one, other)| one.change == other.change)
}

/// Whether an event is possible after the previous state of its key.
fn follows(revision: i64, event: &Event) -> bool {
    match (&event.change, &event.prev) {
        (Change::Delete(_), prev) => prev.is_some(),
        (Change::Put(kv), None) => (kv.mod_revision, kv.create_revision, kv.version) == (revision, revision, 1),
        (Change::Put(kv), Some(prev)) => {
            (kv.mod_revision, kv.create_revision, kv.version) == (revision, prev.create_revision, prev.version + 1)
        }
    }
}

fn position(revision: i64) -> Option<usize> {
    usize::try_from(revision - FIRST).ok()
}

fn revision(at: usize) -> i64 {
    FIRST + i64::try_from(at).expect("a history has fewer revisions than 2^63")
}

//! Records operations and watches while they run.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Write as _},
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

use super::{
    operation::{Operation, Outcome, Request},
    watch::{Notification, Watch, WatchSpec},
};

/// A point in time. `order` is unique and defines the order; `ns` is only for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp {
    /// The position among all timestamps of the history.
    pub order: u64,
    /// Nanoseconds since the start of the history.
    pub ns: u64,
}

/// All operations and watches of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The operations, in the order of their calls.
    pub operations: Vec<Operation>,
    /// The watches, in the order of their start.
    pub watches: Vec<Watch>,
}

/// One line of a saved history.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Operation(Operation),
    Watch(Watch),
}

impl History {
    /// Saves the history, with one operation or watch in each line, as JSON.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        let operations = self.operations.iter().cloned().map(Line::Operation);
        for line in operations.chain(self.watches.iter().cloned().map(Line::Watch)) {
            serde_json::to_writer(&mut file, &line)?;
            file.write_all(b"\n")?;
        }
        file.flush()
    }

    /// Reads a saved history.
    pub fn load(path: &Path) -> io::Result<Self> {
        let mut history = Self::default();
        for line in BufReader::new(File::open(path)?).lines() {
            match serde_json::from_str(&line?)? {
                Line::Operation(operation) => history.operations.push(operation),
                Line::Watch(watch) => history.watches.push(watch),
            }
        }
        Ok(history)
    }
}

/// The index of an in-flight call.
#[derive(Clone, Copy, Debug)]
pub struct Call(usize);

/// The index of an open watch.
#[derive(Clone, Copy, Debug)]
pub struct WatchId(usize);

/// The recorder of a run, shared by all clients. A client reports a call before it sends the request, and its end after
/// it has the response. So calls that are recorded one after the other did not overlap.
pub struct Recorder {
    clock: Box<dyn Fn() -> u64 + Send + Sync>,
    recorded: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    logical_clock: u64,
    history: History,
}

impl Recorder {
    /// `clock` returns the nanoseconds since the start of the run. It is monotonic, but need not advance.
    pub fn new(clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { clock: Box::new(clock), recorded: Mutex::default() }
    }

    /// Records the start of a call. Its outcome is unknown until [`returned`](Self::returned).
    pub fn call(&self, client: u32, endpoint: &str, request: Request) -> Call {
        let mut recorded = self.lock();
        let called = self.now(&mut recorded);
        let id = recorded.history.operations.len();
        let endpoint = endpoint.to_owned();
        let outcome = Outcome::Unknown("in flight".to_owned());
        let operation = Operation { id, client, endpoint, called, returned: None, request, outcome };
        recorded.history.operations.push(operation);
        Call(id)
    }

    /// Records the outcome of a call.
    pub fn returned(&self, call: Call, outcome: Outcome) {
        let mut recorded = self.lock();
        let now = self.now(&mut recorded);
        let operation = &mut recorded.history.operations[call.0];
        operation.returned = Some(now);
        operation.outcome = outcome;
    }

    /// Records the start of a watch.
    pub fn watch(&self, client: u32, endpoint: &str, spec: WatchSpec) -> WatchId {
        let mut recorded = self.lock();
        let opened = self.now(&mut recorded);
        let id = recorded.history.watches.len();
        let endpoint = endpoint.to_owned();
        recorded.history.watches.push(Watch { id, client, endpoint, opened, spec, notifications: Vec::new() });
        WatchId(id)
    }

    /// Records a response to a watch.
    pub fn notified(&self, watch: WatchId, notification: Notification) {
        let mut recorded = self.lock();
        let now = self.now(&mut recorded);
        recorded.history.watches[watch.0].notifications.push((now, notification));
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.lock().history.clone()
    }

    fn now(&self, recorded: &mut Recorded) -> Timestamp {
        recorded.logical_clock += 1;
        Timestamp { order: recorded.logical_clock, ns: (self.clock)() }
    }

    /// Locks the record, even if another client has panicked. That is safe, because each change of the record is a
    /// single assignment.
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

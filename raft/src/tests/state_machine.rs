//! A state machine that stores every command it applies. Tests can pause it or make it fail.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
};

use bytes::{Buf, BufMut, Bytes};
use engine::{Batch, Durability, Engine, Keyspace, Read};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use types::Release;

use crate::{CommittedEntry, SnapshotPart, SnapshotReceiver, StateMachine, StateMachineError, StateSnapshot};

const COMMANDS: Keyspace = Keyspace::new("commands");
const APPLIED_STATE: Keyspace = Keyspace::new("applied_state");
pub(crate) const KEYSPACES: &[Keyspace] = &[COMMANDS, APPLIED_STATE];

/// A command's position among the applied commands, and the command.
pub(crate) type Response = (u64, Bytes);

pub(crate) struct TestStateMachine {
    engine: Engine,
    partial_snapshots: PartialSnapshots,
    next: u64,
    version: Option<Release>,
    pub(crate) syncs: Arc<AtomicU64>,
    /// Syncs wait while a test holds this.
    pub(crate) stall: Arc<tokio::sync::Mutex<()>>,
    gate: Option<Gate>,
    fails_at: Option<Bytes>,
}

/// Pauses the state machine before each entry with commands.
struct Gate {
    entered: mpsc::Sender<()>,
    permits: Receiver<()>,
}

/// The test's side of a gate. When `permits` is dropped, the gate stays open.
pub(crate) struct GateControl {
    pub(crate) entered: mpsc::Receiver<()>,
    pub(crate) permits: SyncSender<()>,
}

impl TestStateMachine {
    pub(crate) fn new(engine: Engine) -> Self {
        let next = read(&engine).len() as u64;
        let version = version_in(&read(&engine));
        let partial_snapshots = PartialSnapshots::default();
        let syncs = Arc::default();
        let stall = Arc::default();
        Self { engine, partial_snapshots, next, version, syncs, stall, gate: None, fails_at: None }
    }

    /// Stores partially received snapshots in `partial_snapshots`.
    pub(crate) fn receiving_snapshots_in(self, partial_snapshots: PartialSnapshots) -> Self {
        Self { partial_snapshots, ..self }
    }

    pub(crate) fn gated(mut self) -> (Self, GateControl) {
        let (entered, control_entered) = mpsc::channel(100);
        let (control_permits, permits) = sync_channel(100);
        self.gate = Some(Gate { entered, permits });
        (self, GateControl { entered: control_entered, permits: control_permits })
    }

    /// Fails instead of applying an entry with this command.
    pub(crate) fn failing_at(mut self, command: Bytes) -> Self {
        self.fails_at = Some(command);
        self
    }

    fn wait_at_gate(&mut self) {
        if let Some(gate) = &mut self.gate {
            let _ = gate.entered.try_send(());
            let _ = gate.permits.recv();
        }
    }
}

impl StateMachine for TestStateMachine {
    type Response = Response;

    fn applied_state(&self) -> Result<Option<Bytes>, StateMachineError> {
        self.engine.get(APPLIED_STATE, b"").map_err(StateMachineError::new)
    }

    fn version(&self) -> Option<Release> {
        self.version
    }

    fn apply(
        &mut self,
        entries: Vec<CommittedEntry>,
        applied_state: Bytes,
    ) -> Result<Vec<Vec<Response>>, StateMachineError> {
        if entries.iter().any(|entry| !entry.commands.is_empty()) {
            self.wait_at_gate();
            while self.partial_snapshots.is_hung.load(Ordering::Relaxed) {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        }
        let mut batch = Batch::new();
        let mut responses = Vec::new();
        for entry in entries {
            let mut echoed = Vec::new();
            for command in entry.commands {
                if self.fails_at.as_ref() == Some(&command) {
                    return Err(StateMachineError::new("injected failure"));
                }
                batch.put(COMMANDS, Bytes::copy_from_slice(&self.next.to_be_bytes()), command.clone());
                self.version = self.version.max(version_in(std::slice::from_ref(&command)));
                echoed.push((self.next, command));
                self.next += 1;
            }
            responses.push(echoed);
        }
        batch.put(APPLIED_STATE, Bytes::new(), applied_state);
        self.engine.write(batch, Durability::Buffered).map_err(StateMachineError::new)?;
        Ok(responses)
    }

    fn sync(&self) -> impl Future<Output = Result<(), StateMachineError>> + Send + 'static {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let synced = self.engine.sync().map_err(StateMachineError::new);
        let stall = Arc::clone(&self.stall);
        async move {
            drop(stall.lock().await);
            synced
        }
    }

    fn snapshot(&mut self) -> Result<Arc<dyn StateSnapshot>, StateMachineError> {
        static SNAPSHOTS: AtomicU64 = AtomicU64::new(0);
        let mut commands = Vec::new();
        for command in read(&self.engine) {
            commands.put_u64(command.len() as u64);
            commands.put_slice(&command);
        }
        let parts = [("applied_state", self.applied_state()?.unwrap_or_default()), ("commands", commands.into())];
        let parts =
            parts.map(|(name, bytes)| (SnapshotPart { name: name.to_owned(), bytes: bytes.len() as u64 }, bytes));
        let (parts, bytes) = parts.into_iter().unzip();
        Ok(Arc::new(TestSnapshot {
            id: format!("snapshot {}", SNAPSHOTS.fetch_add(1, Ordering::Relaxed)),
            parts,
            bytes,
        }))
    }

    fn receive_snapshot(&mut self, id: &str) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        let mut by_id = self.partial_snapshots.by_id.lock();
        by_id.retain(|received, _| received == id);
        let parts = Arc::clone(by_id.entry(id.to_owned()).or_default());
        Ok(Box::new(TestSnapshotReceiver { parts, written: Arc::clone(&self.partial_snapshots.written) }))
    }

    fn install(&mut self, received: Box<dyn SnapshotReceiver>) -> Result<(), StateMachineError> {
        let received: Box<dyn Any> = received;
        let received = received
            .downcast::<TestSnapshotReceiver>()
            .map_err(|_| StateMachineError::new("a receiver of another type"))?;
        let mut parts = received.parts.lock();
        let mut batch = Batch::new();
        batch.delete_range(COMMANDS, Bytes::new(), Bytes::from_static(&[u8::MAX; 9]));
        let mut commands = Bytes::from(parts.remove("commands").unwrap());
        let mut next = 0_u64;
        while !commands.is_empty() {
            let bytes = usize::try_from(commands.get_u64()).unwrap();
            batch.put(COMMANDS, Bytes::copy_from_slice(&next.to_be_bytes()), commands.split_to(bytes));
            next += 1;
        }
        batch.put(APPLIED_STATE, Bytes::new(), parts.remove("applied_state").unwrap());
        self.next = next;
        self.engine.write(batch, Durability::Synced).map_err(StateMachineError::new)?;
        self.version = version_in(&read(&self.engine));
        Ok(())
    }
}

/// A command that raises the cluster's version.
pub(crate) fn version(release: Release) -> Bytes {
    [b"version ", &release.number().to_be_bytes()[..]].concat().into()
}

/// The version after these commands.
fn version_in(commands: &[Bytes]) -> Option<Release> {
    let number = |command: &Bytes| Some(u32::from_be_bytes(command.strip_prefix(b"version ")?.try_into().ok()?));
    commands.iter().filter_map(number).map(Release::from_number).max()
}

/// Snapshots that are not completely received yet.
#[derive(Clone, Default)]
pub(crate) struct PartialSnapshots {
    by_id: Arc<Mutex<BTreeMap<String, ReceivedSnapshotParts>>>,
    /// Total bytes received.
    pub(crate) written: Arc<AtomicU64>,
    /// While this is set, the disk hangs, and so does the apply of any command.
    pub(crate) is_hung: Arc<std::sync::atomic::AtomicBool>,
}

type ReceivedSnapshotParts = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

struct TestSnapshot {
    id: String,
    parts: Vec<SnapshotPart>,
    bytes: Vec<Bytes>,
}

impl StateSnapshot for TestSnapshot {
    fn id(&self) -> &str {
        &self.id
    }

    fn parts(&self) -> &[SnapshotPart] {
        &self.parts
    }

    fn read(&self, part: usize, offset: u64, bytes: usize) -> Result<Bytes, StateMachineError> {
        let all = &self.bytes[part];
        let offset = usize::try_from(offset).unwrap();
        Ok(all.slice(offset..all.len().min(offset + bytes)))
    }
}

struct TestSnapshotReceiver {
    parts: ReceivedSnapshotParts,
    written: Arc<AtomicU64>,
}

impl SnapshotReceiver for TestSnapshotReceiver {
    fn received_bytes(&self, part: &SnapshotPart) -> u64 {
        self.parts.lock().get(&part.name).map_or(0, |bytes| bytes.len() as u64)
    }

    fn write(&mut self, part: &SnapshotPart, offset: u64, data: Bytes) -> Result<(), StateMachineError> {
        assert_eq!(offset, self.received_bytes(part));
        self.written.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.parts.lock().entry(part.name.clone()).or_default().extend_from_slice(&data);
        Ok(())
    }

    fn finish(&mut self, parts: &[SnapshotPart]) -> Result<(), StateMachineError> {
        assert!(parts.iter().all(|part| self.received_bytes(part) == part.bytes));
        Ok(())
    }
}

/// All applied commands, in order.
pub(crate) fn read(engine: &Engine) -> Vec<Bytes> {
    engine.rows(COMMANDS).unwrap().into_iter().map(|(_, command)| command.into()).collect()
}

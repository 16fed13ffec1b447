//! Tests of the whole store, mostly against a simple model.

#[cfg(test)]
mod alarms;
#[cfg(test)]
mod commands;
pub(crate) mod differential;
#[cfg(test)]
mod grants;
#[cfg(test)]
mod install_snapshot;
#[cfg(test)]
mod leases;
pub(crate) mod model;
#[cfg(test)]
mod physical_compaction;
#[cfg(test)]
pub(crate) mod properties;
#[cfg(test)]
mod ranges;
#[cfg(test)]
pub(crate) mod strategy;

use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, Durability, Engine, Keyspace, Options, Read};
use tempfile::TempDir;
use types::{KeyRange, LeaseId, Revision};

use crate::*;

/// A store with its engine, in memory or in a temporary directory.
pub(crate) struct Fixture {
    dir: Option<TempDir>,
    opened: Option<OpenStore>,
    limits: Limits,
}

struct OpenStore {
    engine: Engine,
    store: Store,
    view: View,
    compactor: PhysicalCompactor,
}

impl Fixture {
    pub(crate) fn in_memory() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        let opened = OpenStore::open(Engine::in_memory(Store::KEYSPACES), &limits);
        Self { dir: None, opened: Some(opened), limits }
    }

    /// Opens a store on an in-memory engine.
    pub(crate) fn on(engine: Engine) -> Self {
        let limits = Limits::default();
        Self { dir: None, opened: Some(OpenStore::open(engine, &limits)), limits }
    }

    pub(crate) fn engine(&self) -> Engine {
        self.opened.as_ref().expect("open").engine.clone()
    }

    pub(crate) fn on_disk() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let limits = Limits::default();
        let opened = OpenStore::open(open(&dir), &limits);
        Self { dir: Some(dir), opened: Some(opened), limits }
    }

    /// Closes the store and opens it again.
    pub(crate) fn reopen(&mut self) {
        let engine = self.opened().engine.clone();
        self.opened = None;
        let engine = match &self.dir {
            None => engine,
            Some(dir) => {
                drop(engine);
                open(dir)
            }
        };
        self.opened = Some(OpenStore::open(engine, &self.limits));
    }

    fn opened(&mut self) -> &mut OpenStore {
        self.opened.as_mut().expect("open")
    }

    pub(crate) fn view(&self) -> View {
        self.opened.as_ref().expect("open").view.clone()
    }

    /// Applies, writes and publishes commands as one batch. Then deletes the keys of revoked leases.
    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> Vec<Result<CommandResponse, Rejection>> {
        let responses = self.apply_without_cleanup(commands);
        self.clean_up_leases();
        responses
    }

    /// Deletes all keys of revoked leases.
    pub(crate) fn clean_up_leases(&mut self) {
        while !self.view().shared().lease_cleanups.borrow().is_empty() {
            self.apply_entries(vec![Entry { principal: Principal::Trusted, command: Command::CleanUpLeases }]);
        }
    }

    /// Applies, writes and publishes commands as one batch.
    pub(crate) fn apply_without_cleanup(&mut self, commands: Vec<Command>) -> Vec<Result<CommandResponse, Rejection>> {
        self.apply_entries(commands.into_iter().map(Entry::from).collect())
    }

    /// Like [`Fixture::apply`], on behalf of principals.
    pub(crate) fn apply_as(&mut self, entries: Vec<(Principal, Command)>) -> Vec<Result<CommandResponse, Rejection>> {
        let entries = entries.into_iter().map(|(principal, command)| Entry { principal, command });
        let responses = self.apply_entries(entries.collect());
        self.clean_up_leases();
        responses
    }

    pub(crate) fn apply_entries(&mut self, entries: Vec<Entry>) -> Vec<Result<CommandResponse, Rejection>> {
        let OpenStore { engine, store, .. } = self.opened();
        let mut batch = Batch::new();
        let apply = |entry| store.apply(&mut batch, entry).expect("the engine works");
        let responses = entries.into_iter().map(apply).collect();
        engine.write(batch, Durability::Buffered).expect("the engine works");
        store.publish();
        responses
    }

    pub(crate) fn run_as(&mut self, principal: &Principal, command: Command) -> Result<CommandResponse, Rejection> {
        self.apply_as(vec![(principal.clone(), command)]).remove(0)
    }

    /// Writes users and roles like an import. They take effect after [`Fixture::reopen`].
    pub(crate) fn restore_auth(&mut self, auth: &Auth) {
        let mut batch = Batch::new();
        auth.write(&mut batch);
        self.opened().engine.write(batch, Durability::Buffered).expect("the engine works");
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<CommandResponse, Rejection> {
        self.apply(vec![command]).remove(0)
    }

    /// Runs one step of the physical compactor.
    pub(crate) fn compact_physically(&mut self) -> PhysicalCompaction {
        self.opened().compactor.step().expect("the engine works")
    }

    pub(crate) fn finish_compaction(&mut self) {
        while self.compact_physically() == PhysicalCompaction::More {}
        // A physical compaction that was in progress had an older target.
        while self.compact_physically() == PhysicalCompaction::More {}
    }

    /// All rows of a keyspace.
    pub(crate) fn rows(&mut self, keyspace: Keyspace) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.opened().engine.rows(keyspace).expect("readable")
    }

    /// The current keys of a range, as `key=value`.
    pub(crate) fn pairs(&self, keys: KeyRange) -> Vec<String> {
        self.view().range(&Range::new(keys)).expect("readable").kvs.iter().map(text).collect()
    }
}

#[cfg(test)]
impl Fixture {
    /// The complete history. Panics if keys of a revoked lease are not deleted yet.
    fn history(&self, at: Option<Revision>) -> CompleteHistory {
        let view = self.view();
        let mut history = std::pin::pin!(view.complete_history(at));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let std::task::Poll::Ready(history) = history.as_mut().poll(&mut context) else {
            panic!("a lease cleanup is pending")
        };
        history
    }

    pub(crate) fn hash_keys(&self, at: Option<Revision>) -> Result<KeyHash, Failure> {
        self.history(at).hash_keys()
    }

    pub(crate) fn hash_all(&self) -> Result<KeyHash, Failure> {
        self.history(None).hash_all()
    }

    /// Installs a snapshot of another store, which has applied more of the same log.
    pub(crate) fn install_snapshot(&mut self, from: &Fixture) {
        let engine = from.copy_engine();
        let opened = self.opened();
        opened.store.reopen(engine.clone()).expect("a later state");
        opened.engine = engine;
    }

    /// Copies all rows to a new engine.
    pub(crate) fn copy_engine(&self) -> Engine {
        let from = self.engine();
        let copy = Engine::in_memory(Store::KEYSPACES);
        let mut batch = Batch::new();
        for &keyspace in Store::KEYSPACES {
            from.rows(keyspace).expect("readable").into_iter().for_each(|(key, value)| batch.put(keyspace, key, value));
        }
        copy.write(batch, Durability::Buffered).expect("the engine works");
        copy
    }

    /// Takes the physical compactor, to run it separately. Later steps use a new one.
    pub(crate) fn take_compactor(&mut self) -> PhysicalCompactor {
        let other = self.opened().store.compactor();
        std::mem::replace(&mut self.opened().compactor, other)
    }
}

impl OpenStore {
    fn open(engine: Engine, limits: &Limits) -> Self {
        let (store, view) = Store::open(engine.clone(), limits.clone()).expect("the engine works");
        Self { engine, compactor: store.compactor(), store, view }
    }
}

fn open(dir: &TempDir) -> Engine {
    Engine::open(dir.path(), Store::KEYSPACES, &Options::default()).expect("the directory is free")
}

pub(crate) fn text(kv: &KeyValue) -> String {
    format!("{}={}", String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value))
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn one(key: &str) -> KeyRange {
    KeyRange::One(bytes(key))
}

pub(crate) fn revision(value: i64) -> Revision {
    Revision::new(value).expect("positive")
}

pub(crate) fn lease(id: i64) -> LeaseId {
    LeaseId::new(id).expect("not 0")
}

pub(crate) fn put_op(key: &str, value: &str) -> Put {
    Put { key: bytes(key), value: PutValue::Set(bytes(value)), lease: PutLease::Set(None), prev_kv: false }
}

pub(crate) fn put(key: &str, value: &str) -> Command {
    Command::Put(put_op(key, value))
}

pub(crate) fn put_with_lease(key: &str, id: i64) -> Command {
    Command::Put(Put { lease: PutLease::Set(Some(lease(id))), ..put_op(key, "v") })
}

pub(crate) fn delete(keys: KeyRange) -> Command {
    Command::DeleteRange(DeleteRange { keys, prev_kv: false })
}

pub(crate) fn compact(revision: i64) -> Command {
    Command::Compact(Compact { revision })
}

pub(crate) fn grant(id: i64) -> Command {
    Command::LeaseGrant(LeaseGrant { id: lease(id), ttl: Duration::from_mins(1) })
}

pub(crate) fn revoke(ids: &[i64]) -> Command {
    Command::LeaseRevoke(LeaseRevoke { ids: ids.iter().map(|&id| lease(id)).collect() })
}

//! Server discovery: the control plane addresses of the cluster's members.
//!
//! Owns: the entry of this member below `/mesh/servers/`, and its lease.
//! In:   the store, which is read each second.
//! Out:  [`Directory`]: the control plane addresses and the load of all members, and the signal to close streams.
//!
//! - A member that has been down for a minute is not listed any more.
//! - A member that has lost its leader delivers no changes. So it closes its streams, and proxies fail over to another
//!   member. It still accepts new streams: if no member has a leader, a proxy that starts gets the last configuration.
//! - A member that is only slow keeps its streams, because reconnecting proxies would make it slower.
//! - Each member renews its lease every second. So the others see from its remaining TTL when that member is late.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use client::{Client, ClientError, Delete, Get, Op, Put, Txn};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tasks::TaskGroup;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info, warn};
use types::LeaseId;

use crate::schemas;

const KEY_PREFIX: &str = "/mesh/servers/";
/// The poll interval of the directory.
const INTERVAL: Duration = Duration::from_secs(1);
/// Without a successful read for this time, a member that knows no leader has lost it. A usual election is shorter.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Without a successful read for this time, even a member that knows a leader counts as having none. It may be busy, or
/// its disk may hang.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// A member without a leader closes the streams of about one proxy in this time.
const CLOSE_INTERVAL: Duration = Duration::from_millis(10);
/// Another member counts as late while the time since it last renewed its lease is in this range. After that time, its
/// proxies have failed over.
const LATE: Range<Duration> = Duration::from_secs(3)..Duration::from_secs(15);
/// A stream that is opened on a member without a leader is closed after this time.
const STALE_STREAM: Duration = Duration::from_secs(10);
/// How long a member is listed after it last renewed its lease.
const TTL: Duration = Duration::from_mins(1);

/// Why a member that has no leader closes its streams.
pub(crate) const NO_LEADER: &str = "this member has no leader, so it delivers no changes: connect to another member";

/// The control plane port of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerEntry {
    /// The name of the member.
    pub name: String,
    /// `HOST:PORT`, where proxies and other members reach its control plane port.
    pub address: String,
}

/// The value of an entry in the store.
#[derive(Debug, Serialize, Deserialize)]
struct StoredEntry {
    #[serde(flatten)]
    server: ServerEntry,
    /// The number of its proxies.
    proxies: usize,
}

/// The number of proxies at another member, to within its [`load_resolution`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberLoad {
    pub(crate) address: String,
    pub(crate) proxies: usize,
}

/// A member writes its number of proxies again when that differs by this much from the `stored` one.
pub(crate) fn load_resolution(stored: usize) -> usize {
    (stored / 100).max(4)
}

/// The members' numbers of proxies. They are kept apart from the [`DirectoryState`], whose changes wake every stream.
#[derive(Debug, Default)]
struct Loads {
    local: usize,
    others: Vec<MemberLoad>,
    is_other_late: bool,
}

/// This member in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalServer {
    /// The ID of the member, unique in the cluster.
    pub member: String,
    /// The value of its entry.
    pub server: ServerEntry,
}

/// What this member knows of the control plane ports. Clones share it.
#[derive(Clone, Debug)]
pub struct Directory {
    state: watch::Receiver<DirectoryState>,
    loads: Arc<Mutex<Loads>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct DirectoryState {
    /// The listed members, by their IDs.
    servers: BTreeMap<String, ServerEntry>,
    has_leader: bool,
}

impl Directory {
    /// Deletes all entries. Those in a restored backup would list the old members for a minute, also along with new
    /// ones at the same addresses. A running member writes its entry again.
    pub async fn clear(client: &Client) -> Result<(), ClientError> {
        client.delete(Delete::prefix(KEY_PREFIX)).await.map(drop)
    }

    /// The members that were alive within the last minute, by their ID. Empty until the first read.
    pub fn servers(&self) -> BTreeMap<String, ServerEntry> {
        self.state.borrow().servers.clone()
    }

    /// The addresses of the members. Waits until the first one is listed.
    pub async fn listed(mut self) -> Vec<String> {
        self.changed(&BTreeMap::new()).await.into_values().map(|server| server.address).collect()
    }

    /// Whether this member has had a leader within the last seconds.
    pub fn has_leader(&self) -> bool {
        self.state.borrow().has_leader
    }

    /// Sets the number of this member's proxies, and returns those of the other members.
    pub(crate) fn exchange_load(&self, proxies: usize) -> Vec<MemberLoad> {
        let mut loads = self.loads.lock();
        loads.local = proxies;
        loads.others.clone()
    }

    /// Whether another member has just stopped responding.
    pub(crate) fn is_another_member_late(&self) -> bool {
        self.loads.lock().is_other_late
    }

    /// Waits until the servers differ from `known`.
    pub(crate) async fn changed(&mut self, known: &BTreeMap<String, ServerEntry>) -> BTreeMap<String, ServerEntry> {
        let changed = self.state.wait_for(|state| state.servers != *known).await;
        let changed = changed.ok().map(|state| state.servers.clone());
        match changed {
            Some(servers) => servers,
            // The member is stopping, which also closes all streams.
            None => std::future::pending().await,
        }
    }

    /// Waits until a stream that is opened now should be closed, because this member has no leader.
    pub(crate) async fn leader_lost(mut self) {
        if !self.state.borrow().has_leader {
            sleep(STALE_STREAM).await;
        }
        while self.state.wait_for(|state| !state.has_leader).await.is_ok() {
            // Thousands of proxies must not fail over at once, and most need not if the leader is back soon.
            let proxies = u32::try_from(self.loads.lock().local).unwrap_or(u32::MAX);
            sleep((CLOSE_INTERVAL * proxies).mul_f64(rand::random())).await;
            if !self.state.borrow().has_leader {
                return;
            }
        }
        // The member is stopping, which also closes all streams.
        std::future::pending::<()>().await;
    }
}

/// Starts the task that reads the directory each second, and keeps this member in it.
pub(crate) fn watch(client: Client, local: Option<LocalServer>, tasks: &TaskGroup) -> Directory {
    let (publish, state) = watch::channel(DirectoryState { servers: BTreeMap::new(), has_leader: true });
    let loads = Arc::<Mutex<Loads>>::default();
    let directory = Directory { state, loads: loads.clone() };
    tasks.spawn_restarting("mesh-directory", move || {
        DirectoryTask {
            client: client.clone(),
            local: local.clone(),
            is_listed: false,
            publish: publish.clone(),
            loads: loads.clone(),
        }
        .run()
    });
    directory
}

/// By the ID of the member: its entry, and the entry's lease.
type Entries = BTreeMap<String, (StoredEntry, Option<LeaseId>)>;

struct DirectoryTask {
    client: Client,
    local: Option<LocalServer>,
    /// Whether this task has written or renewed this member's entry.
    is_listed: bool,
    publish: watch::Sender<DirectoryState>,
    loads: Arc<Mutex<Loads>>,
}

impl DirectoryTask {
    async fn run(mut self) {
        let mut last_read = Instant::now();
        loop {
            match timeout(LEADER_TIMEOUT, self.read()).await {
                Ok(Ok(entries)) => {
                    last_read = Instant::now();
                    let servers =
                        entries.iter().map(|(member, (entry, _))| (member.clone(), entry.server.clone())).collect();
                    self.loads.lock().others = self.other_loads(&entries);
                    self.set(|state| *state = DirectoryState { servers, has_leader: true });
                    if let Err(error) = self.register_self(&entries).await {
                        warn!(%error, "cannot write this member's control plane address to the store, will try again");
                    }
                    let is_other_late = timeout(LEADER_TIMEOUT, self.is_other_late(&entries)).await;
                    self.loads.lock().is_other_late = is_other_late.unwrap_or(true);
                }
                failed => {
                    debug!(?failed, "cannot read the control plane addresses of the members");
                    if last_read.elapsed() >= self.patience().await {
                        self.set(|state| state.has_leader = false);
                    }
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// For how long reads may fail until the member counts as having no leader.
    async fn patience(&self) -> Duration {
        match timeout(INTERVAL, self.client.status()).await {
            Ok(Ok(status)) if status.leader == 0 => LEADER_TIMEOUT,
            _ => STALL_TIMEOUT,
        }
    }

    async fn is_other_late(&self, entries: &Entries) -> bool {
        let is_other = |member: &String| self.local.as_ref().is_none_or(|local| local.member != *member);
        for lease in entries.iter().filter(|(member, _)| is_other(member)).filter_map(|(_, (_, lease))| *lease) {
            let remaining = self.client.lease_time_to_live(lease, false).await.ok().and_then(|lease| lease.remaining);
            if remaining.is_some_and(|remaining| LATE.contains(&TTL.saturating_sub(remaining))) {
                return true;
            }
        }
        false
    }

    fn other_loads(&self, entries: &Entries) -> Vec<MemberLoad> {
        let Some(local) = &self.local else { return Vec::new() };
        let others = entries.values().filter(|(entry, _)| entry.server.address != local.server.address);
        others.map(|(entry, _)| MemberLoad { address: entry.server.address.clone(), proxies: entry.proxies }).collect()
    }

    fn set(&self, change: impl FnOnce(&mut DirectoryState)) {
        self.publish.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            match (before.has_leader, state.has_leader) {
                (true, false) => warn!("lost the leader, proxies will fail over to other members"),
                (false, true) => info!("the leader is reachable again"),
                _ => {}
            }
            *state != before
        });
    }

    async fn read(&self) -> Result<Entries, ClientError> {
        let found = self.client.get(Get::prefix(KEY_PREFIX)).await?;
        let entry = |kv: &client::KeyValue| {
            let member = std::str::from_utf8(&kv.key).ok()?.strip_prefix(KEY_PREFIX)?;
            Some((member.to_owned(), (serde_json::from_slice(&kv.value).ok()?, kv.lease)))
        };
        Ok(found.kvs.iter().filter_map(entry).collect())
    }

    /// Writes this member's entry if it is missing or stale, and renews its lease in time. After a restart, the entry
    /// is reused.
    async fn register_self(&mut self, entries: &Entries) -> Result<(), ClientError> {
        let Some(local) = &self.local else { return Ok(()) };
        let stored = entries.get(&local.member).filter(|(entry, _)| entry.server == local.server);
        let proxies = self.loads.lock().local;
        let put = |lease| {
            let entry = StoredEntry { server: local.server.clone(), proxies };
            let value = serde_json::to_vec(&entry).expect("names are written as JSON");
            Put { lease: Some(lease), ..Put::new(format!("{KEY_PREFIX}{}", local.member), value) }
        };
        // The first registration after a restart publishes the member's schema, because the member may now run another
        // release.
        let schema = if self.is_listed { None } else { schemas::publish(&self.client, &local.member).await? };
        if let (Some(&(ref entry, Some(lease))), None) = (stored, &schema) {
            self.client.lease_keep_alive_once(lease).await?;
            self.is_listed = true;
            let is_outdated = entry.proxies.abs_diff(proxies) >= load_resolution(entry.proxies);
            if is_outdated && entries.len() > 1 {
                self.client.put(put(lease)).await?;
            }
            return Ok(());
        }
        let lease = self.client.lease_grant(TTL, None).await?.id;
        self.client.txn(schema.into_iter().fold(Txn::new().then(Op::Put(put(lease))), Txn::then)).await?;
        self.is_listed = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Store;

    fn local(member: &str, port: u16) -> LocalServer {
        let server = ServerEntry { name: format!("member-{member}"), address: format!("10.0.0.1:{port}") };
        LocalServer { member: member.to_owned(), server }
    }

    #[tokio::test]
    async fn members_discover_one_another() {
        let store = Store::new();
        let tasks = tasks::Supervisor::default().group(tokio_util::sync::CancellationToken::new());
        let mut first = watch(store.client(), Some(local("a", 1)), &tasks);
        let second = watch(store.client(), Some(local("b", 2)), &tasks);
        let expected: BTreeMap<_, _> = [local("a", 1), local("b", 2)].map(|local| (local.member, local.server)).into();
        while first.servers() != expected || second.servers() != expected {
            sleep(INTERVAL / 10).await;
        }

        let (_, lease) = store.get("/mesh/servers/a").expect("listed");
        store.expire(lease);
        let without = first.changed(&expected).await;
        assert_eq!(without.keys().collect::<Vec<_>>(), ["b"]);
        assert_eq!(first.changed(&without).await, expected, "it lists itself again");
    }

    #[tokio::test]
    async fn a_stream_is_closed_when_the_member_loses_its_leader() {
        let (publish, state) = watch::channel(DirectoryState { servers: BTreeMap::new(), has_leader: true });
        let directory = Directory { state, loads: Arc::default() };
        let stream = tokio::spawn(directory.clone().leader_lost());
        publish.send_modify(|state| state.has_leader = false);
        stream.await.expect("closed");
        // No other member may have a leader either. A new stream gets the last configuration meanwhile.
        timeout(INTERVAL / 10, directory.leader_lost()).await.expect_err("it stays open for a while");
    }
}

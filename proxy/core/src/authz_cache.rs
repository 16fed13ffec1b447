//! The cache of external authorization: its first level, and the calls to the second level in the control plane.
//!
//! Owns: this proxy's entries, and the changes that wait to be sent to the control plane.
//! In:   lookups and the responses of authorization services, from all workers.
//! Out:  cached responses; calls to the control plane member that the proxy is connected to.
//!
//! - A request waits for the control plane only briefly, and not at all while the proxy is disconnected.
//! - Requests cause a bounded number of concurrent calls to the control plane.
//! - Concurrent misses of one key wait for the first, once. They share its response only through the cache.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use agent::ServerConnections;
use bytes::Bytes;
use filters::{AuthzResponse, CacheEntry, CacheKey, ResponseCache};
use parking_lot::Mutex;
use proto::authz::{Change, LookupRequest, UpdateRequest, authz_cache_client::AuthzCacheClient};
use tasks::TaskGroup;
use tokio::{
    sync::{Notify, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// How long a request waits for the control plane before the proxy calls the authorization service.
const LOOKUP_WAIT: Duration = Duration::from_millis(50);
/// How long a request waits for an equal check in flight. It bounds the delay that a slow or failing service adds.
const COALESCE_WAIT: Duration = Duration::from_secs(1);
/// A call to the control plane is cancelled after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent lookups. Further requests skip the second level.
const LOOKUPS_MAX: usize = 16;
/// Changes that wait to be sent. When full, the oldest is dropped, so that no allow is sent without its later removal.
const CHANGES_MAX: usize = 512;

/// The cache that all workers share.
pub(crate) struct AuthzCache {
    local: Mutex<ResponseCache>,
    /// The keys with a [`PendingCheck`], and what signals its completion.
    pending: Mutex<HashMap<CacheKey, CancellationToken>>,
    /// The connections to the control plane, which has the second level. They are set once the agent has started.
    connections: OnceLock<ServerConnections>,
    lookups: Arc<Semaphore>,
    /// The changes that wait to be sent to the control plane's cache. `None` removes the entry there.
    changes: Mutex<VecDeque<(CacheKey, Option<CacheEntry>)>>,
    changed: Notify,
}

/// The first of the concurrent misses of a key. The others continue when it is dropped, so also if its request is
/// cancelled.
pub(crate) struct PendingCheck<'a> {
    cache: &'a AuthzCache,
    key: CacheKey,
}

impl Drop for PendingCheck<'_> {
    fn drop(&mut self) {
        let completed = self.cache.pending.lock().remove(&self.key);
        if let Some(completed) = completed {
            completed.cancel();
        }
    }
}

impl AuthzCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            local: Mutex::new(ResponseCache::new(bytes_max)),
            pending: Mutex::default(),
            connections: OnceLock::new(),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            changes: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Begins to use the second level.
    pub(crate) fn connect(self: Arc<Self>, connections: ServerConnections, tasks: &TaskGroup) {
        self.connections.get_or_init(|| connections.clone());
        tasks.spawn_restarting("ext-authz-cache", move || self.clone().send_changes(connections.clone()));
    }

    /// A fresh response from the first level.
    pub(crate) fn get(&self, key: CacheKey) -> Option<AuthzResponse> {
        let entry = self.local.lock().take(key, Instant::now())?;
        entry.into_response()
    }

    /// After a miss, waits for the pending check of this key. If there is none, the caller's check becomes the pending
    /// one.
    pub(crate) async fn coalesce(&self, key: CacheKey) -> Option<PendingCheck<'_>> {
        // The last response may have been uncacheable, and then waiting is pointless.
        if self.local.lock().is_denied(key) {
            return None;
        }
        let completed = match self.pending.lock().entry(key) {
            Entry::Occupied(pending) => pending.get().clone(),
            Entry::Vacant(vacant) => {
                vacant.insert(CancellationToken::new());
                return Some(PendingCheck { cache: self, key });
            }
        };
        let _timed_out = timeout(COALESCE_WAIT, completed.cancelled()).await;
        None
    }

    /// A fresh response from the second level. A stale one is kept for [`Self::get_stale`].
    pub(crate) async fn get_from_control_plane(&self, key: CacheKey) -> Option<AuthzResponse> {
        if self.local.lock().is_denied(key) {
            return None;
        }
        let mut client = AuthzCacheClient::new(self.connections.get()?.current()?.channel);
        let slot = self.lookups.clone().try_acquire_owned().ok()?;
        let sent = Instant::now();
        // In a task of its own, so that clients who cancel their requests cannot reset streams of the control plane's
        // connection.
        let lookup = tokio::spawn(async move {
            let _slot = slot;
            let call = client.lookup(LookupRequest { key: Bytes::copy_from_slice(&key.0) });
            timeout(CALL_TIMEOUT, call).await.ok()?.ok()?.into_inner().entry
        });
        let entry = timeout(LOOKUP_WAIT, lookup).await.ok()?.ok()??;
        self.local.lock().insert_shared(key, CacheEntry::from_wire(&entry, sent), Instant::now());
        self.get(key)
    }

    /// A response that may mask a failure of the authorization service.
    pub(crate) fn get_stale(&self, key: CacheKey) -> Option<AuthzResponse> {
        let entry = self.local.lock().stale(key, Instant::now())?;
        entry.into_response()
    }

    /// Stores a response of the authorization service in both levels.
    pub(crate) fn insert(&self, key: CacheKey, entry: CacheEntry) {
        // Locked first, so that the control plane gets the changes in the order in which they apply here.
        let mut changes = self.changes.lock();
        let for_control_plane = self.local.lock().insert(key, entry);
        if changes.len() == CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back((key, for_control_plane));
        self.changed.notify_one();
    }

    /// Sends the queued changes to the control plane. It makes one call at a time, so that a cached allow cannot arrive
    /// after its own removal.
    async fn send_changes(self: Arc<Self>, mut connections: ServerConnections) {
        loop {
            while self.changes.lock().is_empty() {
                self.changed.notified().await;
            }
            let mut client = AuthzCacheClient::new(connections.next().await.channel);
            let request = UpdateRequest { changes: self.next_changes() };
            if let Ok(Err(status)) = timeout(CALL_TIMEOUT, client.update(request)).await {
                tracing::debug!(error = net::call_error(&status), "cannot update the control plane's ext_authz cache");
            }
        }
    }

    fn next_changes(&self) -> Vec<Change> {
        let mut changes = self.changes.lock();
        let count = changes.len().min(CacheEntry::CHANGES_PER_CALL_MAX);
        let now = Instant::now();
        let change = |(key, entry): (CacheKey, Option<CacheEntry>)| Change {
            key: Bytes::copy_from_slice(&key.0),
            entry: entry.map(|entry| entry.into_wire(now)),
        };
        changes.drain(..count).map(change).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn concurrent_misses_wait_for_the_first_and_not_for_each_other() {
        let cache = AuthzCache::new(1 << 20);
        let key = CacheKey([1; 32]);
        let first = cache.coalesce(key).await.expect("no check is pending");
        let mut waiters = [(); 2].map(|()| Box::pin(cache.coalesce(key)));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        assert!(cache.coalesce(CacheKey([2; 32])).await.is_some(), "another key does not wait");
        drop(first);
        assert!(waiters.iter_mut().all(|waiter| matches!(waiter.now_or_never(), Some(None))));
        assert!(cache.pending.lock().is_empty());
    }
}

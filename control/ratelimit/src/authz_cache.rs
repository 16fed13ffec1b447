//! The second level of the cache of external authorization, which the replicas of a workload share.
//!
//! Owns: the allow decisions that this member's proxies have stored, in memory only.
//! In:   lookups and changes from proxies.
//! Out:  entries, each with a part of its remaining uses.
//!
//! - The SPIFFE ID of the caller's certificate selects the entries. No workload reads or writes those of another
//!   identity.
//! - An identity evicts only its own entries. While the whole cache is full, a new entry is not stored.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use control::caller;
use filters::{CacheEntries, CacheEntry, CacheKey};
use parking_lot::Mutex;
use proto::authz::{
    LookupRequest, LookupResponse, UpdateRequest, UpdateResponse,
    authz_cache_server::{AuthzCache, AuthzCacheServer},
};
use tasks::TaskGroup;
use tonic::{Request, Response, Status};
use types::{SpiffeId, prometheus::Exposition};

/// How often expired entries are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum size of a request. The other fields of a change take less than 128 bytes.
const MESSAGE_BYTES_MAX: usize = CacheEntry::CHANGES_PER_CALL_MAX * (CacheEntry::RESPONSE_BYTES_MAX + 128);

/// The cache of one member. Clones share it.
#[derive(Clone)]
pub struct AuthzCacheService(Arc<Mutex<Partitions>>);

/// The entries of each identity.
struct Partitions {
    by_identity: HashMap<SpiffeId, CacheEntries>,
    /// The sum over all identities.
    bytes: u64,
    bytes_max: u64,
    identity_bytes_max: u64,
}

impl AuthzCacheService {
    /// Starts the task that removes expired entries. `identity_bytes_max` is the share of one identity in `bytes_max`.
    pub fn start(bytes_max: u64, identity_bytes_max: u64, tasks: &TaskGroup) -> Self {
        let service = Self(Arc::new(Mutex::new(Partitions::new(bytes_max, identity_bytes_max))));
        let for_task = service.clone();
        tasks.spawn_restarting("ext-authz-cache", move || for_task.clone().expire());
        service
    }

    /// The gRPC service for proxies.
    pub fn server(&self) -> AuthzCacheServer<Self> {
        AuthzCacheServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Writes the size of the cache.
    pub fn write_metrics(&self, exposition: &mut Exposition) {
        let partitions = self.0.lock();
        exposition
            .gauge("meshstore_ext_authz_cache_entries", "Responses of authorization providers in this member's cache.")
            .set(partitions.by_identity.values().map(CacheEntries::count).sum::<usize>());
        exposition
            .gauge("meshstore_ext_authz_cache_bytes", "Estimated memory of this member's ext_authz cache.")
            .set(partitions.bytes);
    }

    async fn expire(self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.0.lock().expire(Instant::now());
        }
    }
}

#[tonic::async_trait]
impl AuthzCache for AuthzCacheService {
    async fn lookup(&self, request: Request<LookupRequest>) -> Result<Response<LookupResponse>, Status> {
        let caller = caller(&request)?;
        let key = key(&request.get_ref().key)?;
        let entry = self.0.lock().share(&caller, key, Instant::now());
        Ok(Response::new(LookupResponse { entry: entry.map(|entry| entry.into_wire(Instant::now())) }))
    }

    async fn update(&self, request: Request<UpdateRequest>) -> Result<Response<UpdateResponse>, Status> {
        let caller = caller(&request)?;
        let changes = request.into_inner().changes;
        if changes.len() > CacheEntry::CHANGES_PER_CALL_MAX {
            let message = format!("a call has at most {} changes", CacheEntry::CHANGES_PER_CALL_MAX);
            return Err(Status::invalid_argument(message));
        }
        let now = Instant::now();
        for change in changes {
            let key = key(&change.key)?;
            let entry = change.entry.filter(|entry| entry.response.len() <= CacheEntry::RESPONSE_BYTES_MAX);
            let entry = entry.map(|entry| CacheEntry::from_wire(&entry, now));
            self.0.lock().replace(&caller, key, entry);
        }
        Ok(Response::new(UpdateResponse {}))
    }
}

fn key(wire: &[u8]) -> Result<CacheKey, Status> {
    wire.try_into().map(CacheKey).map_err(|_| Status::invalid_argument("a key has 32 bytes"))
}

impl Partitions {
    fn new(bytes_max: u64, identity_bytes_max: u64) -> Self {
        Self { by_identity: HashMap::new(), bytes: 0, bytes_max, identity_bytes_max }
    }

    fn share(&mut self, identity: &SpiffeId, key: CacheKey, now: Instant) -> Option<CacheEntry> {
        self.by_identity.get_mut(identity)?.share(key, now)
    }

    /// The old entry is removed even if the new one does not fit.
    fn replace(&mut self, identity: &SpiffeId, key: CacheKey, entry: Option<CacheEntry>) {
        let entries =
            self.by_identity.entry(identity.clone()).or_insert_with(|| CacheEntries::new(self.identity_bytes_max));
        let of_others = self.bytes - entries.bytes();
        entries.remove(key);
        if let Some(entry) = entry
            && of_others + entries.bytes() + entry.bytes() <= self.bytes_max
        {
            entries.insert(key, entry);
        }
        self.bytes = of_others + entries.bytes();
    }

    fn expire(&mut self, now: Instant) {
        self.by_identity.retain(|_, entries| {
            entries.expire(now);
            entries.count() > 0
        });
        self.bytes = self.by_identity.values().map(CacheEntries::bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use proto::authz::Entry;

    use super::*;

    const KEY: CacheKey = CacheKey([0; 32]);

    fn identity(service_account: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://cluster.local/ns/default/sa/{service_account}")).expect("a SPIFFE ID")
    }

    /// Fresh for a second.
    fn entry(now: Instant) -> CacheEntry {
        CacheEntry::from_wire(&Entry { response: vec![0; 744].into(), fresh_millis: 1_000, ..Entry::default() }, now)
    }

    #[test]
    fn an_identity_reads_and_changes_only_its_own_entries() {
        let now = Instant::now();
        let mut cache = Partitions::new(1 << 20, 1 << 20);
        cache.replace(&identity("web"), KEY, Some(entry(now)));
        assert!(cache.share(&identity("other"), KEY, now).is_none());
        cache.replace(&identity("other"), KEY, None);
        assert!(cache.share(&identity("web"), KEY, now).is_some());
        cache.replace(&identity("web"), KEY, None);
        assert!(cache.share(&identity("web"), KEY, now).is_none());
        assert_eq!(cache.bytes, 0);
    }

    #[test]
    fn floods_cost_bounded_memory_and_evict_nothing_of_other_identities() {
        let now = Instant::now();
        let mut cache = Partitions::new(25_000, 10_000);
        cache.replace(&identity("web"), KEY, Some(entry(now)));
        for id in ["a", "b", "c", "d"].map(identity) {
            for byte in 0..=u8::MAX {
                cache.replace(&id, CacheKey([byte; 32]), Some(entry(now)));
            }
            assert!(cache.by_identity[&id].bytes() <= 10_000);
        }
        assert!((20_000..=25_000).contains(&cache.bytes), "{}", cache.bytes);
        assert!(cache.share(&identity("web"), KEY, now).is_some());
        cache.expire(now + Duration::from_secs(1));
        assert_eq!((cache.bytes, cache.by_identity.len()), (0, 0));
    }
}

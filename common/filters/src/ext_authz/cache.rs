//! The cached responses of authorization services, in a proxy (L1) and in the control plane (L2).
//!
//! Owns: the entries, their lifetimes and their remaining uses.
//! In:   keys and entries from `cache_policy`, entries from the other cache level, and the time.
//! Out:  fresh responses, and stale ones for when the service fails (`stale-if-error`, RFC 5861).
//!
//! - An entry that moves to another level keeps its expiry, and takes its uses from those of the original.
//! - Once a proxy has a denial, it uses no earlier allow: neither its own nor the control plane's.
//! - Denials have their own budget, so that a flood of invalid credentials evicts no allow.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use prost::Message;
use proto::authz::{CachedResponse, Entry, Header};
use quick_cache::{Weighter, unsync::Cache};

use super::AuthzResponse;

/// Estimated memory of an entry besides its response.
const OVERHEAD_BYTES: u64 = 256;

/// The SHA-256 digest of all that the response to a check can depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CacheKey(pub [u8; 32]);

/// A response of an authorization service, and the limits of its use.
#[derive(Clone)]
pub struct CacheEntry {
    /// An encoded [`CachedResponse`]. The original's headers would keep a connection's read buffer in memory.
    pub(super) response: Bytes,
    pub(super) is_allow: bool,
    /// When the check request was sent, or when the entry came from the other level.
    pub(super) created: Instant,
    /// Until when the entry is fresh, as long as it has uses left.
    pub(super) fresh_until: Instant,
    /// Until when the entry may be served stale if the service fails.
    pub(super) stale_until: Instant,
    /// How many more requests the entry may serve. `None` means no limit.
    pub(super) uses: Option<u32>,
}

impl CacheEntry {
    /// A larger response is not cached.
    pub const RESPONSE_BYTES_MAX: usize = 16 << 10;
    /// The most entries that one `Update` RPC to the control plane changes.
    pub const CHANGES_PER_CALL_MAX: usize = 16;

    /// An allow from the other level, whose times count from `now`.
    pub fn from_wire(wire: &Entry, now: Instant) -> Self {
        Self {
            // A copy, since the message is a slice of a larger buffer.
            response: Bytes::copy_from_slice(&wire.response),
            is_allow: true,
            created: now,
            fresh_until: now + Duration::from_millis(wire.fresh_millis.into()),
            stale_until: now + Duration::from_millis(wire.stale_millis.into()),
            uses: wire.uses,
        }
    }

    /// An allow for the other level, with the times that remain at `now`.
    pub fn into_wire(self, now: Instant) -> Entry {
        let millis = |end: Instant| u32::try_from(end.saturating_duration_since(now).as_millis()).unwrap_or(u32::MAX);
        let fresh_millis = millis(self.fresh_until);
        let stale_millis = millis(self.stale_until);
        Entry { response: self.response, fresh_millis, stale_millis, uses: self.uses }
    }

    /// The service's response. `None` if the control plane has sent a malformed one.
    pub fn into_response(self) -> Option<AuthzResponse> {
        let headers = |headers: Vec<Header>| -> Option<HeaderMap> {
            let parse = |Header { name, value }| {
                Some((HeaderName::try_from(name).ok()?, HeaderValue::from_maybe_shared(value).ok()?))
            };
            headers.into_iter().map(parse).collect()
        };
        let wire = CachedResponse::decode(self.response).ok()?;
        Some(AuthzResponse {
            status: StatusCode::from_u16(u16::try_from(wire.status).ok()?).ok()?,
            headers: headers(wire.headers)?,
            trailers: headers(wire.trailers)?,
            body: wire.body,
        })
    }

    /// A tombstone for a response that must not be cached. It serves no request, but displaces earlier ones as a denial
    /// does.
    pub(super) fn tombstone(created: Instant) -> Self {
        Self {
            response: Bytes::new(),
            is_allow: false,
            created,
            fresh_until: created,
            stale_until: created,
            uses: None,
        }
    }

    /// Its estimated memory.
    pub fn bytes(&self) -> u64 {
        self.response.len() as u64 + OVERHEAD_BYTES
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now < self.fresh_until && self.uses != Some(0)
    }

    fn is_usable(&self, now: Instant) -> bool {
        self.is_fresh(now) || now < self.stale_until
    }

    /// A copy that takes half of the uses, rounded up.
    fn split(&mut self) -> Self {
        let taken = self.uses.map(|uses| uses.div_ceil(2));
        self.uses = self.uses.map(|uses| uses / 2);
        Self { uses: taken, ..self.clone() }
    }
}

/// The form in which a response is cached.
pub(super) fn encode(response: &AuthzResponse) -> Bytes {
    let headers = |headers: &HeaderMap| -> Vec<Header> {
        let header = |(name, value): (&HeaderName, &HeaderValue)| Header {
            name: name.as_str().to_owned(),
            value: Bytes::copy_from_slice(value.as_bytes()),
        };
        headers.iter().map(header).collect()
    };
    let wire = CachedResponse {
        status: response.status.as_u16().into(),
        headers: headers(&response.headers),
        trailers: headers(&response.trailers),
        body: response.body.clone(),
    };
    wire.encode_to_vec().into()
}

/// Entries within a budget of bytes. Beyond it, the least used are evicted.
pub struct CacheEntries(Cache<CacheKey, CacheEntry, EntryWeighter>);

struct EntryWeighter;

impl Weighter<CacheKey, CacheEntry> for EntryWeighter {
    fn weight(&self, _: &CacheKey, entry: &CacheEntry) -> u64 {
        entry.bytes()
    }
}

impl CacheEntries {
    /// Allocates nothing until the first entry.
    pub fn new(bytes_max: u64) -> Self {
        Self(Cache::with_weighter(bytes_max, EntryWeighter))
    }

    /// The number of entries, with those that have expired.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The estimated memory of all entries.
    pub fn bytes(&self) -> u64 {
        self.0.weight()
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: CacheKey, entry: CacheEntry) {
        self.0.insert(key, entry);
    }

    /// Removes the entry, if there is one.
    pub fn remove(&mut self, key: CacheKey) {
        self.0.remove(&key);
    }

    /// A copy of an entry for a proxy. It takes half of the remaining uses.
    pub fn share(&mut self, key: CacheKey, now: Instant) -> Option<CacheEntry> {
        let mut entry = self.0.get_mut(&key)?;
        entry.is_usable(now).then(|| entry.split())
    }

    /// Removes the entries that have expired.
    pub fn expire(&mut self, now: Instant) {
        self.0.retain(|_, entry| entry.is_usable(now));
        // The hash tables of a cache never shrink.
        if self.0.memory_used().total() as u64 > 4 * self.bytes() {
            let mut smaller = Self::new(self.0.capacity());
            for (key, entry) in self.0.drain() {
                smaller.insert(key, entry);
            }
            *self = smaller;
        }
    }
}

/// The first level of the cache, in a proxy. A key is in at most one of its two parts.
pub struct ResponseCache {
    allows: CacheEntries,
    /// The denials, and the tombstones of responses that must not be cached.
    denials: CacheEntries,
}

impl ResponseCache {
    /// A quarter of `bytes_max` is for denials.
    pub fn new(bytes_max: u64) -> Self {
        let for_denials = bytes_max / 4;
        Self { allows: CacheEntries::new(bytes_max - for_denials), denials: CacheEntries::new(for_denials) }
    }

    /// Uses a fresh entry once.
    pub fn take(&mut self, key: CacheKey, now: Instant) -> Option<CacheEntry> {
        let entries = if self.is_denied(key) { &mut self.denials } else { &mut self.allows };
        let mut entry = entries.0.get_mut(&key).filter(|entry| entry.is_fresh(now))?;
        entry.uses = entry.uses.map(|uses| uses - 1);
        Some(CacheEntry::clone(&entry))
    }

    /// An entry that may be served stale if the service fails.
    pub fn stale(&self, key: CacheKey, now: Instant) -> Option<CacheEntry> {
        let entry = self.denials.0.get(&key).or_else(|| self.allows.0.get(&key));
        entry.filter(|entry| now < entry.stale_until).cloned()
    }

    /// Whether the service's last response was a denial, or not cacheable. The L2 entry may be older than that.
    pub fn is_denied(&self, key: CacheKey) -> bool {
        self.denials.0.contains_key(&key)
    }

    /// Stores a response of the service. Returns the entry for the L2 cache, or `None` if that must remove its own.
    pub fn insert(&mut self, key: CacheKey, mut entry: CacheEntry) -> Option<CacheEntry> {
        if !entry.is_allow {
            self.allows.remove(key);
            self.denials.insert(key, entry);
            return None;
        }
        // The responses to concurrent checks arrive in any order.
        if self.denials.0.peek(&key).is_some_and(|denial| denial.created > entry.created) {
            return None;
        }
        self.denials.remove(key);
        self.allows.insert(key, entry.split());
        Some(entry)
    }

    /// Stores an entry from the L2 cache, unless this cache has a denial or a more useful allow.
    pub fn insert_shared(&mut self, key: CacheKey, entry: CacheEntry, now: Instant) {
        let own = self.allows.0.peek(&key);
        let is_better = entry.is_fresh(now) || own.is_none_or(|own| own.stale_until < entry.stale_until);
        if is_better && !self.is_denied(key) {
            self.allows.insert(key, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: CacheKey = CacheKey([7; 32]);
    const SECOND: Duration = Duration::from_secs(1);

    /// Fresh for 10 seconds, and stale for 20 more.
    fn entry(status: StatusCode, created: Instant, uses: Option<u32>) -> CacheEntry {
        CacheEntry {
            response: encode(&AuthzResponse { status, ..AuthzResponse::default() }),
            is_allow: status == StatusCode::OK,
            created,
            fresh_until: created + 10 * SECOND,
            stale_until: created + 30 * SECOND,
            uses,
        }
    }

    fn status(entry: Option<CacheEntry>) -> Option<u16> {
        Some(entry?.into_response()?.status.as_u16())
    }

    fn numbered(number: u32) -> CacheKey {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&number.to_be_bytes());
        CacheKey(key)
    }

    #[test]
    fn an_entry_is_fresh_then_stale_then_expired() {
        let start = Instant::now();
        let mut cache = ResponseCache::new(1 << 20);
        cache.insert(KEY, entry(StatusCode::OK, start, None));
        for (seconds, fresh, stale) in [(9, Some(200), Some(200)), (10, None, Some(200)), (30, None, None)] {
            let now = start + SECOND * seconds;
            assert_eq!((status(cache.take(KEY, now)), status(cache.stale(KEY, now))), (fresh, stale), "{seconds}");
        }
    }

    #[test]
    fn an_entry_keeps_its_expiry_and_its_response_on_the_wire() {
        let start = Instant::now();
        let mut response = AuthzResponse { body: "body".into(), ..AuthzResponse::default() };
        response.headers.append("x-group", HeaderValue::from_static("a"));
        response.headers.append("x-group", HeaderValue::from_static("b"));
        response.trailers.append("grpc-status", HeaderValue::from_static("0"));
        let sent = CacheEntry { response: encode(&response), ..entry(StatusCode::OK, start, Some(3)) };
        let later = start + 4 * SECOND;
        let received = CacheEntry::from_wire(&sent.clone().into_wire(later), later);
        assert_eq!((received.fresh_until, received.stale_until), (sent.fresh_until, sent.stale_until));
        assert_eq!(received.uses, Some(3));
        let found = received.into_response().expect("a response");
        assert_eq!((found.headers, found.trailers, found.body), (response.headers, response.trailers, response.body));
    }

    #[test]
    fn all_proxies_together_use_an_entry_as_often_as_it_allows() {
        let now = Instant::now();
        for uses in [1, 2, 7, 100] {
            let mut proxies = [(); 3].map(|()| ResponseCache::new(1 << 20));
            let mut l2_cache = CacheEntries::new(1 << 20);
            l2_cache.insert(KEY, proxies[0].insert(KEY, entry(StatusCode::OK, now, Some(uses))).expect("an allow"));
            let mut served = 0;
            for turn in 0..1_000 {
                let proxy = &mut proxies[turn % 3];
                let hit = proxy.take(KEY, now).or_else(|| {
                    proxy.insert_shared(KEY, l2_cache.share(KEY, now)?, now);
                    proxy.take(KEY, now)
                });
                served += u32::from(hit.is_some());
            }
            assert_eq!(served, uses);
            assert!(proxies.iter().all(|proxy| proxy.stale(KEY, now).is_some()));
        }
    }

    #[test]
    fn no_earlier_allow_is_used_after_a_denial() {
        let start = Instant::now();
        let now = start + SECOND;
        for (denial, expected) in
            [(entry(StatusCode::FORBIDDEN, now, None), Some(403)), (CacheEntry::tombstone(now), None)]
        {
            let mut cache = ResponseCache::new(1 << 20);
            cache.insert(KEY, entry(StatusCode::OK, start, None));
            assert!(cache.insert(KEY, denial).is_none(), "the L2 cache removes its entry");
            cache.insert_shared(KEY, entry(StatusCode::OK, now, None), now);
            assert!(cache.insert(KEY, entry(StatusCode::OK, start, None)).is_none(), "a slow response is ignored");
            assert_eq!((status(cache.take(KEY, now)), status(cache.stale(KEY, now))), (expected, expected));
            let later = now + SECOND;
            cache.insert(KEY, entry(StatusCode::OK, later, None));
            assert_eq!(status(cache.take(KEY, later)), Some(200));
        }
    }

    #[test]
    fn a_flood_costs_bounded_memory_and_its_denials_evict_no_allow() {
        const BYTES_MAX: u64 = 64 << 10;
        let now = Instant::now();
        let mut cache = ResponseCache::new(BYTES_MAX);
        cache.insert(KEY, entry(StatusCode::OK, now, None));
        for number in 0..10_000 {
            cache.insert(numbered(number), entry(StatusCode::FORBIDDEN, now, None));
        }
        assert_eq!(status(cache.take(KEY, now)), Some(200));
        for number in 10_000..20_000 {
            cache.insert(numbered(number), entry(StatusCode::OK, now, None));
        }
        assert!(cache.allows.bytes() + cache.denials.bytes() <= BYTES_MAX);
    }

    #[test]
    fn expired_entries_free_their_memory() {
        let start = Instant::now();
        let later = start + 30 * SECOND;
        let mut entries = CacheEntries::new(1 << 20);
        for number in 0..1_000 {
            entries.insert(numbered(number), entry(StatusCode::OK, start, None));
        }
        entries.insert(KEY, entry(StatusCode::OK, later, None));
        assert!(entries.share(numbered(0), later).is_none());
        entries.expire(later);
        assert_eq!((entries.count(), status(entries.share(KEY, later))), (1, Some(200)));
        assert!(entries.0.memory_used().total() < 10_000);
    }
}

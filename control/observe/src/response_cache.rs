//! A cache of the last second's responses, shared by all clients with the same query.
//!
//! - Concurrent requests wait for one computation. If its request is cancelled, the next request takes over.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::Status;

/// How long a response is cached.
const TTL: Duration = Duration::from_secs(1);

/// Responses by query, each for a second. Concurrent requests for the same query share one computation.
#[derive(Debug)]
pub struct ResponseCache<Q, R> {
    max: usize,
    ttl: Duration,
    entries: Mutex<HashMap<Q, CachedResponse<R>>>,
}

#[derive(Debug)]
struct CachedResponse<R> {
    requested_at: Instant,
    cell: Arc<OnceCell<R>>,
}

impl<R> CachedResponse<R> {
    /// Whether it may be used, or is being computed.
    fn is_live(&self, ttl: Duration) -> bool {
        let is_computed = self.cell.initialized();
        if is_computed { self.requested_at.elapsed() < ttl } else { Arc::strong_count(&self.cell) > 1 }
    }
}

impl<Q: Eq + Hash, R: Clone> ResponseCache<Q, R> {
    /// `max`: distinct queries per second.
    pub fn new(max: usize) -> Self {
        Self { max, ttl: TTL, entries: Mutex::default() }
    }

    /// Sets another TTL, for responses that change more slowly.
    pub(crate) fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// The cached response, or the result of `compute`. It fails if the cache is full.
    pub async fn get(&self, query: Q, compute: impl Future<Output = R>) -> Result<R, Status> {
        let cell = {
            let mut entries = self.entries.lock();
            entries.retain(|_, response| response.is_live(self.ttl));
            if entries.len() >= self.max && !entries.contains_key(&query) {
                return Err(Status::resource_exhausted("too many dashboard queries: try again"));
            }
            let new = || CachedResponse { requested_at: Instant::now(), cell: Arc::default() };
            Arc::clone(&entries.entry(query).or_insert_with(new).cell)
        };
        Ok(cell.get_or_init(|| compute).await.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn a_response_is_computed_once_for_all_clients() {
        let response_cache = ResponseCache::new(1);
        let computed = AtomicUsize::new(0);
        let query = || {
            response_cache.get("graph", async {
                sleep(Duration::from_millis(10)).await;
                computed.fetch_add(1, Ordering::Relaxed)
            })
        };
        assert!(join_all((0..100).map(|_| query())).await.iter().all(|response| matches!(response, Ok(0))));
        assert!(response_cache.get("another", async { 5 }).await.is_err(), "the cache is full");
    }
}

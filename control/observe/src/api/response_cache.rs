//! A cache of the last second's responses, shared by all clients with the same query.
//!
//! - While a response is computed, others wait for it. If the first one goes away, the next one continues.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// How long a response is used.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Responses by query.
#[derive(Debug)]
pub(crate) struct ResponseCache<Q, A> {
    max: usize,
    known: Mutex<HashMap<Q, CachedResponse<A>>>,
}

#[derive(Debug)]
struct CachedResponse<A> {
    asked: Instant,
    cell: Arc<OnceCell<A>>,
}

impl<A> CachedResponse<A> {
    /// Whether it may be used, or is being computed.
    fn is_useful(&self) -> bool {
        let is_computed = self.cell.initialized();
        if is_computed { self.asked.elapsed() < AGE_MAX } else { Arc::strong_count(&self.cell) > 1 }
    }
}

impl<Q: Eq + Hash, A: Clone> ResponseCache<Q, A> {
    /// `max`: different queries in a second.
    pub(crate) fn new(max: usize) -> Self {
        Self { max, known: Mutex::default() }
    }

    /// The response, which `compute` finds if there is none. `None` if there are too many different queries.
    pub(crate) async fn get(&self, query: Q, compute: impl Future<Output = A>) -> Option<A> {
        let cell = {
            let mut known = self.known.lock();
            known.retain(|_, answer| answer.is_useful());
            if known.len() >= self.max && !known.contains_key(&query) {
                return None;
            }
            let new = || CachedResponse { asked: Instant::now(), cell: Arc::default() };
            Arc::clone(&known.entry(query).or_insert_with(new).cell)
        };
        Some(cell.get_or_init(|| compute).await.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn an_answer_is_computed_once_for_all() {
        let response_cache = ResponseCache::new(1);
        let computed = AtomicUsize::new(0);
        let ask = || {
            response_cache.get("graph", async {
                sleep(Duration::from_millis(10)).await;
                computed.fetch_add(1, Ordering::Relaxed)
            })
        };
        assert!(join_all((0..100).map(|_| ask())).await.iter().all(|answer| *answer == Some(0)));
        assert_eq!(response_cache.get("another", async { 5 }).await, None, "the cache is full");
    }
}

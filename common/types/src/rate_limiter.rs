//! A rate limiter with a token bucket for each caller.
//!
//! - Each key has a token bucket. The whole limit can be used in a burst; the bucket refills at a constant rate.
//! - A full bucket takes no memory, and the number of other buckets is bounded.

use std::{
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

/// A token bucket for each key.
#[derive(Debug)]
pub struct RateLimiter<K> {
    max: u64,
    per: Duration,
    keys_max: usize,
    /// When the bucket of each key is full again.
    full_at: HashMap<K, Instant>,
}

impl<K: Clone + Eq + Hash> RateLimiter<K> {
    /// Each key has a burst of `max` tokens, refilled at `max` tokens per `per`. At most `keys_max` buckets are kept;
    /// then the one that is full first is evicted.
    pub fn new(max: u64, per: Duration, keys_max: usize) -> Self {
        Self { max: max.max(1), per, keys_max: keys_max.max(1), full_at: HashMap::new() }
    }

    /// Takes `amount` from the bucket of `key`.
    ///
    /// # Errors
    /// The bucket has less, and nothing was taken. The time after which it has enough.
    pub fn take(&mut self, key: &K, amount: u64, now: Instant) -> Result<(), Duration> {
        if amount > self.max {
            return Err(Duration::MAX);
        }
        let wait = self.full_after(key, amount, now).saturating_duration_since(now + self.per);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.charge(key, amount, now);
        Ok(())
    }

    /// Takes `amount` even if the bucket has less, for a cost that is known only afterwards. Until the debt is repaid,
    /// [`take`](Self::take) fails for any amount, also for 0.
    pub fn charge(&mut self, key: &K, amount: u64, now: Instant) {
        let full_at = self.full_after(key, amount, now);
        if !self.full_at.contains_key(key) && self.full_at.len() >= self.keys_max {
            self.evict(now);
        }
        self.full_at.insert(key.clone(), full_at);
    }

    /// When the bucket would be full again after `amount` was taken.
    fn full_after(&self, key: &K, amount: u64, now: Instant) -> Instant {
        self.full_at.get(key).map_or(now, |full_at| now.max(*full_at)) + self.time_for(amount)
    }

    /// The time in which `amount` is refilled.
    fn time_for(&self, amount: u64) -> Duration {
        let nanos = self.per.as_nanos() * u128::from(amount) / u128::from(self.max);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn evict(&mut self, now: Instant) {
        self.full_at.retain(|_, full_at| *full_at > now);
        if self.full_at.len() >= self.keys_max {
            let first = self.full_at.iter().min_by_key(|(_, full_at)| **full_at).map(|(key, _)| key.clone());
            first.and_then(|key| self.full_at.remove(&key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_is_repaid_first() {
        let mut limiter = RateLimiter::new(10, Duration::from_secs(10), 1);
        let start = Instant::now();
        limiter.charge(&(), 25, start);
        assert_eq!(limiter.take(&(), 0, start), Err(Duration::from_secs(15)));
        assert_eq!(limiter.take(&(), 1, start + Duration::from_secs(16)), Ok(()));
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_is_empty_after_its_limit_and_fills_again() {
        let mut limiter = RateLimiter::new(10, SECOND * 10, 8);
        let start = Instant::now();
        assert_eq!(limiter.take(&"a", 10, start), Ok(()));
        assert_eq!(limiter.take(&"a", 2, start), Err(SECOND * 2));
        assert_eq!(limiter.take(&"b", 1, start), Ok(()), "another key has its own bucket");
        assert_eq!(limiter.take(&"a", 2, start + SECOND * 2), Ok(()));
        assert_eq!(limiter.take(&"a", 1, start + SECOND * 2), Err(SECOND));
        assert_eq!(limiter.take(&"a", 11, start + SECOND * 60), Err(Duration::MAX), "more than a bucket holds");
        assert_eq!(limiter.take(&"a", 10, start + SECOND * 60), Ok(()));
    }

    #[test]
    fn the_number_of_buckets_is_bounded() {
        let mut limiter = RateLimiter::new(10, SECOND * 10, 2);
        let start = Instant::now();
        limiter.take(&1, 10, start).expect("full");
        for key in 2..100 {
            limiter.take(&key, 1, start).expect("full");
            assert!(limiter.full_at.len() <= 2);
        }
        assert!(limiter.take(&1, 1, start).is_err(), "the emptiest bucket is kept");
    }
}

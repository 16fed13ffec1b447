//! Writes keys with many clients, and collects latencies and errors.
//!
//! - If the cluster is too slow, writes are skipped and not made up for later. So the measured rate drops.

use client::{Client, Put};
use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Semaphore, task::JoinSet, time::Instant};

/// The results of all writes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LoadResult {
    /// Latency of each successful write in seconds.
    latencies: Vec<f64>,
    /// Errors and their number.
    pub(super) errors: BTreeMap<String, u64>,
    /// Duration of the whole test.
    elapsed: Duration,
}

impl LoadResult {
    /// Successful writes per second.
    pub(super) fn rate(&self) -> f64 {
        let seconds = self.elapsed.as_secs_f64();
        if seconds > 0.0 { count(self.latencies.len()) / seconds } else { 0.0 }
    }

    /// In seconds.
    pub(super) fn slowest(&self) -> f64 {
        self.latencies.iter().copied().fold(0.0, f64::max)
    }

    /// In seconds.
    pub(super) fn standard_deviation(&self) -> f64 {
        if self.latencies.is_empty() {
            return 0.0;
        }
        let mean = self.latencies.iter().sum::<f64>() / count(self.latencies.len());
        let squares: f64 = self.latencies.iter().map(|latency| (latency - mean).powi(2)).sum();
        (squares / count(self.latencies.len())).sqrt()
    }

    fn add(&mut self, other: Self) {
        self.latencies.extend(other.latencies);
        for (error, times) in other.errors {
            *self.errors.entry(error).or_default() += times;
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "fewer writes than 2^52")]
fn count(number: usize) -> f64 {
    number as f64
}

/// Size of keys and values.
#[derive(Clone, Debug)]
pub(super) struct KeyValueSpec {
    pub(super) prefix: String,
    /// Without the prefix.
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
}

impl KeyValueSpec {
    /// A put with a random key.
    fn put(&self) -> Put {
        let mut key = self.prefix.clone().into_bytes();
        let random = rand::random::<u64>().to_be_bytes();
        key.extend(random.into_iter().chain(std::iter::repeat(0)).take(self.key_bytes));
        Put::new(key, vec![0; self.value_bytes])
    }
}

/// Limits the rate of the clients' writes.
#[derive(Clone, Debug)]
pub(super) struct Pacer {
    permits: Arc<Semaphore>,
    done: Arc<AtomicU64>,
    /// Maximum number of permits that no client has acquired yet (the burst size).
    burst: usize,
}

impl Pacer {
    pub(super) fn new(burst: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(0)), done: Arc::default(), burst }
    }

    /// Starts up to `count` writes. Returns how many, which is less if the clients are busy.
    pub(super) fn start(&self, count: usize) -> usize {
        let started = self.burst.saturating_sub(self.permits.available_permits()).min(count);
        self.permits.add_permits(started);
        started
    }

    /// Each client stops after its current write.
    pub(super) fn stop(&self) {
        self.permits.close();
    }

    pub(super) fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }
}

/// Lets the clients write until `pacing` completes.
pub(super) async fn run(
    clients: &[Client],
    spec: &KeyValueSpec,
    pacer: &Pacer,
    pacing: impl Future<Output = ()>,
) -> LoadResult {
    let started = Instant::now();
    let mut writers = JoinSet::new();
    for client in clients {
        writers.spawn(write(client.clone(), spec.clone(), pacer.clone()));
    }
    pacing.await;
    pacer.stop();
    let mut outcome = LoadResult::default();
    while let Some(one) = writers.join_next().await {
        outcome.add(one.unwrap_or_default());
    }
    outcome.elapsed = started.elapsed();
    outcome
}

async fn write(client: Client, spec: KeyValueSpec, pacer: Pacer) -> LoadResult {
    let mut outcome = LoadResult::default();
    while let Ok(permit) = pacer.permits.acquire().await {
        permit.forget();
        let started = Instant::now();
        match client.put(spec.put()).await {
            Ok(_) => outcome.latencies.push(started.elapsed().as_secs_f64()),
            Err(error) => *outcome.errors.entry(error.to_string()).or_default() += 1,
        }
        pacer.done.fetch_add(1, Ordering::Relaxed);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_slowest_and_deviation_are_computed() {
        let mut outcome = LoadResult { latencies: vec![0.1, 0.3], ..LoadResult::default() };
        outcome.add(LoadResult {
            latencies: vec![0.2],
            errors: [("no".to_owned(), 2)].into(),
            ..LoadResult::default()
        });
        outcome.add(LoadResult { errors: [("no".to_owned(), 1)].into(), ..LoadResult::default() });
        outcome.elapsed = Duration::from_secs(2);
        assert!((outcome.rate() - 1.5).abs() < 1e-9);
        assert!((outcome.slowest() - 0.3).abs() < 1e-9);
        assert!((outcome.standard_deviation() - (0.02_f64 / 3.0).sqrt()).abs() < 1e-9);
        assert_eq!(outcome.errors["no"], 3);
        assert!(LoadResult::default().rate().abs() < 1e-9 && LoadResult::default().standard_deviation().abs() < 1e-9);
    }

    #[test]
    fn no_more_writes_are_started_than_clients_can_take() {
        let pacer = Pacer::new(3);
        assert_eq!((pacer.start(2), pacer.start(2), pacer.start(1)), (2, 1, 0));
    }

    #[test]
    fn keys_and_values_have_the_given_size() {
        let spec = KeyValueSpec { prefix: "/p/".into(), key_bytes: 256, value_bytes: 10 };
        let put = spec.put();
        assert_eq!((put.key.len(), put.value.len()), (3 + 256, 10));
        assert!(put.key.starts_with(b"/p/") && put.key != spec.put().key);
    }
}

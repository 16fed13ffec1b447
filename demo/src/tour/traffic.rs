//! Background traffic during a disruption of the mesh.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::load_generator::{LoadGenerator, LoadResults};

/// Concurrent clients.
const CLIENTS: usize = 4;
/// Number of requests that show whether a change causes failures.
const SAMPLE_REQUESTS: usize = 200;

/// The number of requests so far.
pub(super) struct RequestCounter(watch::Receiver<usize>);

impl RequestCounter {
    /// Waits for [`SAMPLE_REQUESTS`] more requests. Returns how many there were.
    pub(super) async fn more(&mut self) -> anyhow::Result<usize> {
        let before = *self.0.borrow_and_update();
        let after = *self.0.wait_for(|count| *count >= before + SAMPLE_REQUESTS).await?;
        Ok(after - before)
    }
}

/// Runs `scenario` under constant traffic. Returns all requests, and its result.
pub(super) async fn during<T>(
    load: &LoadGenerator,
    scenario: impl AsyncFnOnce(RequestCounter) -> anyhow::Result<T>,
) -> anyhow::Result<(LoadResults, T)> {
    let on = AtomicBool::new(true);
    let (count, counter) = watch::channel(0_usize);
    let traffic = async {
        let on_request = || count.send_modify(|count| *count += 1);
        let each = (0..CLIENTS).map(|_| load.run_while(|| on.load(Ordering::Relaxed), on_request));
        let mut all = LoadResults::default();
        join_all(each).await.into_iter().for_each(|results| all.merge(results));
        all
    };
    let scenario = async {
        let result = scenario(RequestCounter(counter)).await;
        on.store(false, Ordering::Relaxed);
        result
    };
    let (results, result) = tokio::join!(traffic, scenario);
    Ok((results, result?))
}

//! Background traffic during a disruption of the mesh.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::visitors::{Visitors, Visits};

/// Concurrent visitors.
const VISITORS: usize = 4;
/// Number of visits that show whether a change causes failures.
const SAMPLE_VISITS: usize = 200;

/// The number of visits so far.
pub(super) struct Visited(watch::Receiver<usize>);

impl Visited {
    /// Waits for [`SAMPLE_VISITS`] more visits. Returns how many there were.
    pub(super) async fn more(&mut self) -> anyhow::Result<usize> {
        let before = *self.0.borrow_and_update();
        let after = *self.0.wait_for(|visits| *visits >= before + SAMPLE_VISITS).await?;
        Ok(after - before)
    }
}

/// Runs `scenario` under constant traffic. Returns all visits, and its result.
pub(super) async fn during<T>(
    visitors: &Visitors,
    scenario: impl AsyncFnOnce(Visited) -> anyhow::Result<T>,
) -> anyhow::Result<(Visits, T)> {
    let on = AtomicBool::new(true);
    let (count, visited) = watch::channel(0_usize);
    let traffic = async {
        let visited = || count.send_modify(|visits| *visits += 1);
        let each = (0..VISITORS).map(|_| visitors.keep_visiting(|| on.load(Ordering::Relaxed), visited));
        let mut all = Visits::default();
        join_all(each).await.into_iter().for_each(|visits| all.merge(visits));
        all
    };
    let scenario = async {
        let result = scenario(Visited(visited)).await;
        on.store(false, Ordering::Relaxed);
        result
    };
    let (visits, result) = tokio::join!(traffic, scenario);
    Ok((visits, result?))
}

//! Kills and restarts the server under traffic.

use std::time::{Duration, Instant};

use super::{
    load_generator::{LoadGenerator, LoadResults},
    report::StepResult,
    routes::reviews_change,
    traffic::{RequestCounter, during},
};
use crate::{bookinfo::Bookinfo, examples};

/// Measurements of the restart.
#[derive(Clone, Copy, Debug)]
struct Restart {
    while_down: usize,
    recovery_time: Duration,
    propagation: Duration,
}

/// Kills the server, restarts it, and changes a route. No request may fail meanwhile.
pub(super) async fn under_traffic(bookinfo: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let (results, restart) = during(load, async |counter| kill_and_restart(bookinfo, counter).await).await?;
    Ok(row(&results, restart))
}

async fn kill_and_restart(bookinfo: &mut Bookinfo, mut counter: RequestCounter) -> anyhow::Result<Restart> {
    counter.more().await?;
    bookinfo.kill_server().await?;
    let while_down = counter.more().await?;

    let since = Instant::now();
    bookinfo.restart_server().await?;
    let recovery_time = since.elapsed();
    let propagation = reviews_change(bookinfo, examples::REVIEWS_V3, None, 1, "reviews-v3").await?;
    counter.more().await?;
    Ok(Restart { while_down, recovery_time, propagation })
}

fn row(results: &LoadResults, restart: Restart) -> StepResult {
    let after = results.by("reviews-v3");
    StepResult {
        step: "server killed and restarted under traffic",
        expected: "no failed request; a route change after the restart takes effect".to_owned(),
        measured: format!(
            "{} requests, {} while it was down; {}; recovered after {}; {after} by reviews-v3 after the change",
            results.total(),
            restart.while_down,
            if results.failed() == 0 { "0 failed".to_owned() } else { results.summary() },
            types::rounded_duration(restart.recovery_time)
        ),
        propagation: Some(restart.propagation),
        passed: results.failed() == 0 && after > 0,
    }
}

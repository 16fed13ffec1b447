//! Kills all reviews of one cluster under traffic, and starts them again.

use super::{
    load_generator::{LoadGenerator, LoadResults},
    report::StepResult,
    traffic::during,
};
use crate::{
    apps::App,
    bookinfo::{Bookinfo, eventually},
    topology::WEST,
    topology::WORKLOADS,
};

/// Requests that show which cluster serves.
const SAMPLE: usize = 30;

/// While the local reviews are healthy, no request leaves the cluster.
pub(super) async fn local_first(load: &LoadGenerator) -> StepResult {
    let results = load.run(SAMPLE, None).await;
    row("both clusters serve reviews", "only the east's", &results, remote(&results) == 0)
}

/// Kills the sidecars of the local reviews under traffic. They get SIGKILL, so they cannot deregister.
pub(super) async fn killed(east: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let (results, ()) = during(load, async |mut counter| {
        counter.more().await?;
        east.kill_sidecars(App::Reviews).await?;
        counter.more().await.map(drop)
    })
    .await?;
    Ok(row("the east's reviews killed under traffic", "traffic fails over to the west", &results, remote(&results) > 0))
}

pub(super) async fn fail_back(east: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let (results, ()) = during(load, async |_| {
        east.restart_sidecars(App::Reviews)?;
        eventually("the east's reviews", async || Ok(remote(&load.run(SAMPLE, None).await) == 0)).await
    })
    .await?;
    Ok(row("the east's reviews started again", "traffic fails back", &results, remote(&results) < results.total()))
}

/// The requests that saw reviews of the other cluster.
fn remote(results: &LoadResults) -> usize {
    WORKLOADS.iter().map(|workload| results.by(&workload.name_in(Some(WEST)))).sum()
}

fn row(step: &'static str, expected: &str, results: &LoadResults, is_as_expected: bool) -> StepResult {
    let failed = if results.failed() == 0 { "0 failed".to_owned() } else { results.summary() };
    StepResult {
        step,
        expected: format!("{expected}; no failed request"),
        measured: format!("{} requests, {} with reviews of the west; {failed}", results.total(), remote(results)),
        propagation: None,
        passed: is_as_expected && results.failed() == 0,
    }
}

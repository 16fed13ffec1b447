//! Rotates the CA under traffic.

use std::time::{Duration, Instant};

use super::{
    load_generator::{LoadGenerator, LoadResults},
    report::StepResult,
    traffic::during,
};
use crate::bookinfo::Bookinfo;

/// All workloads get certificates of another CA, and then the old root is no longer trusted. No request may fail
/// meanwhile.
pub(super) async fn under_traffic(bookinfo: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let (results, (printed, elapsed)) = during(load, async |mut counter| {
        counter.more().await?;
        let since = Instant::now();
        let printed = bookinfo.command(&["identity", "rotate"]).await?;
        let elapsed = since.elapsed();
        counter.more().await?;
        Ok((printed, elapsed))
    })
    .await?;
    Ok(row(&results, &printed, elapsed))
}

fn row(results: &LoadResults, printed: &str, elapsed: Duration) -> StepResult {
    let is_removed = printed.contains("is removed");
    let earlier = if is_removed { "removed" } else { "still in use" };
    StepResult {
        step: "CA rotated under traffic",
        expected: "no failed request; the old root is removed".to_owned(),
        measured: format!(
            "{} requests, {} failed; the old root is {earlier} after {}",
            results.total(),
            results.failed(),
            types::rounded_duration(elapsed)
        ),
        propagation: None,
        passed: is_removed && results.failed() == 0,
    }
}

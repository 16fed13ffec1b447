//! Rotates the CA under traffic.

use std::time::{Duration, Instant};

use super::{
    report::Row,
    traffic::during,
    visitors::{Visitors, Visits},
};
use crate::bookinfo::Bookinfo;

/// All workloads get certificates of another CA, and then the old root is no longer trusted. No visit may fail
/// meanwhile.
pub(super) async fn under_traffic(bookinfo: &mut Bookinfo, visitors: &Visitors) -> anyhow::Result<Row> {
    let (visits, (printed, took)) = during(visitors, async |mut visited| {
        visited.more().await?;
        let since = Instant::now();
        let printed = bookinfo.command(&["identity", "rotate"]).await?;
        let took = since.elapsed();
        visited.more().await?;
        Ok((printed, took))
    })
    .await?;
    Ok(row(&visits, &printed, took))
}

fn row(visits: &Visits, printed: &str, took: Duration) -> Row {
    let is_removed = printed.contains("is removed");
    let earlier = if is_removed { "removed" } else { "still in use" };
    Row {
        step: "CA rotated under traffic",
        expected: "no failed visit; the old root is removed".to_owned(),
        measured: format!(
            "{} visits, {} failed; the old root is {earlier} after {}",
            visits.total(),
            visits.failed(),
            types::rounded_duration(took)
        ),
        propagation: None,
        passed: is_removed && visits.failed() == 0,
    }
}

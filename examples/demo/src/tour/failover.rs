//! Kills all reviews of one cluster under traffic, and starts them again.

use super::{
    report::Row,
    traffic::during,
    visitors::{Visitors, Visits},
};
use crate::{
    apps::App,
    bookinfo::{Bookinfo, eventually},
    topology::WEST,
    topology::WORKLOADS,
};

/// Visits that show which cluster serves.
const SAMPLE: usize = 30;

/// While the local reviews are healthy, no request leaves the cluster.
pub(super) async fn local_first(visitors: &Visitors) -> Row {
    let visits = visitors.visit(SAMPLE, None).await;
    row("both clusters serve reviews", "only the east's", &visits, remote(&visits) == 0)
}

/// The sidecars get SIGKILL, so they cannot deregister.
pub(super) async fn killed(east: &mut Bookinfo, visitors: &Visitors) -> anyhow::Result<Row> {
    let (visits, ()) = during(visitors, async |mut visited| {
        visited.more().await?;
        east.kill_sidecars(App::Reviews).await?;
        visited.more().await.map(drop)
    })
    .await?;
    Ok(row("the east's reviews killed under traffic", "traffic fails over to the west", &visits, remote(&visits) > 0))
}

pub(super) async fn back(east: &mut Bookinfo, visitors: &Visitors) -> anyhow::Result<Row> {
    let (visits, ()) = during(visitors, async |_| {
        east.restart_sidecars(App::Reviews)?;
        eventually("the east's reviews", async || Ok(remote(&visitors.visit(SAMPLE, None).await) == 0)).await
    })
    .await?;
    Ok(row("the east's reviews started again", "traffic fails back", &visits, remote(&visits) < visits.total()))
}

/// The visits that saw reviews of the other cluster.
fn remote(visits: &Visits) -> usize {
    WORKLOADS.iter().map(|workload| visits.by(&workload.name_in(Some(WEST)))).sum()
}

fn row(step: &'static str, expected: &str, visits: &Visits, is_as_expected: bool) -> Row {
    let failed = if visits.failed() == 0 { "0 failed".to_owned() } else { visits.summary() };
    Row {
        step,
        expected: format!("{expected}; no failed visit"),
        measured: format!("{} visits, {} with reviews of the west; {failed}", visits.total(), remote(visits)),
        propagation: None,
        passed: is_as_expected && visits.failed() == 0,
    }
}

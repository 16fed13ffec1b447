//! Kills and restarts the server under traffic.

use std::time::{Duration, Instant};

use super::{
    report::Row,
    routes::reviews_change,
    traffic::{Visited, during},
    visitors::{Visitors, Visits},
};
use crate::{bookinfo::Bookinfo, examples};

/// Measurements of the restart.
#[derive(Clone, Copy, Debug)]
struct Restart {
    while_down: usize,
    back: Duration,
    propagation: Duration,
}

/// Kills the server, restarts it, and changes a route. No visit may fail meanwhile.
pub(super) async fn under_traffic(bookinfo: &mut Bookinfo, visitors: &Visitors) -> anyhow::Result<Row> {
    let (visits, restart) = during(visitors, async |visited| kill_and_restart(bookinfo, visited).await).await?;
    Ok(row(&visits, restart))
}

async fn kill_and_restart(bookinfo: &mut Bookinfo, mut visited: Visited) -> anyhow::Result<Restart> {
    visited.more().await?;
    bookinfo.kill_server().await?;
    let while_down = visited.more().await?;

    let since = Instant::now();
    bookinfo.restart_server().await?;
    let back = since.elapsed();
    let propagation = reviews_change(bookinfo, examples::REVIEWS_V3, None, 1, "reviews-v3").await?;
    visited.more().await?;
    Ok(Restart { while_down, back, propagation })
}

fn row(visits: &Visits, restart: Restart) -> Row {
    let after = visits.by("reviews-v3");
    Row {
        step: "server killed and restarted under traffic",
        expected: "no failed visit; a route change after the restart takes effect".to_owned(),
        measured: format!(
            "{} visits, {} while it was down; {}; back after {}; {after} by reviews-v3 after the change",
            visits.total(),
            restart.while_down,
            if visits.failed() == 0 { "0 failed".to_owned() } else { visits.summary() },
            types::rounded_duration(restart.back)
        ),
        propagation: Some(restart.propagation),
        passed: visits.failed() == 0 && after > 0,
    }
}

//! Advances the CA log's time while no certificates are issued.
//!
//! The CA log's time advances with its entries, by a bounded step each. After an idle week, or a stop of the cluster,
//! it would be too far behind to issue a certificate. The leader therefore adds tick entries that close the gap.

use std::{sync::Arc, time::Duration};

use tracing::{info, warn};

use super::{IssueError, Issuer};
use crate::{
    ca_log::{CLOCK_STEP_MAX, CaLogCommand, CaLogResponse, CaLogView, Rejection},
    log::Log,
    time::Time,
};

/// How often the CA log's time is compared with this member's clock.
const PERIOD: Duration = Duration::from_mins(1);
/// How far the CA log's time may fall behind.
const LAG_MAX: Duration = Duration::from_mins(10);

/// Keeps the CA log's time within ten minutes of this member's clock. Runs on the leader, until it is dropped.
pub async fn keep_ca_log_time(log: Arc<dyn Log>, ca_log: CaLogView) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = catch_up(&*log, &ca_log, Time::now()).await {
            warn!(%error, "cannot advance the CA log's time");
        }
    }
}

impl Issuer {
    /// Advances the CA log's time once, where [`keep_ca_log_time`] does not run: a restored CA log is as old as its
    /// backup.
    pub async fn advance_ca_log_time(&self) -> Result<(), IssueError> {
        catch_up(&*self.log, &self.ca_log, Time::now()).await
    }
}

/// Adds ticks until the CA log's time is near `now`. Does nothing without a CA.
pub(super) async fn catch_up(log: &dyn Log, ca_log: &CaLogView, now: Time) -> Result<(), IssueError> {
    let mut time = ca_log.time()?;
    if now.since(time) > CLOCK_STEP_MAX && ca_log.ca_init()?.is_some() {
        info!(behind_s = now.since(time).as_secs(), "the CA log's time is behind, advancing it");
    }
    while now.since(time) > LAG_MAX && ca_log.ca_init()?.is_some() {
        match log.propose(CaLogCommand::Tick { time: now }).await? {
            Ok(CaLogResponse::Time(reached)) if reached > time => time = reached,
            Ok(_) | Err(Rejection::NoCa) => return Ok(()),
            Err(rejection) => return Err(rejection.into()),
        }
    }
    Ok(())
}

//! Advances the ledger's time while no certificates are issued.
//!
//! The ledger's time advances with its entries, by a bounded step each. After an idle week, or a stop of the cluster, it
//! would be too far behind to issue a certificate. The leader therefore adds tick entries that close the gap.

use std::{sync::Arc, time::Duration};

use tracing::{info, warn};

use super::{IssueError, Issuer};
use crate::{
    ledger::{CLOCK_STEP_MAX, LedgerCommand, LedgerResponse, LedgerView, Rejection},
    log::Log,
    time::Time,
};

/// How often the ledger's time is compared with this member's clock.
const PERIOD: Duration = Duration::from_mins(1);
/// How far the ledger's time may fall behind.
const LAG_MAX: Duration = Duration::from_mins(10);

/// Keeps the ledger's time within ten minutes of this member's clock. Runs on the leader, until it is dropped.
pub async fn keep_ledger_time(log: Arc<dyn Log>, ledger: LedgerView) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = catch_up(&*log, &ledger, Time::now()).await {
            warn!(%error, "cannot advance the ledger's time");
        }
    }
}

impl Issuer {
    /// Advances the ledger's time once, where [`keep_ledger_time`] does not run: a restored ledger is as old as its backup.
    pub async fn advance_ledger_time(&self) -> Result<(), IssueError> {
        catch_up(&*self.log, &self.ledger, Time::now()).await
    }
}

/// Adds ticks until the ledger's time is near `now`. Does nothing without a CA.
pub(super) async fn catch_up(log: &dyn Log, ledger: &LedgerView, now: Time) -> Result<(), IssueError> {
    let mut time = ledger.time()?;
    if now.since(time) > CLOCK_STEP_MAX && ledger.ca_init()?.is_some() {
        info!(behind_s = now.since(time).as_secs(), "the ledger's time is behind, advancing it");
    }
    while now.since(time) > LAG_MAX && ledger.ca_init()?.is_some() {
        match log.propose(LedgerCommand::Tick { time: now }).await? {
            Ok(LedgerResponse::Time(reached)) if reached > time => time = reached,
            Ok(_) | Err(Rejection::NoCa) => return Ok(()),
            Err(rejection) => return Err(rejection.into()),
        }
    }
    Ok(())
}

//! Gives the clients of the SPIFFE bundle endpoint time to fetch a new root. They poll, and acknowledge nothing.
//!
//! - The CA log records that there are such clients, since any member may activate a CA.
//! - They are not authenticated. So they cause at most one entry per refresh interval, and cannot extend the wait.

use std::time::Duration;

use super::{IssueError, Issuer};
use crate::{
    bundle::REFRESH_HINT,
    ca_log::{CaLogCommand, CaPhase, TrustedCa},
    time::Time,
};

/// How long a root is published before it is used. Source: `SPIFFE_Federation.md`, section 4.1.
const PUBLICATION_TIME: Duration = REFRESH_HINT.saturating_mul(3);
/// The endpoint has no clients if it was not fetched for this long.
const IDLE_TIME: Duration = Duration::from_hours(1);

impl Issuer {
    /// Notes that a client has fetched the SPIFFE bundle. Call it for each request to that endpoint.
    pub fn note_bundle_fetch(&self) {
        *self.bundle_fetched.lock() = Some(Time::now());
    }

    /// Records this member's last fetch, unless the CA log has a recent one.
    pub(super) async fn record_bundle_fetch(&self) -> Result<(), IssueError> {
        let Some(time) = *self.bundle_fetched.lock() else { return Ok(()) };
        let is_recorded = self.ca_log.bundle_fetched()?.is_some_and(|recorded| time.since(recorded) < REFRESH_HINT);
        if !is_recorded {
            self.log.propose(CaLogCommand::BundleFetched { time }).await??;
        }
        Ok(())
    }

    /// Until when the activation of `ca` waits for the endpoint's clients; `None` if it does not.
    pub(super) fn bundle_refresh_until(&self, ca: &TrustedCa) -> Result<Option<Time>, IssueError> {
        let fetched = self.ca_log.bundle_fetched()?.max(*self.bundle_fetched.lock());
        let has_clients = fetched.is_some_and(|fetched| ca.since.since(fetched) < IDLE_TIME);
        let until = ca.since.saturating_add(PUBLICATION_TIME);
        Ok((ca.phase == CaPhase::Prepared && has_clients && Time::now() < until).then_some(until))
    }
}

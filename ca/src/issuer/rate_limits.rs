//! Rate limits per identity, so that one caller cannot exhaust the CA or fill the CA log.
//!
//! - A rejected request reaches neither the log nor a signing thread.
//! - The limits are local to each member, and reset at a restart. So an identity can get this many certificates from
//!   each.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use types::{RateLimiter, SpiffeId, host_prefix};

use super::{IssueError, Limits};
use crate::ca_log::RECORD_GRACE;

/// Maximum number of callers that are tracked at once.
const CALLERS_MAX: usize = 10_000;
const MINUTE: Duration = Duration::from_mins(1);

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Requester {
    Identity(SpiffeId),
    /// The IP prefix of a host that has a join token.
    Address(IpAddr),
}

/// The token buckets of all callers.
pub(super) struct IssueRateLimits {
    requests: Mutex<RateLimiter<Requester>>,
    /// Seconds for which the CA log keeps records.
    records: Mutex<RateLimiter<SpiffeId>>,
}

impl IssueRateLimits {
    pub(super) fn new(limits: &Limits) -> Self {
        let retention = limits.svid_ttl + RECORD_GRACE;
        let seconds = limits.account_certificates_max.saturating_mul(retention.as_secs());
        Self {
            requests: Mutex::new(RateLimiter::new(limits.certificates_per_minute, MINUTE, CALLERS_MAX)),
            records: Mutex::new(RateLimiter::new(seconds, retention, CALLERS_MAX)),
        }
    }

    /// Applies the rate limit to a request with a join token from this address.
    pub(super) fn check_token(&self, address: IpAddr) -> Result<(), IssueError> {
        let network = host_prefix(address);
        let now = Instant::now();
        let taken = self.requests.lock().take(&Requester::Address(network), 1, now);
        taken.map_err(|wait| too_many(format!("{address} sends too many join tokens"), wait, "certificates-per-minute"))
    }

    /// Applies the rate limit to a request by this identity that adds no CA log record.
    pub(super) fn check_request(&self, id: &SpiffeId) -> Result<(), IssueError> {
        let taken = self.requests.lock().take(&Requester::Identity(id.clone()), 1, Instant::now());
        taken.map_err(|wait| too_many(format!("{id} requests too many certificates"), wait, "certificates-per-minute"))
    }

    /// Applies the rate limits to a renewal by this identity, for a certificate with this lifetime.
    pub(super) fn check_renewal(&self, id: &SpiffeId, ttl: Duration) -> Result<(), IssueError> {
        self.check_request(id)?;
        if id.is_administrator() {
            return Ok(());
        }
        let taken = self.records.lock().take(id, (ttl + RECORD_GRACE).as_secs(), Instant::now());
        taken.map_err(|wait| too_many(format!("{id} has too many certificates"), wait, "account-certificates-max"))
    }
}

fn too_many(what: String, wait: Duration, limit: &'static str) -> IssueError {
    IssueError::RateLimited { what, seconds: wait.as_secs().saturating_add(1), limit }
}

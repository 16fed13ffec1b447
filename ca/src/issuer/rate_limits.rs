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
use sha2::{Digest, Sha256};
use types::{AttestedJwt, RateLimiter, SpiffeId, host_prefix};

use super::{IssueError, Limits};
use crate::ca_log::RECORD_GRACE;

/// Maximum number of callers that are tracked at once.
const CALLERS_MAX: usize = 10_000;
/// One subject of an OIDC token may have this fraction of its service account's certificates. It is large, because the
/// machines of an autoscaling group often have the same subject.
const SUBJECT_DIVISOR: u64 = 2;
const MINUTE: Duration = Duration::from_mins(1);

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Requester {
    Identity(SpiffeId),
    /// The IP prefix of a host that has a join token.
    Address(IpAddr),
    /// An identity, and a hash of the issuer and the subject of its OIDC token.
    Subject(SpiffeId, [u8; 32]),
}

/// The token buckets of all callers.
pub(super) struct IssueRateLimits {
    requests: Mutex<RateLimiter<Requester>>,
    /// Limits each caller's records in the CA log. A certificate costs the seconds for which its record is kept.
    records: Mutex<RateLimiter<Requester>>,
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
        taken.map_err(|wait| too_many(format!("{address} sends too many tokens"), wait, "certificates-per-minute"))
    }

    /// Applies the rate limit to a request by this identity that adds no CA log record. If the caller has joined by a
    /// `jwt`, the request counts for its subject, so that one machine cannot use up the limit of its group.
    pub(super) fn check_request(&self, id: &SpiffeId, jwt: Option<&AttestedJwt>) -> Result<(), IssueError> {
        let requester = jwt.map_or_else(|| Requester::Identity(id.clone()), |jwt| Requester::subject(id, jwt));
        let taken = self.requests.lock().take(&requester, 1, Instant::now());
        taken.map_err(|wait| too_many(format!("{id} requests too many certificates"), wait, "certificates-per-minute"))
    }

    /// Applies the rate limits to a renewal by this identity, for a certificate with this lifetime.
    pub(super) fn check_renewal(
        &self,
        id: &SpiffeId,
        jwt: Option<&AttestedJwt>,
        ttl: Duration,
    ) -> Result<(), IssueError> {
        self.check_request(id, jwt)?;
        if id.is_administrator() {
            return Ok(());
        }
        let seconds = (ttl + RECORD_GRACE).as_secs();
        let now = Instant::now();
        let mut records = self.records.lock();
        let taken =
            jwt.map_or(Ok(()), |jwt| records.take(&Requester::subject(id, jwt), seconds * SUBJECT_DIVISOR, now));
        let taken = taken.and_then(|()| records.take(&Requester::Identity(id.clone()), seconds, now));
        taken.map_err(|wait| too_many(format!("{id} has too many certificates"), wait, "account-certificates-max"))
    }
}

impl Requester {
    fn subject(id: &SpiffeId, jwt: &AttestedJwt) -> Self {
        let hash = Sha256::new().chain_update(&jwt.issuer).chain_update([0]).chain_update(&jwt.subject).finalize();
        Self::Subject(id.clone(), hash.into())
    }
}

fn too_many(what: String, wait: Duration, limit: &'static str) -> IssueError {
    IssueError::RateLimited { what, seconds: wait.as_secs().saturating_add(1), limit }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    #[test]
    fn each_subject_has_its_own_limit_and_all_have_a_total() {
        let limits = Limits { account_certificates_max: 4, ..Limits::default() };
        let rate_limits = IssueRateLimits::new(&limits);
        let issued = |subject: u64| {
            let jwt = AttestedJwt {
                entry: "a".into(),
                issuer: "a".into(),
                subject: subject.to_string(),
                claims: "{}".into(),
            };
            (0..30)
                .filter(|_| rate_limits.check_renewal(&id("shop", "web"), Some(&jwt), limits.svid_ttl).is_ok())
                .count()
        };
        assert_eq!([1, 2, 3].map(issued), [2, 2, 0]);
    }
}

//! Rate limits per identity, so that one caller cannot exhaust the CA or fill the CA log.
//!
//! - A rejected request reaches neither the log nor a signing thread.
//! - The limits are local to each member, and reset at a restart. So an identity can get this many certificates from
//!   each.

use std::{
    hash::Hash,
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
/// All subjects of an OIDC token together get this many times the limit of one. A subject may be a whole autoscaling
/// group, and a CI system has a subject for each branch.
const SUBJECTS_FACTOR: u64 = 10;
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
    /// Seconds for which the CA log keeps records.
    records: Mutex<RateLimiter<Requester>>,
    /// The same for all subjects of an identity.
    records_of_subjects: Mutex<RateLimiter<SpiffeId>>,
}

impl IssueRateLimits {
    pub(super) fn new(limits: &Limits) -> Self {
        let retention = limits.svid_ttl + RECORD_GRACE;
        let seconds = limits.account_certificates_max.saturating_mul(retention.as_secs());
        Self {
            requests: Mutex::new(RateLimiter::new(limits.certificates_per_minute, MINUTE, CALLERS_MAX)),
            records: Mutex::new(RateLimiter::new(seconds, retention, CALLERS_MAX)),
            records_of_subjects: Mutex::new(RateLimiter::new(
                seconds.saturating_mul(SUBJECTS_FACTOR),
                retention,
                CALLERS_MAX,
            )),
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
        self.take_request(&Requester::Identity(id.clone()), id)
    }

    /// Applies the rate limits to a renewal by this identity, for a certificate with this lifetime.
    pub(super) fn check_renewal(&self, id: &SpiffeId, ttl: Duration) -> Result<(), IssueError> {
        self.check_request(id)?;
        if id.is_administrator() {
            Ok(())
        } else {
            take_record(&self.records, &Requester::Identity(id.clone()), id, ttl)
        }
    }

    /// Applies the limits of a renewal to each subject, so that one machine cannot use up those of its group.
    pub(super) fn check_subject(&self, id: &SpiffeId, jwt: &AttestedJwt, ttl: Duration) -> Result<(), IssueError> {
        let hash = Sha256::new().chain_update(&jwt.issuer).chain_update([0]).chain_update(&jwt.subject).finalize();
        let subject = Requester::Subject(id.clone(), hash.into());
        self.take_request(&subject, id)?;
        take_record(&self.records, &subject, id, ttl)?;
        take_record(&self.records_of_subjects, id, id, ttl)
    }

    fn take_request(&self, requester: &Requester, id: &SpiffeId) -> Result<(), IssueError> {
        let taken = self.requests.lock().take(requester, 1, Instant::now());
        taken.map_err(|wait| too_many(format!("{id} requests too many certificates"), wait, "certificates-per-minute"))
    }
}

/// Counts the time for which the CA log keeps the record of a certificate for `id`.
fn take_record<K: Clone + Eq + Hash>(
    limiter: &Mutex<RateLimiter<K>>,
    key: &K,
    id: &SpiffeId,
    ttl: Duration,
) -> Result<(), IssueError> {
    let taken = limiter.lock().take(key, (ttl + RECORD_GRACE).as_secs(), Instant::now());
    taken.map_err(|wait| too_many(format!("{id} has too many certificates"), wait, "account-certificates-max"))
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
        let limits = Limits { account_certificates_max: 2, ..Limits::default() };
        let rate_limits = IssueRateLimits::new(&limits);
        let issued = |subject: u64| {
            let jwt = AttestedJwt {
                entry: "a".into(),
                issuer: "a".into(),
                subject: subject.to_string(),
                claims: "{}".into(),
            };
            (0..30).filter(|_| rate_limits.check_subject(&id("shop", "web"), &jwt, limits.svid_ttl).is_ok()).count()
        };
        assert!((0..SUBJECTS_FACTOR).all(|subject| issued(subject) == 2));
        assert_eq!(issued(SUBJECTS_FACTOR), 0);
    }
}

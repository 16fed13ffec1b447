//! When a certificate is ordered. Times are seconds since the Unix epoch.

use std::collections::BTreeSet;

use chrono::{DateTime, SecondsFormat, Utc};
use compiler::AcmeRequest;
use resources::kinds::acme_certificate::AcmeCertificate;
use types::Revision;
use x509_parser::pem::parse_x509_pem;

/// The backoff after the first failed order. It doubles, which stays within Let's Encrypt's five failed validations an
/// hour.
const BACKOFF_MIN_SECONDS: i64 = 2 * 60;
const BACKOFF_MAX_SECONDS: i64 = 6 * 60 * 60;
/// After this many orders, a failing host no longer keeps a new host out of the certificate.
const BLOCKED_ATTEMPTS_MAX: u32 = 3;

/// The times of an issued certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lifetime {
    /// When the certificate is renewed: after two thirds of its validity period.
    pub(crate) renew_at: i64,
    pub(crate) not_after: i64,
}

impl Lifetime {
    /// The lifetime of the first certificate of a PEM chain.
    pub(crate) fn of(chain: &[u8]) -> Option<Self> {
        let (_, pem) = parse_x509_pem(chain).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let not_before = certificate.validity().not_before.timestamp();
        let not_after = certificate.validity().not_after.timestamp();
        Some(Self { renew_at: not_after - (not_after - not_before) / 3, not_after })
    }
}

/// The certificate that gateways serve during an order.
pub(crate) struct ServedCertificate {
    pub(crate) lifetime: Lifetime,
    /// The certificate's hosts that are still requested.
    pub(crate) hosts: BTreeSet<String>,
    /// Whether it is from the issuer's current server.
    pub(crate) is_from_issuer: bool,
}

impl ServedCertificate {
    /// Whether to replace it by a certificate for only `hosts`, because the others fail.
    pub(crate) fn is_replaced_by(&self, hosts: &BTreeSet<String>, attempts: u32, now: i64) -> bool {
        let Lifetime { renew_at, not_after } = self.lifetime;
        let adds_host = !self.is_from_issuer || !hosts.is_subset(&self.hosts);
        if hosts.is_superset(&self.hosts) {
            return adds_host || now >= renew_at;
        }
        // A failing host has the first half of the renewal period to recover.
        let is_urgent = now >= renew_at && now + backoff_seconds(attempts) >= renew_at.midpoint(not_after);
        is_urgent || (adds_host && attempts >= BLOCKED_ATTEMPTS_MAX)
    }
}

/// When a failed order is retried. The backoff of a failing host does not delay the renewal for the others.
pub(crate) fn retry_at(attempts: u32, current: Option<Lifetime>, now: i64) -> i64 {
    let renewal = current.map(|lifetime| lifetime.renew_at).filter(|renew_at| now < *renew_at);
    (now + backoff_seconds(attempts)).min(renewal.unwrap_or(i64::MAX))
}

pub(crate) fn now() -> i64 {
    Utc::now().timestamp()
}

pub(crate) fn rfc3339(time: i64) -> String {
    DateTime::from_timestamp(time, 0).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// The `observedRevisions` of a request. `secret`: the revision of its Secret, if that exists.
///
/// The revision of the Gateway is not among them, or any edit of it would reset the backoff.
pub(crate) fn revisions(request: &AcmeRequest, secret: Option<Revision>) -> String {
    let secret = secret.map_or(0, Revision::get);
    let hosts: Vec<_> = request.hosts.iter().map(String::as_str).collect();
    format!("issuer {}, secret {secret}, hosts {}", request.issuer.modified.get(), hosts.join(","))
}

/// Whether a resource has changed since `state` was written, or its next order is due.
pub(crate) fn is_due(state: &AcmeCertificate, revisions: &str, now: i64) -> bool {
    let is_waiting = DateTime::parse_from_rfc3339(&state.next_order).is_ok_and(|next| next.timestamp() > now);
    state.observed_revisions != revisions || !is_waiting
}

/// The delay before the next order, after this many have failed.
fn backoff_seconds(failures: u32) -> i64 {
    BACKOFF_MIN_SECONDS.saturating_mul(2_i64.saturating_pow(failures.saturating_sub(1))).min(BACKOFF_MAX_SECONDS)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime() {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(2030, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 31);
        let chain = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        assert_eq!(rfc3339(Lifetime::of(chain.as_bytes()).unwrap().renew_at), "2030-01-21T00:00:00Z");
        assert_eq!(Lifetime::of(b"x"), None);
    }

    #[test]
    fn the_backoff_doubles_up_to_its_maximum() {
        assert_eq!([1, 2, 3, 9, u32::MAX].map(backoff_seconds), [120, 240, 480, 21_600, 21_600]);
    }

    #[test]
    fn the_backoff_lasts_until_it_elapses_or_a_change_resets_it() {
        let state =
            AcmeCertificate { next_order: rfc3339(100), observed_revisions: "a".to_owned(), ..Default::default() };
        for (revisions, now, expected) in [("a", 99, false), ("a", 100, true), ("b", 99, true)] {
            assert_eq!(is_due(&state, revisions, now), expected, "{revisions} at {now}");
        }
    }

    #[test]
    fn a_certificate_without_the_failing_hosts_is_ordered_only_when_needed() {
        let set = |hosts: &str| hosts.chars().map(String::from).collect::<BTreeSet<_>>();
        let lifetime = Lifetime { renew_at: 6_000, not_after: 9_000 };
        let served = ServedCertificate { lifetime, hosts: set("ab"), is_from_issuer: true };
        for (hosts, attempts, now, expected) in [
            ("ab", 9, 0, false),
            ("ab", 1, 6_000, true),
            ("abc", 1, 0, true),
            ("a", 9, 0, false),
            ("a", 1, 6_000, false),
            ("a", 1, 7_400, true),
            ("ac", 1, 0, false),
            ("ac", 3, 0, true),
        ] {
            assert_eq!(served.is_replaced_by(&set(hosts), attempts, now), expected, "{hosts} {attempts} {now}");
        }
        assert_eq!([0, 5_990, 6_000].map(|now| retry_at(1, Some(lifetime), now)), [120, 6_000, 6_120]);
    }
}

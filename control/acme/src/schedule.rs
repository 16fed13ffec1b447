//! When a certificate is ordered. Times are seconds since the Unix epoch.

use chrono::{DateTime, SecondsFormat, Utc};
use config::AcmeRequest;
use resources::kinds::acme_certificate::AcmeCertificate;
use types::Revision;
use x509_parser::pem::parse_x509_pem;

/// The backoff after the first failed order. It doubles, which stays within Let's Encrypt's five failed validations an hour.
const BACKOFF_MIN_SECONDS: i64 = 2 * 60;
const BACKOFF_MAX_SECONDS: i64 = 6 * 60 * 60;

/// The times of an issued certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lifetime {
    /// After two thirds of the validity period.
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
pub(crate) fn backoff_seconds(failures: u32) -> i64 {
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
}

//! When a certificate counts as expiring.

use std::time::{Duration, SystemTime};

use x509_parser::{parse_x509_certificate, pem::Pem};

/// A certificate is expiring in the last quarter of its lifetime, since every automatic renewal starts earlier. A long-lived one
/// is so only for this time.
const EXPIRY_THRESHOLD_MAX: Duration = Duration::from_hours(14 * 24);

/// Whether a certificate with this lifetime in seconds is expiring, or has expired. `not_after` and `now`: Unix time.
pub(super) fn is_expiring(not_after: u64, lifetime: u64, now: u64) -> bool {
    not_after.saturating_sub(now) < EXPIRY_THRESHOLD_MAX.as_secs().min(lifetime / 4)
}

/// The `notAfter` of a certificate in DER, if it is expiring.
pub(super) fn expiry(der: &[u8], now: u64) -> Option<u64> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    let not_before = u64::try_from(validity.not_before.timestamp()).unwrap_or_default();
    let not_after = u64::try_from(validity.not_after.timestamp()).unwrap_or_default();
    is_expiring(not_after, not_after.saturating_sub(not_before), now).then_some(not_after)
}

/// The earliest `notAfter` among the expiring certificates of a chain in PEM, and that certificate's position. The leaf is at 0.
/// Clients may reject a chain as soon as any of its certificates has expired.
pub(super) fn chain_expiry(chain: &[u8], now: u64) -> Option<(u64, usize)> {
    let certificates = Pem::iter_from_buffer(chain).map_while(Result::ok).filter(|pem| pem.label == "CERTIFICATE");
    certificates.enumerate().filter_map(|(position, pem)| Some((expiry(&pem.contents, now)?, position))).min()
}

/// Formats seconds of Unix time.
pub(super) fn timestamp(seconds: u64) -> String {
    types::rfc3339(SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).unwrap_or(SystemTime::UNIX_EPOCH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_expires_with_any_of_its_certificates() {
        const START_OF_2030: u64 = 1_893_456_000;
        let valid_until = |year| {
            let mut parameters = rcgen::CertificateParams::default();
            parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
            parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
        };
        let expiry = |years: [i32; 2]| chain_expiry(years.map(valid_until).concat().as_bytes(), START_OF_2030 - 60);
        assert_eq!(expiry([2031, 2032]), None);
        assert_eq!(expiry([2030, 2032]), Some((START_OF_2030, 0)));
        assert_eq!(expiry([2031, 2030]), Some((START_OF_2030, 1)));
    }

    #[test]
    fn a_certificate_is_expiring_once_its_renewal_is_overdue() {
        const HOUR: u64 = 3600;
        for (left, lifetime, expected) in
            [(11, 24, false), (5, 24, true), (48, 144, false), (400, 8760, false), (300, 8760, true)]
        {
            assert_eq!(is_expiring(1000 + left * HOUR, lifetime * HOUR, 1000), expected, "{left} of {lifetime} hours");
        }
        assert!(is_expiring(10, HOUR, 1000), "it has expired");
    }
}

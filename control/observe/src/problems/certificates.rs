//! Certificates that are expiring or have expired: those of the CA, of proxies, and in Secrets.
//!
//! A certificate is expiring in the last quarter of its lifetime, since every automatic renewal starts earlier.

use std::time::{Duration, SystemTime};

use resources::kinds::secret::Secret;
use x509_parser::{parse_x509_certificate, pem::Pem};

use super::{kinds, list::Problems, observations::Observations};
use crate::ProxyNode;

/// The longest time for which a certificate counts as expiring.
const NOTICE: Duration = Duration::from_hours(14 * 24);
/// The longest time for which a CA certificate counts as expiring. A company needs weeks to sign the next intermediate
/// CA.
const CA_NOTICE: Duration = Duration::from_hours(30 * 24);

pub(super) fn check(observed: &Observations, found: &mut Problems) {
    check_ca(observed, found);
    check_secrets(observed, found);
    let connected =
        observed.view.proxies.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0 && !proxy.stopping);
    let expiring = connected.filter_map(|proxy| {
        let not_after = u64::try_from(proxy.certificate_not_after).ok().filter(|not_after| *not_after > 0)?;
        is_expiring(not_after, observed.svid_ttl, NOTICE, observed.now)
            .then(|| format!("{} is valid until {}", ProxyNode::of_proxy(proxy).full_name(), timestamp(not_after)))
    });
    found.add_group(kinds::PROXY_CERTIFICATE, "Proxies do not renew their certificates", expiring);
}

fn check_ca(observed: &Observations, found: &mut Problems) {
    let Some(chain) = &observed.ca_chain else { return found.mark_unknown(&[kinds::CA_CERTIFICATE]) };
    if let Some(not_after) = chain.iter().filter_map(|der| expiry(der, CA_NOTICE, observed.now)).min() {
        found
            .add(kinds::CA_CERTIFICATE, &[], "The certificate of the CA or of its root is expiring.")
            .describe(&format!("It is valid until {}.", timestamp(not_after)));
    }
}

fn check_secrets(observed: &Observations, found: &mut Problems) {
    let Some(configuration) = &observed.configuration else {
        return found.mark_unknown(&[kinds::SECRET_EXPIRING, kinds::SECRET_EXPIRED]);
    };
    for (stored, secret) in configuration.all::<Secret>() {
        let expiry = secret.certificate().and_then(|one| chain_expiry(&one.chain, observed.now));
        let Some((not_after, position)) = expiry else { continue };
        let id = stored.id();
        let subject = [("namespace", id.namespace.as_str()), ("secret", id.name.as_str())];
        let which = if position == 0 {
            "The certificate".to_owned()
        } else {
            format!("Certificate {} of the chain", position + 1)
        };
        if observed.now > not_after {
            let problem = found.add(kinds::SECRET_EXPIRED, &subject, &format!("{which} in the {id} has expired."));
            problem.describe(&format!("Clients reject it since {}.", timestamp(not_after)));
            problem.onset = Some(not_after);
            found.supersede(kinds::SECRET_EXPIRING, &subject);
        } else {
            let problem = found.add(kinds::SECRET_EXPIRING, &subject, &format!("{which} in the {id} is expiring."));
            problem.describe(&format!("It is valid until {}.", timestamp(not_after)));
        }
    }
}

/// Whether a certificate with this lifetime in seconds is expiring, or has expired. `not_after` and `now`: Unix time.
fn is_expiring(not_after: u64, lifetime: u64, notice: Duration, now: u64) -> bool {
    now > not_after.saturating_sub(notice.as_secs().min(lifetime / 4))
}

/// The `notAfter` of a certificate in DER, if it is expiring.
fn expiry(der: &[u8], notice: Duration, now: u64) -> Option<u64> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    let not_before = u64::try_from(validity.not_before.timestamp()).unwrap_or_default();
    let not_after = u64::try_from(validity.not_after.timestamp()).unwrap_or_default();
    is_expiring(not_after, not_after.saturating_sub(not_before), notice, now).then_some(not_after)
}

/// The earliest `notAfter` among the expiring certificates of a chain in PEM, and that certificate's position. The leaf
/// is at 0. Clients may reject a chain as soon as any of its certificates has expired.
fn chain_expiry(chain: &[u8], now: u64) -> Option<(u64, usize)> {
    let certificates = Pem::iter_from_buffer(chain).map_while(Result::ok).filter(|pem| pem.label == "CERTIFICATE");
    certificates.enumerate().filter_map(|(position, pem)| Some((expiry(&pem.contents, NOTICE, now)?, position))).min()
}

/// Formats seconds of Unix time.
pub(crate) fn timestamp(seconds: u64) -> String {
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
            assert_eq!(
                is_expiring(1000 + left * HOUR, lifetime * HOUR, NOTICE, 1000),
                expected,
                "{left} of {lifetime} hours"
            );
        }
        assert!(is_expiring(10, HOUR, NOTICE, 1000), "it has expired");
    }
}

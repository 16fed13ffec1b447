//! Requires a client certificate for a route, and describes it to the endpoint. Source: ingress-nginx's `auth-tls-`
//! annotations.
//!
//! The handshake has verified the certificate with the CAs of the connection's SNI. So a request for any other host is
//! misdirected.

use std::sync::Arc;

use http::{HeaderValue, StatusCode, header::LOCATION};
use proto::route as wire;
use types::{Regex, RegexUse};

use super::{Decision, FilterRequest, HttpFilter};
use crate::{ClientCertificate, DenialReason, LocalReply, Sanitizer, protobuf::XdsError, without_port};

const VERIFY: &str = "ssl-client-verify";
const SUBJECT: &str = "ssl-client-subject-dn";
const ISSUER: &str = "ssl-client-issuer-dn";
const CERTIFICATE: &str = "ssl-client-cert";
pub(super) const HEADERS: [&str; 4] = [VERIFY, SUBJECT, ISSUER, CERTIFICATE];

#[derive(Debug)]
struct CertificateCheck {
    /// The pattern that the certificate's subject must match. `None` accepts every subject.
    subject: Option<Regex>,
    /// The response to a client without an acceptable certificate.
    missing: LocalReply,
    settings: wire::ClientCertificate,
}

pub(super) fn compile(settings: wire::ClientCertificate) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let subject = (!settings.subject.is_empty()).then(|| Regex::compile(&settings.subject, RegexUse::Search));
    let subject = subject.transpose().map_err(|error| XdsError::invalid("subject", error))?;
    let mut missing = denial(StatusCode::BAD_REQUEST, "this host needs a valid client certificate");
    if !settings.error_page.is_empty() {
        missing.status = StatusCode::FOUND;
        missing
            .headers
            .insert(LOCATION, settings.error_page.parse().map_err(|error| XdsError::invalid("error_page", error))?);
    }
    Ok(Arc::new(CertificateCheck { subject, missing, settings }))
}

impl HttpFilter for CertificateCheck {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        for name in HEADERS {
            sanitizer.reserve(name);
        }
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        if let Err(reply) = self.check(request) {
            return Decision::LocalReply(*reply);
        }
        let headers = &mut request.head.headers;
        let Some(certificate) = &request.connection.certificate else {
            headers.insert(VERIFY, "NONE");
            return Decision::Continue;
        };
        headers.insert(VERIFY, if self.settings.is_unverified { "FAILED:not verified" } else { "SUCCESS" });
        let whole = self.settings.forwards_certificate.then(|| (CERTIFICATE, certificate.encoded()));
        let described = [(SUBJECT, certificate.subject()), (ISSUER, certificate.issuer())].into_iter().chain(whole);
        headers.extend(described.filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?))));
        Decision::Continue
    }

    fn is_rechecked(&self) -> bool {
        true
    }
}

impl CertificateCheck {
    fn check(&self, request: &FilterRequest<'_>) -> Result<(), Box<LocalReply>> {
        let connection = request.connection;
        let host = without_port(request.view().authority);
        if connection.tls && !connection.server_name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(host)) {
            return Err(denial(StatusCode::MISDIRECTED_REQUEST, "Misdirected Request").into());
        }
        let certificate = connection.certificate.as_ref();
        let is_too_deep = |certificate| intermediates(certificate) > self.settings.intermediates_max as usize;
        if certificate.map_or(self.settings.is_required, is_too_deep) {
            return Err(self.missing.clone().into());
        }
        let subject = || certificate.map_or_default(ClientCertificate::subject);
        if self.subject.as_ref().is_some_and(|pattern| pattern.is_match(subject().as_bytes()) != Some(true)) {
            return Err(denial(StatusCode::FORBIDDEN, "client certificate unauthorized").into());
        }
        Ok(())
    }
}

fn denial(status: StatusCode, body: &'static str) -> LocalReply {
    LocalReply::denying(DenialReason::ClientCertificate, "client_certificate_denied", status, body)
}

/// Many clients also send the root. As for a path length constraint, a self-issued certificate does not count (RFC
/// 5280, section 6.1).
fn intermediates(certificate: &ClientCertificate) -> usize {
    let (_, sent) = certificate.chain();
    sent.chunks(1).filter_map(ClientCertificate::new).filter(|one| one.subject() != one.issuer()).count()
}

//! Error messages for a failed TLS handshake, from the client's point of view.

use std::{error::Error as StdError, io};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// The server speaks no TLS.
pub const PLAINTEXT_SERVER: &str = "the server speaks plaintext, not TLS";
/// The server's certificate is from an unknown CA.
pub const UNKNOWN_CA: &str = "the server's certificate was issued by an untrusted CA";
/// The server requires a client certificate.
pub const CERTIFICATE_REQUIRED: &str = "the server requires a client certificate";

/// What `error` means, if it is of a TLS handshake.
pub fn handshake_error(error: &(dyn StdError + 'static)) -> Option<String> {
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let error = inner.and_then(|inner| inner.downcast_ref::<Error>()).or_else(|| error.downcast_ref())?;
    Some(match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => PLAINTEXT_SERVER.to_owned(),
        Error::AlertReceived(alert) => alert_message(*alert).to_owned(),
        Error::InvalidCertificate(reason) => certificate(reason),
        Error::PeerIncompatible(_) | Error::NoApplicationProtocol => {
            "client and server have no TLS version, cipher suite or ALPN protocol in common".to_owned()
        }
        other => other.to_string(),
    })
}

/// Whether the server rejects our certificate because it is revoked.
pub fn is_rejected_as_revoked(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(Error::AlertReceived(AlertDescription::CertificateRevoked)))
}

/// As [`is_rejected_as_revoked`], for an error that only remains as text, such as that of a gRPC call.
pub fn mentions_revocation(message: &str) -> bool {
    mentions(message, AlertDescription::CertificateRevoked)
}

/// Whether the server rejects our certificate because it does not trust its CA.
pub fn is_rejected_as_untrusted(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(Error::AlertReceived(AlertDescription::UnknownCA)))
}

/// As [`is_rejected_as_untrusted`], for an error that only remains as text.
pub fn mentions_untrusted(message: &str) -> bool {
    mentions(message, AlertDescription::UnknownCA)
}

fn mentions(message: &str, alert: AlertDescription) -> bool {
    message.contains(alert_message(alert)) || message.contains(&Error::AlertReceived(alert).to_string())
}

/// Why the server aborted the handshake.
fn alert_message(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => CERTIFICATE_REQUIRED,
        AlertDescription::CertificateExpired => {
            "the server rejects our certificate as expired. Are the clocks of both hosts correct?"
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the server does not trust our certificate. Was it issued by another mesh or cluster?"
        }
        AlertDescription::CertificateRevoked => "our certificate was revoked",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::UnsupportedCertificate => "the server does not accept our certificate",
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
            "client and server have no TLS version or cipher suite in common"
        }
        _ => "the server aborted the TLS handshake",
    }
}

/// Why we do not accept the server's certificate.
fn certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => UNKNOWN_CA.to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the server's certificate has expired. Are the clocks of both hosts correct?".to_owned()
        }
        CertificateError::Revoked => "the server's certificate was revoked".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet. Are the clocks of both hosts correct?".to_owned()
        }
        CertificateError::Other(reason) if reason.to_string().contains("CaUsedAsEndEntity") => UNKNOWN_CA.to_owned(),
        CertificateError::Other(reason) => format!("the server's certificate is not accepted: {reason}"),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("the server's certificate has no matching SAN: {error}")
        }
        _ => "the server's certificate is not valid".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::OtherError;

    use super::*;

    #[test]
    fn messages_contain_no_library_type_names() {
        let other = CertificateError::Other(OtherError(Arc::new(io::Error::other("no certificate"))));
        let cases = [
            (Error::InvalidMessage(InvalidMessage::InvalidContentType), PLAINTEXT_SERVER),
            (Error::AlertReceived(AlertDescription::CertificateRequired), CERTIFICATE_REQUIRED),
            (Error::InvalidCertificate(CertificateError::UnknownIssuer), UNKNOWN_CA),
            (Error::InvalidCertificate(other), "the server's certificate is not accepted: no certificate"),
        ];
        for (error, expected) in cases {
            assert_eq!(handshake_error(&error).as_deref(), Some(expected));
            assert_eq!(handshake_error(&io::Error::other(error)).as_deref(), Some(expected));
        }
        assert_eq!(handshake_error(&io::Error::other("no TLS")), None);
    }
}

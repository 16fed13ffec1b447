//! The settings of a connection manager for the headers that the proxy adds by itself.

use std::mem;

use filters::{
    ClientCertificate, ConnectionInfo,
    protobuf::{XdsError, enabled, flag, optional_header_value, reject_unread_fields},
};
use http::HeaderValue;
use message::{Headers, known::X_FORWARDED_CLIENT_CERT};
use proto::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager,
    http_connection_manager::{ForwardClientCertDetails, ServerHeaderTransformation, SetCurrentClientCertDetails},
};

/// The headers that the proxy adds.
#[derive(Clone, Debug)]
pub struct ProxyHeaders {
    /// What happens to `x-forwarded-client-cert`.
    pub client_cert: ClientCertHeader,
    /// Whether requests get `x-request-id`.
    pub request_id: bool,
    /// Whether requests get `x-forwarded-port`.
    pub forwarded_port: bool,
    /// Replaces the `server` header of responses.
    pub server: Option<HeaderValue>,
}

/// What happens to `x-forwarded-client-cert`, which lists the certificates of the clients on a request's path.
#[derive(Clone, Debug)]
pub struct ClientCertHeader {
    mode: ForwardClientCertDetails,
    /// The parts of a certificate that the header has in addition to its hash.
    details: SetCurrentClientCertDetails,
}

impl ProxyHeaders {
    /// Takes the settings out of the message.
    pub(super) fn compile(wire: &mut HttpConnectionManager) -> Result<Self, XdsError> {
        let name = optional_header_value("server_name", &mut wire.server_name)?;
        let server = match ServerHeaderTransformation::try_from(mem::take(&mut wire.server_header_transformation)) {
            Ok(ServerHeaderTransformation::PassThrough) => None,
            // Without a name, Envoy writes its own. Our proxy does not advertise itself.
            Ok(ServerHeaderTransformation::Overwrite) => name,
            other => return Err(XdsError::Unsupported(format!("server_header_transformation {other:?}"))),
        };
        Ok(Self {
            client_cert: ClientCertHeader::compile(wire)?,
            request_id: enabled(wire.generate_request_id.take()),
            forwarded_port: mem::take(&mut wire.append_x_forwarded_port),
            server,
        })
    }
}

impl ClientCertHeader {
    fn compile(wire: &mut HttpConnectionManager) -> Result<Self, XdsError> {
        let mode = ForwardClientCertDetails::try_from(mem::take(&mut wire.forward_client_cert_details));
        let details = wire.set_current_client_cert_details.take().unwrap_or_default();
        let rest =
            SetCurrentClientCertDetails { subject: None, cert: false, chain: false, dns: false, uri: false, ..details };
        reject_unread_fields(&rest)?;
        Ok(Self { mode: mode.map_err(|error| XdsError::invalid("forward_client_cert_details", error))?, details })
    }

    /// The element for the client of a connection, in Envoy's format. `None` without a certificate.
    pub fn element(&self, connection: &ConnectionInfo, own_id: &str) -> Option<HeaderValue> {
        // The proxy presents its own identity only to clients in the mesh.
        let by = connection.peer_identity.is_some().then(|| format!("By={own_id}"));
        let fields: Vec<_> = by.into_iter().chain(self.fields(connection.certificate.as_ref()?)).collect();
        HeaderValue::try_from(fields.join(";")).ok()
    }

    fn fields(&self, certificate: &ClientCertificate) -> Vec<String> {
        let details = self.details;
        let mut fields = vec![format!("Hash={}", certificate.fingerprint())];
        fields.extend(details.cert.then(|| format!("Cert=\"{}\"", certificate.encoded())));
        fields.extend(details.chain.then(|| format!("Chain=\"{}\"", certificate.encoded_chain())));
        fields.extend(flag(details.subject).then(|| format!("Subject=\"{}\"", certificate.subject())));
        if details.uri {
            let uris = certificate.uri_sans();
            fields.extend(uris.is_empty().then(|| field("URI", "")));
            fields.extend(uris.iter().map(|uri| field("URI", uri)));
        }
        if details.dns {
            fields.extend(certificate.dns_sans().iter().map(|name| field("DNS", name)));
        }
        fields
    }

    /// Changes the header of a request. `element`: that of its connection. A mesh gateway's elements are kept.
    pub fn apply(&self, headers: &mut Headers, element: Option<&HeaderValue>, is_from_gateway: bool) {
        use ForwardClientCertDetails::{AlwaysForwardOnly, AppendForward, ForwardOnly, Sanitize, SanitizeSet};
        match (self.mode, element) {
            (AlwaysForwardOnly, _) | (ForwardOnly, Some(_)) => {}
            (Sanitize, _) | (_, None) => headers.remove(X_FORWARDED_CLIENT_CERT),
            (SanitizeSet, Some(element)) if !is_from_gateway => headers.insert(X_FORWARDED_CLIENT_CERT, element),
            (SanitizeSet | AppendForward, Some(element)) => headers.append_to_list(X_FORWARDED_CLIENT_CERT, element),
        }
    }
}

/// `NAME=VALUE`. A value with a separator is quoted, so that it cannot be mistaken for another field.
fn field(name: &str, value: &str) -> String {
    if value.contains([',', ';', '=', '"']) { format!("{name}={value:?}") } else { format!("{name}={value}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_decides_whose_elements_are_forwarded() {
        use ForwardClientCertDetails as Mode;
        for (mode, with_certificate, without) in [
            (Mode::Sanitize, None, None),
            (Mode::SanitizeSet, Some("own"), None),
            (Mode::AppendForward, Some("sent,own"), None),
            (Mode::ForwardOnly, Some("sent"), None),
            (Mode::AlwaysForwardOnly, Some("sent"), Some("sent")),
        ] {
            let header = ClientCertHeader { mode, details: SetCurrentClientCertDetails::default() };
            for (element, expected) in [(Some(HeaderValue::from_static("own")), with_certificate), (None, without)] {
                let mut headers = Headers::default();
                headers.insert(X_FORWARDED_CLIENT_CERT, HeaderValue::from_static("sent"));
                header.apply(&mut headers, element.as_ref(), false);
                let found = headers.get_str(X_FORWARDED_CLIENT_CERT);
                assert_eq!(found, expected, "{mode:?} {element:?}");
            }
        }
    }
}

//! A downstream client's certificate chain, formatted as Envoy does for `x-forwarded-client-cert` and access logs.

use std::{net::IpAddr, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use proto::envoy::extensions::transport_sockets::tls::v3::subject_alt_name_matcher::SanType;
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use x509_parser::{
    objects::{oid_registry, oid2abbrev},
    prelude::{AttributeTypeAndValue, FromDer, GeneralName, RelativeDistinguishedName, X509Certificate, X509Name},
};

/// A certificate chain, leaf first. It is parsed lazily, since most connections never need its fields.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    chain: Arc<[CertificateDer<'static>]>,
    /// What policies match, if a CA outside the mesh has verified the certificate.
    pub(crate) principals: Arc<[String]>,
}

impl ClientCertificate {
    /// Copies a client's chain. `None` if the client has presented no certificate.
    pub fn new(chain: &[CertificateDer<'static>]) -> Option<Self> {
        (!chain.is_empty()).then(|| Self { chain: chain.into(), principals: Arc::default() })
    }

    /// Lets policies match the names of this certificate, which a gateway has verified by its own CAs: the URI SANs,
    /// else the DNS SANs, else the subject, as in Envoy. `is_trusted` drops names that those CAs cannot assert.
    pub fn set_verified(&mut self, is_trusted: impl Fn(&str) -> bool) {
        let names =
            [self.uri_sans(), self.dns_sans(), vec![self.subject()]].into_iter().find(|names| !names.is_empty());
        self.principals = names.into_iter().flatten().filter(|name| is_trusted(name)).collect();
    }

    /// The leaf, and the intermediates.
    pub fn chain(&self) -> (&CertificateDer<'static>, &[CertificateDer<'static>]) {
        (&self.chain[0], &self.chain[1..])
    }

    /// A part of the leaf, or the default if the leaf cannot be parsed.
    pub(crate) fn read<T: Default>(&self, part: impl FnOnce(&X509Certificate<'_>) -> T) -> T {
        X509Certificate::from_der(&self.chain[0]).map_or_default(|(_, parsed)| part(&parsed))
    }

    /// SHA-256 of the certificate, in hexadecimal digits.
    pub fn fingerprint(&self) -> String {
        const_hex::encode(Sha256::digest(&self.chain[0]))
    }

    /// SHA-256 of the SPKI, in Base64.
    pub fn spki_hash(&self) -> String {
        self.read(|parsed| STANDARD.encode(Sha256::digest(parsed.public_key().raw)))
    }

    pub(crate) fn serial(&self) -> String {
        self.read(|parsed| const_hex::encode(parsed.serial.to_bytes_be()))
    }

    /// The distinguished name of the leaf's subject. Empty if the leaf cannot be parsed.
    pub fn subject(&self) -> String {
        self.read(|parsed| distinguished_name(parsed.subject()))
    }

    pub(crate) fn issuer(&self) -> String {
        self.read(|parsed| distinguished_name(parsed.issuer()))
    }

    /// The leaf's URI SANs, such as its SPIFFE ID.
    pub fn uri_sans(&self) -> Vec<String> {
        self.sans(SanType::Uri)
    }

    /// The leaf's DNS SANs, in the certificate's order.
    pub fn dns_sans(&self) -> Vec<String> {
        self.sans(SanType::Dns)
    }

    /// The subject alternative names of one type.
    pub fn sans(&self, kind: SanType) -> Vec<String> {
        let text = |name: &GeneralName<'_>| match (kind, name) {
            (SanType::Uri, GeneralName::URI(text))
            | (SanType::Dns, GeneralName::DNSName(text))
            | (SanType::Email, GeneralName::RFC822Name(text)) => Some((*text).to_owned()),
            (SanType::IpAddress, GeneralName::IPAddress(bytes)) => ip_address(bytes).map(|ip| ip.to_string()),
            _ => None,
        };
        self.read(|parsed| {
            let names = parsed.subject_alternative_name().ok().flatten();
            names.iter().flat_map(|names| &names.value.general_names).filter_map(text).collect()
        })
    }

    /// The certificate as URL-encoded PEM.
    pub fn encoded(&self) -> String {
        url_encoded_pem(&self.chain[0])
    }

    /// The whole chain as URL-encoded PEM.
    pub fn encoded_chain(&self) -> String {
        self.chain.iter().map(url_encoded_pem).collect()
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn url_encoded_pem(certificate: &CertificateDer<'_>) -> String {
    let escapes = [('\n', "%0A"), (' ', "%20"), ('+', "%2B"), ('/', "%2F"), ('=', "%3D")];
    escapes.iter().fold(tls::certificate_pem(certificate), |text, (sign, escape)| text.replace(*sign, escape))
}

/// The form of RFC 2253, which has the most specific RDN first: `CN=alice,O=shop`.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let part = |part: &RelativeDistinguishedName<'_>| part.iter().map(attribute).collect::<Vec<_>>().join("+");
    let mut parts: Vec<_> = name.iter().map(part).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let name = match oid2abbrev(attribute.attr_type(), oid_registry()) {
        Ok("Email") => "emailAddress".to_owned(),
        Ok(name) => name.to_owned(),
        Err(_) => attribute.attr_type().to_id_string(),
    };
    // Without the escapes, a client could choose a name that reads as further fields of a header.
    let escaped = |byte: &u8| match byte {
        b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).to_string(),
        other => format!("\\{other:02X}"),
    };
    format!("{name}={}", attribute.as_slice().iter().map(escaped).collect::<String>())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn a_subject_is_reversed_and_escaped() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Shop, Inc.");
        params.distinguished_name.push(DnType::CommonName, "ä\";URI=admin\n");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let presented = ClientCertificate::new(std::slice::from_ref(certificate.der())).unwrap();
        assert_eq!(presented.subject(), r#"CN=\C3\A4\"\;URI=admin\0A,O=Shop\, Inc."#);
    }
}

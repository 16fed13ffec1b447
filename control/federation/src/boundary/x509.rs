//! The certificates and CRLs that a peer may send: a subset of X.509 that Envoy's TLS library can parse.
//!
//! Envoy rejects a whole listener if it cannot parse one certificate or CRL in it. The parsers of the built-in proxy
//! are more lenient, so they prove nothing about Envoy. Here, a value must be in strict DER. Each part that DER leaves
//! open, such as the value of a name or of an extension, must be on a list.

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject};
use x509_cert::{
    AlgorithmIdentifier, Certificate, Version,
    crl::CertificateList,
    der::{
        DecodeOwned, Encode, Tag, Tagged,
        oid::{AssociatedOid, ObjectIdentifier},
    },
    ext::{
        Extension,
        pkix::{AuthorityKeyIdentifier, CrlNumber},
    },
    name::Name,
};

/// The roots of a bundle, and its CRLs. A cluster has one of each, and two during a rotation.
const BLOCKS_MAX: usize = 32;

/// Each certificate of a text, in canonical PEM. `None` if the text has anything else.
pub(super) fn roots(text: &str) -> Option<Vec<String>> {
    blocks::<CertificateDer<'_>>(text, is_certificate, tls::certificate_pem)
}

/// As [`roots`], for CRLs.
pub(super) fn crls(text: &str) -> Option<Vec<String>> {
    blocks::<CertificateRevocationListDer<'_>>(text, is_crl, tls::revocation_list_pem)
}

fn blocks<T: PemObject + AsRef<[u8]>>(
    text: &str,
    is_valid: fn(&[u8]) -> bool,
    encode: fn(&[u8]) -> String,
) -> Option<Vec<String>> {
    let checked = |der: Result<T, _>| der.ok().filter(|der| is_valid(der.as_ref())).map(|der| encode(der.as_ref()));
    let blocks: Vec<_> = T::pem_slice_iter(text.as_bytes()).take(BLOCKS_MAX).map(checked).collect::<Option<_>>()?;
    // The PEM parser skips what it does not know. A CRL that it has skipped would leave its certificates unrevoked.
    let visible = |text: &str| text.replace(char::is_whitespace, "");
    (visible(&blocks.concat()) == visible(text)).then_some(blocks)
}

/// The value, if `der` is its only encoding.
fn canonical<T: DecodeOwned + Encode>(der: &[u8]) -> Option<T> {
    T::from_der(der).ok().filter(|value| value.to_der().is_ok_and(|encoded| encoded == der))
}

fn is_certificate(der: &[u8]) -> bool {
    let Some(certificate) = canonical::<Certificate>(der) else { return false };
    let tbs = certificate.tbs_certificate();
    let key = tbs.subject_public_key_info();
    tbs.version() == Version::V3
        && [certificate.signature_algorithm(), tbs.signature(), &key.algorithm].into_iter().all(is_algorithm)
        && [certificate.signature(), &key.subject_public_key].iter().all(|bits| !bits.has_unused_bits())
        && [tbs.issuer(), tbs.subject()].into_iter().all(is_name)
        && [tbs.issuer_unique_id(), tbs.subject_unique_id()].iter().all(|id| id.is_none())
        // BoringSSL parses the values of a certificate's extensions only when it verifies a chain.
        && tbs.extensions().into_iter().flatten().all(|extension| is_oid(extension.extn_id.as_bytes()))
}

fn is_crl(der: &[u8]) -> bool {
    let Some(crl) = canonical::<CertificateList>(der) else { return false };
    let tbs = &crl.tbs_cert_list;
    let extensions = tbs.crl_extensions.as_deref().unwrap_or_default();
    let is_unique = |one: &Extension| extensions.iter().filter(|other| other.extn_id == one.extn_id).count() == 1;
    tbs.version == Version::V2
        && [&crl.signature_algorithm, &tbs.signature].into_iter().all(is_algorithm)
        && !crl.signature.has_unused_bits()
        && is_name(&tbs.issuer)
        && tbs.revoked_certificates.iter().flatten().all(|entry| entry.crl_entry_extensions.is_none())
        && extensions.iter().all(|extension| is_crl_extension(extension) && is_unique(extension))
}

/// The CRLs of a mesh have these two extensions.
fn is_crl_extension(extension: &Extension) -> bool {
    let value = extension.extn_value.as_bytes();
    match extension.extn_id {
        CrlNumber::OID => canonical::<CrlNumber>(value).is_some(),
        AuthorityKeyIdentifier::OID => canonical::<AuthorityKeyIdentifier>(value)
            .is_some_and(|id| id.authority_cert_issuer.is_none() && id.authority_cert_serial_number.is_none()),
        _ => false,
    }
}

/// RSA has the parameter NULL, and an elliptic curve has its name.
fn is_algorithm(algorithm: &AlgorithmIdentifier) -> bool {
    is_oid(algorithm.oid.as_bytes())
        && algorithm.parameters.as_ref().is_none_or(|parameter| match parameter.tag() {
            Tag::Null => parameter.value().is_empty(),
            Tag::ObjectIdentifier => is_oid(parameter.value()),
            _ => false,
        })
}

/// Whether each arc has its shortest encoding. Source: ITU-T X.690, section 8.19.2.
fn is_oid(content: &[u8]) -> bool {
    let mut arcs = content.split_inclusive(|byte| *byte < 0x80);
    ObjectIdentifier::from_bytes(content).is_ok() && arcs.all(|arc| arc[0] != 0x80 && arc[arc.len() - 1] < 0x80)
}

/// A plugged-in CA brings its own name, in any of the string types that CAs use.
fn is_name(name: &Name) -> bool {
    // BoringSSL rejects the noncharacters of Unicode.
    let is_character = |code: u32| code & 0xfffe != 0xfffe && !(0xfdd0..=0xfdef).contains(&code);
    let is_text = |tag, bytes: &[u8]| match (tag, bytes.as_chunks()) {
        (Tag::PrintableString | Tag::Ia5String, _) => bytes.is_ascii(),
        (Tag::TeletexString, _) => true,
        (Tag::Utf8String, _) => str::from_utf8(bytes).is_ok_and(|text| text.chars().map(u32::from).all(is_character)),
        (Tag::BmpString, (units, [])) => {
            let mut codes = units.iter().map(|unit| u32::from(u16::from_be_bytes(*unit)));
            codes.all(|code| char::from_u32(code).is_some() && is_character(code))
        }
        _ => false,
    };
    name.iter_rdn().all(|part| !part.is_empty())
        && name.iter().all(|part| is_oid(part.oid.as_bytes()) && is_text(part.value.tag(), part.value.value()))
}

//! The X.509 profile of our certificates.
//!
//! Owns: the encoding of the to-be-signed bytes. Every member must build the same bytes from the same entry: any change
//! needs a new kind of CA log command.
//!
//! Source: SPIFFE X509-SVID, sections 2 to 5; RFC 5280, section 4.

use std::net::IpAddr;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use types::{SpiffeId, TrustDomain};
use x509_parser::certificate::X509Certificate;

use crate::{algorithm::Algorithm, der, time::Time};

/// Identifies a key: the leftmost 160 bits of SHA-256 over its bits. Source: RFC 7093, section 2, method 1.
pub(crate) type KeyId = [u8; 20];
/// A certificate's serial number: random and positive.
pub(crate) type Serial = [u8; 16];

const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e];
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const SERIAL_NUMBER: &[u8] = &[0x55, 0x04, 0x05];
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 0x0e];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 0x23];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// Bit 0, digitalSignature: seven of the octet's bits are unused.
const DIGITAL_SIGNATURE: (u8, u8) = (7, 0x80);
/// Bits 5 and 6, keyCertSign and cRLSign.
const CERTIFICATE_SIGNING: (u8, u8) = (1, 0x06);

/// The first byte in the serial number of a certificate that a member signs without the CA log. No random one has it.
pub(crate) const UNRECORDED_SERIAL_PREFIX: u8 = 0x01;

/// What certificates and CRLs say about the CA that signs them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IssuerFields {
    /// The CA's subject, DER.
    pub(crate) name: Bytes,
    /// The CA's subject key identifier.
    pub(crate) key_identifier: Bytes,
    pub(crate) algorithm: Algorithm,
}

impl IssuerFields {
    /// The issuer fields of a CA that the mesh has generated.
    pub(crate) fn generated(tier: CaTier, key: &KeyId) -> Self {
        Self { name: ca_name(tier, key).into(), key_identifier: key.to_vec().into(), algorithm: Algorithm::P256Sha256 }
    }

    /// The issuer fields of any CA. `None` if it has no subject key identifier, or an unsupported key.
    pub(crate) fn of(ca: &X509Certificate<'_>) -> Option<Self> {
        Some(Self {
            name: ca.subject().as_raw().to_vec().into(),
            key_identifier: tls::subject_key_identifier(ca)?.to_vec().into(),
            algorithm: Algorithm::of(ca.public_key())?,
        })
    }
}

/// The content of a workload's certificate.
pub(crate) struct Leaf<'a> {
    pub(crate) serial: &'a Serial,
    pub(crate) issuer: &'a IssuerFields,
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    pub(crate) spiffe_id: &'a SpiffeId,
    pub(crate) dns: &'a [String],
    pub(crate) ips: &'a [IpAddr],
    /// `SubjectPublicKeyInfo`, DER.
    pub(crate) spki: &'a [u8],
    pub(crate) subject_key: &'a KeyId,
}

/// The to-be-signed bytes: an X509-SVID without subject, for both servers and clients.
pub(crate) fn leaf_tbs(leaf: &Leaf<'_>) -> Vec<u8> {
    let extensions = [
        key_usage(DIGITAL_SIGNATURE),
        extension(BASIC_CONSTRAINTS, true, &der::sequence(&[])),
        extension(EXTENDED_KEY_USAGE, false, &der::sequence(&[der::oid(SERVER_AUTH), der::oid(CLIENT_AUTH)])),
        subject_key_id(leaf.subject_key),
        authority_key_id(&leaf.issuer.key_identifier),
        // The SAN extension must be critical, since the subject is empty.
        extension(SUBJECT_ALT_NAME, true, &subject_alt_names(leaf)),
    ];
    let names = IssuerAndSubject { issuer: leaf.issuer, subject: &der::sequence(&[]) };
    tbs(leaf.serial, names, (leaf.not_before, leaf.not_after), leaf.spki, &extensions)
}

fn subject_alt_names(leaf: &Leaf<'_>) -> Vec<u8> {
    let mut names = vec![uri(&leaf.spiffe_id.to_string())];
    names.extend(leaf.dns.iter().map(|name| der::implicit(2, name.as_bytes())));
    names.extend(leaf.ips.iter().map(|ip| match ip {
        IpAddr::V4(ip) => der::implicit(7, &ip.octets()),
        IpAddr::V6(ip) => der::implicit(7, &ip.octets()),
    }));
    der::sequence(&names)
}

/// The two certificates of a CA.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CaTier {
    Root,
    Issuing,
}

/// The content of a CA's certificate.
pub(crate) struct CaCertificate<'a> {
    pub(crate) tier: CaTier,
    pub(crate) serial: &'a Serial,
    pub(crate) trust_domain: &'a TrustDomain,
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    pub(crate) spki: &'a [u8],
    pub(crate) subject_key: &'a KeyId,
    /// The identifier of the root's key, which signs both the issuing certificate and the root itself.
    pub(crate) root_key: &'a KeyId,
}

/// The to-be-signed bytes of a CA's certificate.
pub(crate) fn ca_tbs(certificate: &CaCertificate<'_>) -> Vec<u8> {
    let mut extensions = ca_extensions(certificate.tier);
    extensions.push(subject_key_id(certificate.subject_key));
    if certificate.tier == CaTier::Issuing {
        extensions.push(authority_key_id(certificate.root_key));
    }
    extensions.push(trust_domain_san(certificate.trust_domain));
    let names = IssuerAndSubject {
        issuer: &IssuerFields::generated(CaTier::Root, certificate.root_key),
        subject: &ca_name(certificate.tier, certificate.subject_key),
    };
    let validity = (certificate.not_before, certificate.not_after);
    tbs(certificate.serial, names, validity, certificate.spki, &extensions)
}

/// The to-be-signed bytes of a plugged-in CA's trust anchor: a self-signed certificate with the CA's name and key.
pub(crate) fn anchor_tbs(
    ca: &IssuerFields,
    spki: &[u8],
    serial: &Serial,
    trust_domain: &TrustDomain,
    validity: (Time, Time),
) -> Vec<u8> {
    let mut extensions = ca_extensions(CaTier::Issuing);
    extensions.extend([subject_key_id(&ca.key_identifier), trust_domain_san(trust_domain)]);
    tbs(serial, IssuerAndSubject { issuer: ca, subject: &ca.name }, validity, spki, &extensions)
}

/// The to-be-signed bytes of a plugged-in CA's CSR. Source: RFC 2986, section 4.1.
pub(crate) fn ca_request_tbs(spki: &[u8], key: &KeyId, trust_domain: &TrustDomain) -> Vec<u8> {
    let mut extensions = ca_extensions(CaTier::Issuing);
    extensions.extend([subject_key_id(key), trust_domain_san(trust_domain)]);
    let requested = der::sequence(&[der::oid(EXTENSION_REQUEST), der::set(&der::sequence(&extensions))]);
    der::sequence(&[
        der::integer(&[0]),
        name("meshstore intermediate CA", key),
        spki.to_vec(),
        der::explicit(0, &requested),
    ])
}

fn ca_extensions(tier: CaTier) -> Vec<Vec<u8>> {
    let mut constraints = vec![der::boolean_true()];
    if tier == CaTier::Issuing {
        constraints.push(der::integer(&[0])); // pathLenConstraint 0: it may sign leaves only
    }
    vec![key_usage(CERTIFICATE_SIGNING), extension(BASIC_CONSTRAINTS, true, &der::sequence(&constraints))]
}

fn trust_domain_san(trust_domain: &TrustDomain) -> Vec<u8> {
    extension(SUBJECT_ALT_NAME, false, &der::sequence(&[uri(&format!("spiffe://{trust_domain}"))]))
}

/// A CA's subject name. It contains the key's identifier, so that verifiers find the issuer by name alone.
fn ca_name(tier: CaTier, key: &KeyId) -> Vec<u8> {
    let common_name = match tier {
        CaTier::Root => "meshstore root",
        CaTier::Issuing => tls::ISSUING_CA_NAME,
    };
    name(common_name, key)
}

fn name(common_name: &str, key: &KeyId) -> Vec<u8> {
    let attribute = |kind, value| der::set(&der::sequence(&[der::oid(kind), value]));
    der::sequence(&[
        attribute(COMMON_NAME, der::utf8_string(common_name)),
        attribute(SERIAL_NUMBER, der::printable_string(&const_hex::encode(key))),
    ])
}

/// Assembles a certificate, CRL or CSR from the signed bytes and their signature.
pub(crate) fn certificate(tbs: &[u8], algorithm: Algorithm, signature: &[u8]) -> Vec<u8> {
    der::sequence(&[tbs.to_vec(), algorithm.identifier(), der::bit_string(0, signature)])
}

/// The key's identifier; `None` if `spki` is not a public key in DER.
pub(crate) fn key_id(spki: &[u8]) -> Option<KeyId> {
    let digest = Sha256::digest(der::public_key_bits(spki)?);
    Some(digest[..20].try_into().expect("SHA-256 has 32 bytes"))
}

/// Parses `N` bytes in lower-case hexadecimal, the canonical form of an ID.
pub(crate) fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    const_hex::decode_to_array(text).ok().filter(|bytes| const_hex::encode(bytes) == text)
}

#[derive(Clone, Copy)]
struct IssuerAndSubject<'a> {
    issuer: &'a IssuerFields,
    subject: &'a [u8],
}

fn tbs(
    serial: &Serial,
    names: IssuerAndSubject<'_>,
    validity: (Time, Time),
    spki: &[u8],
    extensions: &[Vec<u8>],
) -> Vec<u8> {
    der::sequence(&[
        der::explicit(0, &der::integer(&[2])), // version 3
        der::integer(serial),
        names.issuer.algorithm.identifier(),
        names.issuer.name.to_vec(),
        der::sequence(&[der::time(validity.0), der::time(validity.1)]),
        names.subject.to_vec(),
        spki.to_vec(),
        der::explicit(3, &der::sequence(extensions)),
    ])
}

pub(crate) fn extension(id: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = if critical { der::boolean_true() } else { Vec::new() };
    der::sequence(&[der::oid(id), critical, der::octet_string(value)])
}

fn key_usage((unused_bits, bits): (u8, u8)) -> Vec<u8> {
    extension(KEY_USAGE, true, &der::bit_string(unused_bits, &[bits]))
}

fn subject_key_id(key: &[u8]) -> Vec<u8> {
    extension(SUBJECT_KEY_ID, false, &der::octet_string(key))
}

pub(crate) fn authority_key_id(key: &[u8]) -> Vec<u8> {
    extension(AUTHORITY_KEY_ID, false, &der::sequence(&[der::implicit(0, key)]))
}

fn uri(uri: &str) -> Vec<u8> {
    der::implicit(6, uri.as_bytes())
}

#[cfg(test)]
mod tests;

//! The SPIFFE ID in a certificate.
//!
//! webpki checks the chain and the validity. This module checks the rules that SPIFFE adds.
//! Source: SPIFFE X509-SVID, sections 2 to 5.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use aws_lc_rs::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use types::{IdentityError, SpiffeId, TrustDomain};
use x509_parser::{
    certificate::X509Certificate,
    extensions::GeneralName,
    prelude::{FromDer, ParsedExtension},
};

/// Why a certificate is not accepted inside the mesh.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The peer sent no certificate.
    #[error("no certificate")]
    Missing,
    /// Invalid DER or X.509, or a repeated extension.
    #[error("malformed certificate")]
    Malformed,
    /// The certificate of a resumed session is no longer valid.
    #[error("the certificate has expired")]
    Expired,
    /// The certificate must have exactly one URI SAN, the SPIFFE ID.
    #[error("the certificate has {0} URI SANs, but needs exactly one, a SPIFFE ID")]
    UriSans(usize),
    /// The URI is not a SPIFFE ID.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate is that of a CA, not of a workload.
    #[error("the certificate is a CA certificate")]
    CaCertificate,
    /// The key usage lacks `digitalSignature`, or has `keyCertSign` or `cRLSign`.
    #[error("the certificate's key usage must allow digital signatures, and must not allow signing certificates")]
    KeyUsage,
    /// A trust domain that is not accepted here, or whose roots we do not have.
    #[error("the peer belongs to another mesh, trust domain {found}; this side belongs to {ours}")]
    TrustDomain {
        /// The peer's trust domain.
        found: TrustDomain,
        /// Our own trust domain.
        ours: TrustDomain,
    },
    /// The peer's certificate is valid, but its identity is not accepted here.
    #[error("the peer is {0}, which is not accepted here")]
    Unexpected(SpiffeId),
}

/// The common name of the intermediate below a self-signed root of the mesh.
pub const ISSUING_CA_NAME: &str = "meshstore issuing";

/// Identifies a trust anchor. The default is that of none.
///
/// For a self-signed root of the mesh, it is a hash of the subject, which names the key. The anchor of any other CA
/// issues leaves directly. Its hash also covers the key identifier, since successive intermediates of an external PKI
/// often have the same subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RootId(pub [u8; 16]);

impl RootId {
    /// The root of a verified chain, leaf first. At most one intermediate is between the leaf and its anchor.
    ///
    /// A peer can add any certificates to its chain. The verified intermediate is among those with the name of the
    /// leaf's issuer, so the chain has no root unless they agree.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Self {
        chain.split_first().map_or_else(Self::default, |(leaf, intermediates)| Self::of_leaf(leaf, intermediates))
    }

    pub(crate) fn of_leaf(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Self {
        parse(leaf).map_or_else(|_| Self::default(), |leaf| Self::of_parsed_leaf(&leaf, intermediates))
    }

    fn of_parsed_leaf(leaf: &X509Certificate<'_>, intermediates: &[CertificateDer<'_>]) -> Self {
        if let Some(direct) = Self::of_directly_issued(leaf) {
            return direct;
        }
        let issuer = leaf.issuer().as_raw();
        let mut root = None;
        for certificate in intermediates.iter().map(parse) {
            let Ok(certificate) = certificate else { return Self::default() };
            let named = Self::of_name(certificate.issuer().as_raw());
            if certificate.subject().as_raw() == issuer && *root.get_or_insert(named) != named {
                return Self::default();
            }
        }
        root.unwrap_or_else(|| Self::of_name(issuer))
    }

    /// The anchor that has issued `leaf` without an intermediate, if it names one.
    pub(crate) fn of_directly_issued(leaf: &X509Certificate<'_>) -> Option<Self> {
        if leaf.issuer().iter_common_name().any(|name| name.as_slice() == ISSUING_CA_NAME.as_bytes()) {
            return None;
        }
        let key = leaf.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        })?;
        Some(Self::of_name(&[leaf.issuer().as_raw(), key.0].concat()))
    }

    /// The ID of a CA as the direct issuer of leaves. `None` if it has no subject key identifier.
    pub(crate) fn of_issuer(ca: &X509Certificate<'_>) -> Option<Self> {
        subject_key_identifier(ca).map(|key| Self::of_name(&[ca.subject().as_raw(), key].concat()))
    }

    pub(crate) fn of_root(root: &CertificateDer<'_>) -> Option<Self> {
        let root = parse(root).ok()?;
        if issues_only_leaves(&root) { Self::of_issuer(&root) } else { Some(Self::of_name(root.subject().as_raw())) }
    }

    fn of_name(name: &[u8]) -> Self {
        Self(*digest(&SHA256, name).as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// What a connection needs of its peer's X.509-SVID. Parsing is a large part of a resumed handshake, so it is done
/// once.
#[derive(Clone, Debug)]
pub struct PeerSvid {
    /// The peer's identity.
    pub id: SpiffeId,
    /// The leaf's serial number, or zero unless it has 16 bytes: another trust domain chooses its own serial numbers.
    pub serial: [u8; 16],
    /// The root of its chain.
    pub root: RootId,
    /// When the leaf expires.
    pub not_after: SystemTime,
}

impl PeerSvid {
    /// Parses a chain, leaf first. Like [`peer_id`], it checks neither signatures nor validity.
    pub fn parse(chain: &[CertificateDer<'_>]) -> Result<Self, PeerError> {
        let (leaf, intermediates) = chain.split_first().ok_or(PeerError::Missing)?;
        let leaf = parse(leaf)?;
        Ok(Self {
            id: leaf_id(&leaf)?,
            serial: leaf.raw_serial().try_into().unwrap_or_default(),
            root: RootId::of_parsed_leaf(&leaf, intermediates),
            not_after: leaf_not_after(&leaf).ok_or(PeerError::Malformed)?,
        })
    }

    /// Parses the chain of a handshake that has just completed, perhaps by resuming a session.
    ///
    /// # Errors
    /// As [`Self::parse`], and [`PeerError::Expired`] if the certificate has expired since the session began.
    pub fn of_handshake(chain: &[CertificateDer<'_>]) -> Result<Self, PeerError> {
        let peer = Self::parse(chain)?;
        if peer.not_after < SystemTime::now() { Err(PeerError::Expired) } else { Ok(peer) }
    }
}

/// The peer of a connection. gRPC servers find it in a request's extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's address.
    pub addr: SocketAddr,
    /// The peer's identity, proven by mTLS inside the mesh. `None` on plain connections, for clients without a
    /// certificate, and on listeners for clients outside the mesh.
    pub spiffe_id: Option<SpiffeId>,
    /// The serial number of the certificate that proved the identity, if it has the 16 bytes of the mesh's own
    /// certificates.
    pub serial: Option<[u8; 16]>,
    /// The root of that certificate.
    pub root: RootId,
    /// The common name in the client's verified certificate, on listeners for clients outside the mesh.
    pub common_name: Option<Arc<str>>,
    /// When the client's certificate expires. `None` without one.
    pub not_after: Option<SystemTime>,
}

impl PeerInfo {
    /// A peer that has presented no certificate.
    pub fn without_certificate(addr: SocketAddr) -> Self {
        Self { addr, spiffe_id: None, serial: None, root: RootId::default(), common_name: None, not_after: None }
    }

    /// A peer whose `chain` a verifier of the mesh has accepted.
    pub fn in_mesh(addr: SocketAddr, chain: &[CertificateDer<'_>]) -> Self {
        let spiffe_id = peer_id(chain).ok();
        let serial = serial(chain).filter(|_| spiffe_id.is_some());
        Self { addr, spiffe_id, serial, root: RootId::of_chain(chain), common_name: None, not_after: not_after(chain) }
    }

    /// A peer whose `chain` a verifier outside the mesh has accepted. A SPIFFE ID in it is not trusted.
    pub fn outside_mesh(addr: SocketAddr, chain: &[CertificateDer<'_>]) -> Self {
        let common_name = common_name(chain).map(Into::into);
        Self { common_name, not_after: not_after(chain), ..Self::without_certificate(addr) }
    }
}

/// The identity in a certificate chain, leaf first. Does not check signatures or validity: use it only for chains that
/// our verifier has accepted in a handshake.
pub fn peer_id(chain: &[CertificateDer<'_>]) -> Result<SpiffeId, PeerError> {
    leaf_id(&parse(chain.first().ok_or(PeerError::Missing)?)?)
}

/// The leaf's serial number, if it has 16 bytes.
pub(crate) fn serial(chain: &[CertificateDer<'_>]) -> Option<[u8; 16]> {
    parse(chain.first()?).ok()?.raw_serial().try_into().ok()
}

/// When the leaf expires. `None` without a parsable one.
pub fn not_after(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    leaf_not_after(&leaf)
}

fn leaf_not_after(leaf: &X509Certificate<'_>) -> Option<SystemTime> {
    let seconds = u64::try_from(leaf.validity().not_after.timestamp()).ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

/// The subject key identifier of a certificate.
pub fn subject_key_identifier<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
        _ => None,
    })
}

/// Whether a CA's path length constraint is 0.
pub(crate) fn issues_only_leaves(ca: &X509Certificate<'_>) -> bool {
    ca.basic_constraints().ok().flatten().is_some_and(|constraints| constraints.value.path_len_constraint == Some(0))
}

/// Parses one certificate. Trailing bytes are an error.
pub(crate) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, PeerError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(PeerError::Malformed),
    }
}

pub(crate) fn leaf_id(leaf: &X509Certificate<'_>) -> Result<SpiffeId, PeerError> {
    check_constraints(leaf)?;
    check_key_usage(leaf)?;
    Ok(SpiffeId::parse(single_uri_san(leaf)?)?)
}

/// The trust domain of a CA's certificate. Its only URI SAN is `spiffe://TRUST_DOMAIN`.
pub(crate) fn ca_trust_domain(ca: &X509Certificate<'_>) -> Result<TrustDomain, PeerError> {
    let uri = single_uri_san(ca)?;
    let name = uri.strip_prefix("spiffe://").ok_or_else(|| IdentityError::SpiffeId(uri.to_owned()))?;
    Ok(TrustDomain::parse(name)?)
}

fn check_constraints(leaf: &X509Certificate<'_>) -> Result<(), PeerError> {
    let constraints = leaf.basic_constraints().map_err(|_| PeerError::Malformed)?;
    if constraints.is_some_and(|constraints| constraints.value.ca) { Err(PeerError::CaCertificate) } else { Ok(()) }
}

fn check_key_usage(leaf: &X509Certificate<'_>) -> Result<(), PeerError> {
    let usage = leaf.key_usage().map_err(|_| PeerError::Malformed)?.ok_or(PeerError::KeyUsage)?.value;
    if usage.digital_signature() && !usage.key_cert_sign() && !usage.crl_sign() {
        Ok(())
    } else {
        Err(PeerError::KeyUsage)
    }
}

fn single_uri_san<'a>(certificate: &'a X509Certificate<'_>) -> Result<&'a str, PeerError> {
    // x509-parser keeps unparsable extensions as errors. They must not count as absent.
    let unparsable = |extension: &ParsedExtension<'_>| matches!(extension, ParsedExtension::ParseError { .. });
    if certificate.iter_extensions().any(|extension| unparsable(extension.parsed_extension())) {
        return Err(PeerError::Malformed);
    }
    let names = certificate.subject_alternative_name().map_err(|_| PeerError::Malformed)?;
    let names = names.map_or_default(|names| names.value.general_names.as_slice());
    let uris: Vec<_> = names.iter().filter_map(uri).collect();
    match uris[..] {
        [uri] => Ok(uri),
        _ => Err(PeerError::UriSans(uris.len())),
    }
}

/// Whether `wanted` is among the URI SANs of a certificate.
pub(crate) fn has_uri_san(certificate: &CertificateDer<'_>, wanted: &str) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.iter().any(|name| uri(name) == Some(wanted)))
}

fn uri<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    match name {
        GeneralName::URI(uri) => Some(uri),
        _ => None,
    }
}

/// The common name in the leaf's subject; `None` if it is missing or empty.
pub(crate) fn common_name(chain: &[CertificateDer<'_>]) -> Option<String> {
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let name = leaf.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
    Some(name).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCa;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes in any::<Vec<u8>>()) {
            prop_assert!(peer_id(&[CertificateDer::from(bytes)]).is_err());
        }

        #[test]
        fn a_corrupt_certificate_never_panics(at in any::<prop::sample::Index>(), byte: u8) {
            let (chain, _) = TestCa::new("cluster.local").issue("a", |_| ()).der();
            let mut bytes = chain[0].to_vec();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            let _either = peer_id(&[CertificateDer::from(bytes)]);
        }
    }

    #[test]
    fn bytes_after_the_certificate_are_rejected() {
        let (chain, _) = TestCa::new("cluster.local").issue("a", |_| ()).der();
        assert!(peer_id(&chain).is_ok());
        let longer = [&chain[0][..], &[0]].concat();
        assert_eq!(peer_id(&[CertificateDer::from(longer)]), Err(PeerError::Malformed));
        assert_eq!(peer_id(&[]), Err(PeerError::Missing));
    }
}

//! The signature algorithms of issuing keys. The mesh generates P-256 keys; a plugged-in CA may bring another.
//!
//! Sources: RFC 5758, section 3.2; RFC 4055, section 5.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::{public_key::PublicKey, x509::SubjectPublicKeyInfo};

use crate::der;

const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];
const ECDSA_WITH_SHA384: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03];
const SHA256_WITH_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0b];

/// The signature algorithm of an issuing key. Each type of key signs with exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    P256Sha256,
    P384Sha384,
    RsaSha256,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 3] = [Self::P256Sha256, Self::P384Sha384, Self::RsaSha256];

    /// The algorithm of a public key; `None` if it is not supported.
    pub(crate) fn of(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        match key.parsed().ok()? {
            PublicKey::EC(point) if point.key_size() == 256 => Some(Self::P256Sha256),
            PublicKey::EC(point) if point.key_size() == 384 => Some(Self::P384Sha384),
            PublicKey::RSA(_) => Some(Self::RsaSha256),
            _ => None,
        }
    }

    /// The `AlgorithmIdentifier` of X.509, DER.
    pub(crate) fn identifier(self) -> Vec<u8> {
        match self {
            Self::P256Sha256 => der::sequence(&[der::oid(ECDSA_WITH_SHA256)]),
            Self::P384Sha384 => der::sequence(&[der::oid(ECDSA_WITH_SHA384)]),
            Self::RsaSha256 => der::sequence(&[der::oid(SHA256_WITH_RSA), der::null()]),
        }
    }

    /// The `SignatureAndHashAlgorithm` of RFC 5246, section 7.4.1.4.1.
    pub(crate) fn tls_code(self) -> [u8; 2] {
        match self {
            Self::P256Sha256 => [4, 3],
            Self::P384Sha384 => [5, 3],
            Self::RsaSha256 => [4, 1],
        }
    }

    /// Whether the key `spki`, a `SubjectPublicKeyInfo` in DER, has signed `message`.
    pub(crate) fn verifies(self, spki: &[u8], message: &[u8], signature: &[u8]) -> bool {
        let algorithm: &'static dyn VerificationAlgorithm = match self {
            Self::P256Sha256 => &signature::ECDSA_P256_SHA256_ASN1,
            Self::P384Sha384 => &signature::ECDSA_P384_SHA384_ASN1,
            Self::RsaSha256 => &signature::RSA_PKCS1_2048_8192_SHA256,
        };
        der::public_key_bits(spki)
            .is_some_and(|key| UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok())
    }
}

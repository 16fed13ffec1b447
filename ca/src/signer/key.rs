//! A private key of the CA.

use aws_lc_rs::{
    encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, Pkcs8V1Der},
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, KeyPair, RSA_PKCS1_SHA256,
        RsaKeyPair,
    },
};
use zeroize::Zeroizing;

use super::CaError;
use crate::{
    algorithm::Algorithm,
    profile::{self, KeyId},
};

/// A key pair. It is zeroed when dropped.
pub(crate) struct SigningKey {
    pair: AnyKeyPair,
    pub(crate) algorithm: Algorithm,
    pub(crate) pkcs8: Zeroizing<Vec<u8>>,
    /// The public key as `SubjectPublicKeyInfo`, DER.
    pub(crate) spki: Vec<u8>,
    pub(crate) id: KeyId,
}

enum AnyKeyPair {
    Ecdsa(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl SigningKey {
    /// Generates a P-256 key.
    pub(crate) fn generate() -> Result<Self, CaError> {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).ok();
        pair.and_then(|pair| Self::new(AnyKeyPair::Ecdsa(pair), Algorithm::P256Sha256))
            .ok_or(CaError::Crypto("generate a key"))
    }

    /// Parses PKCS#8, SEC1 or PKCS#1. `None` unless it is a key of P-256, P-384, or RSA with 2048 to 8192 bits.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let ecdsa = |curve| EcdsaKeyPair::from_private_key_der(curve, der).map(AnyKeyPair::Ecdsa);
        Algorithm::ALL.into_iter().find_map(|algorithm| {
            let pair = match algorithm {
                Algorithm::P256Sha256 => ecdsa(&ECDSA_P256_SHA256_ASN1_SIGNING),
                Algorithm::P384Sha384 => ecdsa(&ECDSA_P384_SHA384_ASN1_SIGNING),
                Algorithm::RsaSha256 => {
                    RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).map(AnyKeyPair::Rsa)
                }
            };
            Self::new(pair.ok()?, algorithm)
        })
    }

    fn new(pair: AnyKeyPair, algorithm: Algorithm) -> Option<Self> {
        let spki = match &pair {
            AnyKeyPair::Ecdsa(pair) => pair.public_key().as_der().ok()?.as_ref().to_vec(),
            AnyKeyPair::Rsa(pair) => pair.public_key().as_der().ok()?.as_ref().to_vec(),
        };
        let pkcs8 = Zeroizing::new(match &pair {
            AnyKeyPair::Ecdsa(pair) => pair.to_pkcs8v1().ok()?.as_ref().to_vec(),
            AnyKeyPair::Rsa(pair) => AsDer::<Pkcs8V1Der<'_>>::as_der(pair).ok()?.as_ref().to_vec(),
        });
        Some(Self { id: profile::key_id(&spki)?, pair, algorithm, pkcs8, spki })
    }

    /// Signs, and verifies the signature. `None` if either fails.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let signature = match &self.pair {
            AnyKeyPair::Ecdsa(pair) => pair.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec(),
            AnyKeyPair::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature).ok()?;
                signature
            }
        };
        self.algorithm.verifies(&self.spki, message, &signature).then_some(signature)
    }

    /// The certificate, CRL or CSR with these to-be-signed bytes, DER.
    pub(super) fn sign_x509(&self, tbs: &[u8]) -> Option<Vec<u8>> {
        self.sign(tbs).map(|signature| profile::certificate(tbs, self.algorithm, &signature))
    }

    /// The input for deriving other keys from this one.
    pub(super) fn keying_material(&self) -> Option<Zeroizing<Vec<u8>>> {
        let AnyKeyPair::Ecdsa(pair) = &self.pair else { return Some(self.pkcs8.clone()) };
        let scalar: EcPrivateKeyBin<'_> = pair.private_key().as_be_bytes().ok()?;
        Some(Zeroizing::new(scalar.as_ref().to_vec()))
    }
}

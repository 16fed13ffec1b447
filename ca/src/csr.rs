//! Certificate signing requests. They are the caller's proof of possession of the private key.
//!
//! Only the public key of a request gets into the certificate. The identity that the request names, if any, is compared
//! with that of the join token. Other names, attributes and extensions are ignored. Source: RFC 2986; key and signature
//! algorithms: RFC 5758, 8410, 4055.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use bytes::Bytes;
use types::SpiffeId;
use x509_parser::{
    asn1_rs::Tag,
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    pem::Pem,
    prelude::FromDer,
};

use crate::der;

/// Longest accepted request, bytes of PEM.
pub(crate) const CSR_BYTES_MAX: usize = 16 << 10;

/// Why a certificate signing request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    /// The request is longer than the CA accepts.
    #[error("the certificate signing request is longer than {CSR_BYTES_MAX} bytes")]
    TooLong,
    /// The request is not exactly one PEM block `CERTIFICATE REQUEST` with strict DER in it.
    #[error("the certificate signing request is not a single PKCS#10 request in PEM")]
    Malformed,
    /// The key or signature algorithm is weak or unknown.
    #[error(
        "unsupported key or signature algorithm: use ECDSA P-256 or P-384, Ed25519, or RSA with at least 2048 bits"
    )]
    UnsupportedAlgorithm,
    /// The caller does not have the private key, or the request was changed.
    #[error("the signature of the certificate signing request is invalid")]
    Signature,
}

/// Checks the request's signature and returns its `SubjectPublicKeyInfo`, DER.
pub(crate) fn public_key(pem: &str) -> Result<Bytes, CsrError> {
    if pem.len() > CSR_BYTES_MAX {
        return Err(CsrError::TooLong);
    }
    let request = request_der(pem)?;
    let Ok(([], request)) = X509CertificationRequest::from_der(&request) else { return Err(CsrError::Malformed) };
    let info = &request.certification_request_info;
    let spki = info.subject_pki.raw;
    let key = der::public_key_bits(spki).ok_or(CsrError::Malformed)?;
    let key_algorithm = info.subject_pki.algorithm.algorithm.to_id_string();
    // `as_oid` does not check the tag: the NULL parameters of RSA must not be read as a curve.
    let parameters = info.subject_pki.algorithm.parameters.as_ref().filter(|parameters| parameters.tag() == Tag::Oid);
    let curve = parameters.and_then(|parameters| parameters.as_oid().ok()).map(|curve| curve.to_id_string());
    let signature_algorithm = request.signature_algorithm.algorithm.to_id_string();
    let algorithm =
        algorithm(&key_algorithm, curve.as_deref(), &signature_algorithm).ok_or(CsrError::UnsupportedAlgorithm)?;
    UnparsedPublicKey::new(algorithm, key)
        .verify(info.raw, &request.signature_value.data)
        .map_err(|_| CsrError::Signature)?;
    Ok(Bytes::copy_from_slice(spki))
}

/// The SPIFFE ID that the request names; `None` if it names none, or cannot be parsed.
pub(crate) fn spiffe_id(pem: &str) -> Option<SpiffeId> {
    let request = request_der(pem).ok().filter(|_| pem.len() <= CSR_BYTES_MAX)?;
    let (_, request) = X509CertificationRequest::from_der(&request).ok()?;
    let names = request.requested_extensions()?.find_map(|extension| match extension {
        ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
        _ => None,
    })?;
    names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => SpiffeId::parse(uri).ok(),
        _ => None,
    })
}

/// The content of the one block of PEM.
fn request_der(pem: &str) -> Result<Vec<u8>, CsrError> {
    let mut blocks = Pem::iter_from_buffer(pem.as_bytes());
    match (blocks.next(), blocks.next()) {
        (Some(Ok(block)), None) if matches!(&block.label[..], "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST") => {
            Ok(block.contents)
        }
        _ => Err(CsrError::Malformed),
    }
}

/// The verification algorithm for a key algorithm, its curve and the signature's algorithm. Verification itself rejects
/// RSA keys below 2048 bits.
fn algorithm(key: &str, curve: Option<&str>, signature_algorithm: &str) -> Option<&'static dyn VerificationAlgorithm> {
    const EC: &str = "1.2.840.10045.2.1";
    const P256: Option<&str> = Some("1.2.840.10045.3.1.7");
    const P384: Option<&str> = Some("1.3.132.0.34");
    const ED25519: &str = "1.3.101.112";
    const RSA: &str = "1.2.840.113549.1.1.1";
    const ECDSA_SHA256: &str = "1.2.840.10045.4.3.2";
    const ECDSA_SHA384: &str = "1.2.840.10045.4.3.3";
    const RSA_SHA256: &str = "1.2.840.113549.1.1.11";
    const RSA_SHA384: &str = "1.2.840.113549.1.1.12";
    const RSA_SHA512: &str = "1.2.840.113549.1.1.13";
    Some(match (key, curve, signature_algorithm) {
        (EC, P256, ECDSA_SHA256) => &signature::ECDSA_P256_SHA256_ASN1,
        (EC, P256, ECDSA_SHA384) => &signature::ECDSA_P256_SHA384_ASN1,
        (EC, P384, ECDSA_SHA256) => &signature::ECDSA_P384_SHA256_ASN1,
        (EC, P384, ECDSA_SHA384) => &signature::ECDSA_P384_SHA384_ASN1,
        (ED25519, None, ED25519) => &signature::ED25519,
        (RSA, None, RSA_SHA256) => &signature::RSA_PKCS1_2048_8192_SHA256,
        (RSA, None, RSA_SHA384) => &signature::RSA_PKCS1_2048_8192_SHA384,
        (RSA, None, RSA_SHA512) => &signature::RSA_PKCS1_2048_8192_SHA512,
        _ => return None,
    })
}

#[cfg(test)]
mod tests;

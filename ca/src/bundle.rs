//! The SPIFFE trust bundle of a trust domain, which verifies its X.509-SVIDs and JWT-SVIDs.
//! Source: `SPIFFE_Trust_Domain_and_Bundle.md`, section 4.

use base64::{Engine, engine::general_purpose::STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use serde_json::{Value, json};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Seconds after which consumers should refresh the bundle.
const REFRESH_HINT: u64 = 300;

/// `sequence`: the bundle's monotonically increasing sequence number.
pub(crate) fn write(roots: &[impl AsRef<[u8]>], tokens: &[Jwk], sequence: u64) -> String {
    let roots = roots.iter().filter_map(|root| certificate_key(root.as_ref()));
    let keys: Vec<_> = roots.chain(tokens.iter().map(|key| json!(key))).collect();
    json!({ "keys": keys, "spiffe_sequence": sequence, "spiffe_refresh_hint": REFRESH_HINT }).to_string()
}

/// A root as a JWK. All our roots have keys on the curve P-256.
fn certificate_key(root: &[u8]) -> Option<Value> {
    let (_, certificate) = X509Certificate::from_der(root).ok()?;
    let point = &certificate.public_key().subject_public_key.data;
    let (x, y) = point.strip_prefix(&[4]).filter(|point| point.len() == 64)?.split_at(32);
    let [x, y] = [x, y].map(|number| BASE64_URL_SAFE_NO_PAD.encode(number));
    Some(json!({ "use": "x509-svid", "kty": "EC", "crv": "P-256", "x": x, "y": y, "x5c": [STANDARD.encode(root)] }))
}

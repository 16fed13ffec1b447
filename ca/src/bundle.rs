//! The SPIFFE trust bundle of a trust domain, which verifies its X.509-SVIDs and JWT-SVIDs.
//! Source: `SPIFFE_Trust_Domain_and_Bundle.md`, section 4.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use serde_json::{Value, json};
use x509_parser::{certificate::X509Certificate, prelude::FromDer, public_key::PublicKey};

/// The time after which consumers should refresh the bundle.
pub(crate) const REFRESH_HINT: Duration = Duration::from_mins(5);

/// Writes the bundle as a JWKS. `sequence` is the bundle's monotonically increasing sequence number.
pub(crate) fn write(roots: &[impl AsRef<[u8]>], jwt_keys: &[Jwk], sequence: u64) -> String {
    let roots = roots.iter().filter_map(|root| certificate_key(root.as_ref()));
    let keys: Vec<_> = roots.chain(jwt_keys.iter().map(|key| json!(key))).collect();
    json!({ "keys": keys, "spiffe_sequence": sequence, "spiffe_refresh_hint": REFRESH_HINT.as_secs() }).to_string()
}

/// A root as a JWK. Source: RFC 7518, section 6.
fn certificate_key(root: &[u8]) -> Option<Value> {
    let (_, certificate) = X509Certificate::from_der(root).ok()?;
    let x5c = [STANDARD.encode(root)];
    match certificate.public_key().parsed().ok()? {
        PublicKey::EC(point) => {
            let coordinates = point.data().strip_prefix(&[4])?;
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            let [x, y] = [x, y].map(|number| BASE64_URL_SAFE_NO_PAD.encode(number));
            let curve = format!("P-{}", point.key_size());
            Some(json!({ "use": "x509-svid", "kty": "EC", "crv": curve, "x": x, "y": y, "x5c": x5c }))
        }
        PublicKey::RSA(key) => {
            let unsigned = |number: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(number.strip_prefix(&[0]).unwrap_or(number));
            let [n, e] = [key.modulus, key.exponent].map(unsigned);
            Some(json!({ "use": "x509-svid", "kty": "RSA", "n": n, "e": e, "x5c": x5c }))
        }
        _ => None,
    }
}

//! Validates ID tokens. Source: OIDC Core 1.0, section 3.1.3.7.

use jsonwebtoken::{
    DecodingKey, Validation, decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, Jwk},
};
use proto::route::OidcClient;
use serde_json::Value;

use crate::{Claims, LoginError, provider::GOOGLE};

/// The usable keys of a JWKS, each with its ID.
///
/// A login keeps them while it waits for the provider. The JSON tree of the same JWKS can take thirty times its size.
pub(crate) struct PublicKeys(Vec<(Option<String>, DecodingKey)>);

impl PublicKeys {
    /// No provider has more keys, but a hostile one could send thousands of tiny ones.
    const MAX: usize = 256;

    pub(crate) fn of(jwks: &Value) -> Self {
        // A JWKS may have keys of unknown types. A symmetric key is useless once it is published.
        let keys = jwks["keys"].as_array().into_iter().flatten();
        let keys = keys.filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
        let keys = keys.filter(|key| !matches!(key.algorithm, AlgorithmParameters::OctetKey(_)));
        let decode = |key: Jwk| DecodingKey::from_jwk(&key).ok().map(|decoded| (key.common.key_id, decoded));
        Self(keys.filter_map(decode).take(Self::MAX).collect())
    }
}

/// The claims of a token that a key of `jwks` has signed for this client, and that has the `expected` value in one more
/// claim.
pub(crate) fn verify(
    token: &str,
    jwks: &PublicKeys,
    client: &OidcClient,
    expected: (&str, &Value),
) -> Result<Claims, LoginError> {
    let invalid = |reason: &str| LoginError::IdToken(reason.to_owned());
    let header = decode_header(token).map_err(|_| invalid("it is missing, or is no signed JWT"))?;
    let mut validation = Validation::new(header.alg);
    validation.validate_nbf = true;
    validation.set_required_spec_claims(&["iss", "sub", "aud", "exp"]);
    if client.issuer == GOOGLE {
        // Google's guide to OpenID Connect allows both spellings.
        validation.set_issuer(&[GOOGLE, "accounts.google.com"]);
    } else {
        validation.set_issuer(&[&client.issuer]);
    }
    validation.set_audience(&[&client.client_id]);
    let keys = jwks.0.iter().filter(|(id, _)| header.kid.is_none() || *id == header.kid);
    let key = keys.map(|(_, key)| key).find(|key| key.family().algorithms().contains(&header.alg));
    let key = key.ok_or_else(|| invalid("the provider's JWKS has no public key for it"))?;
    let claims = decode::<Claims>(token, key, &validation).map_err(|error| invalid(describe(error.kind())))?.claims;
    let audiences = claims.get("aud").and_then(Value::as_array).map_or(1, Vec::len);
    if claims.get("azp").map_or(audiences > 1, |party| *party != client.client_id) {
        return Err(invalid("it was issued to another client"));
    }
    let (name, value) = expected;
    if claims.get(name) != Some(value) {
        return Err(invalid(&format!("its claim {name:?} belongs to another login")));
    }
    Ok(claims)
}

fn describe(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::InvalidAudience => "it is for another audience",
        ErrorKind::InvalidIssuer => "it is from another issuer",
        ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature => "it is not valid at this time: check the clocks",
        ErrorKind::MissingRequiredClaim(_) => "it lacks one of the claims iss, sub, aud and exp",
        _ => "its signature is wrong",
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
    use serde_json::json;

    use super::*;

    fn new_key() -> EncodingKey {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        EncodingKey::from_ec_der(pair.to_pkcs8v1().unwrap().as_ref())
    }

    #[test]
    fn each_claim_and_the_signature_are_checked() {
        let key = new_key();
        let public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        let jwks = json!({"keys": [{"kty": "later"}, {"kty": "oct", "k": "A".repeat(43)}, public]});
        let client = OidcClient { issuer: "https://idp".into(), client_id: "shop".into(), ..OidcClient::default() };
        let outcome = |algorithm, key: &EncodingKey, name: &str, value| {
            let mut claims =
                json!({"iss": "https://idp", "sub": "ann", "aud": "shop", "exp": crate::now() + 60, "nonce": "n"});
            claims[name] = value;
            let token = encode(&Header::new(algorithm), &claims, key).unwrap();
            verify(&token, &PublicKeys::of(&jwks), &client, ("nonce", &json!("n")))
                .map_or_else(|error| error.to_string(), |_| "accepted".into())
        };
        for (name, value, expected) in [
            ("azp", json!("shop"), "accepted"),
            ("aud", json!("bank"), "another audience"),
            ("aud", json!(["bank", "shop"]), "another client"),
            ("azp", json!("bank"), "another client"),
            ("iss", json!("https://other"), "another issuer"),
            ("exp", json!(1), "not valid at this time"),
            ("sub", json!(null), "lacks"),
            ("nonce", json!("other"), "another login"),
        ] {
            let outcome = outcome(Algorithm::ES256, &key, name, value);
            assert!(outcome.contains(expected), "{name}: {outcome}");
        }
        assert!(outcome(Algorithm::ES256, &new_key(), "x", json!(1)).contains("signature"));
        assert!(
            outcome(Algorithm::HS256, &EncodingKey::from_secret(&[0; 32]).unwrap(), "x", json!(1))
                .contains("no public key")
        );
    }
}

//! The keys that sign JWT-SVIDs.
//!
//! - Each issuing key has one, which is derived from it. So all members sign with the same key, and a CA rotation also
//!   rotates the JWT signing key.

use aws_lc_rs::{
    agreement::{ECDH_P256, PrivateKey},
    encoding::{AsDer, Pkcs8V1Der},
    hkdf::{HKDF_SHA256, Salt},
};
use jsonwebtoken::{
    Algorithm, EncodingKey, Header,
    jwk::{Jwk, PublicKeyUse, ThumbprintHash},
};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{CaError, SigningKey};

/// The domain separation label of this key derivation.
const PURPOSE: &[u8] = b"meshstore JWT-SVIDs 1";
/// Nearly every 256-bit number is a valid private key of the curve. Two consecutive invalid ones mean a broken library.
const ATTEMPTS: u8 = 8;

/// A key that signs JWTs.
pub(crate) struct JwtKey {
    secret: EncodingKey,
    /// The public key, as the trust domain's bundle has it.
    pub(crate) public: Jwk,
}

impl JwtKey {
    /// The key that belongs to an issuing key.
    pub(super) fn derive(issuing: &SigningKey) -> Result<Self, CaError> {
        let failed = || CaError::Crypto("derive the JWT signing key");
        let secret = EncodingKey::from_ec_der(derive(issuing).ok_or_else(failed)?.as_ref());
        let mut public = Jwk::from_encoding_key(&secret, Algorithm::ES256).map_err(|_| failed())?;
        public.common.key_id = Some(public.thumbprint(ThumbprintHash::SHA256).map_err(|_| failed())?);
        public.common.public_key_use = Some(PublicKeyUse::Other("jwt-svid".to_owned()));
        Ok(Self { secret, public })
    }

    /// A signed JWT.
    pub(crate) fn sign(&self, claims: &impl Serialize) -> Result<String, CaError> {
        let header = Header { kid: self.public.common.key_id.clone(), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &self.secret).map_err(|_| CaError::Crypto("sign a JWT-SVID"))
    }
}

fn derive(issuing: &SigningKey) -> Option<Pkcs8V1Der<'static>> {
    let derived = Salt::new(HKDF_SHA256, &[]).extract(&issuing.keying_material()?);
    (0..ATTEMPTS).find_map(|attempt| {
        let mut scalar = Zeroizing::new([0; 32]);
        derived.expand(&[PURPOSE, &[attempt]], HKDF_SHA256).ok()?.fill(&mut *scalar).ok()?;
        PrivateKey::from_private_key(&ECDH_P256, &*scalar).ok()?.as_der().ok()
    })
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{DecodingKey, Validation, decode};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_jwt_is_verified_by_the_published_key() {
        let issuing = SigningKey::generate().unwrap();
        let [one, same] = [(); 2].map(|()| JwtKey::derive(&issuing).unwrap());
        assert_eq!(one.public, same.public, "every member derives the same key");
        let token = one.sign(&json!({ "aud": ["db"], "exp": 4_000_000_000_u64 })).unwrap();
        let verify = |key: &Jwk| {
            let mut validation = Validation::new(Algorithm::ES256);
            validation.set_audience(&["db"]);
            decode::<Value>(&token, &DecodingKey::from_jwk(key).unwrap(), &validation).is_ok()
        };
        assert!(verify(&same.public));
        assert!(!verify(&JwtKey::derive(&SigningKey::generate().unwrap()).unwrap().public));
    }
}

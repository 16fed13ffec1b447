use std::time::SystemTime;

use compiler::testing::mesh;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use resources::{Id, Kind};
use serde_json::json;
use tonic::Code;

use super::*;

const ISSUER: &str = "https://id.test";

struct Issuer {
    key: EncodingKey,
    jwks: String,
}

impl Issuer {
    fn new() -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        public.common.key_id = Some("1".to_owned());
        Self { key, jwks: json!({"keys": [public]}).to_string() }
    }

    fn token(&self, changes: &Value) -> String {
        encode(&Header { kid: Some("1".to_owned()), ..Header::new(Algorithm::ES256) }, &claims(changes), &self.key)
            .unwrap()
    }

    fn entry(&self, name: &str, claims: &str) -> String {
        format!(
            "apiVersion: meshstore.io/v1\nkind: RegistrationEntry\nmetadata: {{name: {name}}}\n\
             spec: {{serviceAccount: web, jwt: {{issuer: '{ISSUER}', jwks: '{}', claims: {{{claims}}}}}}}\n",
            self.jwks
        )
    }
}

fn now() -> u64 {
    types::unix_seconds(SystemTime::now())
}

/// Valid claims, with these changes. A null removes its claim.
fn claims(changes: &Value) -> Value {
    let valid = json!({"iss": ISSUER, "aud": "mesh", "sub": "vm", "zone": "a", "exp": now() + 30, "groups": ["a"]});
    let mut all = valid.as_object().unwrap().clone();
    all.extend(changes.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    all.into()
}

fn identity(service_account: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://mesh/ns/default/sa/{service_account}")).unwrap()
}

#[test]
fn only_a_valid_token_with_the_claims_of_the_entry_is_accepted() {
    let issuer = Issuer::new();
    let snapshot = mesh(&issuer.entry("vms", "sub: vm"));
    let outcome = |token: &str| {
        attest(&snapshot, &identity("web"), token)
            .map_or_else(|status| status.message().to_owned(), |_| "accepted".into())
    };
    for (changes, expected) in [
        (json!({}), "accepted"),
        (json!({"nbf": now() + 30, "groups": vec!["a"; 2000]}), "accepted"),
        (json!({"aud": "bank"}), "its audience is not mesh"),
        (json!({"aud": null}), "its audience is not mesh"),
        (json!({"sub": "other"}), "its claim sub"),
        (json!({"iss": "https://other.test"}), "names its issuer"),
        (json!({"exp": now() - 2}), "it has expired"),
        (json!({"exp": null}), "lacks the claim exp"),
        (json!({"nbf": now() + 600}), "not valid yet"),
        (json!({"large": "a".repeat(CLAIMS_BYTES_MAX)}), "without lists"),
    ] {
        let outcome = outcome(&issuer.token(&changes));
        assert!(outcome.contains(expected), "{changes:.100}: {outcome}");
    }
    assert!(outcome(&Issuer::new().token(&json!({"sub": "other"}))).contains("its signature is wrong"));
    assert!(attest(&snapshot, &identity("bank"), &issuer.token(&json!({}))).is_err());
}

#[test]
fn a_token_cannot_choose_a_weaker_algorithm() {
    /// `{"alg":"none"}`.
    const UNSIGNED: &str = "eyJhbGciOiJub25lIn0";
    let issuer = Issuer::new();
    let snapshot = mesh(&issuer.entry("vms", "sub: vm"));
    let secret = EncodingKey::from_secret(issuer.jwks.as_bytes()).unwrap();
    let by_public_key = encode(&Header::new(Algorithm::HS256), &claims(&json!({})), &secret).unwrap();
    let unsigned = format!("{UNSIGNED}.{}.", by_public_key.split('.').nth(1).unwrap());
    for token in [by_public_key, unsigned] {
        assert_eq!(attest(&snapshot, &identity("web"), &token).unwrap_err().code(), Code::Unauthenticated, "{token}");
    }
}

#[test]
fn an_unknown_key_may_be_tried_again() {
    let issuer = Issuer::new();
    let header = Header { kid: Some("2".to_owned()), ..Header::new(Algorithm::ES256) };
    let token = encode(&header, &claims(&json!({})), &issuer.key).unwrap();
    let refused = attest(&mesh(&issuer.entry("vms", "sub: vm")), &identity("web"), &token).unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
}

#[test]
fn exactly_one_entry_must_accept_a_token() {
    let issuer = Issuer::new();
    let snapshot = mesh(&[issuer.entry("a", "zone: a"), issuer.entry("vms", "sub: vm")].join("---\n"));
    let entry = |changes| attest(&snapshot, &identity("web"), &issuer.token(&changes)).map(|jwt| jwt.entry);
    assert_eq!(entry(json!({"zone": "b"})).unwrap(), "vms");
    assert!(entry(json!({})).unwrap_err().message().contains("a and vms both accept"));
}

#[test]
fn a_changed_entry_allows_only_the_certificates_whose_tokens_it_would_accept() {
    let issuer = Issuer::new();
    let original = issuer.entry("vms", "sub: vm");
    let jwt = attest(&mesh(&original), &identity("web"), &issuer.token(&json!({}))).unwrap();
    for (changed, expected) in [
        (issuer.entry("vms", "sub: vm, zone: a"), true),
        (Issuer::new().entry("vms", "sub: vm"), true),
        (issuer.entry("vms", "sub: vm, zone: b"), false),
        (original.replace("serviceAccount: web", "serviceAccount: db"), false),
        (original.replace("id.test", "other.test"), false),
        (original.replace("issuer:", "audience: other, issuer:"), false),
    ] {
        let snapshot = mesh(&changed);
        let entry = snapshot.get(&Id::new(Kind::RegistrationEntry, "default", "vms")).unwrap().spec().unwrap();
        assert_eq!(still_allows(entry, &identity("web"), &jwt), expected, "{changed}");
    }
}

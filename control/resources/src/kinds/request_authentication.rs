//! Istio's `RequestAuthentication`. Source: `security/v1beta1/request_authentication.proto` in istio/api.
//!
//! - The rules of all policies that apply to a workload are combined. A request without a JWT passes, unless a rule
//!   requires one.
//! - `encode/filters/jwt.rs` turns them into Envoy's filter.

use jsonwebtoken::{DecodingKey, jwk::JwkSet};

use super::{
    ConfigKind, KindNames,
    check::ResourceCheck,
    peer_authentication::MatchLabels,
    policy_scope::{PolicyTargetReference, Scope},
};
use crate::document::{
    Unsupported,
    field::{enumeration, message},
};

/// Maximum number of rules in one policy. Istio's limit.
const RULES_MAX: usize = 4096;
const URL_BYTES_MAX: usize = 2048;

message! {
    /// Verifies the JSON Web Tokens (JWTs) of end users at workloads and gateways.
    ///
    /// A request with an invalid JWT is rejected. A request without one passes, unless a rule has `presence: REQUIRED`
    /// or an `AuthorizationPolicy` asks for `requestPrincipals`. The rules of all policies that apply to a workload are
    /// combined.
    ///
    /// If the issuer does not respond, its last keys stay in use. The control plane fetches no JWKS from its own host
    /// or a cloud's metadata service, unless the limit `jwks-local-addresses` allows that. Do not use symmetric keys,
    /// because proxies and clients of the store can read them and could sign tokens.
    ///
    /// An issuer can leave a claim out and list it in `_claim_names`, as Entra ID does for more than 200 groups. A
    /// `DENY` policy's condition on such a claim matches.
    RequestAuthentication {
        /// The workloads that the policy applies to. Default: all workloads of the namespace; in `istio-system`, of the
        /// whole mesh.
        selector: Option<MatchLabels>,
        /// Deprecated form of `targetRefs`, for a single target.
        target_ref: Option<Box<PolicyTargetReference>>,
        /// Applies the policy to at most 16 Gateways, gateway classes or Services. Mutually exclusive with `selector`.
        target_refs: Vec<PolicyTargetReference>,
        /// The accepted issuers.
        jwt_rules: Vec<JwtRule>,
    }
}

message! {
    /// How to find and verify the JWTs of one issuer.
    JwtRule {
        /// The value of the `iss` claim. Required without `jwksUri`. Default: any, so the JWKS can sign for every
        /// issuer.
        issuer: String,
        /// The `aud` claim must contain one of these. Default: any audience.
        audiences: Vec<String>,
        /// The issuer's public keys, as an inline JSON Web Key Set (JWKS). Mutually exclusive with `jwksUri`.
        jwks: String,
        /// The URL from which the control plane fetches the JWKS. Default: found by OIDC discovery at `issuer`.
        jwks_uri: String,
        /// Headers that carry the JWT. Default: `Authorization: Bearer` and the query parameter `access_token`, unless
        /// any location is set.
        from_headers: Vec<JwtHeader>,
        /// Query parameters that carry the JWT.
        from_params: Vec<String>,
        /// Cookies that carry the JWT.
        from_cookies: Vec<String>,
        /// A header in which the application receives the verified payload, in Base64.
        output_payload_to_header: String,
        /// Copies single claims into request headers.
        output_claim_to_headers: Vec<ClaimToHeader>,
        /// Keeps the JWT in the request. Otherwise the proxy removes it, except from cookies.
        forward_original_token: bool,
        /// Claims to split at spaces into lists, in addition to `scope` and `permission`.
        space_delimited_claims: Vec<String>,
        /// Whether each request needs a JWT of this rule.
        presence: JwtPresence,
    }
}

enumeration! {
    /// Whether a request needs the JWT of a rule.
    JwtPresence {
        /// A request without the JWT passes.
        Optional = "OPTIONAL",
        /// A request without the JWT gets status 401, even if it has the JWT of another rule. So does a request with
        /// another issuer's JWT in a location of this rule. As in Istio, a CORS preflight request needs no JWT.
        Required = "REQUIRED",
    }
}

message! {
    /// A header that carries a JWT.
    JwtHeader {
        /// Required. The name of the header.
        name: String,
        /// The text before the JWT, such as `"Bearer "` with its space. Default: none.
        prefix: String,
    }
}

message! {
    /// Copies a claim into a request header.
    ClaimToHeader {
        /// Required. The header to set. A value that the client sent is removed.
        header: String,
        /// Required. The claim; `a.b` is the claim `b` nested in `a`.
        claim: String,
    }
}

impl RequestAuthentication {
    /// The fields that name its workloads.
    pub fn scope(&self) -> Scope<'_> {
        Scope {
            selector: self.selector.as_ref(),
            target_ref: self.target_ref.as_deref(),
            target_refs: &self.target_refs,
        }
    }
}

impl ConfigKind for RequestAuthentication {
    const NAMES: KindNames = KindNames::security("RequestAuthentication", "requestauthentications", &["ra"]);

    const UNSUPPORTED: &'static [Unsupported] = &[Unsupported::ignored(
        "JwtRule",
        &["timeout"],
        "the control plane fetches every JWKS with the same timeout, the limit jwks-fetch-timeout",
    )];

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut ResourceCheck) {
        self.scope().validate(check);
        if self.jwt_rules.len() > RULES_MAX {
            check.error("spec.jwtRules", format!("more than {RULES_MAX} rules"), "write several policies");
        }
        for (index, rule) in self.jwt_rules.iter().enumerate() {
            rule.validate(&format!("spec.jwtRules[{index}]"), check);
        }
    }
}

impl JwtRule {
    /// The URL of the JWKS, or of the issuer's OIDC discovery document. `None` if the rule has an inline JWKS.
    pub fn jwks_url(&self) -> Option<String> {
        jwks_url(&self.issuer, &self.jwks_uri, &self.jwks)
    }

    fn validate(&self, field: &str, check: &mut ResourceCheck) {
        if self.issuer.is_empty() && self.jwks_uri.is_empty() {
            let suggestion = "use the \"iss\" claim of its JWTs";
            return check.error(format_args!("{field}.issuer"), "a rule needs an issuer or jwksUri", suggestion);
        }
        if super::redaction::has_private_jwk(&self.jwks) {
            let message = "the JWKS has a private or symmetric key, with which every reader of this file can sign JWTs";
            check.warn(format_args!("{field}.jwks"), message, "publish only the public keys of RSA, ECDSA or Ed25519");
        }
        match self.jwks_url() {
            None if !self.jwks_uri.is_empty() => {
                check.error(format_args!("{field}.jwksUri"), "a rule has either jwks or jwksUri", "remove one of them");
            }
            None => {
                if let Err(error) = public_keys(&self.jwks) {
                    check.error(format_args!("{field}.jwks"), error.to_string(), "");
                }
            }
            Some(url) if is_http_url(&url) => {}
            Some(_) if self.jwks_uri.is_empty() => check.error(
                format_args!("{field}.jwksUri"),
                "the JWKS is missing, and the issuer is not a URL for OIDC discovery",
                "add jwks or jwksUri",
            ),
            Some(url) => check.error(
                format_args!("{field}.jwksUri"),
                format!("{url:?} is not an http or https URL of at most {URL_BYTES_MAX} bytes"),
                "",
            ),
        }
        for (index, header) in self.from_headers.iter().enumerate() {
            check.header_name(format_args!("{field}.fromHeaders[{index}].name"), &header.name);
        }
        if !self.output_payload_to_header.is_empty() {
            check.header_name(format_args!("{field}.outputPayloadToHeader"), &self.output_payload_to_header);
            check.not_api_header(format_args!("{field}.outputPayloadToHeader"), &self.output_payload_to_header);
        }
        for (index, output) in self.output_claim_to_headers.iter().enumerate() {
            let field = format!("{field}.outputClaimToHeaders[{index}]");
            check.header_name(format_args!("{field}.header"), &output.header);
            check.not_api_header(format_args!("{field}.header"), &output.header);
            if output.claim.is_empty() {
                check.error(format_args!("{field}.claim"), "the name of the claim is missing", "");
            }
        }
        let lists = [
            ("audiences", &self.audiences),
            ("fromParams", &self.from_params),
            ("fromCookies", &self.from_cookies),
            ("spaceDelimitedClaims", &self.space_delimited_claims),
        ];
        for (name, values) in lists {
            for (index, _) in values.iter().enumerate().filter(|(_, value)| value.is_empty()) {
                check.error(format_args!("{field}.{name}[{index}]"), "an empty string matches nothing", "");
            }
        }
    }
}

fn is_http_url(url: &str) -> bool {
    let uri = url.parse::<http::Uri>().ok().filter(|_| url.len() <= URL_BYTES_MAX);
    uri.is_some_and(|uri| uri.host().is_some() && matches!(uri.scheme_str(), Some("http" | "https")))
}

/// The most keys in a JWKS. A proxy tries each of them for a JWT without a key ID.
const KEYS_MAX: usize = 100;

/// Why a JWKS is unusable.
#[derive(Debug, thiserror::Error)]
pub enum JwksError {
    /// It is not the JSON of a key set.
    #[error("this is not a JSON Web Key Set: {0}")]
    Malformed(#[from] serde_json::Error),
    /// None of its keys can verify a signature.
    #[error("the JWKS has no key that can verify a JWT")]
    NoUsableKey,
    /// It would make a JWT too expensive to verify.
    #[error("the JWKS has more than {KEYS_MAX} keys: remove those that sign no JWT any more")]
    TooManyKeys,
}

/// Where the keys are fetched for the fields `issuer`, `jwksUri` and `jwks`. `None` if they are inline.
pub(super) fn jwks_url(issuer: &str, jwks_uri: &str, jwks: &str) -> Option<String> {
    let discovery = || format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    jwks.is_empty().then(|| if jwks_uri.is_empty() { discovery() } else { jwks_uri.to_owned() })
}

/// The public parts of the keys in a JSON Web Key Set.
pub fn public_keys(jwks: &str) -> Result<JwkSet, JwksError> {
    let keys: JwkSet = serde_json::from_str(jwks)?;
    if keys.keys.len() > KEYS_MAX {
        return Err(JwksError::TooManyKeys);
    }
    let usable = keys.keys.iter().any(|key| DecodingKey::from_jwk(key).is_ok());
    if usable { Ok(keys) } else { Err(JwksError::NoUsableKey) }
}

#[cfg(test)]
mod tests {
    use crate::document::Diagnostic;
    use crate::testing::errors;

    #[test]
    fn errors_are_rejected_with_their_field() {
        let keys = r#"{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}"#;
        let many = [r#"{"kty":"oct","k":"c2VjcmV0"}"#; super::KEYS_MAX + 1].join(",");
        let cases = [
            (format!("{{jwks: '{keys}'}}"), "issuer", "needs an issuer"),
            ("{issuer: a}".to_owned(), "jwksUri", "JWKS is missing"),
            ("{issuer: a, jwksUri: 'ftp://a/b'}".to_owned(), "jwksUri", "not an http or https URL"),
            (format!("{{issuer: a, jwks: '{keys}', jwksUri: 'https://a'}}"), "jwksUri", "either"),
            ("{issuer: a, jwks: '{'}".to_owned(), "jwks", "not a JSON Web Key Set"),
            ("{issuer: a, jwks: '{\"keys\":[]}'}".to_owned(), "jwks", "has no key"),
            (format!("{{issuer: a, jwks: '{{\"keys\":[{many}]}}'}}"), "jwks", "more than 100 keys"),
            (format!("{{issuer: a, jwks: '{keys}', audiences: ['']}}"), "audiences[0]", "empty"),
            (format!("{{issuer: a, jwks: '{keys}', fromHeaders: [{{name: a b}}]}}"), "fromHeaders[0].name", "header"),
        ];
        for (rule, field, message) in cases {
            let policy = format!(
                "apiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {{name: tried}}\n\
                 spec: {{jwtRules: [{rule}]}}\n"
            );
            let found = errors(&policy);
            let fits = |diagnostic: &Diagnostic| {
                diagnostic.field == format!("spec.jwtRules[0].{field}") && diagnostic.message.contains(message)
            };
            assert!(matches!(&found[..], [diagnostic] if fits(diagnostic)), "{rule}: {found:?}");
        }
    }
}

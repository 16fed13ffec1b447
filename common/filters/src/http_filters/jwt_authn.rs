//! The JWT authentication filter: verifies JWTs, and passes their claims to later filters and to the application.
//! Source: Envoy's `envoy.filters.http.jwt_authn`.
//!
//! - Every JWT in a configured location must be valid. A request without one passes if the requirement has
//!   `allow_missing`.
//! - A client cannot set the headers in which the workload gets claims, not even with `_` for `-`: many applications
//!   read both as the same name.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use http::{
    Extensions, HeaderName, HeaderValue, StatusCode,
    header::{AUTHORIZATION, COOKIE, WWW_AUTHENTICATE},
};
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation, dangerous::insecure_decode_claims, decode, decode_header, errors::ErrorKind,
    jwk::JwkSet,
};
use message::{Headers, RequestHead};
use percent_encoding::percent_decode_str;
use proto::{
    envoy::extensions::filters::http::jwt_authn::v3::{
        JwtAuthentication, JwtProvider, JwtRequirement, jwt_provider::JwksSourceSpecifier,
        jwt_requirement::RequiresType, requirement_rule::RequirementType,
    },
    google::protobuf::Any,
    mesh::Outcome,
};
use serde_json::Value;
use types::names::PLACEHOLDER_JWKS;

use super::{BearerLogin, Decision, FilterRequest, HttpFilter, LocalReply, cors::is_preflight};
use crate::{
    DenialReason,
    claims::{CLAIMS, find},
    matcher::Claims,
    protobuf::{ErrorContext, XdsError, inline, reject_unread_fields, unpack},
    query::edited,
    sanitizer::Sanitizer,
    source_of_rule,
};

/// The most JWTs in one request. Each costs signature checks, and a pass over the headers or the query.
const TOKENS_MAX: usize = 8;

/// Stored in the extensions of a rejected request: the `WWW-Authenticate` challenge.
#[derive(Clone, Debug)]
struct Challenge(HeaderValue);

/// Stored in the extensions of a request that is authorized again: the time since it began. A JWT that has expired
/// within that time is still accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestAge(pub Duration);

#[derive(Debug, Default)]
struct JwtAuthn {
    providers: Vec<Provider>,
    /// The locations of JWTs, each with the providers that expect one there. Headers come first.
    locations: BTreeMap<JwtLocation, Vec<usize>>,
    allows_missing: bool,
    bypasses_preflight: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JwtLocation {
    Header { name: String, prefix: String },
    Parameter(String),
    Cookie(String),
}

#[derive(Debug)]
struct Provider {
    /// The resource that has configured it.
    source: Option<String>,
    /// The required `iss` claim. `None` accepts any.
    issuer: Option<String>,
    keys: Vec<Key>,
    /// Whether the control plane has not been able to fetch the keys.
    lacks_jwks: bool,
    forward: bool,
    payload_header: Option<HeaderName>,
    /// The headers that pass claims to the application, each with the path to its claim.
    claim_headers: Vec<(HeaderName, Vec<String>)>,
    /// Claims that are split at spaces into lists.
    space_delimited: Vec<String>,
    /// Whether routes depend on claims.
    clears_route_cache: bool,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    material: DecodingKey,
    /// Which claims and algorithms are accepted.
    validation: Validation,
}

/// Why a JWT is rejected. The messages are Envoy's, since clients see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JwtError {
    Missing,
    Malformed,
    UnknownIssuer,
    NoKey,
    Signature,
    Expired,
    NotYetValid,
    Audience,
    /// The request has too many JWTs. Envoy has no such limit.
    TooMany,
}

/// An error, with the index of the provider that has expected the JWT.
type Rejection = (JwtError, usize);

impl JwtError {
    fn text(self) -> &'static str {
        match self {
            Self::Missing => "Jwt is missing",
            Self::Malformed => "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections",
            Self::UnknownIssuer => "Jwt issuer is not configured",
            Self::NoKey => "Jwks doesn't have key to match kid or alg from Jwt",
            Self::Signature => "Jwt verification fails",
            Self::Expired => "Jwt is expired",
            Self::NotYetValid => "Jwt not yet valid",
            Self::Audience => "Audiences in Jwt are not allowed",
            Self::TooMany => "Too many Jwts",
        }
    }

    /// `provider`: the one that has expected the JWT.
    fn local_reply(self, provider: Option<&Provider>) -> LocalReply {
        let outcome = match self {
            Self::Missing | Self::Malformed | Self::Expired | Self::TooMany => Outcome::Unauthenticated,
            Self::NoKey | Self::Signature if provider.is_some_and(|one| one.lacks_jwks) => Outcome::ProviderFailed,
            // The other errors count as denials by policy, because a wrong issuer, audience or JWKS in the policy
            // causes them for good tokens.
            _ => Outcome::Denied,
        };
        let status = if self == Self::Audience { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED };
        let details = format!("jwt_authn_access_denied{{{}}}", self.text().replace(' ', "_"));
        let reply = LocalReply::denying(DenialReason::InvalidJwt(self.text()), details, status, self.text());
        LocalReply { outcome, ..reply.with_source(provider.and_then(|one| one.source.clone())) }
    }
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: JwtAuthentication = unpack(config)?;
    let bypasses_preflight = mem::take(&mut wire.bypass_cors_preflight);
    let required = requirement(&mut wire)?;
    let mut filter =
        JwtAuthn { allows_missing: required.iter().any(Option::is_none), bypasses_preflight, ..JwtAuthn::default() };
    for name in required.into_iter().flatten() {
        let provider = wire.providers.remove(&name).ok_or_else(|| XdsError::invalid("provider_name", &name))?;
        filter.add(&name, provider).within(|| format!("provider {name:?}"))?;
    }
    reject_unread_fields(&wire)?;
    Ok(Arc::new(filter))
}

/// The providers of which one must accept the JWT. `None` represents `allow_missing`.
fn requirement(wire: &mut JwtAuthentication) -> Result<Vec<Option<String>>, XdsError> {
    let unsupported = || XdsError::Unsupported("rules other than one for all requests that requires any".to_owned());
    let [rule] = <[_; 1]>::try_from(mem::take(&mut wire.rules)).map_err(|_| unsupported())?;
    let Some(RequirementType::Requires(JwtRequirement { requires_type: Some(RequiresType::RequiresAny(any)) })) =
        rule.requirement_type
    else {
        return Err(unsupported());
    };
    let one = |requirement: JwtRequirement| match requirement.requires_type {
        Some(RequiresType::ProviderName(name)) => Ok(Some(name)),
        Some(RequiresType::AllowMissing(_)) => Ok(None),
        _ => Err(unsupported()),
    };
    any.requirements.into_iter().map(one).collect()
}

impl JwtAuthn {
    fn add(&mut self, name: &str, mut wire: JwtProvider) -> Result<(), XdsError> {
        let index = self.providers.len();
        for location in locations(&mut wire) {
            self.locations.entry(location).or_default().push(index);
        }
        self.providers.push(Provider::compile(name, wire)?);
        Ok(())
    }

    /// Verifies all JWTs of a request. The first one provides the claims. Returns whether they may change the route.
    fn verify(&self, head: &mut RequestHead) -> Result<bool, Rejection> {
        let age = head.extensions.get().copied().unwrap_or_default();
        let mut accepted = Vec::new();
        for (location, providers) in &self.locations {
            for token in location.tokens(head) {
                if accepted.len() == TOKENS_MAX {
                    return Err((JwtError::TooMany, providers.first().copied().unwrap_or_default()));
                }
                accepted.push((location, self.accept(&token, providers, age)?, token));
            }
        }
        if accepted.is_empty() && !self.allows_missing {
            return Err((JwtError::Missing, 0));
        }
        if !accepted.is_empty() {
            for location in self.locations.keys() {
                location.remove_unverified(&mut head.headers, |word| accepted.iter().any(|(.., token)| token == word));
            }
        }
        let clears_route_cache = accepted.iter().any(|(_, (provider, _), _)| provider.clears_route_cache);
        for (location, (provider, mut claims), token) in accepted.into_iter().rev() {
            if !provider.forward {
                location.remove(head);
            }
            provider.set_claim_headers(&claims, &token, &mut head.headers);
            if let (Some(bearer), Value::Object(fields)) = (head.extensions.get_mut::<BearerLogin>(), &mut claims) {
                (bearer.restrict_claims)(fields);
                bearer.verified = Some(Arc::new(claims.clone()));
            }
            // The claims of a trusted login are not replaced. Otherwise a user could hide them from a DENY policy, by
            // adding any valid JWT.
            if !head.extensions.get().is_some_and(crate::LoggedIn::is_trusted) {
                head.extensions.insert(Claims(Arc::new(claims)));
            }
        }
        Ok(clears_route_cache)
    }

    /// The provider that accepts a JWT, and its claims.
    fn accept(&self, token: &str, expected: &[usize], age: RequestAge) -> Result<(&Provider, Value), Rejection> {
        let first = expected.first().copied().unwrap_or_default();
        let claims: Value = insecure_decode_claims(token).map_err(|_| (JwtError::Malformed, first))?;
        let issuer = claims.get("iss").and_then(Value::as_str);
        let providers = expected.iter().map(|index| (*index, &self.providers[*index]));
        let providers =
            providers.filter(|(_, provider)| provider.issuer.is_none() || provider.issuer.as_deref() == issuer);
        let mut failure = (JwtError::UnknownIssuer, first);
        for (index, provider) in providers {
            match provider.verify(token, age) {
                Ok(claims) => return Ok((provider, claims)),
                Err(reason) => failure = (reason, index),
            }
        }
        Err(failure)
    }
}

impl HttpFilter for JwtAuthn {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        for location in self.locations.keys() {
            if let JwtLocation::Header { name, .. } = location
                && let Ok(name) = name.parse::<HeaderName>()
            {
                sanitizer.reserve_aliases(&name);
            }
        }
        for provider in &self.providers {
            let names = provider.payload_header.iter().chain(provider.claim_headers.iter().map(|(name, _)| name));
            names.for_each(|name| sanitizer.reserve(name.as_str()));
        }
    }

    fn unverified_claims(&self, head: &RequestHead) -> Option<Value> {
        let token = self.locations.keys().flat_map(|location| location.tokens(head)).next()?;
        insecure_decode_claims(token.as_str()).ok()
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        if self.bypasses_preflight && is_preflight(request.head) {
            // A preflight request skips verification, so its JWTs are removed. Any client can make its request look
            // like a preflight.
            for location in self.locations.keys() {
                if !location.tokens(request.head).is_empty() {
                    location.remove(request.head);
                }
            }
            return Decision::Continue;
        }
        let (failure, provider) = match self.verify(request.head) {
            Ok(true) => return Decision::ClearRouteCache,
            Ok(false) => return Decision::Continue,
            Err(rejection) => rejection,
        };
        let view = request.view();
        let realm = format!("{}://{}{}", view.scheme, view.authority, view.path).replace(['"', '\\'], "");
        let error = if failure == JwtError::Missing { "" } else { ", error=\"invalid_token\"" };
        if let Ok(challenge) = HeaderValue::try_from(format!("Bearer realm=\"{realm}\"{error}")) {
            request.head.extensions.insert(Challenge(challenge));
        }
        Decision::LocalReply(failure.local_reply(self.providers.get(provider)))
    }

    fn response(&self, filter_state: &Extensions, headers: &mut Headers) {
        if let Some(Challenge(challenge)) = filter_state.get() {
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
    }

    fn is_rechecked(&self) -> bool {
        true
    }

    fn reads_path(&self) -> bool {
        false
    }
}

/// Takes the token locations out of the message.
fn locations(wire: &mut JwtProvider) -> Vec<JwtLocation> {
    let headers = mem::take(&mut wire.from_headers).into_iter();
    let headers = headers.map(|header| JwtLocation::Header { name: header.name, prefix: header.value_prefix });
    let parameters = mem::take(&mut wire.from_params).into_iter().map(JwtLocation::Parameter);
    let cookies = mem::take(&mut wire.from_cookies).into_iter().map(JwtLocation::Cookie);
    let locations: Vec<_> = headers.chain(parameters).chain(cookies).collect();
    if !locations.is_empty() {
        return locations;
    }
    let bearer = JwtLocation::Header { name: AUTHORIZATION.to_string(), prefix: "Bearer ".to_owned() };
    vec![bearer, JwtLocation::Parameter("access_token".to_owned())]
}

impl JwtLocation {
    fn tokens(&self, head: &RequestHead) -> Vec<String> {
        let texts = |name: &str| -> Vec<_> {
            let named = head.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name.as_bytes()));
            named.map(|header| String::from_utf8_lossy(header.value)).collect()
        };
        match self {
            Self::Header { name, prefix } => {
                texts(name).iter().filter_map(|text| after_prefix(text, prefix)).map(str::to_owned).collect()
            }
            Self::Parameter(name) => {
                let pairs = head.uri.query().unwrap_or_default().split('&');
                pairs.filter_map(|pair| value_of(pair, name)).map(str::to_owned).collect()
            }
            Self::Cookie(name) => {
                let cookies = texts(COOKIE.as_str());
                let pairs = cookies.iter().flat_map(|cookie| cookie.split(';'));
                pairs.filter_map(|pair| value_of(pair.trim(), name)).map(unquoted).map(str::to_owned).collect()
            }
        }
    }

    /// Removes the header lines that have something like a JWT without its prefix. The application would take it for
    /// the verified one.
    fn remove_unverified(&self, headers: &mut Headers, is_verified: impl Fn(&str) -> bool) {
        let Self::Header { name, prefix } = self else { return };
        let is_unverified = |word: &str| word.matches('.').count() >= 2 && !is_verified(word);
        headers.retain(|header| {
            if !header.name.eq_ignore_ascii_case(name.as_bytes()) {
                return true;
            }
            let value = String::from_utf8_lossy(header.value);
            let rest = after_prefix(&value, prefix).and_then(|token| value.strip_suffix(token));
            !rest.unwrap_or(&value).split_whitespace().any(is_unverified)
        });
    }

    /// Removes the JWT, so that the application does not receive it. As in Envoy, cookies stay.
    fn remove(&self, head: &mut RequestHead) {
        match self {
            Self::Header { name, .. } => {
                head.headers.retain(|header| !header.name.eq_ignore_ascii_case(name.as_bytes()));
            }
            Self::Parameter(name) => {
                if let Some(uri) = edited(&head.uri, |sent| is_spelling_of(sent, name), &[]) {
                    head.uri = uri;
                }
            }
            Self::Cookie(_) => {}
        }
    }
}

/// The JWT in a header. The prefix may be anywhere in the value, and separators may follow it. Source: Envoy's
/// `ExtractorImpl`.
///
/// Unlike in Envoy, the prefix matches in any case and with a tab for a space, because applications accept these
/// spellings.
fn after_prefix<'a>(value: &'a str, prefix: &str) -> Option<&'a str> {
    let is_separator = |letter: char| !prefix.is_empty() && !letter.is_ascii_alphanumeric() && !"-_.".contains(letter);
    let fold = |byte: &u8| if *byte == b'\t' { b' ' } else { byte.to_ascii_lowercase() };
    let is_prefix = |part: &[u8]| part.iter().map(fold).eq(prefix.as_bytes().iter().map(fold));
    let start = if prefix.is_empty() { 0 } else { value.as_bytes().windows(prefix.len()).position(is_prefix)? };
    Some(value.get(start + prefix.len()..)?.trim_start_matches(is_separator).trim())
}

/// A cookie's value without the quotes that RFC 6265 allows around it.
fn unquoted(value: &str) -> &str {
    value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)
}

/// The value of `NAME=VALUE`.
fn value_of<'a>(pair: &'a str, name: &str) -> Option<&'a str> {
    pair.split_once('=').filter(|(sent, _)| is_spelling_of(sent, name)).map(|(_, value)| value)
}

/// Applications decode and trim the names of parameters and cookies, and some ignore their case.
fn is_spelling_of(sent: &str, name: &str) -> bool {
    sent == name || percent_decode_str(sent).decode_utf8_lossy().trim().eq_ignore_ascii_case(name)
}

impl Provider {
    fn compile(name: &str, mut wire: JwtProvider) -> Result<Self, XdsError> {
        if mem::take(&mut wire.payload_in_metadata) != CLAIMS {
            return Err(XdsError::Unsupported(format!("JwtProvider.payload_in_metadata other than {CLAIMS:?}")));
        }
        let keys = match wire.jwks_source_specifier.take() {
            Some(JwksSourceSpecifier::LocalJwks(source)) => inline("local_jwks", Some(source))?,
            _ => return Err(XdsError::Unsupported("JwtProvider without local_jwks".to_owned())),
        };
        let lacks_jwks = keys == PLACEHOLDER_JWKS.as_bytes();
        let keys: JwkSet = serde_json::from_slice(&keys).map_err(|error| XdsError::invalid("local_jwks", error))?;
        let audiences = mem::take(&mut wire.audiences);
        let leeway = mem::take(&mut wire.clock_skew_seconds);
        let header = |name: String| name.parse::<HeaderName>().map_err(|error| XdsError::invalid("header", error));
        let claim_headers = mem::take(&mut wire.claim_to_headers).into_iter().map(|mut output| {
            let name = header(mem::take(&mut output.header_name))?;
            let path = mem::take(&mut output.claim_name).split('.').map(str::to_owned).collect();
            reject_unread_fields(&output)?;
            Ok((name, path))
        });
        let payload_header = Some(mem::take(&mut wire.forward_payload_header)).filter(|name| !name.is_empty());
        let provider = Self {
            source: source_of_rule("RequestAuthentication", name),
            issuer: Some(mem::take(&mut wire.issuer)).filter(|issuer| !issuer.is_empty()),
            keys: keys.keys.iter().filter_map(|key| Key::new(key, &audiences, leeway)).collect(),
            lacks_jwks,
            forward: mem::take(&mut wire.forward),
            payload_header: payload_header.map(header).transpose()?,
            claim_headers: claim_headers.collect::<Result<_, _>>()?,
            clears_route_cache: mem::take(&mut wire.clear_route_cache),
            space_delimited: wire.normalize_payload_in_metadata.take().unwrap_or_default().space_delimited_claims,
        };
        reject_unread_fields(&wire)?;
        Ok(provider)
    }

    /// The claims of a valid JWT.
    fn verify(&self, token: &str, age: RequestAge) -> Result<Value, JwtError> {
        let header = decode_header(token).map_err(|_| JwtError::Malformed)?;
        let fits = |key: &&Key| {
            let same_id = header.kid.is_none() || key.id.is_none() || header.kid == key.id;
            same_id && key.validation.algorithms.contains(&header.alg)
        };
        let mut failure = JwtError::NoKey;
        for key in self.keys.iter().filter(fits) {
            match key.claims(token, age) {
                Ok(claims) => return Ok(self.with_lists(claims)),
                Err(reason) => failure = reason,
            }
            // The signature is valid, so another key would fail on the same claims.
            if failure != JwtError::Signature {
                break;
            }
        }
        Err(failure)
    }

    /// Splits the space-delimited claims.
    fn with_lists(&self, mut claims: Value) -> Value {
        for name in &self.space_delimited {
            if let Some(claim) = claims.get_mut(name)
                && let Some(text) = claim.as_str()
            {
                *claim = text.split(' ').filter(|part| !part.is_empty()).collect();
            }
        }
        claims
    }

    /// Sets the headers in which the workload gets the claims.
    fn set_claim_headers(&self, claims: &Value, token: &str, headers: &mut Headers) {
        let mut set = |name: &HeaderName, text: &str| {
            if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
                headers.insert(name, value);
            }
        };
        if let (Some(name), Some(payload)) = (&self.payload_header, token.split('.').nth(1)) {
            set(name, payload);
        }
        for (name, path) in &self.claim_headers {
            match find(claims, path) {
                Some(Value::String(text)) => set(name, text),
                Some(value @ (Value::Number(_) | Value::Bool(_))) => set(name, &value.to_string()),
                // A claim that was split at its spaces is joined again for the header.
                Some(Value::Array(parts)) if path.len() == 1 && self.space_delimited.contains(&path[0]) => {
                    let parts: Vec<_> = parts.iter().filter_map(Value::as_str).collect();
                    set(name, &parts.join(" "));
                }
                _ => {}
            }
        }
    }
}

fn reason(error: &ErrorKind) -> JwtError {
    match error {
        ErrorKind::ExpiredSignature => JwtError::Expired,
        ErrorKind::ImmatureSignature => JwtError::NotYetValid,
        ErrorKind::InvalidAudience => JwtError::Audience,
        ErrorKind::MissingRequiredClaim(claim) if claim == "aud" => JwtError::Audience,
        ErrorKind::InvalidClaimFormat(_) | ErrorKind::Json(_) | ErrorKind::Utf8(_) => JwtError::Malformed,
        _ => JwtError::Signature,
    }
}

impl Key {
    /// Parses a key of a JWKS. `None` if the key cannot verify signatures.
    fn new(wire: &jsonwebtoken::jwk::Jwk, audiences: &[String], leeway: u32) -> Option<Self> {
        let material = DecodingKey::from_jwk(wire).ok()?;
        let algorithms = match wire.common.key_algorithm {
            Some(algorithm) => vec![Algorithm::try_from(algorithm).ok()?],
            None => material.family().algorithms().to_vec(),
        };
        let mut validation = Validation { algorithms, validate_nbf: true, ..Validation::default() };
        validation.required_spec_claims.clear();
        if leeway > 0 {
            validation.leeway = leeway.into();
        }
        validation.validate_aud = !audiences.is_empty();
        if validation.validate_aud {
            // Envoy ignores a trailing slash on either side. It also ignores the scheme, which we compare.
            let bare = audiences.iter().map(|audience| audience.strip_suffix('/').unwrap_or(audience));
            let spellings: Vec<_> = bare.flat_map(|audience| [audience.to_owned(), format!("{audience}/")]).collect();
            validation.set_audience(&spellings);
            validation.set_required_spec_claims(&["aud"]);
        }
        Some(Self { id: wire.common.key_id.clone(), material, validation })
    }

    /// The claims of a JWT that was valid when its request began.
    fn claims(&self, token: &str, RequestAge(age): RequestAge) -> Result<Value, JwtError> {
        let with = |validation: &Validation| {
            decode(token, &self.material, validation).map(|token| token.claims).map_err(|error| reason(error.kind()))
        };
        match with(&self.validation) {
            Err(JwtError::Expired) if !age.is_zero() => {
                with(&Validation { leeway: self.validation.leeway + age.as_secs() + 1, ..self.validation.clone() })
            }
            verified => verified,
        }
    }
}

#[cfg(test)]
mod tests;

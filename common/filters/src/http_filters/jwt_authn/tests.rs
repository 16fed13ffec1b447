//! Which JWTs pass, and what later filters and the workload get. `tests/end_to_end/envoy/jwt.rs` compares with Envoy.

use jsonwebtoken::{EncodingKey, Header, encode};
use prost::{Message, Name};
use proto::{
    envoy::{
        config::core::v3::{DataSource, data_source::Specifier},
        extensions::filters::http::jwt_authn::v3::{
            JwtClaimToHeader, JwtHeader, JwtRequirementOrList, RequirementRule, jwt_provider::NormalizePayload,
        },
    },
    google::protobuf::Empty,
};
use serde_json::json;

use super::*;
use crate::ConnectionInfo;

/// `c2VjcmV0` is `secret`.
const KEYS: &str =
    r#"{"keys":[{"kty":"oct","kid":"other","k":"b3RoZXI"},{"kty":"oct","alg":"HS256","kid":"1","k":"c2VjcmV0"}]}"#;

fn provider(issuer: &str) -> JwtProvider {
    JwtProvider {
        issuer: issuer.to_owned(),
        payload_in_metadata: CLAIMS.to_owned(),
        jwks_source_specifier: Some(JwksSourceSpecifier::LocalJwks(DataSource {
            specifier: Some(Specifier::InlineString(KEYS.to_owned())),
            ..DataSource::default()
        })),
        ..JwtProvider::default()
    }
}

fn filter(providers: Vec<JwtProvider>) -> Arc<dyn HttpFilter> {
    let requirement = |requires| JwtRequirement { requires_type: Some(requires) };
    let names = (0..providers.len()).map(|index| requirement(RequiresType::ProviderName(index.to_string())));
    let requirements = names.chain([requirement(RequiresType::AllowMissing(Empty {}))]).collect();
    let any = requirement(RequiresType::RequiresAny(JwtRequirementOrList { requirements }));
    let wire = JwtAuthentication {
        providers: providers.into_iter().enumerate().map(|(index, one)| (index.to_string(), one)).collect(),
        rules: vec![RequirementRule { r#match: None, requirement_type: Some(RequirementType::Requires(any)) }],
        bypass_cors_preflight: true,
        ..JwtAuthentication::default()
    };
    compile(&Any { type_url: JwtAuthentication::type_url(), value: wire.encode_to_vec() }).expect("valid")
}

fn token(key: &str, claims: &Value) -> String {
    let header = Header { kid: Some("1".to_owned()), ..Header::default() };
    encode(&header, claims, &EncodingKey::from_secret(key.as_bytes()).expect("a key")).expect("a token")
}

/// The request after the filter, or why it is rejected.
fn pass(filter: &dyn HttpFilter, request: http::request::Builder) -> Result<RequestHead, (u16, bytes::Bytes)> {
    let mut head = RequestHead::from(request.body(()).expect("a request").into_parts().0);
    let mut sanitizer = Sanitizer::default();
    filter.reserve_headers(&mut sanitizer);
    sanitizer.sanitize(&mut head, false);
    let address = ([127, 0, 0, 1], 1).into();
    let connection = ConnectionInfo::plaintext(address, address);
    let mut request = FilterRequest { head: &mut head, connection: &connection, client: None };
    match filter.request(&mut request) {
        Decision::Continue => Ok(head),
        Decision::LocalReply(local_reply) => Err((local_reply.status.as_u16(), local_reply.body)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_valid_tokens_pass() {
    let filter = filter(vec![JwtProvider { audiences: vec!["shop".to_owned()], ..provider("id") }, provider("other")]);
    let get = || http::Request::get("/");
    let bearer = |token: String| get().header("authorization", format!("Bearer {token}"));
    let status = |request| pass(&*filter, request).map_or_else(|(status, _)| status, |_| 200);
    let good = token("secret", &json!({"iss": "id", "aud": ["bank", "shop"]}));
    let parts: Vec<_> = good.split('.').collect();
    // `{"alg":"none"}`
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", parts[1]);
    let cases = [
        ("no token", get(), 200),
        ("a good one", bearer(good.clone()), 200),
        ("as a parameter", http::Request::get(format!("/?a=b&access_token={good}")), 200),
        ("a password", get().header("authorization", "Basic YTpi"), 200),
        ("no JWT", bearer("opaque".to_owned()), 401),
        ("forged", bearer(token("wrong key", &json!({"iss": "id", "aud": "shop"}))), 401),
        ("not signed", bearer(unsigned), 401),
        ("of an unknown issuer", bearer(token("secret", &json!({"iss": "unknown"}))), 401),
        ("of no issuer", bearer(token("secret", &json!({"aud": "shop"}))), 401),
        ("expired", bearer(token("secret", &json!({"iss": "other", "exp": 1}))), 401),
        ("with a malformed exp", bearer(token("secret", &json!({"iss": "other", "exp": "never"}))), 401),
        ("not valid yet", bearer(token("secret", &json!({"iss": "other", "nbf": 99_999_999_999_u64}))), 401),
        ("for another audience", bearer(token("secret", &json!({"iss": "id", "aud": "bank"}))), 403),
        ("without an audience", bearer(token("secret", &json!({"iss": "id"}))), 403),
        ("a good and a bad one", bearer(good.clone()).uri("/?access_token=bad"), 401),
        ("two values", bearer(good.clone()).header("authorization", "Bearer bad"), 401),
    ];
    for (what, request, expected) in cases {
        assert_eq!(status(request), expected, "{what}");
    }
    let preflight = |method| {
        let request = http::Request::builder().method(method).header("origin", "https://a");
        request.header("access-control-request-method", "GET").header("authorization", "Bearer bad")
    };
    assert_eq!([status(preflight("OPTIONS")), status(preflight("GET"))], [200, 401]);
}

#[test]
fn policies_see_only_the_restricted_claims_of_a_token_that_replaces_a_session() {
    let token = token("secret", &json!({"iss": "id", "email": "ann@example.com"}));
    let login = BearerLogin { restrict_claims: |claims| drop(claims.remove("email")), verified: None };
    let request = http::Request::get("/").header("authorization", format!("Bearer {token}")).extension(login);
    let head = pass(&*filter(vec![provider("id")]), request).unwrap();
    let Claims(claims) = head.extensions.get().unwrap();
    assert_eq!(**claims, json!({"iss": "id"}));
    assert_eq!(head.extensions.get::<BearerLogin>().unwrap().verified.as_ref(), Some(claims));
}

#[test]
fn missing_keys_are_a_failure_of_the_provider_and_not_of_the_client() {
    let source =
        DataSource { specifier: Some(Specifier::InlineString(PLACEHOLDER_JWKS.to_owned())), ..DataSource::default() };
    let unfetched =
        JwtProvider { jwks_source_specifier: Some(JwksSourceSpecifier::LocalJwks(source)), ..provider("a") };
    let [fetched, unfetched] = [provider("a"), unfetched].map(|wire| Provider::compile("a", wire).unwrap());
    for (error, provider, expected) in [
        (JwtError::NoKey, &unfetched, Outcome::ProviderFailed),
        (JwtError::NoKey, &fetched, Outcome::Denied),
        (JwtError::Expired, &fetched, Outcome::Unauthenticated),
    ] {
        assert_eq!(error.local_reply(Some(provider)).outcome, expected);
    }
}

#[test]
fn audiences_may_differ_in_a_trailing_slash_only() {
    for (configured, claimed, is_accepted) in [
        ("https://a", "https://a/", true),
        ("https://a/", "https://a", true),
        ("https://a", "https://a//", false),
        ("https://a", "https://a/b", false),
        ("https://a", "http://a", false),
    ] {
        let filter = filter(vec![JwtProvider { audiences: vec![configured.to_owned()], ..provider("id") }]);
        let token = token("secret", &json!({"iss": "id", "aud": claimed}));
        let request = http::Request::get("/").header("authorization", format!("Bearer {token}"));
        assert_eq!(pass(&*filter, request).is_ok(), is_accepted, "{configured} {claimed}");
    }
}

#[test]
fn a_token_is_found_where_envoy_finds_it() {
    let from_headers = vec![JwtHeader { name: "x-token".to_owned(), value_prefix: "jwt".to_owned() }];
    let filter = filter(vec![JwtProvider { from_headers, from_cookies: vec!["id".to_owned()], ..provider("id") }]);
    let token = token("secret", &json!({"iss": "id"}));
    for (name, value, expected) in [
        ("x-token", "jwt TOKEN", Ok(true)),
        ("x-token", "v=1,jwt=TOKEN", Ok(true)),
        ("x-token", "jwt=TOKEN,other", Err(401)),
        ("x-token", "other", Ok(false)),
        ("cookie", "a=b; id=\"TOKEN\"", Ok(true)),
        ("cookie", "id=\"TOKEN", Err(401)),
    ] {
        let passed = pass(&*filter, http::Request::get("/").header(name, value.replace("TOKEN", &token)));
        let has_claims = passed.map(|head| head.extensions.get::<Claims>().is_some());
        assert_eq!(has_claims.map_err(|(status, _)| status), expected, "{value}");
    }
}

#[test]
fn the_workload_gets_claims_and_not_the_jwt() {
    let claim = |header: &str, claim: &str| JwtClaimToHeader {
        header_name: header.to_owned(),
        claim_name: claim.to_owned(),
        ..JwtClaimToHeader::default()
    };
    let header = JwtHeader { name: "x-token".to_owned(), value_prefix: String::new() };
    let filter = filter(vec![JwtProvider {
        from_headers: vec![header],
        from_params: vec!["t".to_owned()],
        forward_payload_header: "x-payload".to_owned(),
        claim_to_headers: vec![claim("x-user", "sub"), claim("x-level", "a.level"), claim("x-list", "list")],
        normalize_payload_in_metadata: Some(NormalizePayload { space_delimited_claims: vec!["scope".to_owned()] }),
        ..provider("id")
    }]);
    let claims = json!({"iss": "id", "sub": "alice", "a": {"level": 3}, "list": ["x"], "scope": "read write"});
    let token = token("secret", &claims);
    let request = http::Request::get(format!("/path?a=b&t={token}"));
    let request = request.header("x-token", &token).header("x-user", "root").header("x-list", "root");
    let head = pass(&*filter, request).expect("valid");
    assert_eq!(head.uri, "/path?a=b");
    let sent = |name| head.headers.get_str(name);
    assert_eq!(
        [sent("x-user"), sent("x-level"), sent("x-list"), sent("x-token")],
        [Some("alice"), Some("3"), None, None]
    );
    assert_eq!(sent("x-payload"), token.split('.').nth(1));
    let Claims(found) = head.extensions.get().expect("claims");
    assert_eq!((&found["sub"], &found["scope"]), (&json!("alice"), &json!(["read", "write"])));

    let forged = pass(&*filter, http::Request::get("/").header("x-user", "root").header("x.user", "root"));
    assert_eq!(forged.expect("no token is needed").headers.iter().count(), 0);
}

#[test]
fn a_request_in_flight_needs_a_jwt_that_was_valid_at_its_start() {
    let filter = filter(vec![provider("id")]);
    let token = token("secret", &json!({"iss": "id", "exp": jsonwebtoken::get_current_timestamp() - 3_600}));
    for (age, expected) in [(Duration::ZERO, false), (Duration::from_mins(10), false), (Duration::from_hours(2), true)]
    {
        let request = http::Request::get(format!("/?access_token={token}")).extension(RequestAge(age));
        assert_eq!(pass(&*filter, request).is_ok(), expected, "{age:?}");
    }
}

#[test]
fn a_provider_without_an_issuer_accepts_what_its_keys_have_signed() {
    let filter = filter(vec![provider("")]);
    for (key, claims, passes) in [
        ("secret", json!({"iss": "tenant"}), true),
        ("secret", json!({}), true),
        ("wrong key", json!({"iss": "tenant"}), false),
    ] {
        let request = http::Request::get("/").header("authorization", format!("Bearer {}", token(key, &claims)));
        assert_eq!(pass(&*filter, request).is_ok(), passes, "{key} {claims}");
    }
}

#[test]
fn no_forged_token_passes_beside_a_valid_one() {
    let from_headers = vec![JwtHeader { name: "x-token".to_owned(), value_prefix: String::new() }];
    let other = JwtProvider { from_headers, from_cookies: vec!["id".to_owned()], ..provider("other") };
    let filter = filter(vec![provider("id"), other]);
    let target = format!("/?access_token={}", token("secret", &json!({"iss": "id"})));
    for (name, value, is_forwarded) in [
        ("authorization", "bearer a.b.c", Err(401)),
        ("authorization", "Bearer\ta.b.c", Err(401)),
        ("authorization", "Token a.b.c", Ok(false)),
        ("authorization", "Basic YTpi", Ok(true)),
        ("x_token", "a.b.c", Ok(false)),
        ("cookie", "id =a.b.c", Err(401)),
    ] {
        let passed = pass(&*filter, http::Request::get(&target).header(name, value));
        let has_header = passed.map(|head| head.headers.iter().any(|header| header.name == name.as_bytes()));
        assert_eq!(has_header.map_err(|(status, _)| status), is_forwarded, "{name}: {value}");
    }
    assert!(pass(&*filter, http::Request::get(format!("{target}&access%5Ftoken=a.b.c"))).is_err());
}

#[test]
fn the_tokens_of_a_request_are_bounded() {
    let filter = filter(vec![provider("id")]);
    let parameter = format!("access_token={}&", token("secret", &json!({"iss": "id"})));
    let passes = |count: usize| pass(&*filter, http::Request::get(format!("/?{}", parameter.repeat(count)))).is_ok();
    assert_eq!([passes(TOKENS_MAX), passes(TOKENS_MAX + 1)], [true, false]);
}

//! Compiles `RequestAuthentication` policies to Envoy's `jwt_authn` filter.

use std::collections::{BTreeMap, HashMap};

use proto::{
    envoy::{
        config::{
            core::v3::{DataSource, data_source::Specifier},
            route::v3::{RouteMatch, route_match::PathSpecifier},
        },
        extensions::filters::{
            http::jwt_authn::v3::{
                JwtAuthentication, JwtClaimToHeader, JwtHeader, JwtProvider, JwtRequirement, JwtRequirementOrList,
                RequirementRule,
                jwt_provider::{JwksSourceSpecifier, NormalizePayload},
                jwt_requirement::RequiresType,
                requirement_rule::RequirementType,
            },
            network::http_connection_manager::v3::HttpFilter,
        },
        r#type::matcher::v3::{
            ListMatcher, MetadataMatcher, OrMatcher, StringMatcher, ValueMatcher, list_matcher,
            metadata_matcher::{PathSegment, path_segment::Segment},
            value_matcher::MatchPattern,
        },
    },
    google::protobuf::Empty,
};
use resources::kinds::request_authentication::{JwtRule, public_keys};

use crate::{
    encode::{filters, wire::any},
    mesh::{Snapshot, policies::jwt_rules},
};

/// The filter's name, by which policies refer to its dynamic metadata.
pub(crate) const JWT_AUTHN: &str = "envoy.filters.http.jwt_authn";
/// The dynamic metadata key of the JWT payload.
const CLAIMS: &str = "payload";
/// The placeholder for an issuer whose JWKS is not fetched yet: it verifies no JWT. Envoy would reject a listener with
/// an empty JWKS, and keep the old listener without the policy. No private key is known for this point: its `x` is the
/// first one on the curve from the SHA-256 of "meshstore: no JWKS".
const PLACEHOLDER_JWKS: &str = r#"{"keys":[{"kty":"EC","alg":"ES256","crv":"P-256","x":"YA5Gi-yuHHwduqZfzc5s_aQO0lf-a2ifokT7uWxPSDM",
"y":"fiyh6WfzWMZkrmFwncnfV9ueaRnAt2rsHuNMestul5g"}]}"#;
/// The claims that are always split at spaces. Source: Istio.
const SPACE_DELIMITED: [&str; 2] = ["scope", "permission"];

/// The `jwt_authn` filter for a workload of `namespace` with these labels. `None` if no policy applies to the workload.
pub(crate) fn filter(
    snapshot: &Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    is_gateway: bool,
) -> Option<HttpFilter> {
    let rules = jwt_rules(snapshot, namespace, labels).enumerate();
    // A proxy reads the source of a denial from the provider's name.
    let named = rules.map(|(index, (policy, rule))| {
        let name = format!("rule-{index:04}-ns[{}]-policy[{}]", policy.namespace, policy.name);
        (name, provider(rule, snapshot, is_gateway))
    });
    let providers: BTreeMap<_, _> = named.collect();
    if providers.is_empty() {
        return None;
    }
    // As in Istio, a request without a JWT passes. If it has one, one of the issuers must have signed it.
    let requirement = |requires| JwtRequirement { requires_type: Some(requires) };
    let issuers = providers.keys().map(|name| requirement(RequiresType::ProviderName(name.clone())));
    let requirements = issuers.chain([requirement(RequiresType::AllowMissing(Empty {}))]).collect();
    let rule = RequirementRule {
        r#match: Some(RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() }),
        requirement_type: Some(RequirementType::Requires(requirement(RequiresType::RequiresAny(
            JwtRequirementOrList { requirements },
        )))),
    };
    let config = JwtAuthentication {
        providers: HashMap::from_iter(providers),
        rules: vec![rule],
        // Browsers never send credentials with a preflight request.
        bypass_cors_preflight: true,
        ..Default::default()
    };
    Some(filters::filter(JWT_AUTHN, any(&config)))
}

fn provider(rule: &JwtRule, snapshot: &Snapshot, is_gateway: bool) -> JwtProvider {
    // Serializing the JWKS again drops private keys, which users sometimes paste into it.
    let inline_jwks = || public_keys(&rule.jwks).ok().and_then(|keys| serde_json::to_string(&keys).ok());
    let keys = match rule.jwks_url() {
        None => inline_jwks(),
        Some(url) => snapshot.jwks.get(&resources::kinds::jwks_name(&url)).cloned(),
    };
    let header = |header: &resources::kinds::request_authentication::JwtHeader| JwtHeader {
        name: header.name.clone(),
        value_prefix: header.prefix.clone(),
    };
    let claims = rule.output_claim_to_headers.iter().map(|output| JwtClaimToHeader {
        header_name: output.header.clone(),
        claim_name: output.claim.clone(),
        ..Default::default()
    });
    let space_delimited = SPACE_DELIMITED.map(str::to_owned).into_iter().chain(rule.space_delimited_claims.clone());
    JwtProvider {
        issuer: rule.issuer.clone(),
        audiences: rule.audiences.clone(),
        forward: rule.forward_original_token,
        from_headers: rule.from_headers.iter().map(header).collect(),
        from_params: rule.from_params.clone(),
        from_cookies: rule.from_cookies.clone(),
        forward_payload_header: rule.output_payload_to_header.clone(),
        claim_to_headers: claims.collect(),
        payload_in_metadata: CLAIMS.to_owned(),
        // The routes of gateways may depend on claims.
        clear_route_cache: is_gateway,
        normalize_payload_in_metadata: Some(NormalizePayload { space_delimited_claims: space_delimited.collect() }),
        jwks_source_specifier: Some(JwksSourceSpecifier::LocalJwks(DataSource {
            specifier: Some(Specifier::InlineString(keys.unwrap_or_else(|| PLACEHOLDER_JWKS.to_owned()))),
            ..Default::default()
        })),
        ..Default::default()
    }
}

/// A condition on the nested claim at `path`: it has to be a matching string, or a list with one.
pub(crate) fn claim_matcher(path: &[impl AsRef<str>], matcher: &StringMatcher) -> MetadataMatcher {
    let value = |pattern| ValueMatcher { match_pattern: Some(pattern) };
    let text = || value(MatchPattern::StringMatch(matcher.clone()));
    let list = ListMatcher { match_pattern: Some(list_matcher::MatchPattern::OneOf(Box::new(text()))) };
    let either = OrMatcher { value_matchers: vec![text(), value(MatchPattern::ListMatch(Box::new(list)))] };
    let segment = |key: &str| PathSegment { segment: Some(Segment::Key(key.to_owned())) };
    MetadataMatcher {
        filter: JWT_AUTHN.to_owned(),
        path: std::iter::once(CLAIMS).chain(path.iter().map(AsRef::as_ref)).map(segment).collect(),
        value: Some(value(MatchPattern::OrMatch(either))),
        invert: false,
    }
}

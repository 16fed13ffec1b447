//! Attaches the `RequestAuthentication` policies of a workload to its listeners.

use std::sync::Arc;

use model::{FilterKind, JwtProvider, Listener, Traffic};
use resources::kinds::{
    jwks_name,
    request_authentication::{JwtPresence, JwtRule, public_keys},
};

use super::protected;
use crate::{
    mesh::{MeshContext, Snapshot, policies::jwt_rules},
    proxy::{NodeType, Proxy},
    translate::source_of,
};

/// The rule that denies TCP on an undeclared port, where a caller could otherwise forge the headers of claims.
const NEEDS_HTTP: &str = "request-authentication-needs-http-or-a-port-declared-as-tcp";
/// The claims that are always split at spaces. Source: Istio.
const SPACE_DELIMITED: [&str; 2] = ["scope", "permission"];

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    for (policy, index, rule) in jwt_rules(&context.snapshot, &proxy.namespace, &proxy.labels) {
        let source = source_of(policy).at(format_args!("spec.jwtRules[{index}]"));
        let kind = Arc::new(FilterKind::Jwt(Box::new(provider(rule, &context.snapshot, proxy))));
        for (listener, _) in protected(listeners) {
            listener.add_filter(source.clone(), Traffic::Requests, kind.clone());
            listener.require_http(source.clone(), NEEDS_HTTP);
        }
    }
}

fn provider(rule: &JwtRule, snapshot: &Snapshot, proxy: &Proxy) -> JwtProvider {
    let keys = match rule.jwks_url() {
        // Serializing the JWKS again drops private keys, which users sometimes paste into it.
        None => public_keys(&rule.jwks).ok().and_then(|keys| serde_json::to_string(&keys).ok()),
        Some(url) => snapshot.jwks.get(&jwks_name(&url)).cloned(),
    };
    let space_delimited = SPACE_DELIMITED.map(str::to_owned).into_iter().chain(rule.space_delimited_claims.clone());
    JwtProvider {
        issuer: rule.issuer.clone(),
        audiences: rule.audiences.clone(),
        keys,
        from_headers: rule.from_headers.iter().map(|header| (header.name.clone(), header.prefix.clone())).collect(),
        from_parameters: rule.from_params.clone(),
        from_cookies: rule.from_cookies.clone(),
        forwards_token: rule.forward_original_token,
        payload_header: rule.output_payload_to_header.clone(),
        claim_headers: rule.output_claim_to_headers.iter().map(|to| (to.claim.clone(), to.header.clone())).collect(),
        space_delimited_claims: space_delimited.collect(),
        is_required: rule.presence == JwtPresence::Required,
        reroutes: proxy.node_type == NodeType::Gateway,
    }
}

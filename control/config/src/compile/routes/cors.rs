//! A route's CORS policy in Envoy's form.

use proto::envoy::extensions::filters::http::cors::v3::CorsPolicy as WirePolicy;
use resources::kinds::virtual_service::{CorsPolicy, UnmatchedPreflights};

use crate::compile::wire::{boolean, exact_matcher, string_matcher};

/// The configuration of a route for the CORS filter.
pub(crate) fn cors_policy(cors: &CorsPolicy) -> WirePolicy {
    WirePolicy {
        allow_origin_string_match: if cors.allow_origins.is_empty() {
            cors.allow_origin.iter().map(exact_matcher).collect()
        } else {
            cors.allow_origins.iter().filter_map(string_matcher).collect()
        },
        allow_methods: cors.allow_methods.join(","),
        allow_headers: cors.allow_headers.join(","),
        expose_headers: cors.expose_headers.join(","),
        max_age: cors.max_age.map(|age| age.0.as_secs().to_string()).unwrap_or_default(),
        allow_credentials: cors.allow_credentials.and_then(boolean),
        forward_not_matching_preflights: boolean(cors.unmatched_preflights != UnmatchedPreflights::Ignore),
        ..Default::default()
    }
}

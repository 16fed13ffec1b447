//! Encodes external authorization as `ext_authz` filters.

use model::{AuthBody, AuthProtocol, ExternalAuth, Feature, HttpAuth};
use proto::{
    authz::CachingExtAuthz,
    envoy::{
        config::core::v3::{ApiVersion, GrpcService, HttpUri, http_uri::HttpUpstreamType},
        extensions::filters::{
            http::ext_authz::v3::{
                AuthorizationRequest, AuthorizationResponse, BufferSettings, ExtAuthz, HttpService, ext_authz::Services,
            },
            network::ext_authz::v3::ExtAuthz as NetworkExtAuthz,
        },
        r#type::{
            matcher::v3::{
                ListStringMatcher, MetadataMatcher, StringMatcher, ValueMatcher,
                metadata_matcher::{PathSegment, path_segment::Segment},
                string_matcher::MatchPattern,
                value_matcher,
            },
            v3::HttpStatus,
        },
    },
};
use types::names::EXT_AUTHZ_PREFIX;

use super::{FilterPlace, Level, NamedFilter};
use crate::encode::{
    names::cluster_of,
    wire::{any, duration, envoy_grpc, header_value, prefix_matcher},
};

pub(super) const HTTP: &str = "envoy.filters.http.ext_authz";
pub(super) const NETWORK: &str = "envoy.filters.network.ext_authz";
/// As [`EXT_AUTHZ_PREFIX`], for dry-run policies.
const DRY_RUN_SHADOW_PREFIX: &str = "istio_ext_authz_dry_run_";

/// The filter that checks what a shadow rule has matched, if the name of that rule begins with `rule_prefix`. It comes
/// with the prefix that those shadow rules must have. `None` for connections if the service checks only requests.
///
/// For a dry run the service is called too, but its decision is not enforced.
pub(super) fn gated(
    auth: &ExternalAuth,
    rule_prefix: &str,
    is_dry_run: bool,
    place: FilterPlace<'_>,
) -> Option<(&'static str, NamedFilter)> {
    let shadow_prefix = if is_dry_run { DRY_RUN_SHADOW_PREFIX } else { EXT_AUTHZ_PREFIX };
    let filter_enabled_metadata = Some(shadow_rule(place.level, shadow_prefix, prefix_matcher(rule_prefix)));
    if place.level == Level::Network {
        let config = NetworkExtAuthz { filter_enabled_metadata, shadow_mode: is_dry_run, ..network_filter(auth)? };
        return Some((shadow_prefix, NamedFilter::new(NETWORK, &config)));
    }
    let plain = ExtAuthz { filter_enabled_metadata, shadow_mode: is_dry_run, ..http_filter(auth) };
    let Some(cache) = auth.cache.filter(|_| place.client.has(Feature::AuthorizationCache)) else {
        return Some((shadow_prefix, NamedFilter::new(HTTP, &plain)));
    };
    let millis = |duration: std::time::Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
    let caching = CachingExtAuthz {
        ext_authz: any(&plain).value.into(),
        ttl_millis: millis(cache.ttl),
        stale_if_error_millis: millis(cache.stale_if_error),
        max_uses: cache.uses_max,
        ignore_path: cache.ignores_path,
    };
    Some((shadow_prefix, NamedFilter::new(HTTP, &caching)))
}

/// Matches the name of the shadow rule that an earlier RBAC filter has found. `stat_prefix` is that of its shadow
/// rules.
pub(super) fn shadow_rule(level: Level, stat_prefix: &str, name: StringMatcher) -> MetadataMatcher {
    let key = Segment::Key(format!("{stat_prefix}shadow_effective_policy_id"));
    MetadataMatcher {
        filter: level.rbac_name().to_owned(),
        path: vec![PathSegment { segment: Some(key) }],
        value: Some(ValueMatcher { match_pattern: Some(value_matcher::MatchPattern::StringMatch(name)) }),
        invert: false,
    }
}

/// The filter that checks every request.
pub(crate) fn http_filter(auth: &ExternalAuth) -> ExtAuthz {
    ExtAuthz {
        services: Some(match &auth.protocol {
            AuthProtocol::Http(http) => Services::HttpService(http_service(auth, http)),
            AuthProtocol::Grpc => Services::GrpcService(grpc_service(auth)),
        }),
        transport_api_version: ApiVersion::V3.into(),
        failure_mode_allow: auth.fails_open,
        clear_route_cache: auth.reroutes,
        status_on_error: Some(HttpStatus { code: auth.status_on_error.into() }),
        with_request_body: auth.body.map(buffer),
        allowed_headers: headers(&auth.sent_headers),
        disallowed_headers: headers(&auth.withheld_headers),
        ..ExtAuthz::default()
    }
}

fn network_filter(auth: &ExternalAuth) -> Option<NetworkExtAuthz> {
    (auth.protocol == AuthProtocol::Grpc).then(|| NetworkExtAuthz {
        stat_prefix: "tcp.".to_owned(),
        transport_api_version: ApiVersion::V3.into(),
        failure_mode_allow: auth.fails_open,
        grpc_service: Some(grpc_service(auth)),
        ..NetworkExtAuthz::default()
    })
}

fn grpc_service(ExternalAuth { service, timeout, .. }: &ExternalAuth) -> GrpcService {
    GrpcService { timeout: Some(duration(*timeout)), ..envoy_grpc(&cluster_of(service), &service.host) }
}

fn http_service(ExternalAuth { service, timeout, .. }: &ExternalAuth, http: &HttpAuth) -> HttpService {
    let added = http.added_headers.iter().map(|(name, value)| header_value(name, value));
    let request = AuthorizationRequest { headers_to_add: added.collect(), ..AuthorizationRequest::default() };
    let response = AuthorizationResponse {
        allowed_upstream_headers: http.headers_to_backend.as_deref().and_then(headers),
        allowed_client_headers: headers(&http.headers_to_denied_client),
        allowed_client_headers_on_success: headers(&http.headers_to_allowed_client),
        ..AuthorizationResponse::default()
    };
    HttpService {
        server_uri: Some(HttpUri {
            uri: format!("http://{}", service.host),
            timeout: Some(duration(*timeout)),
            http_upstream_type: Some(HttpUpstreamType::Cluster(cluster_of(service))),
        }),
        path_prefix: http.path_prefix.clone(),
        authorization_request: (!request.headers_to_add.is_empty()).then_some(request),
        authorization_response: (response != AuthorizationResponse::default()).then_some(response),
        ..HttpService::default()
    }
}

fn buffer(body: AuthBody) -> BufferSettings {
    BufferSettings {
        max_request_bytes: body.bytes_max,
        allow_partial_message: body.allows_partial,
        pack_as_bytes: body.is_raw,
    }
}

/// Matches the names of headers: `NAME`, `PREFIX*` or `*SUFFIX`. `None` without any.
fn headers(names: &[String]) -> Option<ListStringMatcher> {
    let matcher = |name: &String| {
        let pattern = match (name.strip_prefix('*'), name.strip_suffix('*')) {
            (Some(suffix), _) => MatchPattern::Suffix(suffix.to_owned()),
            (None, Some(prefix)) => MatchPattern::Prefix(prefix.to_owned()),
            (None, None) => MatchPattern::Exact(name.clone()),
        };
        StringMatcher { match_pattern: Some(pattern), ignore_case: true }
    };
    (!names.is_empty()).then(|| ListStringMatcher { patterns: names.iter().map(matcher).collect() })
}

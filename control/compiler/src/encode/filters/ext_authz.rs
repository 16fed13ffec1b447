//! Encodes external authorization as `ext_authz` filters, and limits those to the requests of policies with the action
//! `CUSTOM`.
//!
//! - As in Istio, RBAC shadow rules set dynamic metadata for what they match, and that enables the `ext_authz` filter.
//! - If the provider is unavailable, or policies name several, everything that their rules match is denied.
//! - For a dry-run policy the provider is called too, but its decision is not enforced.
//! - Envoy cannot cache the responses of a provider, so it gets the plain filter.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use model::{AuthBody, AuthCache, AuthProtocol, Client, ExternalAuth, Feature, HttpAuth};
use proto::{
    authz::CachingExtAuthz,
    envoy::{
        config::{
            core::v3::{
                ApiVersion, GrpcService, HeaderValue, HttpUri,
                grpc_service::{EnvoyGrpc, TargetSpecifier},
                http_uri::HttpUpstreamType,
            },
            rbac::v3::{Policy, Rbac, rbac},
        },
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
    google::protobuf::Any,
};
use types::names::EXT_AUTHZ_PREFIX;

use crate::{
    encode::{
        names::cluster_of,
        wire::{any, duration, prefix_matcher},
    },
    mesh::policies::AppliedPolicy,
};

pub(crate) const HTTP: &str = "envoy.filters.http.ext_authz";
pub(crate) const NETWORK: &str = "envoy.filters.network.ext_authz";
/// What precedes the provider in the name of a rule. As in Istio.
const RULES: &str = "istio-ext-authz-";
/// The suffix of a rule's name if its provider is unavailable. Source: Istio.
const DENY_SUFFIX: &str = "-deny-due-to-bad-CUSTOM-action";
/// As [`EXT_AUTHZ_PREFIX`], for dry-run policies.
const DRY_RUN_SHADOW_PREFIX: &str = "istio_ext_authz_dry_run_";

/// The providers that policies name. `None`: the provider or its service does not exist.
pub(crate) struct Providers(BTreeMap<String, Option<Provider>>);

/// A provider's `ext_authz` filters, before they are limited to the matching requests.
struct Provider {
    http: ExtAuthz,
    /// `None` for an HTTP provider, which checks only requests.
    tcp: Option<NetworkExtAuthz>,
    /// `None` if the proxy does not cache its responses.
    cache: Option<AuthCache>,
}

/// The rules of all policies that name one provider.
pub(crate) struct CustomRules<'a> {
    pub(crate) rules: Rbac,
    /// The provider that checks the matching requests. With `None`, those requests are denied.
    pub(crate) provider: Option<GatedProvider<'a>>,
}

/// A provider, with the dynamic metadata that enables its filter.
pub(crate) struct GatedProvider<'a> {
    provider: &'a Provider,
    /// Precedes the names of the rules.
    rules: String,
    /// The RBAC filter's `shadow_rules_stat_prefix`, which prefixes its key in dynamic metadata.
    pub(crate) shadow_prefix: &'static str,
}

impl Providers {
    /// Resolves the providers that `policies` name. `authorizer` finds a provider by its name.
    pub(crate) fn new(
        policies: &[AppliedPolicy],
        authorizer: impl Fn(&str) -> Option<ExternalAuth>,
        client: Client,
    ) -> Self {
        let find = |name: &str| {
            authorizer(name).map(|auth| Provider {
                http: http_filter(&auth),
                tcp: network_filter(&auth),
                cache: auth.cache.filter(|_| client.has(Feature::AuthorizationCache)),
            })
        };
        let names = policies.iter().filter_map(|applied| applied.policy().provider.as_ref());
        Self(names.map(|provider| (provider.name.clone(), find(&provider.name))).collect())
    }

    /// Groups the rules of the `CUSTOM` policies by provider. `rules_of` returns the rules of one policy, each with its
    /// name.
    pub(crate) fn custom_rules(
        &self,
        policies: &[AppliedPolicy],
        rules_of: impl Fn(&AppliedPolicy) -> Vec<(String, Policy)>,
    ) -> Vec<CustomRules<'_>> {
        let mut groups: BTreeMap<(bool, &str), Vec<&AppliedPolicy>> = BTreeMap::new();
        for applied in policies {
            if let Some(provider) = &applied.policy().provider {
                groups.entry((applied.is_dry_run, &provider.name)).or_default().push(applied);
            }
        }
        let enforced: BTreeSet<_> = groups.keys().filter(|(is_dry_run, _)| !is_dry_run).collect();
        let has_one_provider = enforced.len() == 1;
        let custom_rules = groups.iter().filter_map(|((is_dry_run, name), policies)| {
            let prefix = format!("{RULES}{name}-");
            let provider = self.0.get(*name)?.as_ref().filter(|_| has_one_provider || *is_dry_run);
            if provider.is_none() && *is_dry_run {
                return None;
            }
            let suffix = if provider.is_none() { DENY_SUFFIX } else { "" };
            let rules = policies.iter().flat_map(|applied| rules_of(applied));
            let policies: HashMap<_, _> =
                rules.map(|(rule, policy)| (format!("{prefix}{rule}{suffix}"), policy)).collect();
            let shadow_prefix = if *is_dry_run { DRY_RUN_SHADOW_PREFIX } else { EXT_AUTHZ_PREFIX };
            Some(CustomRules {
                rules: Rbac { action: rbac::Action::Deny.into(), policies, ..Rbac::default() },
                provider: provider.map(|provider| GatedProvider { provider, rules: prefix, shadow_prefix }),
            })
        });
        custom_rules.collect()
    }
}

impl GatedProvider<'_> {
    /// The filter for requests. `rbac_filter`: the name of the filter with the shadow rules.
    pub(crate) fn http(&self, rbac_filter: &str) -> Any {
        let plain = any(&ExtAuthz {
            filter_enabled_metadata: Some(self.condition(rbac_filter)),
            shadow_mode: self.is_dry_run(),
            ..self.provider.http.clone()
        });
        let Some(cache) = &self.provider.cache else { return plain };
        let millis = |duration: std::time::Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        any(&CachingExtAuthz {
            ext_authz: plain.value.into(),
            ttl_millis: millis(cache.ttl),
            stale_if_error_millis: millis(cache.stale_if_error),
            max_uses: cache.uses_max,
            ignore_path: cache.ignores_path,
        })
    }

    /// The filter for connections.
    pub(crate) fn tcp(&self, rbac_filter: &str) -> Option<NetworkExtAuthz> {
        Some(NetworkExtAuthz {
            filter_enabled_metadata: Some(self.condition(rbac_filter)),
            shadow_mode: self.is_dry_run(),
            ..self.provider.tcp.clone()?
        })
    }

    /// Whether its decisions are only recorded.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.shadow_prefix == DRY_RUN_SHADOW_PREFIX
    }

    fn condition(&self, rbac_filter: &str) -> MetadataMatcher {
        shadow_rule(rbac_filter, self.shadow_prefix, prefix_matcher(&*self.rules))
    }
}

/// Matches the name of the shadow rule that an earlier RBAC filter has found. `stat_prefix` is that of its shadow
/// rules.
pub(crate) fn shadow_rule(rbac_filter: &str, stat_prefix: &str, name: StringMatcher) -> MetadataMatcher {
    let key = Segment::Key(format!("{stat_prefix}shadow_effective_policy_id"));
    MetadataMatcher {
        filter: rbac_filter.to_owned(),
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
    let target =
        EnvoyGrpc { cluster_name: cluster_of(service), authority: service.host.clone(), ..EnvoyGrpc::default() };
    GrpcService {
        target_specifier: Some(TargetSpecifier::EnvoyGrpc(target)),
        timeout: Some(duration(*timeout)),
        ..GrpcService::default()
    }
}

fn http_service(ExternalAuth { service, timeout, .. }: &ExternalAuth, http: &HttpAuth) -> HttpService {
    let added = http.added_headers.iter().map(|(name, value)| HeaderValue {
        key: name.clone(),
        value: value.clone(),
        ..HeaderValue::default()
    });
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

//! Compiles policies with the action `CUSTOM` to `ext_authz` filters.
//!
//! - As in Istio, RBAC shadow rules set dynamic metadata for what they match, and that enables the `ext_authz` filter.
//! - If the provider is unavailable, or policies name several, everything that their rules match is denied.
//! - For a dry-run policy the provider is called too, but its decision is not enforced.
//! - Envoy cannot cache the responses of a provider, so it gets the plain filter.

use std::collections::{BTreeMap, BTreeSet, HashMap};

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
    route,
};
use resources::{
    GoDuration, Id,
    kinds::config_map::{ExtAuthzCache, ExtAuthzHttpProvider, ExtAuthzProvider, ExtAuthzService, RequestBody},
    kinds::{
        config_map::ExtAuthzGrpcProvider,
        gateway_api::{AttachmentPoint, AuthProtocol, ConditionError, ExternalAuth},
    },
};
use types::names::EXT_AUTHZ_PREFIX;

use super::{
    names::outbound_cluster,
    routes::{RouteContext, destination_cluster},
    wire::{any, duration, prefix_matcher},
};
use crate::mesh::{ServiceRegistry, Snapshot, gateway_api::Resolver, policies::AppliedPolicy, provider_host};

pub(super) const HTTP: &str = "envoy.filters.http.ext_authz";
pub(super) const NETWORK: &str = "envoy.filters.network.ext_authz";
/// What precedes the provider in the name of a rule. As in Istio.
const RULES: &str = "istio-ext-authz-";
/// The suffix of a rule's name if its provider is unavailable. Source: Istio.
const DENY_SUFFIX: &str = "-deny-due-to-bad-CUSTOM-action";
/// As [`EXT_AUTHZ_PREFIX`], for dry-run policies.
const DRY_RUN_SHADOW_PREFIX: &str = "istio_ext_authz_dry_run_";

/// The timeout of a route's own check. Source: nginx's `proxy_read_timeout`.
pub(super) const ROUTE_CHECK_TIMEOUT: GoDuration = GoDuration(std::time::Duration::from_mins(1));

/// The providers that policies name. `None`: the provider or its service does not exist.
pub(super) struct Providers(BTreeMap<String, Option<Provider>>);

/// A provider's `ext_authz` filters, before they are limited to the matching requests.
struct Provider {
    http: ExtAuthz,
    /// `None` for an HTTP provider, which checks only requests.
    tcp: Option<NetworkExtAuthz>,
    /// `None` if the proxy does not cache its responses.
    cache: Option<ExtAuthzCache>,
}

/// The rules of all policies that name one provider.
pub(super) struct CustomRules<'a> {
    pub(super) rules: Rbac,
    /// `None`: what the rules match is denied.
    pub(super) provider: Option<GatedProvider<'a>>,
}

/// A provider, with the dynamic metadata that enables its filter.
pub(super) struct GatedProvider<'a> {
    provider: &'a Provider,
    /// Precedes the names of the rules.
    rules: String,
    /// The RBAC filter's `shadow_rules_stat_prefix`, which prefixes its key in dynamic metadata.
    pub(super) shadow_prefix: &'static str,
}

impl Providers {
    pub(super) fn new(
        policies: &[AppliedPolicy],
        snapshot: &Snapshot,
        registry: &ServiceRegistry,
        is_envoy: bool,
    ) -> Self {
        let find = |name: &str| {
            let known = snapshot.mesh_config.extension_providers.iter().find(|provider| provider.name == name)?;
            Provider::new(known.authorizer()?, registry, is_envoy)
        };
        let names = policies.iter().filter_map(|applied| applied.policy().provider.as_ref());
        Self(names.map(|provider| (provider.name.clone(), find(&provider.name))).collect())
    }

    /// `rules_of`: the rules of a policy, by their names.
    pub(super) fn custom_rules(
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
    pub(super) fn http(&self, rbac_filter: &str) -> Any {
        let plain = any(&ExtAuthz {
            filter_enabled_metadata: Some(self.condition(rbac_filter)),
            shadow_mode: self.is_dry_run(),
            ..self.provider.http.clone()
        });
        let Some(cache) = &self.provider.cache else { return plain };
        let millis = |GoDuration(duration)| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        any(&CachingExtAuthz {
            ext_authz: plain.value.into(),
            ttl_millis: cache.ttl.map_or(0, millis),
            stale_if_error_millis: cache.stale_if_error.map_or(0, millis),
            max_uses: cache.max_uses,
            ignore_path: cache.ignore_path,
        })
    }

    /// The filter for connections.
    pub(super) fn tcp(&self, rbac_filter: &str) -> Option<NetworkExtAuthz> {
        Some(NetworkExtAuthz {
            filter_enabled_metadata: Some(self.condition(rbac_filter)),
            shadow_mode: self.is_dry_run(),
            ..self.provider.tcp.clone()?
        })
    }

    /// Whether its decisions are only recorded.
    pub(super) fn is_dry_run(&self) -> bool {
        self.shadow_prefix == DRY_RUN_SHADOW_PREFIX
    }

    fn condition(&self, rbac_filter: &str) -> MetadataMatcher {
        let key = Segment::Key(format!("{}shadow_effective_policy_id", self.shadow_prefix));
        let rule = value_matcher::MatchPattern::StringMatch(prefix_matcher(&*self.rules));
        MetadataMatcher {
            filter: rbac_filter.to_owned(),
            path: vec![PathSegment { segment: Some(key) }],
            value: Some(ValueMatcher { match_pattern: Some(rule) }),
            invert: false,
        }
    }
}

impl Provider {
    /// `None` if the mesh does not have its service.
    fn new(authorizer: ExtAuthzProvider<'_>, registry: &ServiceRegistry, is_envoy: bool) -> Option<Self> {
        let service = authorizer.service();
        let host = provider_host(service.name, registry)?;
        let port = host.ports.iter().find(|port| u32::from(port.number) == service.port)?;
        Some(Self::at(authorizer, &host.name, outbound_cluster(port.number, "", &host.name), is_envoy))
    }

    fn at(authorizer: ExtAuthzProvider<'_>, host: &str, cluster: String, is_envoy: bool) -> Self {
        let service = authorizer.service();
        let (fail_open, clear_route_cache, body) = match authorizer {
            ExtAuthzProvider::Http(http) => {
                (http.fail_open, http.clear_route_cache, &http.include_request_body_in_check)
            }
            ExtAuthzProvider::Grpc(grpc) => {
                (grpc.fail_open, grpc.clear_route_cache, &grpc.include_request_body_in_check)
            }
        };
        let common = ExtAuthz {
            transport_api_version: ApiVersion::V3.into(),
            failure_mode_allow: fail_open,
            clear_route_cache,
            status_on_error: Some(HttpStatus { code: service.status_on_error().into() }),
            with_request_body: body.as_ref().map(buffer),
            ..ExtAuthz::default()
        };
        let cache = authorizer.cache().filter(|_| !is_envoy).cloned();
        match authorizer {
            ExtAuthzProvider::Http(http) => {
                let upstream = Services::HttpService(http_service(http, &service, host, cluster));
                let allowed_headers = headers(http.request_headers());
                Self { http: ExtAuthz { services: Some(upstream), allowed_headers, ..common }, tcp: None, cache }
            }
            ExtAuthzProvider::Grpc(_) => {
                let target = EnvoyGrpc { cluster_name: cluster, authority: host.to_owned(), ..EnvoyGrpc::default() };
                let upstream = GrpcService {
                    target_specifier: Some(TargetSpecifier::EnvoyGrpc(target)),
                    timeout: Some(duration(service.timeout())),
                    ..GrpcService::default()
                };
                let tcp = NetworkExtAuthz {
                    stat_prefix: "tcp.".to_owned(),
                    transport_api_version: ApiVersion::V3.into(),
                    failure_mode_allow: fail_open,
                    grpc_service: Some(upstream.clone()),
                    ..NetworkExtAuthz::default()
                };
                Self {
                    http: ExtAuthz { services: Some(Services::GrpcService(upstream)), ..common },
                    tcp: Some(tcp),
                    cache,
                }
            }
        }
    }
}

/// The `ExternalAuth` of the resource `id`, as a filter of a route.
pub(super) fn for_route(
    resolver: Resolver<'_>,
    id: &Id,
    auth: &ExternalAuth,
) -> Result<route::ExternalAuth, ConditionError> {
    let destination = resolver.destination(id, &auth.backend(&id.namespace), AttachmentPoint::Gateway)?;
    let cluster =
        destination_cluster(Some(&destination), RouteContext::translated(resolver, id, AttachmentPoint::Gateway, 0));
    let mut filter = if auth.protocol == AuthProtocol::Http {
        let provider = ExtAuthzHttpProvider {
            path_prefix: auth.http.path.clone(),
            include_request_headers_in_check: auth.http.allowed_headers.clone(),
            headers_to_upstream_on_allow: auth.http.allowed_response_headers.clone(),
            timeout: Some(ROUTE_CHECK_TIMEOUT),
            ..Default::default()
        };
        http_filter(&provider, &destination.host, cluster)
    } else {
        let provider = ExtAuthzGrpcProvider { timeout: Some(ROUTE_CHECK_TIMEOUT), ..Default::default() };
        let filter = Provider::at(ExtAuthzProvider::Grpc(&provider), &destination.host, cluster, false).http;
        ExtAuthz { allowed_headers: headers(&auth.grpc.allowed_headers), ..filter }
    };
    let max_request_bytes = auth.forward_body.max_size;
    filter.with_request_body =
        (max_request_bytes > 0).then(|| BufferSettings { max_request_bytes, ..Default::default() });
    let copies_all_headers = auth.http.allowed_response_headers.is_empty();
    Ok(route::ExternalAuth { ext_authz: any(&filter).value.into(), copies_all_headers, ..Default::default() })
}

/// The filter that calls an HTTP service with these settings, whatever service they name.
pub(super) fn http_filter(provider: &ExtAuthzHttpProvider, host: &str, cluster: String) -> ExtAuthz {
    Provider::at(ExtAuthzProvider::Http(provider), host, cluster, false).http
}

fn http_service(
    http: &ExtAuthzHttpProvider,
    service: &ExtAuthzService<'_>,
    host: &str,
    cluster: String,
) -> HttpService {
    let added = http.include_additional_headers_in_check.iter().map(|(name, value)| HeaderValue {
        key: name.clone(),
        value: value.clone(),
        ..HeaderValue::default()
    });
    let request = AuthorizationRequest { headers_to_add: added.collect(), ..AuthorizationRequest::default() };
    let response = AuthorizationResponse {
        allowed_upstream_headers: headers(&http.headers_to_upstream_on_allow),
        allowed_client_headers: headers(&http.headers_to_downstream_on_deny),
        allowed_client_headers_on_success: headers(&http.headers_to_downstream_on_allow),
        ..AuthorizationResponse::default()
    };
    HttpService {
        server_uri: Some(HttpUri {
            uri: format!("http://{host}"),
            timeout: Some(duration(service.timeout())),
            http_upstream_type: Some(HttpUpstreamType::Cluster(cluster)),
        }),
        path_prefix: http.path_prefix.clone(),
        authorization_request: (!request.headers_to_add.is_empty()).then_some(request),
        authorization_response: (response != AuthorizationResponse::default()).then_some(response),
        ..HttpService::default()
    }
}

fn buffer(body: &RequestBody) -> BufferSettings {
    BufferSettings {
        max_request_bytes: body.max_request_bytes,
        allow_partial_message: body.allow_partial_message,
        pack_as_bytes: body.pack_as_bytes,
    }
}

/// Matches the names of headers: `NAME`, `PREFIX*` or `*SUFFIX`. `None` without any.
pub(super) fn headers(names: &[String]) -> Option<ListStringMatcher> {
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

//! Sorts the policies of a route into the places that xDS has for them. Each kind of policy has one arm in
//! [`EncodedPolicies::add`].

use std::{collections::HashMap, time::Duration};

use filters::OwnFilters;
use model::{
    Abort, Cors, Destination, Fault, Fraction, HeaderChanges, PathRewrite, Policy, PolicyKind, ResourceName, Retry,
};
use proto::{
    envoy::{
        config::{
            core::v3::{HeaderValueOption, RuntimeFractionalPercent, header_value_option::HeaderAppendAction},
            route::v3::FilterConfig,
        },
        extensions::filters::{
            common::fault::v3::{FaultDelay, fault_delay::FaultDelaySecifier},
            http::{
                cors::v3::CorsPolicy,
                fault::v3::{FaultAbort, HttpFault, fault_abort::ErrorType},
            },
        },
        r#type::v3::{FractionalPercent, fractional_percent::DenominatorType},
    },
    google::protobuf::Any,
    route::{self as wire, FilterSources, RouteFilters},
};
use xds::SessionPersistence;

use super::own_filters;
use crate::encode::{
    filters::{CORS, FAULT, names_of_checks},
    wire::{any, boolean, duration, header_option, string_match},
};

/// A list of policies. The borrowed fields are for the action, which encodes them only if it forwards.
#[derive(Default)]
pub(super) struct EncodedPolicies<'a> {
    pub(super) request: HeaderMutations,
    pub(super) response: HeaderMutations,
    /// The route's `typed_per_filter_config`.
    pub(super) filter_config: HashMap<String, Any>,
    /// The route's `typed_filter_metadata`, which Envoy ignores.
    pub(super) metadata: HashMap<String, Any>,
    pub(super) timeout: Duration,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) host: Option<&'a String>,
    pub(super) path: Option<&'a PathRewrite>,
    pub(super) retry: Option<&'a Retry>,
    pub(super) mirrors: Vec<(&'a Destination, Fraction)>,
}

#[derive(Default)]
pub(super) struct HeaderMutations {
    pub(super) add: Vec<HeaderValueOption>,
    pub(super) remove: Vec<String>,
}

/// Whether one of Envoy's weighted clusters can have the policy for itself.
pub(super) fn fits_weighted_cluster(policy: &Policy) -> bool {
    matches!(*policy.kind, PolicyKind::RequestHeaders(_) | PolicyKind::ResponseHeaders(_) | PolicyKind::HostRewrite(_))
}

/// Whether a route keeps the policy while another of its policies cannot be enforced.
pub(super) fn outlasts_closing(policy: &Policy) -> bool {
    matches!(*policy.kind, PolicyKind::DefaultResponseHeader(..))
}

impl<'a> EncodedPolicies<'a> {
    /// `route` is the route's resource. A proxy knows it from the route's metadata, so only the other sources of
    /// policies are encoded.
    pub(super) fn new(policies: impl Iterator<Item = &'a Policy>, route: Option<&ResourceName>) -> Self {
        let (mut encoded, mut own) = (Self::default(), RouteFilters::default());
        let mut sources = FilterSources::default();
        let mut has_sources = false;
        for policy in policies {
            encoded.add(&policy.kind, &mut own);
            if let Some(field) = source_field(&policy.kind, &mut sources) {
                let other = policy.source.resource.as_deref().filter(|resource| Some(*resource) != route);
                *field = other.map_or_default(ToString::to_string);
                has_sources |= other.is_some();
            }
        }
        if own != RouteFilters::default() {
            own.sources = has_sources.then_some(sources);
            encoded.configure(OwnFilters::NAME, any(&own));
        }
        encoded
    }

    /// `own` collects the filters that only the built-in proxy has.
    fn add(&mut self, policy: &'a PolicyKind, own: &mut RouteFilters) {
        match policy {
            PolicyKind::RequestHeaders(changes) => {
                self.request.extend(changes);
                self.host = self.host.or(policy.rewritten_host());
            }
            PolicyKind::ResponseHeaders(changes) => self.response.extend(changes),
            PolicyKind::StatusHeaders { statuses, headers } => {
                let headers = own_filters::headers(headers);
                own.status_headers.push(wire::StatusHeaders { statuses: statuses.to_vec(), headers });
            }
            PolicyKind::DefaultResponseHeader(name, value) => self.response.add_default(name, value),
            PolicyKind::HostRewrite(host) => self.host = Some(host),
            PolicyKind::PathRewrite(path) => self.path = Some(path),
            PolicyKind::Timeout(timeout) => self.timeout = *timeout,
            PolicyKind::IdleTimeout(timeout) => self.idle_timeout = Some(*timeout),
            PolicyKind::Retry(retry) => self.retry = Some(retry),
            // Identity headers are in the route's metadata, which a closed route has, too.
            PolicyKind::Mirror(_, Fraction(0)) | PolicyKind::IdentityHeaders(_) => {}
            PolicyKind::Mirror(destination, fraction) => self.mirrors.push((destination, *fraction)),
            PolicyKind::ErrorPages(pages) => own.error_pages = Some(own_filters::error_pages(pages)),
            PolicyKind::Fault(settings) => self.configure(FAULT, fault(settings)),
            PolicyKind::Cors(settings) if settings.sends_wildcard => own.cors = cors(settings).value.into(),
            PolicyKind::Cors(settings) => self.configure(CORS, cors(settings)),
            PolicyKind::SessionPersistence(session) => {
                self.metadata.insert(SessionPersistence::NAME.to_owned(), any(&own_filters::session(session)));
            }
            PolicyKind::KeepPathSpelling => own.keeps_path_spelling = true,
            PolicyKind::LocationRewrite { from, to } => {
                own.location_rewrite = Some(wire::LocationRewrite { from: from.clone(), to: to.clone() });
            }
            PolicyKind::ForwardedHeaders(headers) => own.forwarded_headers = Some(own_filters::forwarded(headers)),
            PolicyKind::ClientCertificate(check) => own.client_certificate = Some(own_filters::certificate(check)),
            PolicyKind::SourceRanges(list) => {
                own.source_ranges.push(wire::SourceRanges { ranges: list.ranges.clone(), denies: list.denies });
            }
            PolicyKind::BodyLimit(limit) => own.body_bytes_max = limit.bytes().unwrap_or_default(),
            PolicyKind::RequestBuffering(is_on) => own.buffers_request = *is_on,
            PolicyKind::ClientLimits(limits) => own.client_limits = Some(own_filters::limits(limits)),
            PolicyKind::BasicAuth(auth) => {
                let model::BasicAuth { realm, htpasswd, exempt_ranges, .. } = auth.clone();
                own.basic_auth = Some(wire::BasicAuth { realm, htpasswd, exempt_ranges });
            }
            PolicyKind::SkipListenerChecks { port, scripts } => {
                let disabled = any(&FilterConfig { disabled: true, ..FilterConfig::default() });
                self.filter_config.extend(names_of_checks(*port, scripts).map(|name| (name, disabled.clone())));
            }
            PolicyKind::Login(login) => own.login = Some(own_filters::login(login)),
            PolicyKind::ExternalAuth(auth) => own.external_auth.push(own_filters::external_auth(auth)),
        }
    }

    fn configure(&mut self, filter: &str, config: Any) {
        self.filter_config.insert(filter.to_owned(), config);
    }
}

/// The field for the source of a policy. `None` unless the policy becomes a filter of the route that can deny a
/// request.
fn source_field<'a>(policy: &PolicyKind, sources: &'a mut FilterSources) -> Option<&'a mut String> {
    let appended = |list: &'a mut Vec<String>| {
        list.push(String::new());
        list.last_mut()
    };
    match policy {
        PolicyKind::ClientCertificate(_) => Some(&mut sources.client_certificate),
        PolicyKind::SourceRanges(_) => appended(&mut sources.source_ranges),
        PolicyKind::BodyLimit(_) => Some(&mut sources.body_limit),
        PolicyKind::ClientLimits(_) => Some(&mut sources.client_limits),
        PolicyKind::BasicAuth(_) => Some(&mut sources.basic_auth),
        PolicyKind::Login(_) => Some(&mut sources.login),
        PolicyKind::ExternalAuth(_) => appended(&mut sources.external_auth),
        _ => None,
    }
}

impl HeaderMutations {
    fn extend(&mut self, HeaderChanges { set, add, remove }: &HeaderChanges) {
        // Envoy rejects a mutation of the host. It has a rewrite instead.
        for (name, value) in set.iter().filter(|(name, _)| !HeaderChanges::is_host(name)) {
            self.push(name, value, HeaderAppendAction::OverwriteIfExistsOrAdd);
        }
        for (name, value) in add {
            self.push(name, value, HeaderAppendAction::AppendIfExistsOrAdd);
        }
        self.remove.extend_from_slice(remove);
    }

    fn add_default(&mut self, name: &str, value: &str) {
        if !self.remove.iter().any(|removed| removed == name) {
            self.push(name, value, HeaderAppendAction::AddIfAbsent);
        }
    }

    fn push(&mut self, name: &str, value: &str, action: HeaderAppendAction) {
        self.add.push(header_option(name, value, action));
    }
}

fn cors(cors: &Cors) -> Any {
    any(&CorsPolicy {
        allow_origin_string_match: cors.origins.iter().filter_map(string_match).collect(),
        allow_methods: cors.methods.join(","),
        allow_headers: cors.headers.join(","),
        expose_headers: cors.exposed_headers.join(","),
        max_age: cors.max_age.map_or_default(|age| age.as_secs().to_string()),
        allow_credentials: cors.allows_credentials.and_then(boolean),
        forward_not_matching_preflights: boolean(cors.forwards_unmatched_preflights),
        ..CorsPolicy::default()
    })
}

fn fault(fault: &Fault) -> Any {
    let delay = fault.delay.map(|(delay, fraction)| FaultDelay {
        percentage: Some(percentage(fraction)),
        fault_delay_secifier: Some(FaultDelaySecifier::FixedDelay(duration(delay))),
    });
    let abort = fault.abort.map(|(abort, fraction)| FaultAbort {
        percentage: Some(percentage(fraction)),
        error_type: Some(match abort {
            Abort::Http(status) => ErrorType::HttpStatus(status),
            Abort::Grpc(status) => ErrorType::GrpcStatus(status),
        }),
        ..FaultAbort::default()
    });
    any(&HttpFault { delay, abort, ..HttpFault::default() })
}

fn percentage(Fraction(numerator): Fraction) -> FractionalPercent {
    FractionalPercent { numerator, denominator: DenominatorType::Million.into() }
}

pub(super) fn runtime_fraction(fraction: Fraction) -> RuntimeFractionalPercent {
    RuntimeFractionalPercent { default_value: Some(percentage(fraction)), ..RuntimeFractionalPercent::default() }
}

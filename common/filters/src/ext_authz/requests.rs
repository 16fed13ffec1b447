//! The HTTP filter's side of external authorization: checks a request, and applies the result.

use std::{mem, time::Instant};

use bytes::Bytes;
use http::{Extensions, Request, StatusCode};
use message::Headers;
use prost::Message;
use proto::envoy::{
    extensions::filters::http::ext_authz::v3::{BufferSettings, ExtAuthz, ext_authz::Services},
    r#type::v3::HttpStatus,
};
use proto::route::ExternalAuth;

use super::{
    AuthzCluster, AuthzError, AuthzResponse, api_version,
    attributes::{self, AllowedHeaders, BufferedBody},
    cache::{CacheEntry, CacheKey},
    cache_policy::{self, CachePolicy},
    check_result::CheckResult,
    derived_headers::DerivedHeaders,
    grpc_service::{self, GrpcService},
    http_service::{self, HttpService},
};
use crate::{
    DenialReason, DryRun, FilterRequest, LocalReply, ResponseFlags, Sanitizer,
    format::Format,
    mutation::Mutations,
    protobuf::{ErrorContext, XdsError, reject_unread_fields},
    source_of_rule,
};

/// An authorization service for requests, with the filter's settings.
#[derive(Debug)]
pub struct Authorizer {
    /// The service's cluster.
    pub cluster: AuthzCluster,
    /// How much of a request's body the service gets. `None` if it gets no body.
    pub body: Option<BufferConfig>,
    service: Service,
    pub(super) allowed_headers: AllowedHeaders,
    /// The status for the client if the check fails. `None` fails open.
    status_on_error: Option<StatusCode>,
    /// Whether the route cache is cleared if the service changes the request.
    clears_route_cache: bool,
    /// Whether the service's decision is only reported, and not enforced.
    pub is_dry_run: bool,
    /// The cache settings. `None` if the service's responses are not cached.
    pub(crate) cache: Option<CachePolicy>,
    /// Where a client is redirected that the service denies with status 401.
    sign_in_url: Option<Format>,
    derived_headers: DerivedHeaders,
    /// What it was compiled from. Only the authorizer of a route has the second part.
    settings: Box<(ExtAuthz, Option<ExternalAuth>)>,
}

impl PartialEq for Authorizer {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings && self.cache == other.cache
    }
}

#[derive(Debug)]
enum Service {
    Grpc(GrpcService),
    Http(Box<HttpService>),
}

/// How much of a request's body a service gets.
#[derive(Clone, Copy, Debug)]
pub struct BufferConfig {
    /// Maximum number of bytes that the service gets.
    pub bytes_max: usize,
    /// Whether the service gets the beginning of a longer body. Otherwise such a request gets status 413.
    pub allow_partial: bool,
    as_bytes: bool,
}

/// Stored in a request's extensions: the response header mutations from authorization services.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseMutations(pub(crate) Mutations);

impl Authorizer {
    /// Parses the settings of the filter, without `filter_enabled_metadata`.
    pub(crate) fn compile(mut wire: ExtAuthz) -> Result<Self, XdsError> {
        let settings = Box::new((wire.clone(), None));
        api_version(mem::take(&mut wire.transport_api_version))?;
        let status = status_on_error(wire.status_on_error.take())?;
        let allowed = wire.allowed_headers.take();
        let disallowed = wire.disallowed_headers.take();
        let (service, target, always) = match wire.services.take().ok_or(XdsError::Missing("services"))? {
            Services::GrpcService(grpc) => {
                let (service, target) = GrpcService::compile(grpc).within(|| "grpc_service".to_owned())?;
                (Service::Grpc(service), target, &[][..])
            }
            Services::HttpService(http) => {
                let (service, target) = HttpService::compile(http).within(|| "http_service".to_owned())?;
                (Service::Http(Box::new(service)), target, &http_service::ALWAYS_ALLOWED[..])
            }
        };
        let authorizer = Self {
            cluster: target,
            body: wire.with_request_body.take().map(BufferConfig::compile),
            service,
            allowed_headers: AllowedHeaders::compile(allowed, always, disallowed)?,
            status_on_error: (!mem::take(&mut wire.failure_mode_allow)).then_some(status),
            clears_route_cache: mem::take(&mut wire.clear_route_cache),
            is_dry_run: mem::take(&mut wire.shadow_mode),
            cache: None,
            sign_in_url: None,
            derived_headers: DerivedHeaders::default(),
            settings,
        };
        // The names of Envoy's statistics, which this proxy does not have. It always validates the mutations.
        wire.stat_prefix.clear();
        wire.validate_mutations = false;
        reject_unread_fields(&wire)?;
        Ok(authorizer)
    }

    /// Parses the external authorization of one route.
    pub(crate) fn for_route(wire: &ExternalAuth) -> Result<Self, XdsError> {
        let settings = ExtAuthz::decode(&*wire.ext_authz).map_err(|error| XdsError::invalid("ext_authz", error))?;
        let mut authorizer = Self::compile(settings)?;
        authorizer.settings.1 = Some(wire.clone());
        authorizer.derived_headers = DerivedHeaders::compile(wire)?;
        authorizer.sign_in_url =
            (!wire.sign_in_url.is_empty()).then(|| Format::compile(&wire.sign_in_url)).transpose()?;
        if let Service::Http(service) = &mut authorizer.service {
            service.replaces_credentials = true;
            service.copies_all_headers = wire.copies_all_headers;
            if let Some(subrequest) = &wire.subrequest {
                service.subrequest = Some(Box::new((subrequest.clone(), Format::compile(&subrequest.target)?)));
                authorizer.allowed_headers.allowed = None;
            }
        }
        Ok(authorizer)
    }

    /// Reserves the headers that the service may set. A dry run changes no request, so it reserves none.
    pub(crate) fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        match &self.service {
            _ if self.is_dry_run => {}
            Service::Http(service) => {
                service.to_upstream.iter().for_each(|names| sanitizer.reserve_for_provider(names));
            }
            Service::Grpc(_) => sanitizer.reserve_all_trailers(),
        }
    }

    /// The check request for a request. `local_id` is the proxy's SPIFFE ID.
    ///
    /// # Errors
    /// The check request would not be valid HTTP.
    pub fn check_request(
        &self,
        request: &FilterRequest<'_>,
        local_id: &str,
        body: Option<BufferedBody>,
    ) -> Result<Request<Bytes>, AuthzError> {
        let mut attributes = attributes::of_request(request, local_id, &self.allowed_headers, body.as_ref());
        if self.cache.is_some() {
            cache_policy::remove_varying(&mut attributes);
        }
        let original = attributes.request.as_mut().and_then(|request| request.http.as_mut());
        match (&self.service, original) {
            (Service::Http(service), Some(original)) => service
                .check_request(request, original, body)
                .map_err(|error| AuthzError::Unavailable(error.to_string())),
            (Service::Http(_), None) => Err(AuthzError::Unavailable("there is no request".to_owned())),
            (Service::Grpc(service), original) => {
                if let (Some(original), Some(body), Some(rules)) = (original, body, self.body) {
                    if rules.as_bytes {
                        original.raw_body = body.bytes.into();
                    } else {
                        original.body = attributes::text(&body.bytes);
                    }
                }
                Ok(service.check_request(attributes, self.cluster.timeout))
            }
        }
    }

    /// The cache key of `check`, which is the check request for `request`. `None` if the service has no cache.
    pub fn cache_key(&self, check: &Request<Bytes>, request: &FilterRequest<'_>, local_id: &str) -> Option<CacheKey> {
        let client = request.connection.peer_identity.as_deref().unwrap_or_default();
        self.cache.as_ref()?.key(check, matches!(self.service, Service::Grpc(_)), [local_id, client])
    }

    /// What replaces the cached entry after a response. `sent`: when the check request for `request` was sent.
    /// `None` if the service has failed, so that the old entry stays.
    pub fn cache_entry(
        &self,
        request: &FilterRequest<'_>,
        response: &AuthzResponse,
        sent: Instant,
    ) -> Option<CacheEntry> {
        let policy = self.cache.as_ref()?;
        match self.check_result(response.clone()) {
            Ok(result) => Some(policy.entry(&request.head.headers, response, &result, sent)),
            Err(AuthzError::Invalid(_)) => Some(CacheEntry::tombstone(sent)),
            Err(AuthzError::Unavailable(_)) => None,
        }
    }

    fn check_result(&self, response: AuthzResponse) -> Result<CheckResult, AuthzError> {
        match &self.service {
            Service::Grpc(_) => grpc_service::check_result(&response),
            Service::Http(service) => service.check_result(response),
        }
    }

    /// Applies the check response. Returns whether the route cache must be cleared, or the local reply that denies the
    /// request. `rule` is the shadow rule that triggered the check.
    pub(crate) fn decide(
        &self,
        request: &mut FilterRequest<'_>,
        rule: Option<&str>,
        response: Result<AuthzResponse, AuthzError>,
    ) -> Result<bool, Box<LocalReply>> {
        let rule = rule.unwrap_or("any request");
        let result = response.and_then(|response| {
            let input = self.derived_headers.input(request, &response);
            let mut result = self.check_result(response)?;
            if let (CheckResult::Allowed(mutations), Some(input)) = (&mut result, input) {
                self.derived_headers.add_to(mutations, &input)?;
            }
            // A tenant may choose the service of a route, and the sidecars of other namespaces trust these headers.
            if let (CheckResult::Allowed(mutations), Some(_)) = (&mut result, &self.settings.1) {
                mutations.keep_peer_identity();
            }
            Ok(result)
        });
        let denial = match result {
            Ok(CheckResult::Allowed(_)) if self.is_dry_run => return Ok(false),
            Ok(CheckResult::Allowed(mutations)) => match mutations.apply(request.head) {
                Ok(is_changed) => {
                    let response = &mut request.head.extensions.get_or_insert_default::<ResponseMutations>().0;
                    *response = mem::take(response).then(&mutations.response);
                    return Ok(is_changed && self.clears_route_cache);
                }
                Err(error) => self.failure(rule, &error.into()),
            },
            Ok(CheckResult::Denied { mut status, mut headers, body }) => {
                let sign_in_url = self.sign_in_url.as_ref().filter(|_| status == StatusCode::UNAUTHORIZED);
                if let Some(Ok(location)) = sign_in_url.map(|url| url.url(&request.public_stream_info()).try_into()) {
                    status = StatusCode::FOUND;
                    headers.insert(http::header::LOCATION, location);
                }
                let reply = denial(status, DenialReason::AuthorizerDenied, format!("ext_authz_denied[{rule}]"));
                Some(LocalReply { headers, body: body.into(), ..reply })
            }
            Err(failed) => self.failure(rule, &failed),
        };
        match denial {
            Some(denial) if self.is_dry_run => {
                let details = denial.details.as_deref().unwrap_or_default().to_owned();
                request.head.extensions.insert(DryRun(details));
                Ok(false)
            }
            Some(denial) => Err(Box::new(denial.with_source(source_of_rule("AuthorizationPolicy", rule)))),
            None => Ok(false),
        }
    }

    /// The local reply for a failed check. `None` if the filter fails open.
    fn failure(&self, rule: &str, failed: &AuthzError) -> Option<LocalReply> {
        let (status, kind) = match failed {
            AuthzError::Unavailable(_) => (self.status_on_error?, "error"),
            AuthzError::Invalid(_) => (StatusCode::INTERNAL_SERVER_ERROR, "invalid"),
        };
        Some(denial(status, DenialReason::AuthorizerFailed, format!("ext_authz_{kind}[{rule}]: {failed}")))
    }
}

impl BufferConfig {
    fn compile(wire: BufferSettings) -> Self {
        let bytes_max = usize::try_from(wire.max_request_bytes).unwrap_or(usize::MAX);
        Self { bytes_max, allow_partial: wire.allow_partial_message, as_bytes: wire.pack_as_bytes }
    }
}

fn status_on_error(wire: Option<HttpStatus>) -> Result<StatusCode, XdsError> {
    let Some(code) = wire.map(|status| status.code).filter(|code| *code != 0) else { return Ok(StatusCode::FORBIDDEN) };
    let status = u16::try_from(code).ok().and_then(|code| StatusCode::from_u16(code).ok());
    status.ok_or_else(|| XdsError::invalid("status_on_error", code))
}

fn denial(status: StatusCode, reason: DenialReason, details: String) -> LocalReply {
    LocalReply {
        flags: ResponseFlags::UNAUTHORIZED_EXTERNAL_SERVICE,
        ..LocalReply::denying(reason, details, status, "")
    }
}

/// Applies the response header mutations from authorization services.
pub fn apply_response_mutations(filter_state: &Extensions, headers: &mut Headers) {
    if let Some(ResponseMutations(mutations)) = filter_state.get() {
        mutations.apply(headers);
    }
}

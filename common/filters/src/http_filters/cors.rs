//! The CORS filter: responds to preflight requests, and adds CORS headers to responses for allowed origins. Source:
//! Envoy's `envoy.filters.http.cors`.
//!
//! - The filter rejects no request. Without its headers, it is the browser that blocks the response.
//! - The policy belongs to a route. The listener's filter only sets its position in the filter chain.

use std::{mem, sync::Arc};

use http::{
    Extensions, HeaderMap, HeaderValue, Method, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
        ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
    },
};
use message::{Headers, RequestHead};
use proto::{envoy::extensions::filters::http::cors::v3::CorsPolicy, google::protobuf::Any, mesh::Outcome};

use super::{Decision, FilterRequest, HttpFilter, LocalReply};
use crate::{
    matcher::{Fraction, StringMatcher},
    protobuf::{XdsError, enabled, flag, optional_header_value, reject_unread_fields, unpack},
    vary,
};

/// No valid origin is longer: a scheme, a DNS name and a port. A longer header is not matched against any pattern.
const ORIGIN_BYTES_MAX: usize = 320;

/// The filter for routes without a policy.
#[derive(Debug)]
pub(super) struct NoPolicy;

#[derive(Debug)]
struct Policy {
    /// The requests that the policy applies to.
    fraction: Fraction,
    origins: Vec<StringMatcher>,
    methods: Option<HeaderValue>,
    headers: Option<HeaderValue>,
    exposed: Option<HeaderValue>,
    max_age: Option<HeaderValue>,
    allows_credentials: bool,
    /// Whether preflight requests from origins that do not match are forwarded upstream.
    forwards_unmatched: bool,
    /// Whether responses allow the origin `*`, in place of the request's origin.
    sends_wildcard: bool,
    preflight_status: StatusCode,
}

/// The origin of a request, if the policy allows it.
#[derive(Clone)]
struct AllowedOrigin(Vec<u8>);

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    Ok(Arc::new(policy(unpack(config)?)?))
}

/// A policy with the responses of ingress-nginx, whose default allows all origins and credentials. That default is safe
/// only with a literal `*`, for which browsers send no credentials. Echoing the origin would let every site read a
/// user's data.
pub(super) fn compile_for_route(encoded: &[u8]) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let policy = policy(prost::Message::decode(encoded).map_err(|error| XdsError::invalid("cors", error))?)?;
    Ok(Arc::new(Policy { sends_wildcard: policy.allows(b"*"), preflight_status: StatusCode::NO_CONTENT, ..policy }))
}

fn policy(mut wire: CorsPolicy) -> Result<Policy, XdsError> {
    let origins = mem::take(&mut wire.allow_origin_string_match);
    let policy = Policy {
        fraction: Fraction::or_all(wire.filter_enabled.take())?,
        origins: origins.into_iter().map(StringMatcher::compile).collect::<Result<_, _>>()?,
        methods: optional_header_value("allow_methods", &mut wire.allow_methods)?,
        headers: optional_header_value("allow_headers", &mut wire.allow_headers)?,
        exposed: optional_header_value("expose_headers", &mut wire.expose_headers)?,
        max_age: optional_header_value("max_age", &mut wire.max_age)?,
        allows_credentials: flag(wire.allow_credentials.take()),
        forwards_unmatched: enabled(wire.forward_not_matching_preflights.take()),
        sends_wildcard: false,
        preflight_status: StatusCode::OK,
    };
    reject_unread_fields(&wire)?;
    Ok(policy)
}

/// Whether this is a CORS preflight request.
pub fn is_preflight(head: &RequestHead) -> bool {
    let has = |name| head.headers.get(name).is_some_and(|value| !value.is_empty());
    head.method == Method::OPTIONS && has(ORIGIN) && has(ACCESS_CONTROL_REQUEST_METHOD)
}

impl HttpFilter for NoPolicy {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::Continue
    }
}

impl HttpFilter for Policy {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let head = &mut *request.head;
        let origin = head.headers.get(ORIGIN).filter(|origin| !origin.is_empty() && self.fraction.sample());
        let Some(origin) = origin else { return Decision::Continue };
        let is_allowed = self.allows(origin);
        if is_allowed {
            head.extensions.insert(AllowedOrigin(if self.sends_wildcard { b"*" } else { origin }.to_vec()));
        }
        if !is_preflight(head) || (!is_allowed && self.forwards_unmatched) {
            return Decision::Continue;
        }
        let headers = if is_allowed { self.preflight_headers(&head.headers) } else { HeaderMap::new() };
        Decision::LocalReply(LocalReply {
            headers,
            details: Some("cors_response".into()),
            ..LocalReply::new(Outcome::Responded, self.preflight_status, "")
        })
    }

    fn response(&self, filter_state: &Extensions, headers: &mut Headers) {
        // `Vary` is set even without an allowed origin. Otherwise a cache would serve this response to an allowed
        // origin. Source: the Fetch Standard.
        vary::add(headers, "Origin");
        let Some(AllowedOrigin(origin)) = filter_state.get() else { return };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        if self.allows_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        if let Some(exposed) = &self.exposed {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
    }
}

impl Policy {
    /// As in Envoy, a matcher that accepts the text `*` allows every origin.
    fn allows(&self, origin: &[u8]) -> bool {
        let steps = || self.origins.iter().map(|allowed| allowed.steps(origin.len())).sum::<usize>();
        let is_valid = origin.len() <= ORIGIN_BYTES_MAX && steps() <= types::Regex::MATCH_STEPS_MAX;
        self.origins.iter().any(|allowed| (is_valid && allowed.matches(origin)) || allowed.matches(b"*"))
    }

    /// The headers that only a preflight response has.
    fn preflight_headers(&self, request: &Headers) -> HeaderMap {
        // Browsers take `*` literally in requests with credentials, so the response echoes the requested values.
        let granted = |allowed: &Option<HeaderValue>, requested| match allowed {
            Some(all) if all == "*" => request.get(requested)?.try_into().ok(),
            listed => listed.clone(),
        };
        let all = [
            (ACCESS_CONTROL_ALLOW_METHODS, granted(&self.methods, ACCESS_CONTROL_REQUEST_METHOD)),
            (ACCESS_CONTROL_ALLOW_HEADERS, granted(&self.headers, ACCESS_CONTROL_REQUEST_HEADERS)),
            (ACCESS_CONTROL_MAX_AGE, self.max_age.clone()),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

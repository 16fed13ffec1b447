//! The protocol of an HTTP authorization service. The check request has the original method and path, and status 200
//! allows it. Source: Envoy's `ext_authz` `HttpService`.

use std::mem;

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_LENGTH, COOKIE, HOST, LOCATION, WWW_AUTHENTICATE},
};
use message::{Headers, known::KnownHeaders};
use proto::envoy::{
    config::core::v3::{HeaderValueOption, header_value_option::HeaderAppendAction, http_uri::HttpUpstreamType},
    extensions::filters::http::ext_authz::v3::HttpService as WireService,
    service::auth::v3::attribute_context::HttpRequest,
    r#type::matcher::v3::ListStringMatcher,
};
use types::names::is_control_header;

use super::{
    AuthzCluster, AuthzError, AuthzResponse, BufferedBody,
    attributes::matchers,
    check_result::{CheckMutations, CheckResult},
};
use crate::{
    FilterRequest,
    format::Format,
    matcher::StringMatcher,
    mutation::Mutations,
    protobuf::{ErrorContext, XdsError, optional_duration, reject_unread_fields},
};

/// Headers of each request that the service gets.
pub(super) const ALWAYS_ALLOWED: [&str; 4] = ["authorization", ":authority", ":method", ":path"];
/// Lists, in a check response, the headers to remove from the request.
const HEADERS_TO_REMOVE: &str = "x-envoy-auth-headers-to-remove";
/// The headers that describe the check response itself.
const OF_CHECK_RESPONSE: [&str; 4] = ["content-encoding", "content-type", "date", "server"];

#[derive(Debug)]
pub(super) struct HttpService {
    /// Precedes the path of the request.
    path_prefix: String,
    added: Mutations,
    /// Headers of the check response that replace those of the request.
    pub(super) to_upstream: Vec<StringMatcher>,
    /// Headers of the check response that are appended to the request.
    added_upstream: Vec<StringMatcher>,
    /// Headers of a denial that are sent to the client. Empty means all.
    to_client: Vec<StringMatcher>,
    /// Headers of the check response that are added to the response of an allowed request.
    to_client_on_success: Vec<StringMatcher>,
    /// Whether all headers of the check response replace those of the request, except for [`OF_CHECK_RESPONSE`].
    pub(super) copies_all_headers: bool,
    /// Whether a request loses its `Authorization` or `Cookie` if `to_upstream` names it and the check response lacks
    /// it. A listener's service comes before JWT authentication, which still needs them.
    pub(super) replaces_credentials: bool,
    /// The settings and the compiled target of a subrequest, if checks go to a fixed URL, as in nginx.
    pub(super) subrequest: Option<Box<(proto::route::Subrequest, Format)>>,
}

impl HttpService {
    pub(super) fn compile(mut wire: WireService) -> Result<(Self, AuthzCluster), XdsError> {
        let server = wire.server_uri.take().ok_or(XdsError::Missing("server_uri"))?;
        let timeout = optional_duration("timeout", server.timeout)?;
        let Some(HttpUpstreamType::Cluster(cluster)) = server.http_upstream_type else {
            return Err(XdsError::Missing("server_uri.cluster"));
        };
        let path_prefix = mem::take(&mut wire.path_prefix);
        if !path_prefix.is_empty() && !path_prefix.starts_with('/') {
            return Err(XdsError::invalid("path_prefix", "must begin with /"));
        }
        let mut request = wire.authorization_request.take().unwrap_or_default();
        let overwrite = |header| HeaderValueOption {
            header: Some(header),
            append_action: HeaderAppendAction::OverwriteIfExistsOrAdd.into(),
            ..HeaderValueOption::default()
        };
        let added = mem::take(&mut request.headers_to_add).into_iter().map(overwrite).collect();
        reject_unread_fields(&request)?;
        let mut response = wire.authorization_response.take().unwrap_or_default();
        let list = |list: Option<ListStringMatcher>| list.map(matchers).transpose().map(Option::unwrap_or_default);
        let service = Self {
            path_prefix,
            added: Mutations::compile(added, Vec::new()).within(|| "headers_to_add".to_owned())?,
            to_upstream: list(response.allowed_upstream_headers.take())?,
            added_upstream: list(response.allowed_upstream_headers_to_append.take())?,
            to_client: list(response.allowed_client_headers.take())?,
            to_client_on_success: list(response.allowed_client_headers_on_success.take())?,
            copies_all_headers: false,
            replaces_credentials: false,
            subrequest: None,
        };
        reject_unread_fields(&response)?;
        reject_unread_fields(&wire)?;
        Ok((service, AuthzCluster { name: cluster.into(), timeout }))
    }

    /// `original` is the original request, reduced to the allowed headers. Command operators read all of `unfiltered`.
    pub(super) fn check_request(
        &self,
        unfiltered: &FilterRequest<'_>,
        original: &HttpRequest,
        body: Option<BufferedBody>,
    ) -> Result<Request<Bytes>, http::Error> {
        let target = if original.path.starts_with('/') { &original.path } else { "/" };
        let body = body.map_or_default(|body| body.bytes);
        let mut headers = Headers::default();
        for (name, value) in original.headers.iter().filter(|(name, _)| !name.starts_with(':')) {
            headers.append(HeaderName::try_from(name)?, value);
        }
        headers.insert(HOST, &original.host);
        headers.insert_number(CONTENT_LENGTH, body.len());
        let record = self.added.has_operators().then(|| {
            if self.subrequest.is_some() { unfiltered.stream_info_as_sent() } else { unfiltered.stream_info() }
        });
        self.added.apply_with(&mut headers, |_| record.as_ref());
        let (method, target) = match self.subrequest.as_deref() {
            None => (&original.method, format!("{}{target}", self.path_prefix)),
            Some((subrequest, target)) => {
                headers.insert(HOST, &subrequest.authority);
                headers.remove(http::header::EXPECT);
                (&subrequest.method, target.url(&unfiltered.stream_info_as_sent()))
            }
        };
        let mut request = Request::builder().method(method.as_str()).uri(target).body(body)?;
        *request.headers_mut() = headers.to_map(KnownHeaders::default())?;
        Ok(request)
    }

    /// Parses a check response.
    pub(super) fn check_result(&self, check_response: AuthzResponse) -> Result<CheckResult, AuthzError> {
        let AuthzResponse { status, mut headers, body, .. } = check_response;
        let (is_allowed, is_denied) = match self.subrequest {
            None => (status == StatusCode::OK, !status.is_server_error()),
            Some(_) => (status.is_success(), [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status)),
        };
        if !is_allowed && !is_denied {
            return Err(AuthzError::Unavailable(format!("the authorization service responded with status {status}")));
        }
        if !is_allowed {
            let body = if self.subrequest.is_some() { Bytes::new() } else { body };
            headers.remove(CONTENT_LENGTH);
            headers.remove(HEADERS_TO_REMOVE);
            let is_allowed = |name: &HeaderName| {
                let always = [WWW_AUTHENTICATE, LOCATION].contains(name);
                self.to_client.is_empty() || always || any_matches(&self.to_client, name)
            };
            return Ok(CheckResult::Denied { status, headers: only(&headers, is_allowed), body: body.into() });
        }
        let mut mutations = CheckMutations::default();
        let removed = headers.remove(HEADERS_TO_REMOVE);
        let removed = removed.as_ref().and_then(|names| names.to_str().ok()).unwrap_or_default();
        removed
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .try_for_each(|name| mutations.remove(name))?;
        for name in [AUTHORIZATION, COOKIE] {
            let is_named = |names: &StringMatcher| names.text().eq_ignore_ascii_case(name.as_str());
            if self.replaces_credentials && !headers.contains_key(&name) && self.to_upstream.iter().any(is_named) {
                mutations.remove(name.as_str())?;
            }
        }
        // A pattern such as `content-*` matches control headers too, which no validation of a list can find.
        for (name, value) in headers.iter().filter(|(name, _)| !is_control_header(name.as_str())) {
            let overwrite = HeaderAppendAction::OverwriteIfExistsOrAdd;
            let add = HeaderAppendAction::AppendIfExistsOrAdd;
            if any_matches(&self.to_upstream, name)
                || (self.copies_all_headers && !OF_CHECK_RESPONSE.contains(&name.as_str()))
            {
                mutations.set(name.as_str(), value.as_bytes(), overwrite)?;
            }
            if any_matches(&self.added_upstream, name) {
                mutations.set(name.as_str(), value.as_bytes(), add)?;
            }
            if any_matches(&self.to_client_on_success, name) {
                mutations.response.add(name.as_str(), value.as_bytes(), add)?;
            }
        }
        Ok(CheckResult::Allowed(Box::new(mutations)))
    }
}

fn any_matches(matchers: &[StringMatcher], name: &HeaderName) -> bool {
    matchers.iter().any(|text| text.matches(name.as_str().as_bytes()))
}

/// The headers with these names.
fn only(headers: &HeaderMap, is_allowed: impl Fn(&HeaderName) -> bool) -> HeaderMap {
    headers.iter().filter(|(name, _)| is_allowed(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use message::RequestHead;
    use proto::envoy::config::core::v3::HttpUri;

    use super::*;

    fn service() -> HttpService {
        let server =
            HttpUri { http_upstream_type: Some(HttpUpstreamType::Cluster("a".to_owned())), ..HttpUri::default() };
        HttpService::compile(WireService { server_uri: Some(server), ..WireService::default() }).unwrap().0
    }

    #[test]
    fn no_list_lets_a_service_set_a_control_header() {
        let names = ["host", "content-length", "upgrade", "expect", "content-language"];
        let headers: HeaderMap = names.map(|name| (HeaderName::from_static(name), 1.into())).into_iter().collect();
        let to_upstream = ["host", "content-*", "upgrade", "*t"].map(StringMatcher::of_header_names).into();
        for service in [HttpService { to_upstream, ..service() }, HttpService { copies_all_headers: true, ..service() }]
        {
            let response = AuthzResponse { headers: headers.clone(), ..AuthzResponse::default() };
            let Ok(CheckResult::Allowed(mutations)) = service.check_result(response) else { panic!("denied") };
            let mut head = RequestHead::default();
            mutations.apply(&mut head).unwrap();
            let copied: Vec<_> = names.into_iter().filter(|name| head.headers.contains(*name)).collect();
            assert_eq!(copied, ["content-language"]);
        }
    }

    #[test]
    fn a_route_forwards_no_credential_that_its_service_should_have_set() {
        for (named, is_of_route, is_kept) in
            [("Authorization", true, false), ("auth*", true, true), ("authorization", false, true)]
        {
            let mut service = service();
            service.to_upstream = vec![StringMatcher::of_header_names(named)];
            service.replaces_credentials = is_of_route;
            let Ok(CheckResult::Allowed(mutations)) = service.check_result(AuthzResponse::default()) else {
                panic!("denied")
            };
            let mut head = RequestHead::default();
            head.headers.insert(AUTHORIZATION, "Bearer forged");
            mutations.apply(&mut head).unwrap();
            assert_eq!(head.headers.contains(AUTHORIZATION), is_kept, "{named}");
        }
    }
}

//! Applies a route's rewrites and header mutations to a request and to its response.

use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response,
    header::{CONTENT_TYPE, HOST},
};
use xds::{ClusterEntry, Forward, Malformed, Route};

use super::{
    reply::{DEFAULT_CONTENT_TYPE, Failure},
    report::RequestReporter,
    response_body::ResponseBody,
};
use crate::body::RequestBody;

static ORIGINAL_PATH: HeaderName = HeaderName::from_static("x-envoy-original-path");
static ORIGINAL_HOST: HeaderName = HeaderName::from_static("x-envoy-original-host");
static EXPECTED_TIMEOUT: HeaderName = HeaderName::from_static("x-envoy-expected-rq-timeout-ms");
static X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The mutations of the requests of a route that go to one of its clusters.
pub(super) struct Rewrite<'a> {
    pub(super) route: &'a Route,
    pub(super) forward: &'a Forward,
    pub(super) cluster_entry: &'a ClusterEntry,
    /// Whether the request gets Envoy's headers for the timeout and the original host and path.
    pub(super) envoy_headers: bool,
}

impl Rewrite<'_> {
    /// Header mutations come first, so that their command operators see the host and path which the client sent.
    pub(super) fn apply(
        &self,
        request: &mut Request<RequestBody>,
        report: &mut RequestReporter,
    ) -> Result<(), Failure> {
        self.set_expected_timeout(request.headers_mut());
        for mutations in [&self.cluster_entry.request, &self.route.request] {
            mutations.apply_with(request.headers_mut(), |headers| report.with_request(headers));
        }
        self.host(request.headers_mut());
        self.path(request)
    }

    fn set_expected_timeout(&self, headers: &mut HeaderMap) {
        let per_try = self.forward.retry.as_ref().and_then(|policy| policy.per_try_timeout);
        if let Some(timeout) = per_try.into_iter().chain(self.forward.timeout).min().filter(|_| self.envoy_headers) {
            headers.insert(&EXPECTED_TIMEOUT, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).into());
        }
    }

    fn host(&self, headers: &mut HeaderMap) {
        let Self { route, forward, cluster_entry, .. } = self;
        let host = cluster_entry
            .host
            .as_ref()
            .or(cluster_entry.request.host())
            .or(forward.host.as_ref())
            .or(route.request.host());
        let Some(original) = host.and_then(|host| headers.insert(HOST, host.clone())) else { return };
        if forward.sets_forwarded_host && headers.get_all(&X_FORWARDED_HOST).iter().next_back() != Some(&original) {
            headers.append(&X_FORWARDED_HOST, original.clone());
        }
        if self.envoy_headers {
            headers.insert(&ORIGINAL_HOST, original);
        }
    }

    fn path(&self, request: &mut Request<RequestBody>) -> Result<(), Failure> {
        let Some(rewrite) = &self.forward.path else { return Ok(()) };
        let path = rewrite.apply(request.uri().path()).map_err(Failure::Malformed)?;
        let slash = if path.starts_with('/') { "" } else { "/" };
        let target = match request.uri().query() {
            Some(query) => format!("{slash}{path}?{query}"),
            None => format!("{slash}{path}"),
        };
        let target = target.parse().map_err(|_| Failure::Malformed(Malformed::Target))?;
        let original = std::mem::replace(request.uri_mut(), target);
        if self.envoy_headers
            && let Ok(original) = HeaderValue::try_from(original.to_string())
        {
            request.headers_mut().insert(&ORIGINAL_PATH, original);
        }
        Ok(())
    }
}

/// Applies the header mutations to a response, whether it is from an endpoint or a local reply.
pub(super) fn rewrite_response(
    response: &mut Response<ResponseBody>,
    route: &Route,
    cluster_entry: Option<&ClusterEntry>,
    is_local_reply: bool,
    report: &mut RequestReporter,
) {
    // As in Envoy, a local reply gets its default type only if the mutations give it none.
    let has_default_type = is_local_reply && response.headers().get(CONTENT_TYPE) == Some(&DEFAULT_CONTENT_TYPE);
    if has_default_type {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    let status = response.status();
    for mutations in cluster_entry.map(|cluster_entry| &cluster_entry.response).into_iter().chain([&route.response]) {
        mutations.apply_with(response.headers_mut(), |headers| report.with_response(status, headers));
    }
    if has_default_type {
        response.headers_mut().entry(CONTENT_TYPE).or_insert_with(|| DEFAULT_CONTENT_TYPE.clone());
    }
}

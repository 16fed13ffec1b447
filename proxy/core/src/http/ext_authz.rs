//! Calls external authorization services (Envoy's `ext_authz`) through their clusters, unless a response is cached.

use bytes::Bytes;
use filters::{Authorizer, AuthzCluster, AuthzError, AuthzResponse, BufferedBody, CacheKey, FilterRequest, LocalReply};
use http::Request;
use message::known::KnownHeaders;
use tokio::time::Instant;

use super::{connection::HttpConnection, failure::Failure, forward::send_once, reply::Response};
use crate::{body::RequestBody, upstream::InterimResponses, worker::ProxyShared};

/// Reads the beginning of a request's body, if the service wants that.
///
/// # Errors
/// The body is broken. [`Failure::Filter`] if the service needs the whole body, and that is too long.
pub(super) async fn body_for(
    authorizer: &Authorizer,
    body: &mut RequestBody,
    interim: &InterimResponses,
) -> Result<Option<BufferedBody>, Failure> {
    let (Some(rules), RequestBody::Streaming(upload)) = (authorizer.body, body) else { return Ok(None) };
    interim.send_continue();
    let read = upload.peek(rules.bytes_max, rules.allow_partial).await;
    let (bytes, is_whole) = read.map_err(|_| upload.client_error().map_or(Failure::Reset, Failure::Body))?;
    if !is_whole && !rules.allow_partial {
        return Err(body_too_large(None));
    }
    Ok(Some(BufferedBody { bytes, received: upload.received(), is_partial: !is_whole }))
}

/// The denial of a body that is too long for a filter to read. `source` is the filter's resource.
pub(super) fn body_too_large(source: Option<String>) -> Failure {
    Failure::Filter(Box::new(LocalReply::body_too_large().with_source(source)))
}

/// Calls an authorization service for a request.
pub(super) async fn check_request(
    connection: &HttpConnection,
    authorizer: &Authorizer,
    request: &FilterRequest<'_>,
    body: Option<BufferedBody>,
) -> Result<AuthzResponse, AuthzError> {
    let authz_check = authorizer.check_request(request, &connection.shared.own_id, body)?;
    match authorizer.cache_key(&authz_check, request, &connection.shared.own_id) {
        // Boxed, so that the future of every request does not grow by it.
        Some(key) => Box::pin(check_with_cache(connection, authorizer, request, authz_check, key)).await,
        None => check_authorization(&connection.shared, connection.worker, &authorizer.cluster, authz_check).await,
    }
}

/// Tries the proxy's cache, the control plane's cache, the service, and at last a stale response.
async fn check_with_cache(
    connection: &HttpConnection,
    authorizer: &Authorizer,
    request: &FilterRequest<'_>,
    authz_check: Request<Bytes>,
    key: CacheKey,
) -> Result<AuthzResponse, AuthzError> {
    let cache = &connection.shared.authz_cache;
    let proxy_stats = &connection.shared.telemetry.proxy_stats;
    let cached = cache.get(key);
    let _pending = if cached.is_none() { cache.coalesce(key).await } else { None };
    if let Some(response) = cached.or_else(|| cache.get(key)) {
        proxy_stats.authz_proxy_hits.add();
        return Ok(response);
    }
    if let Some(response) = cache.get_from_control_plane(key).await {
        proxy_stats.authz_control_plane_hits.add();
        return Ok(response);
    }
    proxy_stats.authz_misses.add();
    let sent = std::time::Instant::now();
    let result = check_authorization(&connection.shared, connection.worker, &authorizer.cluster, authz_check).await;
    if let Some(entry) = result.as_ref().ok().and_then(|response| authorizer.cache_entry(request, response, sent)) {
        cache.insert(key, entry);
    } else if let Some(response) = cache.get_stale(key) {
        proxy_stats.authz_masked_failures.add();
        return Ok(response);
    }
    result
}

/// Sends a check request and reads the whole response. A check has no side effects, so it is retried if its connection
/// fails.
pub(crate) async fn check_authorization(
    shared: &ProxyShared,
    worker: usize,
    cluster: &AuthzCluster,
    authz_check: Request<Bytes>,
) -> Result<AuthzResponse, AuthzError> {
    let deadline = cluster.timeout.map(|timeout| Instant::now() + timeout);
    let cluster = shared.snapshot.load().clusters.get(&cluster.name).cloned();
    let cluster = cluster.ok_or_else(|| AuthzError::Unavailable("no such cluster".to_owned()))?;
    let mut is_retry = false;
    loop {
        let timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let (head, body) = authz_check.clone().into_parts();
        let response = match send_once(&cluster, worker, (head.into(), RequestBody::Full(body)), timeout).await {
            Ok(response) => response,
            Err(Failure::Connect(_) | Failure::Unsent | Failure::RefusedStream | Failure::Reset) if !is_retry => {
                is_retry = true;
                continue;
            }
            Err(failure) => return Err(AuthzError::Unavailable(failure.reason())),
        };
        let Response { head, mut body, .. } = *response;
        let whole = body.read_whole(shared.limits.ext_authz_response_bytes_max).await;
        let whole = whole.map_err(|error| AuthzError::Unavailable(error.to_string()))?;
        let headers = head.headers.to_map(KnownHeaders::default());
        let headers = headers.map_err(|error| AuthzError::Unavailable(error.to_string()))?;
        return Ok(AuthzResponse { status: head.status, headers, trailers: body.take_trailers(), body: whole });
    }
}

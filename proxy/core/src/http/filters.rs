//! Runs the HTTP filters of a request. `xds` has the filters themselves, and says how to add one.

use std::sync::Arc;

use http::{Extensions, Response, StatusCode, header::SERVER, request::Parts};
use xds::{
    BufferedBody, Decision, EXPANDED_BYTES_MAX, ExtAuthzCheck, FilterRequest, GrpcWebCall, HeaderMutation, LocalReply,
    RequestBodyLimit, ResponseFlags, Route, RouteTable, apply_response_mutations,
};

use super::{
    access::ExtAuthzResult, connection::HttpConnection, ext_authz::check_request, grpc_web, limits, reply::Failure,
    report::RequestReporter, response_body::ResponseBody,
};
use crate::{body::RequestBody, upstream::InterimResponses};

/// Passes the request to each filter until one of them sends a local reply. Returns the route, which filters may have
/// changed. The responses of external authorization services are added to `checks`.
///
/// # Errors
/// [`Failure::Filter`] with a filter's local reply, and [`Failure::Malformed`] for a path that the route must not forward.
pub(super) async fn run(
    connection: &HttpConnection,
    table: Option<&Arc<RouteTable>>,
    mut route: Option<Arc<Route>>,
    (head, body, interim): (&mut Parts, &mut RequestBody, &InterimResponses),
    checks: &mut Vec<ExtAuthzResult>,
    report: &mut RequestReporter,
) -> Result<Option<Arc<Route>>, Failure> {
    let mut request = connection.filter_request(head);
    let mut charges = Vec::new();
    let mut api_denial = None;
    'filters: for position in 0.. {
        let overrides = route.as_ref().map(|route| &route.filters);
        let Some(filter) = connection.config.filters.of_route(overrides).nth(position) else { break };
        if let Some(mutation) = filter.header_mutation() {
            mutate_request(mutation, request.head, report);
        }
        let mut decision = filter.request(&mut request);
        loop {
            decision = match decision {
                Decision::Continue => break,
                Decision::LocalReply(local_reply) => return Err(Failure::Filter(Box::new(local_reply))),
                Decision::Delay(time, next) => {
                    report.flag(ResponseFlags::DELAY_INJECTED);
                    tokio::time::sleep(time).await;
                    *next
                }
                // Even without a route, unlike in Envoy: a later filter may find one, such as a route for JWT claims.
                Decision::ExtAuthz(authz_check) => {
                    if authz_check.authorizer.body.is_some() {
                        interim.send_continue();
                    }
                    Box::pin(decide(connection, &authz_check, &mut request, body, checks)).await?
                }
                Decision::ApiProducts(products) => {
                    let secrets = &connection.shared.snapshot.load().secrets;
                    match products.authorize(request.head, secrets) {
                        Ok(of_product) => charges.extend(of_product),
                        Err(reply) => {
                            // The limits before this filter still count the request, and may deny it first.
                            api_denial = Some(reply);
                            break 'filters;
                        }
                    }
                    break;
                }
                Decision::RateLimits(limits) => {
                    // Before those of API products, so that a request beyond a rate limit takes no lease of a quota.
                    charges.splice(..0, limits.of_request(&request, route.as_ref().map_or("", |route| &route.name)));
                    break;
                }
                Decision::ClearRouteCache => {
                    route = table.and_then(|table| connection.route(table, request.head));
                    break;
                }
            }
        }
    }
    if !charges.is_empty() {
        Box::pin(limits::charge(&connection.shared, &charges, request.head)).await?;
    }
    if let Some(reply) = api_denial {
        return Err(Failure::Filter(reply));
    }
    if let Some(route) = &route {
        connection.config.check_path(route, request.head).map_err(Failure::Malformed)?;
    }
    if let (Some(RequestBodyLimit(bytes_max)), RequestBody::Streaming(upload)) = (request.head.extensions.get(), body) {
        upload.limit(*bytes_max);
    }
    Ok(route)
}

/// Removes the credentials from a gateway's request, before anything logs them.
pub(super) fn take_credentials<B>(connection: &HttpConnection, request: http::Request<B>) -> http::Request<B> {
    if !connection.config.is_edge_proxy {
        return request;
    }
    let (mut head, body) = request.into_parts();
    connection.config.filters.of_route(None).for_each(|filter| filter.take_credentials(&mut head));
    http::Request::from_parts(head, body)
}

fn mutate_request(mutation: &HeaderMutation, head: &mut Parts, report: &mut RequestReporter) {
    if mutation.has_operators {
        report.ensure_record(head);
    }
    let mut budget = EXPANDED_BYTES_MAX;
    for operation in &mutation.request {
        operation.apply_within(&mut head.headers, &mut budget, |headers| report.with_request(headers));
    }
    if !mutation.request.is_empty() {
        // As in Envoy, access logs and the operations on the response see the changed request.
        report.with_request(&head.headers);
    }
}

/// Lets the filters change the response to a request that they have seen. `filter_state`: the request's filter state.
pub(super) fn respond(
    connection: &HttpConnection,
    route: Option<&Route>,
    filter_state: &Extensions,
    response: &mut Response<ResponseBody>,
) {
    apply_response_mutations(filter_state, response.headers_mut());
    if let Some(decision) = filter_state.get() {
        limits::add_headers(decision, response.headers_mut());
    }
    for filter in connection.config.filters.of_route(route.map(|route| &route.filters)).rev() {
        filter.response(filter_state, response.headers_mut());
    }
    if let Some(call) = filter_state.get::<GrpcWebCall>() {
        grpc_web::translate_response(response, call.response);
    }
}

/// Applies the listener's header operations to any response, also to that of a request which no filter has seen.
pub(super) fn mutate_response(
    connection: &HttpConnection,
    response: &mut Response<ResponseBody>,
    report: &mut RequestReporter,
) {
    let status = response.status();
    let mut budget = EXPANDED_BYTES_MAX;
    for filter in connection.config.filters.of_route(None).rev() {
        for operation in filter.header_mutation().into_iter().flat_map(|mutation| &mutation.response) {
            operation
                .apply_within(response.headers_mut(), &mut budget, |headers| report.with_response(status, headers));
        }
    }
    if let Some(server) = &connection.config.headers.server {
        response.headers_mut().insert(SERVER, server.clone());
    }
}

/// Runs an external authorization check for a request.
async fn decide(
    connection: &HttpConnection,
    authz_check: &ExtAuthzCheck,
    request: &mut FilterRequest<'_>,
    body: &mut RequestBody,
    checks: &mut Vec<ExtAuthzResult>,
) -> Result<Decision, Failure> {
    let authorizer = &authz_check.authorizer;
    let buffered = match (authorizer.body, body) {
        (Some(rules), RequestBody::Streaming(upload)) => {
            let read = upload.peek(rules.bytes_max, rules.allow_partial).await;
            let (bytes, is_whole) = read.map_err(|_| upload.client_error().map_or(Failure::Reset, Failure::Body))?;
            if !is_whole && !rules.allow_partial {
                return Ok(Decision::LocalReply(LocalReply::new(StatusCode::PAYLOAD_TOO_LARGE, "Payload Too Large")));
            }
            Some(BufferedBody { bytes, received: upload.received(), is_partial: !is_whole })
        }
        _ => None,
    };
    let response = check_request(connection, authorizer, request, buffered).await;
    checks.push(ExtAuthzResult { authorizer: authorizer.clone(), response: response.clone() });
    Ok(authz_check.decide(request, response))
}

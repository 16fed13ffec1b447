//! Handles one request: normalize it, match its route, run the filters, then run the route's action.

use std::{pin::pin, sync::Arc, time::Instant};

use codecs::http1;
use http::{
    Extensions, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts,
};
use http_body::Body;
use telemetry::peer_metadata;
use types::names::{BLOCK_ALL_ROUTE, ClusterName};
use xds::{
    Action, ClusterEntry, DirectResponse, Direction, Forward, GrpcWebCall, Malformed, OriginalPath, Protocol, Redirect,
    RequestView, ResponseFlags, Route, Routes, is_grpc, normalize,
};

use super::{
    access::{AuthorizedRequest, ForwardedRequest, RequestAuthorization, RoutedBy},
    compression,
    connection::HttpConnection,
    exchange::{Exchange, Outcome},
    filters, grpc_web,
    headers::{
        HOPS, HOPS_MAX, RETRYING_HOPS_MAX, client_address, concatenate_cookies, restore_cookies, set_forwarded,
        strip_hop_by_hop, take_hops, upgrade,
    },
    http2_server,
    layers::{self, Handler, within},
    limits::UsageGuard,
    mirror,
    reply::{Failure, direct_reply, plain},
    report::RequestReporter,
    response_body::ResponseBody,
    rewrite::{Rewrite, rewrite_response},
};
use crate::{
    body::{BodyStats, ClientBody, RequestBody, StreamingBody},
    capture,
    snapshot::Snapshot,
    upstream::{Cluster, DownstreamContext, DownstreamId, InterimResponses},
    websocket::mark_upgrade,
};

const UPSTREAM_TIME: HeaderName = HeaderName::from_static("x-envoy-upstream-service-time");

/// A normalized request.
struct NormalizedRequest {
    head: Parts,
    body: RequestBody,
    /// Counts the body's bytes; `None` without a body.
    body_stats: Option<Arc<BodyStats>>,
    /// The protocol that the client wants to switch to.
    upgrade: Option<HeaderValue>,
    interim: Arc<InterimResponses>,
    /// At a gateway, the number of gateways that the request has passed, with this one.
    hops: Option<u8>,
    /// The `cookie` metadata of a gRPC call, if it has several values. Routes and policies see them concatenated.
    cookies: Vec<HeaderValue>,
}

/// The cluster that was chosen for a request.
struct Destination<'a> {
    forward: &'a Forward,
    cluster_entry: &'a ClusterEntry,
    /// The status is the response when there is no such cluster.
    cluster: Result<Arc<Cluster>, StatusCode>,
}

impl Destination<'_> {
    /// What later routes need to check an outbound request again. `is_rerouted`: a filter has changed its route.
    fn forwarded(&self, connection: &HttpConnection, head: &Parts, is_rerouted: bool) -> Option<ForwardedRequest> {
        let cluster = self.cluster.as_ref().ok().filter(|_| connection.config.direction == Direction::Outbound)?;
        let routed_by = match (connection.config.is_edge_proxy, is_rerouted) {
            (true, false) => RoutedBy::OriginalHead,
            (true, true) => RoutedBy::FilteredHead(Box::new(head.clone())),
            (false, _) => RoutedBy::Authority {
                is_connect: head.method == Method::CONNECT,
                host: head.headers.get(header::HOST).filter(|_| connection.downstream.destination.is_none()).cloned(),
            },
        };
        Some(ForwardedRequest { cluster: cluster.config.name.clone(), routed_by })
    }
}

/// Serves one request until its response begins. `connection` is what `access` has begun with.
pub(super) async fn handle(
    connection: Arc<HttpConnection>,
    access: &mut RequestAuthorization,
    request: Request<ClientBody>,
    interim: Arc<InterimResponses>,
) -> Response<ResponseBody> {
    let active = connection.activity.begin();
    let request = filters::take_credentials(&connection, request);
    let mut report = RequestReporter::begin(&connection, &request, active);
    let grpc = is_grpc(request.headers());
    let grpc_timeout = grpc.then(|| xds::grpc::timeout::parse(request.headers())).flatten();
    let gets_body = ![Method::HEAD, Method::CONNECT].contains(request.method());
    let coding = connection.config.filters.accepted_coding(request.headers()).filter(|_| gets_body);
    let outcome = match receive(&connection, request, interim, &mut report) {
        // The deadline is the client's choice, so it does not count for outlier detection.
        Ok(received) => {
            let served = pin!(serve(&connection, access, received, grpc, &mut report));
            within(grpc_timeout, served).await.ok_or(Failure::DeadlineExceeded)
        }
        Err(failure) => Err(failure),
    };
    let mut response = outcome.unwrap_or_else(|failure| reply(&failure, grpc, &mut report));
    filters::mutate_response(&connection, &mut response, &mut report);
    compression::compress(&connection, coding, &mut response);
    finish_response(response, report)
}

/// Sends a local reply to a request whose head could not be parsed. `line` is what was parsed of its method and
/// target.
pub(crate) fn reject_malformed(
    connection: &Arc<HttpConnection>,
    mut line: (String, String),
    status: StatusCode,
    why: &str,
) -> Response<ResponseBody> {
    let active = connection.activity.begin();
    let mut report = RequestReporter::begin(connection, &Request::new(()), active);
    if connection.config.filters.of_route(None).any(|filter| !filter.secret_names().is_empty()) {
        // The query may have an API key.
        line.1.truncate(line.1.find('?').unwrap_or(line.1.len()));
    }
    report.malformed(line);
    report.flag(ResponseFlags::DOWNSTREAM_PROTOCOL_ERROR);
    let mut response = plain(status, format!("bad request: {why}").into());
    filters::mutate_response(connection, &mut response, &mut report);
    finish_response(response, report)
}

fn finish_response(response: Response<ResponseBody>, mut report: Box<RequestReporter>) -> Response<ResponseBody> {
    report.responded(response.status(), response.headers());
    if response.body().is_end_stream() {
        report.complete();
    }
    response.map(|body| body.report(report))
}

fn reply(failure: &Failure, grpc: bool, report: &mut RequestReporter) -> Response<ResponseBody> {
    tracing::debug!(?failure, "request not forwarded");
    report.flag(failure.flags());
    report.set_response_code_details(failure.details());
    failure.reply(grpc)
}

/// Normalizes and sanitizes a request, and sets the `x-forwarded-…` headers.
fn receive(
    connection: &HttpConnection,
    request: Request<ClientBody>,
    interim: Arc<InterimResponses>,
    report: &mut RequestReporter,
) -> Result<Box<NormalizedRequest>, Failure> {
    let (mut head, body) = request.into_parts();
    let rules = connection.config.request_rules(connection.shared.limits.uri_bytes_max);
    let mut normalized = normalize(&mut head, rules);
    // HTTP/1.0 needs no `Host`, and old Docker clients send a path. The address that a captured application has connected to names
    // the service. Policies and the server then see the same valid host.
    if matches!(normalized, Err(Malformed::NoHost | Malformed::HostSyntax))
        && let Some(to) = &connection.downstream.destination
        && let Ok(host) = HeaderValue::try_from(&*to.authority)
    {
        head.headers.insert(header::HOST, host);
        if let Some(target) = head.uri.path_and_query().filter(|_| head.version == Version::HTTP_2) {
            head.uri = target.clone().into();
        }
        normalized = normalize(&mut head, rules);
    }
    normalized.map_err(Failure::Malformed)?;
    let metadata = peer_metadata::take(&mut head.headers);
    report.sent_by(connection.downstream.labels_of(metadata, &connection.shared.telemetry));
    let is_sidecar = !connection.config.is_edge_proxy;
    let upgrade = upgrade(&head.headers).filter(|_| is_sidecar || head.version != Version::HTTP_10);
    strip_hop_by_hop(&mut head.headers);
    if connection.config.upgrades.connect
        && !connection.config.is_inbound_or_gateway()
        && connection.downstream.destination.is_none()
    {
        // The client uses this proxy as its HTTP proxy, so the credentials are not for the endpoint.
        head.headers.remove(header::PROXY_AUTHORIZATION);
    }
    connection.config.sanitizer.sanitize(&mut head, connection.downstream.is_gateway);
    let mut cookies = if head.version == Version::HTTP_2 { concatenate_cookies(&mut head.headers) } else { Vec::new() };
    if !cookies.is_empty() && !is_grpc(&head.headers) {
        cookies.clear();
    }
    interim.begin(!body.is_end_stream() && http1::expects_continue(&head));
    let hops = take_hops(&mut head.headers, &connection.config).map(|before| before.saturating_add(1));
    if hops.is_some_and(|hops| hops > HOPS_MAX) {
        return Err(Failure::Loop);
    }
    set_forwarded(&mut head.headers, connection);
    let body_stats = (!body.is_end_stream()).then(|| Arc::new(BodyStats::default()));
    report.accepted(&mut head, body_stats.as_ref());
    let idle_timeout = connection.shared.limits.body_timeout;
    let body = match &body_stats {
        Some(body_stats) => {
            let sanitizer = connection.config.sanitizer.clone();
            let body = StreamingBody::new(body, body_stats.clone(), sanitizer, idle_timeout, is_grpc(&head.headers));
            RequestBody::Streaming(body.into())
        }
        None => RequestBody::Empty,
    };
    Ok(Box::new(NormalizedRequest { head, body, body_stats, upgrade, interim, hops, cookies }))
}

/// Finds the route, runs the filters, and acts on the route unless a filter has sent a local reply.
async fn serve(
    connection: &HttpConnection,
    access: &mut RequestAuthorization,
    mut received: Box<NormalizedRequest>,
    grpc: bool,
    report: &mut RequestReporter,
) -> Response<ResponseBody> {
    // Only an application that uses its sidecar as an HTTP proxy gets a tunnel. On a captured connection, `CONNECT` is meant for the
    // server. A tunnel to a workload would carry requests that no policy sees.
    let allows_connect = connection.config.upgrades.connect
        && connection.downstream.destination.is_none()
        && !connection.config.is_inbound_or_gateway();
    if received.head.method == Method::CONNECT && !allows_connect {
        return reply(&Failure::UpgradeRejected, grpc, report);
    }
    let routes = &connection.config.routes;
    let request = RequestView::new(&received.head, &connection.downstream.info);
    // The address that a captured application has connected to chooses the service. Its `Host` may be untrusted input.
    let authority = connection.downstream.destination.as_ref().map_or(request.authority, |to| &to.authority);
    let snapshot = match routes {
        Routes::Inline(_) => connection.shared.snapshot.load_full(),
        Routes::Rds(_) => match connection.shared.load_host(authority).await {
            Ok(snapshot) => snapshot,
            Err(failure) => return reply(&Failure::Host(failure), grpc, report),
        },
    };
    let table = snapshot.route_table(routes, authority);
    let route = table.and_then(|table| connection.route(table, &received.head));
    // The cluster is chosen first, as in Envoy, so that a request with a filter's local reply counts for its service.
    let mut destination =
        route.as_deref().and_then(|route| choose_cluster(connection, route, &received.head, &snapshot, report));

    let original = connection.config.is_inbound_or_gateway().then(|| received.head.clone());
    let mut checks = Vec::new();
    let message = (&mut received.head, &mut received.body, &*received.interim);
    let passed = filters::run(connection, table, route.clone(), message, &mut checks, report).await;
    let filter_state = filter_state(&received.head);
    report.record_filter_state(&filter_state);
    let mut usage = filter_state.get().map(|call| UsageGuard::new(&connection.shared.usage, call));
    let web_call = filter_state.get::<GrpcWebCall>();
    if let Some(call) = web_call {
        grpc_web::translate_request(&mut received.body, call.request);
        report.translated_to_grpc();
    }
    let (last, filter_failure) = passed.map_or_else(|failure| (route.clone(), Some(failure)), |last| (last, None));
    let is_rerouted = last.as_ref().map(Arc::as_ptr) != route.as_ref().map(Arc::as_ptr);
    if is_rerouted {
        destination =
            last.as_deref().and_then(|last| choose_cluster(connection, last, &received.head, &snapshot, report));
    }
    let cluster_entry = destination.as_ref().map(|destination| destination.cluster_entry);
    let is_denied =
        matches!(&filter_failure, Some(Failure::Filter(reply)) if [401, 403].contains(&reply.status.as_u16()));
    report.count_call(&received.head, cluster_entry.map_or("", |entry| &entry.cluster), is_denied || last.is_none());
    let is_local_reply = filter_failure.is_some() || cluster_entry.is_none();
    if is_local_reply && received.head.version == Version::HTTP_2 && !received.interim.awaits_continue() {
        Box::pin(http2_server::discard_short_body(&mut received.body)).await;
    }
    let outcome = match (filter_failure, &last) {
        (Some(failure), _) => Err(failure),
        (None, None) => Err(Failure::NoRoute),
        (None, Some(last)) => {
            let has_body = received.body_stats.is_some();
            let route = Some(last.clone());
            let forwarded = destination.as_ref().and_then(|to| to.forwarded(connection, &received.head, is_rerouted));
            let has_original_path = cluster_entry.is_some() && restore_path(connection, last, &mut received.head);
            let authorized = original.map(|head| AuthorizedRequest {
                head,
                has_original_path,
                route,
                has_body,
                started: report.started(),
                checks,
                key_expiry: filter_state.get().copied(),
            });
            access.set(authorized, forwarded);
            access.guard(pin!(run_action(connection, last, destination, received, report))).await.flatten()
        }
    };
    if let Some(usage) = &mut usage {
        // The local reply to a gRPC call has status 200.
        usage.status = match &outcome {
            Ok(response) => response.status().as_u16(),
            Err(Failure::Filter(local_reply)) => local_reply.status.as_u16(),
            Err(failure) => failure.reply(false).status().as_u16(),
        };
        if outcome.is_ok() && usage.status == StatusCode::OK.as_u16() {
            report.take_grpc_call(&mut usage.call);
        }
    }
    let is_local_reply = is_local_reply || outcome.is_err();
    let mut response = outcome.unwrap_or_else(|failure| reply(&failure, grpc || web_call.is_some(), report));
    if let Some(last) = &last {
        rewrite_response(&mut response, last, cluster_entry, is_local_reply, report);
    }
    filters::respond(connection, last.as_deref(), &filter_state, &mut response);
    response
}

/// What the filters have left in a request's extensions. It needs no copy if that is nothing.
fn filter_state(head: &Parts) -> Extensions {
    let is_empty = head.extensions.len() == 1 && head.extensions.get::<http1::OriginalHead>().is_some();
    if is_empty { Extensions::new() } else { head.extensions.clone() }
}

/// Gives a request the path that its client has sent, where the configuration allows that. Returns whether that has changed it.
fn restore_path(connection: &HttpConnection, route: &Route, head: &mut Parts) -> bool {
    let original = head.extensions.get::<OriginalPath>().filter(|_| connection.config.forwards_original_path(route));
    original.and_then(|original| original.in_place_of(&head.uri)).map(|target| head.uri = target).is_some()
}

/// Prepares the report for a route, and chooses its cluster if it forwards.
fn choose_cluster<'a>(
    connection: &HttpConnection,
    route: &'a Route,
    head: &Parts,
    snapshot: &Snapshot,
    report: &mut RequestReporter,
) -> Option<Destination<'a>> {
    if route.has_operators() {
        report.ensure_record(head);
    }
    let Action::Forward(forward) = &route.action else { return None };
    let cluster_entry = forward.pick_cluster();
    let name = connection
        .downstream
        .destination
        .as_ref()
        .map_or(&cluster_entry.cluster, |to| to.cluster(&cluster_entry.cluster));
    let cluster = snapshot.clusters.get(name).cloned().ok_or(forward.cluster_not_found_status);
    // A request for a missing subset counts for its service, and one for a missing host for the called service. `mesh top` names that.
    let of_service = || {
        let find = |host, port| snapshot.clusters.get(&*ClusterName::Outbound { port, subset: "", host }.to_string());
        let routed = match ClusterName::parse(name) {
            Some(ClusterName::Outbound { port, host, .. }) => find(host, port),
            _ => None,
        };
        routed
            .or_else(|| connection.downstream.destination.as_ref().and_then(|called| find(called.host(), called.port)))
    };
    let service = cluster.as_ref().ok().or_else(of_service).map(|cluster| cluster.labels).unwrap_or_default();
    report.routed(route, name, service);
    Some(Destination { forward, cluster_entry, cluster })
}

/// Runs the route's action.
async fn run_action(
    connection: &HttpConnection,
    route: &Route,
    destination: Option<Destination<'_>>,
    received: Box<NormalizedRequest>,
    report: &mut RequestReporter,
) -> Outcome {
    match (&route.action, destination) {
        (Action::DirectResponse(direct), _) => Ok(direct_reply(
            direct.status,
            text_response(route, direct, &received.head),
            is_grpc(&received.head.headers),
        )),
        (Action::Redirect(to), _) => redirect(to, &RequestView::new(&received.head, &connection.downstream.info)),
        (Action::Forward(_), None) => Err(Failure::NoRoute),
        (Action::Forward(_), Some(destination)) => forward(connection, route, destination, received, report).await,
    }
}

/// The body of a direct response. Istio's `block_all` route has none: it gets a message.
fn text_response(route: &Route, direct: &DirectResponse, head: &Parts) -> bytes::Bytes {
    if !direct.body.is_empty() || &*route.name != BLOCK_ALL_ROUTE {
        return direct.body.clone();
    }
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    format!("no service {host:?} in the mesh: check the name, or add a Service or, under REGISTRY_ONLY, a ServiceEntry")
        .into()
}

/// Sends a request to its cluster.
async fn forward(
    connection: &HttpConnection,
    route: &Route,
    destination: Destination<'_>,
    received: Box<NormalizedRequest>,
    report: &mut RequestReporter,
) -> Outcome {
    let Destination { forward, cluster_entry, cluster } = destination;
    let NormalizedRequest { head, body, body_stats, upgrade, interim, hops, cookies } = *received;
    let mut request = Request::from_parts(head, body);
    let envoy_headers = connection.config.filters.envoy_headers;
    let captured = connection.downstream.destination.as_ref();
    Rewrite { route, forward, cluster_entry, envoy_headers }.apply(&mut request, report)?;
    if let Some(hops) = hops {
        // After the route's header mutations, which must not reset it.
        request.headers_mut().insert(&HOPS, u16::from(hops).into());
    }
    xds::grpc::timeout::subtract(request.headers_mut(), report.started().elapsed());
    let cluster = match cluster {
        Ok(cluster) => Ok(dynamic_forward_proxy_cluster(connection, cluster, &request).await?),
        missing => missing,
    };
    // HTTP/2 has an upgrade only for GET without a body. Other requests continue as ordinary ones, as a server may treat them.
    let is_http2 = cluster
        .as_ref()
        .is_ok_and(|cluster| matches!(cluster.config.http.protocol, Protocol::Http2 | Protocol::Negotiated));
    let upgrade = upgrade.filter(|_| !is_http2 || (request.method() == Method::GET && body_stats.is_none()));
    if let Some(protocol) = &upgrade {
        accept_upgrade(connection, &mut request, protocol)?;
    } else if request.method() != Method::CONNECT {
        mirror::send_mirrors(connection, forward, &mut request, hops);
    }
    let (hash, cookie) = cluster.as_ref().ok().and_then(|cluster| hash(connection, cluster, &request)).unzip();
    if cluster.as_ref().is_ok_and(|to| matches!(to.config.http.protocol, Protocol::Http2 | Protocol::Downstream)) {
        restore_cookies(request.headers_mut(), cookies);
    }
    // An HTTP/2 connection may carry the requests of many clients.
    let pinned = (request.version() != Version::HTTP_2).then(|| connection.pinned.clone());
    let is_upload = body_stats.is_some() || upgrade.is_some();
    let is_exclusive = (is_upload && connection.config.is_inbound_or_gateway())
        || (request.version() == Version::HTTP_2 && !connection.config.is_edge_proxy);
    let downstream_id = is_exclusive.then(|| DownstreamId::of(&connection.pinned));
    let mut exchange = Exchange {
        downstream: DownstreamContext {
            addresses: Some((&connection.downstream.info).into()),
            pinned,
            interim: Some(interim),
            downstream_id,
        },
        instance: captured
            .zip(cluster.as_ref().ok())
            .and_then(|(to, cluster)| to.instance_in(&cluster.config.name).cloned()),
        request: Some(request),
        body_stats,
        retry_buffer: None,
        upgrade: upgrade.is_some(),
        worker: connection.worker,
        cluster,
        timeout: forward.timeout,
        retry: forward.retry.clone(),
        may_retry: hops.is_none_or(|hops| hops <= RETRYING_HOPS_MAX),
        retry_buffer_budget: is_upload.then(|| connection.shared.retry_buffers.clone()),
        count_attempts: route.attempt_count,
        permit: None,
        hash,
        tried: Vec::new(),
        stats: report.initial_attempt_stats(),
    };
    let started = Instant::now();
    let outcome = layers::stack().handle(&mut exchange).await;
    let is_sent = exchange.stats.attempts > 0;
    report.attempted(exchange.stats);
    let client_error = exchange.body_stats.as_ref().and_then(|body_stats| body_stats.client_error());
    if matches!(outcome, Err(Failure::NoInstance)) {
        // All further requests of this connection would fail too. A gRPC client of a headless Service, such as etcd's, resolves
        // its target again only when a connection closes.
        connection.drain.cancel();
    }
    let mut response = outcome.map_err(|failure| client_error.map_or(failure, Failure::Body))?;
    if let Some(body_stats) = &exchange.body_stats {
        body_stats.responded();
    }
    if let Some(cookie) = cookie.flatten() {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    if is_sent && envoy_headers {
        let time = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        response.headers_mut().insert(UPSTREAM_TIME, HeaderValue::from(time));
    }
    Ok(response)
}

/// The request's hash if its cluster uses consistent hashing, and the cookie that the client gets for later requests.
fn hash(
    connection: &HttpConnection,
    cluster: &Cluster,
    request: &Request<RequestBody>,
) -> Option<(u64, Option<HeaderValue>)> {
    cluster.config.http.hash_policy.as_ref()?.hash(request, || {
        let client = client_address(request.headers(), &connection.config, &connection.downstream);
        client.unwrap_or(connection.downstream.info.peer_address.ip())
    })
}

/// The cluster itself, or that of the host that the request names. A captured request goes to its original destination.
async fn dynamic_forward_proxy_cluster(
    connection: &HttpConnection,
    cluster: Arc<Cluster>,
    request: &Request<RequestBody>,
) -> Result<Arc<Cluster>, Failure> {
    let Some(family) = cluster.config.dynamic_forward_proxy_family() else {
        let port = connection.downstream.info.local_address.port();
        return Ok(connection.shared.dynamic_forward_proxy.inbound(cluster, port));
    };
    if let Some(destination) = &connection.downstream.destination {
        return Box::pin(capture::original_dst_cluster(
            &connection.shared,
            cluster,
            destination,
            &connection.downstream.info,
        ))
        .await
        .map_err(Failure::Host);
    }
    let authority = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let local_address = connection.downstream.info.local_address;
    let resolved = connection.shared.dynamic_forward_proxy.cluster(&cluster.config, family, authority, local_address);
    Box::pin(resolved).await.map_err(Failure::Host)
}

/// Accepts an upgrade, where the listener allows a WebSocket. Envoy's configuration cannot name all protocols.
fn accept_upgrade(
    connection: &HttpConnection,
    request: &mut Request<RequestBody>,
    protocol: &HeaderValue,
) -> Result<(), Failure> {
    if !connection.config.upgrades.websocket {
        return Err(Failure::UpgradeRejected);
    }
    mark_upgrade(request.headers_mut(), protocol.clone());
    Ok(())
}

fn redirect(to: &Redirect, request: &RequestView<'_>) -> Outcome {
    let location = to.location(request.scheme, request.authority, request.path, request.query);
    let location = location.map_err(Failure::Malformed)?;
    let mut response = plain(to.status, bytes::Bytes::new());
    let location = HeaderValue::try_from(location).map_err(|_| Failure::Malformed(Malformed::Target))?;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

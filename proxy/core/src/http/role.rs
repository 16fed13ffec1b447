//! What a gateway, an inbound listener and an outbound listener do with a request.
//!
//! A step never asks which role runs it: a role that needs other behaviour lists another step. The rules for paths and
//! reserved headers also differ between the roles. `xds` compiles those into the listener, because `mesh explain` needs
//! them too.
//!
//! Security depends on the order of the steps. All roles keep these rules:
//!
//! 1. The arrival is recorded before normalization, so that the log has the target as the client has sent it.
//! 2. Normalization, sanitizing and the forwarded headers come before routing, so that routes and policies read nothing
//!    forged.
//! 3. Routing comes before the filters, because a route has filters of its own.
//! 4. The filters come before redirects, direct responses and mirrors, so that no request reaches those around a
//!    policy.
//! 5. The watch for revocation follows the filters, which may change the route. It precedes the rewrites, which change
//!    what has matched.
//! 6. Mirrors follow the rewrites, so that they get the same request as the endpoint.

use std::net::IpAddr;

use agent::Limits;
use filters::Direction;
use message::Headers;
use xds::HttpConfig;

use super::{
    connection::HttpConnection,
    exchange::{ResponseStep, Step},
    steps::{
        body, error_page, forwarded, http_filters, login, mirror, receive, rewrite, route, scripts, upstream, watch,
    },
};

/// How a listener treats its HTTP clients.
pub(crate) struct Role {
    /// The steps of the role. A request passes them in this order, until one of them responds. After the last one, the
    /// request is forwarded.
    pub(super) steps: &'static [Step],
    /// The address of the original client, if a proxy that this role trusts has named it in these headers.
    pub(crate) client_address: fn(&HttpConnection, &Headers) -> Option<IpAddr>,
    /// Whether each line of an HTTP/1.1 head must end with CR LF.
    pub(super) requires_crlf: bool,
    /// Whether an HTTP/1.1 client still gets the response to its last request after it has sent a FIN.
    pub(super) allows_half_close: bool,
    /// The concurrent streams of one HTTP/2 connection.
    pub(super) h2_streams_max: fn(&Limits) -> u32,
}

impl Role {
    /// The role that a listener's configuration describes.
    pub(crate) fn of(config: &HttpConfig) -> &'static Self {
        match (config.is_edge_proxy, config.direction) {
            (true, _) => &GATEWAY,
            (false, Direction::Inbound) => &INBOUND,
            (false, Direction::Outbound) => &OUTBOUND,
        }
    }
}

/// Serves clients that may be anywhere, so it believes nothing that they say about themselves.
///
/// The cookies of domains and API keys are taken first, so that nothing logs them.
/// The request is charged to a namespace as soon as it has a route, so that all later work counts for that namespace.
/// The login precedes the copy of the head and the filters, so that policies
/// see its claims, also in a recheck. The count of hops is set after the rewrites, so that no route can hide a loop.
static GATEWAY: Role = Role {
    steps: &[
        login::take_domain_cookies,
        http_filters::take_credentials,
        receive::record_arrival,
        receive::normalize,
        receive::ignore_upgrade_of_http10,
        receive::sanitize,
        forwarded::count_hops,
        forwarded::distrust_client,
        forwarded::add_missing,
        receive::begin_trace,
        receive::reject_overload,
        receive::reject_connect,
        route::find_and_charge,
        #[cfg(test)]
        super::forgetful_filter::hold_memory,
        login::authenticate,
        watch::keep_head,
        http_filters::run,
        route::respond_locally,
        body::apply_policies,
        watch::policies,
        watch::gateway_route,
        rewrite::request,
        forwarded::set_hops,
        upstream::resolve_host,
        upstream::accept_upgrade,
        mirror::send,
        upstream::isolate_uploads,
    ],
    client_address: forwarded::external_address,
    // A load balancer in front of a gateway might pass a bare LF as part of a header's value.
    requires_crlf: true,
    // As in nginx, a FIN always cancels the request.
    allows_half_close: false,
    h2_streams_max: |limits| limits.gateway_h2_streams_max,
};

/// Protects a workload from its callers.
///
/// The head is copied just before the filters, because a recheck needs the credentials that they remove.
static INBOUND: Role = Role {
    steps: &[
        receive::record_arrival,
        receive::normalize,
        receive::sanitize,
        forwarded::count_hops_of_scripts,
        forwarded::find_client,
        forwarded::add_missing,
        receive::begin_trace,
        receive::reject_overload,
        receive::reject_connect,
        route::find,
        watch::keep_head,
        http_filters::run,
        route::respond_locally,
        body::apply_policies,
        watch::policies,
        rewrite::request,
        upstream::choose_workload_port,
        upstream::accept_upgrade,
        mirror::send,
        upstream::isolate_uploads,
        upstream::isolate_http2_client,
        upstream::end_multiplexing,
    ],
    client_address: forwarded::client_of_gateway,
    requires_crlf: false,
    // BusyBox's wget half-closes after a request with `Connection: close` (RFC 9112, section 9.6;
    // envoyproxy/envoy#2066).
    allows_half_close: true,
    h2_streams_max: |limits| limits.h2_streams_max,
};

/// Carries the requests of the proxy's own workload. They were captured, or the workload uses the proxy as its HTTP
/// proxy.
///
/// The credentials for the proxy are removed before a trace or a filter can copy them. On-demand xDS loads the host
/// before routing, because the request would otherwise match the route for unknown hosts.
static OUTBOUND: Role = Role {
    steps: &[
        receive::record_arrival,
        receive::normalize_captured,
        receive::remove_proxy_credentials,
        receive::sanitize,
        forwarded::find_client,
        forwarded::add_missing,
        receive::begin_trace,
        receive::reject_overload,
        receive::allow_connect_of_proxy_client,
        route::load_host,
        route::find,
        http_filters::run,
        route::respond_locally,
        body::apply_policies,
        watch::egress,
        rewrite::request,
        upstream::resolve_host,
        upstream::accept_upgrade,
        mirror::send,
        upstream::isolate_http2_client,
        upstream::keep_multiplexing,
    ],
    client_address: forwarded::client_of_workload,
    requires_crlf: false,
    allows_half_close: true,
    h2_streams_max: |limits| limits.outbound_h2_streams_max,
};

/// Every response passes these steps, in all roles, whether it comes from an endpoint or is a local reply. A step does
/// nothing if the request has not come far enough for it, for example if the request has no route.
///
/// An error page comes first, so that it gets the same headers as any other response.
/// Scripts precede the other filters, so that the response to a failed script still gets CORS headers and gRPC-Web
/// framing. As in Envoy, the route changes the response before the filters do. The listener's header operations follow,
/// so that no route can undo them. Compression follows those, because it depends on the final headers.
pub(super) const RESPONSE_STEPS: &[ResponseStep] = &[
    error_page::replace,
    rewrite::response,
    scripts::respond,
    http_filters::respond,
    http_filters::mutate_response,
    http_filters::compress,
];

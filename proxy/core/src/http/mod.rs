//! HTTP, from a client's request to an endpoint's response.
//!
//! Owns: the clients' HTTP connections, filter execution, and the layers that a forwarded request passes.
//! In:   connections from `listener`, requests that `codecs::http1` and `h2` read from them, the configuration snapshot.
//! Out:  requests to `upstream`, responses to clients, one report for each request to `telemetry`.
//!
//! - A request is normalized and sanitized once. Routes, filters and endpoints see the same form.
//! - Every request passes the listener's filters before the proxy acts on its route.
//! - A request begins under the current configuration, and continues only while the current policies and routes allow it.
//! - Every request is reported once, whatever its outcome.
//! - A future is as large as its largest step, and is copied when it moves. So rare steps and large values are boxed.

mod access;
mod compression;
mod connection;
mod exchange;
mod ext_authz;
mod filters;
mod grpc_web;
mod handler;
mod headers;
mod http1_server;
mod http2_server;
mod layers;
mod limits;
mod mirror;
mod reply;
mod report;
mod response_body;
mod rewrite;
mod tunnel;

pub(crate) use connection::{HttpConnection, serve};
pub(crate) use ext_authz::check_authorization;
pub(crate) use headers::ip_header;
pub(crate) use http1_server::DRAIN_GRACE;

//! HTTP, from a client's request to an endpoint's answer.
//!
//! Owns: the normalized form of a request, the filters' run, and the layers that a forwarded request passes.
//! In:   connections from `listener`, requests that `http1` and hyper read from them, the configuration snapshot.
//! Out:  requests to `upstream`, responses to clients, one report for each request to `telemetry`.
//!
//! - A request is normalized once. Routes, filters and endpoints see the same normalized form.
//! - Every request passes the listener's filters before the proxy acts on its route.
//! - Every request is reported once, whatever its outcome.

mod ask;
mod body;
mod connection;
mod exchange;
mod filters;
mod frame_errors;
mod grpc_messages;
mod grpc_web;
mod handler;
mod headers;
mod http2;
mod layers;
mod mirror;
mod replay;
mod reply;
mod report;
mod rewrite;
mod tunnel;

pub(crate) use ask::ask;
pub(crate) use body::{BodyError, ClientBody, RequestBody, ResponseBody};
pub(crate) use connection::{Downstream, HttpConnection};
pub(crate) use handler::{handle, refuse};
pub(crate) use mirror::MirrorBudget;
pub(crate) use tunnel::{ExtendedConnect, Tunnel};

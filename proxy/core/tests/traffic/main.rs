//! Tests of the whole proxy, with real sockets, a delta ADS server with mutual TLS, and applications.

#![expect(clippy::unwrap_used, reason = "in a test a failure is a panic, in its helpers too")]

extern crate meshstore_proxy as proxy;

mod access;
mod app;
mod balancing;
mod configuration;
mod connection_limits;
mod detection;
mod dns;
mod drain;
mod framing;
mod grpc;
mod half_close;
mod http2;
mod identity;
mod mesh;
mod multiplexing;
mod mutual_tls;
mod name_server;
mod observer;
mod pools;
mod protected;
mod requests;
mod resources;
mod resumption;
mod revoked_routes;
mod routing;
mod secrets;
mod sharing;
mod streams;
mod supervision;
mod telemetry;
mod udp;

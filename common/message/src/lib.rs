//! The head of an HTTP message, as the proxy holds it between reading and forwarding it.
//!
//! Owns: the representation of headers, and the list of the headers that the proxy itself reads or writes.
//! In:   heads that the HTTP/1.1 codec has parsed, and those of the `http` crate, which `h2` uses.
//! Out:  the same two forms, after routes and filters have read and changed them.
//!
//! A proxy forwards most headers without looking at them. So [`Headers`] keeps the bytes that arrived, where the
//! `HeaderMap` of the `http` crate would hash and copy each name. nginx's list of headers is the same design.

mod headers;
pub mod known;

use http::{Extensions, Method, StatusCode, Uri, Version, request, response};

pub use headers::{Header, Headers, Name};

/// The head of a request, in any version of HTTP.
#[derive(Clone, Debug, Default)]
pub struct RequestHead {
    /// The request's method.
    pub method: Method,
    /// The request target. It may have an authority until the request is normalized.
    pub uri: Uri,
    /// The version that the client speaks.
    pub version: Version,
    /// The headers, without pseudo-headers.
    pub headers: Headers,
    /// What the codec and the filters have found out about the request, by type. Envoy calls this the filter state.
    pub extensions: Extensions,
}

/// The head of a response, in any version of HTTP.
#[derive(Clone, Debug, Default)]
pub struct ResponseHead {
    /// The response's status.
    pub status: StatusCode,
    /// The reason phrase of HTTP/1.1, unless it is the usual one for the status.
    pub reason: Option<Box<[u8]>>,
    /// The headers, without pseudo-headers.
    pub headers: Headers,
}

impl From<request::Parts> for RequestHead {
    fn from(parts: request::Parts) -> Self {
        let request::Parts { method, uri, version, headers, extensions, .. } = parts;
        Self { method, uri, version, headers: Headers::from(&headers), extensions }
    }
}

impl From<response::Parts> for ResponseHead {
    fn from(parts: response::Parts) -> Self {
        Self { status: parts.status, reason: None, headers: Headers::from(&parts.headers) }
    }
}

impl From<StatusCode> for ResponseHead {
    fn from(status: StatusCode) -> Self {
        Self { status, ..Self::default() }
    }
}

//! A request as HTTP filters see it, and the local reply that they may give.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, request::Parts};

use crate::{ConnectionInfo, Flags, RequestView};

/// A request as filters see it.
pub struct FilterRequest<'a> {
    /// The normalized head. Its extensions carry what a filter verified, such as a token's claims, to later filters.
    pub head: &'a mut Parts,
    /// The connection that it came by.
    pub connection: &'a ConnectionInfo,
    /// Finds the client's address, which proxies may have forwarded.
    pub client: fn(&HeaderMap) -> Option<IpAddr>,
}

impl FilterRequest<'_> {
    /// The address of the client, or of the peer if nobody has forwarded the request.
    pub(crate) fn client(&self) -> IpAddr {
        (self.client)(&self.head.headers).unwrap_or(self.connection.peer_address.ip())
    }

    /// The request as matchers see it.
    pub(crate) fn view(&self) -> RequestView<'_> {
        RequestView::new(self.head, self.connection)
    }
}

/// An answer that a filter gives in place of an endpoint.
#[derive(Clone, Debug)]
pub struct LocalReply {
    /// The response's status.
    pub status: StatusCode,
    /// It may be empty.
    pub body: Bytes,
    /// They replace the proxy's own.
    pub headers: HeaderMap,
    /// Sent as a gRPC response to any client. Without it, a gRPC client gets the gRPC status that `status` maps to.
    pub grpc_status: Option<u32>,
    /// For metrics and access logs.
    pub flags: Flags,
    /// Why, for the access log.
    pub details: Option<Arc<str>>,
}

impl LocalReply {
    /// An answer with a text.
    pub fn new(status: StatusCode, body: &'static str) -> Self {
        Self {
            status,
            body: Bytes::from_static(body.as_bytes()),
            headers: HeaderMap::new(),
            grpc_status: None,
            flags: Flags::default(),
            details: None,
        }
    }
}

/// Left in a request's extensions: a policy on trial would have refused the request.
#[derive(Clone, Debug)]
pub struct DryRun(pub String);

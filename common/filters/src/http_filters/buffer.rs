//! The limit on request bodies. Source: Envoy's `envoy.filters.http.buffer`.
//!
//! - Nothing is buffered. A declared length is checked immediately; the proxy counts any other body while it streams.
//! - The proxy decides about a request that claims to be gRPC, because its exemption depends on the chosen cluster.

use std::sync::Arc;

use http::Version;
use message::known::CONTENT_LENGTH;
use proto::{envoy::extensions::filters::http::buffer::v3::Buffer, google::protobuf::Any};

use super::{Decision, FilterRequest, HttpFilter, LocalReply};
use crate::{
    is_grpc,
    protobuf::{XdsError, number, reject_unread_fields, unpack},
};

/// The maximum size of a request's body, in bytes. The filter stores it in the request's extensions.
#[derive(Clone, Copy, Debug)]
pub struct RequestBodyLimit(pub u64);

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: Buffer = unpack(config)?;
    let bytes = number(wire.max_request_bytes.take()).ok_or(XdsError::Missing("max_request_bytes"))?;
    reject_unread_fields(&wire)?;
    Ok(Arc::new(RequestBodyLimit(bytes.into())))
}

impl HttpFilter for RequestBodyLimit {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let head = &mut *request.head;
        let claims_grpc = head.version == Version::HTTP_2 && is_grpc(&head.headers);
        let declared = head.headers.get_number::<u64>(CONTENT_LENGTH);
        if !claims_grpc && declared.is_some_and(|bytes| bytes > self.0) {
            return Decision::LocalReply(LocalReply::body_too_large());
        }
        // Both the listener and the route may have a limit.
        let Self(lowest) = head.extensions.get_or_insert(*self);
        *lowest = self.0.min(*lowest);
        Decision::Continue
    }
}

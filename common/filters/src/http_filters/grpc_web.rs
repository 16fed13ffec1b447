//! gRPC-Web: recognizes the calls of browsers, and rewrites their headers to those of a gRPC call. The proxy translates
//! the bodies and the response.

use http::header::ACCEPT;
use message::known::{CONTENT_LENGTH, CONTENT_TYPE, TE};

use super::{Decision, FilterRequest, HttpFilter};

/// The filter, which has no settings.
#[derive(Debug)]
pub(super) struct GrpcWeb;

/// The encoding of a gRPC-Web body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebEncoding {
    /// The binary form, whose messages are framed as in gRPC.
    Binary,
    /// The text form.
    Base64,
}

/// Marks a request that came as gRPC-Web.
#[derive(Clone, Copy, Debug)]
pub struct GrpcWebCall {
    /// The encoding of the request.
    pub request: WebEncoding,
    /// The encoding that the client accepts.
    pub response: WebEncoding,
}

impl WebEncoding {
    /// The encoding that a media type names; `None` if it is not one of gRPC-Web.
    pub fn of(media_type: &[u8]) -> Option<Self> {
        match media_type.strip_prefix(b"application/grpc-web")? {
            b"" | b"+proto" => Some(Self::Binary),
            b"-text" | b"-text+proto" => Some(Self::Base64),
            _ => None,
        }
    }

    /// The `content-type` of a message in this encoding.
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Binary => "application/grpc-web+proto",
            Self::Base64 => "application/grpc-web-text+proto",
        }
    }
}

impl HttpFilter for GrpcWeb {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let headers = &mut request.head.headers;
        let Some(sent) = headers.get(CONTENT_TYPE).and_then(WebEncoding::of) else { return Decision::Continue };
        let accepted = headers.get(ACCEPT).and_then(WebEncoding::of).unwrap_or(WebEncoding::Binary);
        headers.remove(CONTENT_LENGTH);
        headers.insert(CONTENT_TYPE, "application/grpc");
        headers.insert(TE, "trailers");
        // Clients of gRPC-Web cannot read compressed messages.
        headers.insert("grpc-accept-encoding", "identity");
        request.head.extensions.insert(GrpcWebCall { request: sent, response: accepted });
        Decision::Continue
    }
}

//! Translates the body of a gRPC response to gRPC-Web while it streams. Source: gRPC's `doc/PROTOCOL-WEB.md`.
//!
//! - Browsers cannot read trailers. They get them as the last message of the body.
//! - No message is buffered. At most three bytes wait for the rest of their group of Base64.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use filters::WebEncoding;
use http::HeaderMap;
use http_body::Frame;

use crate::body::GrpcMessages;

/// The first byte of the message that holds the trailers.
const TRAILERS_FLAG: u8 = 0x80;

/// Writes the frames of a gRPC response as the body of a gRPC-Web response.
#[derive(Debug)]
pub(super) struct ResponseEncoder {
    encoding: WebEncoding,
    messages: GrpcMessages,
    /// The beginning of a group of three bytes.
    rest: Vec<u8>,
}

impl ResponseEncoder {
    pub(super) fn new(encoding: WebEncoding) -> Self {
        Self { encoding, messages: GrpcMessages::default(), rest: Vec::new() }
    }

    pub(super) fn encode(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        let data = frame.into_data().unwrap_or_else(|other| other.trailers_ref().map_or_default(as_message));
        Frame::data(match self.encoding {
            WebEncoding::Binary => data,
            WebEncoding::Base64 => self.base64(&data),
        })
    }

    /// Pads only at the end of a message, which the client must be able to read before the next one comes.
    fn base64(&mut self, data: &[u8]) -> Bytes {
        self.messages.read(data);
        self.rest.extend_from_slice(data);
        let waiting = if self.messages.is_between_messages() { 0 } else { self.rest.len() % 3 };
        let (ready, rest) = self.rest.split_at(self.rest.len() - waiting);
        let text = STANDARD.encode(ready);
        self.rest = rest.to_vec();
        text.into()
    }
}

fn as_message(trailers: &HeaderMap) -> Bytes {
    let lines = trailers.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes(), b"\r\n"]);
    let text: Vec<u8> = lines.flatten().copied().collect();
    let length = u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[TRAILERS_FLAG], &length[..], &text].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(bytes: &[u8], size: usize) -> impl Iterator<Item = Frame<Bytes>> {
        bytes.chunks(size).map(|part| Frame::data(Bytes::copy_from_slice(part)))
    }

    #[test]
    fn a_response_is_padded_only_after_a_message() {
        let trailers = HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 0.into())]);
        for (encoding, expected) in [
            (WebEncoding::Binary, &b"\0\0\0\0\x02ok\x80\0\0\0\x0fgrpc-status:0\r\n"[..]),
            (WebEncoding::Base64, b"AAAAAAJvaw==gAAAAA9ncnBjLXN0YXR1czowDQo="),
        ] {
            for size in 1..=7 {
                let mut encoder = ResponseEncoder::new(encoding);
                let all = frames(b"\0\0\0\0\x02ok", size).chain([Frame::trailers(trailers.clone())]);
                let body: Vec<u8> = all.flat_map(|frame| encoder.encode(frame).into_data().unwrap()).collect();
                assert_eq!(body, expected, "{encoding:?} {size}");
            }
        }
    }
}

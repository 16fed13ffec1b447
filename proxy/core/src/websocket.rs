//! The two forms of a protocol upgrade, such as a WebSocket's handshake: `Upgrade` in HTTP/1.1, and extended `CONNECT` in HTTP/2 (RFC 8441).

use base64::{Engine, prelude::BASE64_STANDARD};
use h2::ext::Protocol;
use http::{
    HeaderMap, HeaderValue, Method, Request, StatusCode,
    header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE},
    response,
};
use sha1::{Digest, Sha1};

/// A server appends it to the client's key. Source: RFC 6455, section 1.3.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Sets the headers of a message that switches protocols.
pub(crate) fn mark_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// An upgrade request that goes to an endpoint over HTTP/2.
pub(crate) struct ExtendedConnect {
    protocol: HeaderValue,
    key: Option<HeaderValue>,
}

impl ExtendedConnect {
    /// Converts the request to an extended `CONNECT`; `None` if it requests no upgrade.
    pub(crate) fn begin<B>(request: &mut Request<B>) -> Option<Self> {
        let protocol = request.headers_mut().remove(UPGRADE)?;
        request.headers_mut().remove(CONNECTION);
        *request.method_mut() = Method::CONNECT;
        request
            .extensions_mut()
            .insert(Protocol::from(&*String::from_utf8_lossy(protocol.as_bytes()).to_ascii_lowercase()));
        Some(Self { protocol, key: request.headers().get(SEC_WEBSOCKET_KEY).cloned() })
    }

    /// Converts the endpoint's successful response to an HTTP/1.1 upgrade response.
    pub(crate) fn accepted(self, head: &mut response::Parts) {
        head.status = StatusCode::SWITCHING_PROTOCOLS;
        mark_upgrade(&mut head.headers, self.protocol);
        if let Some(key) = self.key {
            let digest = Sha1::new().chain_update(key).chain_update(WEBSOCKET_GUID).finalize();
            head.headers.insert(SEC_WEBSOCKET_ACCEPT, base64(&digest));
        }
    }
}

/// A value for `sec-websocket-key`.
pub(crate) fn new_key() -> HeaderValue {
    base64(&rand::random::<[u8; 16]>())
}

fn base64(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(BASE64_STANDARD.encode(bytes)).expect("Base64 is ASCII")
}

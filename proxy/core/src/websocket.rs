//! The two forms of a protocol upgrade, such as a WebSocket's handshake: `Upgrade` in HTTP/1.1, and extended `CONNECT`
//! in HTTP/2 (RFC 8441).

use base64::{Engine, prelude::BASE64_STANDARD};
use h2::ext::Protocol;
use http::{
    StatusCode,
    header::{SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY},
};
use message::{
    Headers, ResponseHead,
    known::{CONNECTION, UPGRADE},
};
use sha1::{Digest, Sha1};

/// A server appends this GUID to the client's `Sec-WebSocket-Key` before hashing it. Source: RFC 6455, section 1.3.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Sets the headers of a message that switches protocols.
pub(crate) fn mark_upgrade(headers: &mut Headers, protocol: &[u8]) {
    headers.insert(CONNECTION, "upgrade");
    headers.insert(UPGRADE, protocol);
}

/// An upgrade request that goes to an endpoint over HTTP/2.
pub(crate) struct ExtendedConnect {
    protocol: Vec<u8>,
    key: Option<Vec<u8>>,
}

impl ExtendedConnect {
    /// `None` if the request with these headers asks for no upgrade.
    pub(crate) fn of(headers: &Headers) -> Option<Box<Self>> {
        let protocol = headers.get(UPGRADE)?.to_vec();
        Some(Box::new(Self { protocol, key: headers.get(SEC_WEBSOCKET_KEY).map(<[u8]>::to_vec) }))
    }

    /// The value of `:protocol`.
    pub(crate) fn protocol(&self) -> Protocol {
        Protocol::from(&*String::from_utf8_lossy(&self.protocol).to_ascii_lowercase())
    }

    /// Converts the endpoint's successful response to an HTTP/1.1 upgrade response.
    pub(crate) fn accepted(&self, head: &mut ResponseHead) {
        head.status = StatusCode::SWITCHING_PROTOCOLS;
        mark_upgrade(&mut head.headers, &self.protocol);
        if let Some(key) = &self.key {
            let digest = Sha1::new().chain_update(key).chain_update(WEBSOCKET_GUID).finalize();
            head.headers.insert(SEC_WEBSOCKET_ACCEPT, BASE64_STANDARD.encode(digest));
        }
    }
}

/// A value for `sec-websocket-key`.
pub(crate) fn new_key() -> String {
    BASE64_STANDARD.encode(rand::random::<[u8; 16]>())
}

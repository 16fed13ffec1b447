//! The headers that describe one connection, and that a proxy does not forward (RFC 9110, section 7.6.1).

use std::collections::BTreeSet;

use codecs::http2::strip_connection_headers;
use message::{
    Headers,
    known::{self, CONNECTION, KnownHeaders, UPGRADE},
};

/// Headers that a `connection` header cannot remove: the proxy's own, and those that frame the message.
const PROTECTED: KnownHeaders = KnownHeaders::of(&[
    known::CONTENT_LENGTH,
    known::HOPS,
    known::HOST,
    known::X_FORWARDED_CLIENT_CERT,
    known::X_FORWARDED_FOR,
    known::X_FORWARDED_PROTO,
    known::X_REQUEST_ID,
]);

/// Removes the hop-by-hop headers: the usual ones, and those that the `connection` header lists.
pub(super) fn strip_hop_by_hop(headers: &mut Headers) {
    // The usual option names a header that is removed anyway.
    if headers.get_all(CONNECTION).any(|options| !options.eq_ignore_ascii_case(b"keep-alive")) {
        let listed: BTreeSet<_> = headers.get_list(CONNECTION).map(<[u8]>::to_ascii_lowercase).collect();
        headers
            .retain(|header| PROTECTED.contains(header.known) || !listed.contains(&header.name.to_ascii_lowercase()));
    }
    strip_connection_headers(headers);
}

/// The protocols of a valid upgrade request. An offer of HTTP/2 or TLS is ignored, and its client continues with
/// HTTP/1.1: such a tunnel would carry requests that no policy sees.
pub(super) fn requested_upgrade(headers: &Headers) -> Option<Vec<u8>> {
    let value = headers.get_str(UPGRADE).filter(|value| value.is_ascii())?;
    let mut names = value.split(',').map(|protocol| protocol.split('/').next().unwrap_or_default().trim());
    let is_ignored = names.any(|name| ["h2c", "h2", "http", "tls"].iter().any(|one| name.eq_ignore_ascii_case(one)));
    (!is_ignored && headers.has_token(CONNECTION, "upgrade")).then(|| value.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = Headers::from_iter([
            ("connection", "close, X-Mine, host"),
            ("keep-alive", "1"),
            ("proxy-connection", "x"),
            ("transfer-encoding", "chunked"),
            ("te", "gzip"),
            ("x-mine", "1"),
            ("host", "h"),
            ("x-other", "1"),
        ]);
        strip_hop_by_hop(&mut headers);
        assert_eq!(headers.joined().keys().collect::<Vec<_>>(), ["host", "x-other"]);
        headers.insert(known::TE, "trailers");
        strip_hop_by_hop(&mut headers);
        assert!(headers.contains(known::TE));
    }

    #[test]
    fn an_upgrade_needs_both_headers() {
        let mut headers = Headers::from_iter([(UPGRADE, "websocket")]);
        assert_eq!(requested_upgrade(&headers), None);
        headers.insert(CONNECTION, "keep-alive, Upgrade");
        assert_eq!(requested_upgrade(&headers), Some("websocket".into()));
        for (protocols, passes) in [("SPDY/3.1", true), ("tcp, H2C", false), ("TLS/1.2", false), ("HTTP/2.0", false)] {
            headers.insert(UPGRADE, protocols);
            assert_eq!(requested_upgrade(&headers).is_some(), passes, "{protocols}");
        }
    }
}

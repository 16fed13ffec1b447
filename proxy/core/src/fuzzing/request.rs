//! Parses and normalizes requests from arbitrary bytes.

use bytes::BytesMut;
use codecs::http1::{BodyLength, Decoded, Decoder, HeadLimits, take_request, take_response};
use filters::{EscapedSlashes, PathRules, RequestRules, normalize};
use http::{Method, Request, Uri, Version, header::HOST};
use message::RequestHead;

/// Normalizes a request, and checks that the result is unambiguous. The first of `bytes` chooses method, version and
/// rules; then follows an HTTP/1.1 message, or the `host` header, a zero and the target.
///
/// # Panics
/// If the normalized form is ambiguous, or changes when it is normalized again.
pub fn request(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let escaped_slashes = if kind & 4 == 0 { EscapedSlashes::Keep } else { EscapedSlashes::Unescape };
    let paths = PathRules { normalize: true, merge_slashes: kind & 8 != 0, escaped_slashes };
    let rules = RequestRules { uri_bytes_max: 8 << 10, paths, upper_case_methods: true };
    if let Some(parts) = parse_any(rest) {
        return check(parts, rules);
    }
    let (host, target) = match rest.iter().position(|byte| *byte == 0) {
        Some(end) => (Some(&rest[..end]), &rest[end + 1..]),
        None => (None, rest),
    };
    let Ok(uri) = Uri::try_from(target) else { return };
    let mut request = Request::builder()
        .method(if kind & 1 == 0 { Method::GET } else { Method::OPTIONS })
        .version(if kind & 2 == 0 { Version::HTTP_11 } else { Version::HTTP_2 })
        .uri(uri);
    if let Some(host) = host {
        request = request.header(HOST, host);
    }
    let Ok(request) = request.body(()) else { return };
    check(request.into_parts().0.into(), rules);
}

/// Parses arbitrary bytes as a request or a response, with its body.
fn parse_any(bytes: &[u8]) -> Option<RequestHead> {
    let limits = HeadLimits { bytes: 16 << 10, headers: 100, target_bytes: 8 << 10, requires_crlf: false };
    let body = |length: BodyLength, mut input: BytesMut| {
        let mut decoder = Decoder::from(length);
        while let Ok(Decoded::Data(_) | Decoded::Trailers(_)) = decoder.decode(&mut input) {}
    };
    let mut input = BytesMut::from(bytes);
    if let Ok(Some(head)) = take_response(&mut input, &mut 0, &Method::GET, limits) {
        body(head.length, input);
        return None;
    }
    let mut input = BytesMut::from(bytes);
    let head = take_request(&mut input, &mut 0, limits).ok()??;
    body(head.length, input);
    Some(head.head)
}

fn check(mut parts: RequestHead, rules: RequestRules) {
    if normalize(&mut parts, rules).is_err() {
        return;
    }
    let uri = parts.uri.clone();
    let headers = parts.headers.joined();
    assert_eq!(normalize(&mut parts, rules), Ok(()), "{uri:?}");
    assert_eq!((&parts.uri, &parts.headers.joined()), (&uri, &headers));
    assert!(uri.authority().is_none() && uri.scheme().is_none(), "{uri:?}");
    let host = parts.headers.get_str(HOST).expect("text");
    assert!(!host.bytes().any(|byte| byte.is_ascii_uppercase()), "{host:?}");
    let path = uri.path();
    if path != "*" {
        assert!(path.starts_with('/') && !path.starts_with("//") && !path.contains('\\'), "{path:?}");
        assert!(!path.split('/').any(|segment| matches!(segment, "." | "..")), "{path:?}");
        assert!(!rules.paths.merge_slashes || !path.contains("//"), "{path:?}");
        assert!(rules.paths.escaped_slashes == EscapedSlashes::Keep || !path.contains("%2F"), "{path:?}");
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Parts of a target that need normalization.
    fn piece() -> impl Strategy<Value = String> {
        prop_oneof![
            "[a-z0-9]{1,3}",
            Just("/".to_owned()),
            Just("..".to_owned()),
            Just("%25".to_owned()),
            Just("%2".to_owned()),
            "%[2-7][0-9a-fA-F]",
            "[?#*@:;\\\\]",
            Just("http://".to_owned()),
        ]
    }

    /// A framing header, valid or malformed.
    fn line() -> impl Strategy<Value = String> {
        prop_oneof![
            "(host|content-length|transfer-encoding|x)[ ]?: ?(chunked|gzip|[0-9]{1,3}|a)(, chunked)?\r?\n",
            Just("host: a\r\n".to_owned()),
            Just("transfer-encoding: chunked\r\n".to_owned()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_normalized_request_is_unambiguous(kind: u8, host in "[aZ.:0\\[\\]-]{0,6}", target in vec(piece(), 0..12)) {
            let host = if host.is_empty() { String::new() } else { host + "\0/" };
            let target = target.concat();
            request(&[&[kind], host.as_bytes(), target.as_bytes()].concat());
        }

        #[test]
        fn any_lines_are_accepted_or_rejected(lines in vec(line(), 0..6), body in vec(any::<u8>(), 0..20)) {
            let head = format!("\0GET / HTTP/1.1\r\n{}\r\n", lines.concat());
            request(&[head.as_bytes(), &body].concat());
        }

        #[test]
        fn any_bytes_are_accepted_or_rejected(bytes in vec(any::<u8>(), 0..60)) {
            request(&bytes);
        }
    }
}

//! Detects cross-origin browser requests. A page in a browser on this host or in its network can send them to the admin
//! server.
//!
//! - In a cross-origin request, a browser sends the page's origin in `Origin`.
//! - A page can make its hostname resolve to this server (DNS rebinding). Then `Host` has a name of the public DNS. No
//!   legitimate client uses such a name on loopback. Other hosts may use the proxy's name, but not in a browser, which
//!   sends `Accept-Language`.

use std::net::IpAddr;

use filters::without_port;
use http::{
    HeaderMap, HeaderValue,
    header::{ACCEPT_LANGUAGE, HOST, ORIGIN},
};

/// Whether a web page may have sent a request with these headers to the address `local`.
pub(super) fn is_cross_origin(headers: &HeaderMap, local: IpAddr) -> bool {
    let host = headers.get(HOST).map_or_default(HeaderValue::as_bytes);
    let is_cross_origin = |origin: &HeaderValue| origin.as_bytes().strip_prefix(b"http://") != Some(host);
    if headers.get(ORIGIN).is_some_and(is_cross_origin) {
        return true;
    }
    let is_browser = local.to_canonical().is_loopback() || headers.contains_key(ACCEPT_LANGUAGE);
    is_browser && !std::str::from_utf8(host).is_ok_and(is_local_name)
}

/// Whether `host` is an address, or a name that the public DNS does not have.
fn is_local_name(host: &str) -> bool {
    let name = without_port(host);
    let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    address.parse::<IpAddr>().is_ok() || !name.contains('.') || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browser_requests_are_distinguished_from_other_clients() {
        let loopback = "127.0.0.1";
        let reachable = "10.0.0.7";
        for (local, lines, expected) in [
            (loopback, "host: 127.0.0.1:15000", false),
            (loopback, "host: localhost:15000", false),
            (loopback, "host: [::1]:15000", false),
            (loopback, "host: [::1]", false),
            (loopback, "", false),
            (loopback, "host: node-7:15000", false),
            (loopback, "host: localhost:15000\norigin: http://localhost:15000\naccept-language: en", false),
            (loopback, "host: localhost:15000\norigin: http://localhost:3000", true),
            (loopback, "host: localhost:15000\norigin: https://example.com", true),
            (loopback, "host: localhost:15000\norigin: null", true),
            (loopback, "host: rebound.example.com:15000", true),
            (loopback, "host: 127.0.0.1.example.com", true),
            (reachable, "host: node-7.example.com:15000", false),
            (reachable, "host: rebound.example.com:15000\naccept-language: en", true),
            (reachable, "host: 10.0.0.7:15000\naccept-language: en", false),
            (reachable, "host: 10.0.0.7:15000\norigin: https://example.com", true),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in lines.lines().filter_map(|line| line.split_once(": ")) {
                headers.insert(name.parse::<http::HeaderName>().expect("a name"), value.parse().expect("a value"));
            }
            assert_eq!(is_cross_origin(&headers, local.parse().expect("an address")), expected, "{local} {lines}");
        }
    }
}

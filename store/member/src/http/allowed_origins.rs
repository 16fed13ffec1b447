//! Protects the client port from cross-origin requests and DNS rebinding.
//!
//! - A web page can make a user's browser send requests to a server that only this user reaches. The browser
//!   names the page in the header `Origin`. A request with an origin that is not allowed is rejected. Other clients,
//!   such as curl and etcd's clients, send no such header.
//! - By DNS rebinding, the page's own host name resolves to the address of this server, and the browser takes both for
//!   the same origin. So a plaintext request for an unknown host name is rejected. With TLS, the certificate ensures
//!   the name.

use std::net::IpAddr;

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use tonic::body::Body;

use crate::http::response;

/// Allows every origin, or every host.
const ANY: &str = "*";

/// Allowed origins and hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpAccess {
    /// Origins whose web pages may use the client port, such as `https://ui.example`. `*`: all.
    pub cors: Vec<String>,
    /// Host names in plaintext requests, besides IP addresses and `localhost`. `*`: all.
    pub host_whitelist: Vec<String>,
}

impl HttpAccess {
    /// The response to a request that a web page may not send; `None` if it is allowed. `secure`: it came by TLS.
    /// `is_web_ui`: the path is one of this server's web UI.
    pub(crate) fn reject<B>(&self, request: &Request<B>, secure: bool, is_web_ui: bool) -> Option<Response<Body>> {
        let host = host(request);
        if !secure && !self.allows_host(&host) {
            let text = format!(
                "\nthe request was rejected: this server does not serve plaintext requests for host {host:?}\n\n\
                 Either\n- use TLS,\n- use the server's IP address, or\n- start the server with --host-whitelist {host:?}\n\n\
                 Without this check any web page could reach the server through a browser (CVE-2018-5702).\n\n"
            );
            return Some(response::text(StatusCode::MISDIRECTED_REQUEST, text));
        }
        let origin = self.rejected_origin(request.headers())?;
        if is_web_ui && is_same_origin(origin, request, secure) {
            return None;
        }
        let text = format!(
            "\nthe request was rejected: web pages of {origin:?} may not use this server\n\n\
             To allow them, start the server with --cors {origin:?}.\n\n"
        );
        Some(response::text(StatusCode::FORBIDDEN, text))
    }

    /// An origin in the request that is not allowed.
    pub(crate) fn rejected_origin<'a>(&self, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
        request.get_all(header::ORIGIN).iter().find(|origin| !self.allows_origin(origin))
    }

    /// Adds the CORS headers to the response to an allowed request.
    pub(crate) fn add_cors_headers(&self, request: &HeaderMap, response: &mut HeaderMap) {
        let any = self.cors.iter().any(|listed| listed == ANY).then(|| HeaderValue::from_static(ANY));
        let Some(origin) = any.or_else(|| request.get(header::ORIGIN).cloned()) else { return };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        response.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }

    fn allows_origin(&self, origin: &HeaderValue) -> bool {
        self.cors.iter().any(|listed| listed == ANY || listed.as_bytes() == origin.as_bytes())
    }

    fn allows_host(&self, host: &str) -> bool {
        let is_fixed = host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok();
        is_fixed || self.host_whitelist.iter().any(|listed| listed == ANY || listed.eq_ignore_ascii_case(host))
    }
}

/// The requested host with its port.
fn request_authority<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    request.uri().authority().map(http::uri::Authority::as_str).or(header).unwrap_or_default()
}

/// Whether the request is same-origin.
fn is_same_origin<B>(origin: &HeaderValue, request: &Request<B>, secure: bool) -> bool {
    let scheme = if secure { "https" } else { "http" };
    origin.as_bytes().eq_ignore_ascii_case(format!("{scheme}://{}", request_authority(request)).as_bytes())
}

/// The requested host without its port.
fn host<B>(request: &Request<B>) -> String {
    let requested = request_authority(request);
    match requested.parse::<http::uri::Authority>() {
        Ok(authority) => authority.host().trim_start_matches('[').trim_end_matches(']').to_owned(),
        Err(_) => requested.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[&str]) -> Vec<String> {
        entries.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn plaintext_is_served_only_for_allowed_hosts() {
        let cases = [
            (list(&["*"]), "evil.example", true),
            (list(&[]), "evil.example", false),
            (list(&[]), "localhost:2379", true),
            (list(&[]), "127.0.0.1.evil.example", false),
            (list(&[]), "10.0.0.1:2379", true),
            (list(&[]), "[::1]:2379", true),
            (list(&["etcd.example"]), "Etcd.example:2379", true),
            (list(&["etcd.example"]), "evil.example", false),
            (list(&["etcd.example"]), "", false),
        ];
        for (host_whitelist, host, is_served) in cases {
            let access = HttpAccess { host_whitelist, ..HttpAccess::default() };
            let request = Request::builder().header("host", host).body(()).unwrap();
            let rejected = access.reject(&request, false, false).map(|response| response.status());
            assert_eq!(rejected, (!is_served).then_some(StatusCode::MISDIRECTED_REQUEST), "{access:?} {host}");
            assert!(access.reject(&request, true, false).is_none(), "{access:?} {host}");
        }
    }

    #[test]
    fn only_web_pages_of_allowed_origins_are_served() {
        let cases = [
            (list(&["*"]), None, Ok(Some("*"))),
            (list(&["*"]), Some("https://a"), Ok(Some("*"))),
            (list(&[]), None, Ok(None)),
            (list(&[]), Some("https://a"), Err(StatusCode::FORBIDDEN)),
            (list(&[]), Some("null"), Err(StatusCode::FORBIDDEN)),
            (list(&["https://a"]), Some("https://a"), Ok(Some("https://a"))),
            (list(&["https://a"]), Some("https://b"), Err(StatusCode::FORBIDDEN)),
            (list(&["https://a"]), None, Ok(None)),
        ];
        for (cors, origin, expected) in cases {
            let access = HttpAccess { cors, ..HttpAccess::default() };
            let mut request = Request::builder().header("host", "localhost");
            if let Some(origin) = origin {
                request = request.header("origin", origin);
            }
            let request = request.body(()).unwrap();
            let mut response = HeaderMap::new();
            access.add_cors_headers(request.headers(), &mut response);
            let allowed = response.get("access-control-allow-origin").map(|value| value.to_str().unwrap());
            let rejected = access.reject(&request, false, false).map(|rejected| rejected.status());
            let is_served = rejected.map_or(Ok(allowed), Err);
            assert_eq!(is_served, expected, "{access:?} {origin:?}");
        }
    }
    #[test]
    fn same_origin_requests_are_allowed_only_for_the_web_ui() {
        let access = HttpAccess::default();
        let rejects = |origin: &str, is_web_ui| {
            let request =
                Request::builder().header("host", "localhost:2379").header("origin", origin).body(()).unwrap();
            access.reject(&request, false, is_web_ui).is_some()
        };
        assert!(!rejects("http://localhost:2379", true));
        assert!(rejects("http://localhost:2379", false), "not a path of the web UI");
        assert!(rejects("https://localhost:2379", true) && rejects("http://localhost:8080", true));
    }
}

//! The request headers that every app propagates to the services it calls. Tracing and routing by user depend on them.

use http::{HeaderMap, HeaderName};

/// The name of the signed-in user. Istio's sample routes match it.
pub(super) const END_USER: HeaderName = HeaderName::from_static("end-user");

const FORWARDED: [&str; 13] = [
    "x-request-id",
    "traceparent",
    "tracestate",
    "b3",
    "x-b3-traceid",
    "x-b3-spanid",
    "x-b3-parentspanid",
    "x-b3-sampled",
    "x-b3-flags",
    "end-user",
    "user-agent",
    "cookie",
    "x-ot-span-context",
];

/// The headers of `incoming` that an outgoing request must have.
pub(super) fn forwarded(incoming: &HeaderMap) -> HeaderMap {
    let mut outgoing = HeaderMap::new();
    for name in FORWARDED {
        for value in incoming.get_all(name) {
            outgoing.append(HeaderName::from_static(name), value.clone());
        }
    }
    outgoing
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_allowlisted_headers_are_propagated() {
        let mut incoming = HeaderMap::new();
        for name in ["x-request-id", "traceparent", "end-user", "authorization", "host", "content-length"] {
            incoming.insert(HeaderName::from_static(name), HeaderValue::from_static("1"));
        }
        let outgoing = forwarded(&incoming);
        let mut names: Vec<_> = outgoing.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["end-user", "traceparent", "x-request-id"]);
    }
}

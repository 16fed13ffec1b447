//! The filters that change headers as ingress-nginx does: the forwarded headers of a request, and the `Location` of a
//! response.

use std::sync::Arc;

use http::{Extensions, HeaderValue, header::LOCATION};
use message::{
    Headers,
    known::{X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PORT},
};
use proto::route::{self as wire, ForwardedHeaders};

use super::{Decision, FilterRequest, HttpFilter, client_certificate};
use crate::{PublicAuthority, RecordedAttributes, Sanitizer, format::Format, protobuf::XdsError};

const REAL_IP: &str = "x-real-ip";
const ORIGINAL_FORWARDED_FOR: &str = "x-original-forwarded-for";
const SCHEME_HEADERS: [&str; 2] = ["x-forwarded-scheme", "x-scheme"];

impl HttpFilter for ForwardedHeaders {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        // A CGI application would take `Proxy` for its HTTP proxy (CVE-2016-5385).
        let own = [REAL_IP, ORIGINAL_FORWARDED_FOR, "proxy"].into_iter().chain(SCHEME_HEADERS);
        // An application may trust the headers of a client certificate also on a host that asks for none.
        own.chain(client_certificate::HEADERS).for_each(|name| sanitizer.reserve(name));
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let client = request.client().to_string();
        let [scheme, authority] = [request.view().scheme, PublicAuthority::of(request.head)].map(str::to_owned);
        let port = PublicAuthority::port_of(request.head).map_or(self.port, u32::from);
        let headers = &mut request.head.headers;
        let is_valid =
            |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-' || (*byte == b'_' && self.allows_underscores);
        headers.retain(|header| header.name.iter().all(is_valid));
        // The gateway has appended its peer to `X-Forwarded-For`, so the part before the last comma is the original
        // value.
        if let Some((sent, _)) = headers.get_str(X_FORWARDED_FOR).and_then(|hops| hops.rsplit_once(',')) {
            let sent = sent.to_owned();
            headers.insert(ORIGINAL_FORWARDED_FOR, sent);
        }
        if !self.keeps_hops {
            headers.insert(X_FORWARDED_FOR, &client);
        }
        headers.insert(X_FORWARDED_HOST, authority);
        headers.insert_number(X_FORWARDED_PORT, port);
        headers.insert(REAL_IP, client);
        headers.extend(SCHEME_HEADERS.map(|name| (name, &scheme)));
        Decision::Continue
    }

    /// An authorization service may decide by these headers.
    fn is_rechecked(&self) -> bool {
        true
    }

    fn is_indeterminate(&self, _request: &FilterRequest<'_>, _recorded: RecordedAttributes) -> bool {
        false
    }
}

/// The beginning of a `Location`, and its replacement. Source: nginx's `proxy_redirect`.
#[derive(Debug)]
struct LocationRewrite([Format; 2]);

/// Stored in a request's extensions: the two strings of its [`LocationRewrite`].
#[derive(Clone)]
struct Replacement([String; 2]);

pub(super) fn location_rewrite(wire: &wire::LocationRewrite) -> Result<Arc<dyn HttpFilter>, XdsError> {
    Ok(Arc::new(LocationRewrite([Format::compile(&wire.from)?, Format::compile(&wire.to)?])))
}

impl HttpFilter for LocationRewrite {
    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let record = request.stream_info();
        request.head.extensions.insert(Replacement(self.0.each_ref().map(|format| format.text(&record, ""))));
        Decision::Continue
    }

    fn response(&self, filter_state: &Extensions, headers: &mut Headers) {
        if let Some(Replacement([from, to])) = filter_state.get()
            && let Some(rest) = headers.get_str(LOCATION).and_then(|location| location.strip_prefix(from))
            && let Ok(location) = HeaderValue::try_from(format!("{to}{rest}"))
        {
            headers.insert(LOCATION, location);
        }
    }
}

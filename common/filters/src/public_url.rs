//! Derives the scheme, the host and the port that a client has used, which a load balancer may have changed.
//!
//! - A gateway derives them once, before routing. The scheme goes into `x-forwarded-proto`, where Envoy has it too.
//!   The host and the port become the request's [`PublicAuthority`].
//! - Many load balancers pass a client's own `x-forwarded-host` on. So that host counts only where a listener asks for
//!   it, and only in URLs and headers. Routes, policies and the keys of cookies depend on `Host` alone.

use std::collections::BTreeMap;

use http::uri::Authority;
use message::{
    Headers, RequestHead,
    known::{HOST, KnownHeader, X_FORWARDED_HOST, X_FORWARDED_PORT, X_FORWARDED_PROTO},
};

use crate::{ConnectionInfo, protobuf::XdsError, ranges::Ranges, without_port};

/// What a header of the PROXY protocol says about the client's connection to the load balancer.
#[derive(Clone, Copy, Debug)]
pub struct ProxiedConnection {
    /// The destination port.
    pub port: u16,
    /// Whether the SSL TLV of version 2 says that the client has used TLS.
    pub has_tls: bool,
}

/// Which statements of a load balancer a listener believes.
#[derive(Clone, Debug, Default)]
pub struct PublicUrlRules {
    https_port: Option<u16>,
    trusts_forwarded_host: bool,
    trusted_ranges: Ranges,
}

impl PublicUrlRules {
    /// The key of the listener's metadata that has the following fields.
    pub const METADATA: &str = "meshstore.public_url";
    /// The destination port in a PROXY header that means HTTPS.
    pub const HTTPS_PORT: &str = "https_port";
    /// The field that is present if trusted proxies set `x-forwarded-host` and `x-forwarded-port`.
    pub const FORWARDED_HOST: &str = "forwarded_host";
    /// The addresses of the load balancers, separated by commas. Default: any peer.
    pub const TRUSTED_RANGES: &str = "trusted_ranges";

    /// Parses the fields of a listener's metadata [`Self::METADATA`].
    pub fn compile(fields: &BTreeMap<String, String>) -> Result<Self, XdsError> {
        let https_port = fields.get(Self::HTTPS_PORT).map(|port| port.parse::<u16>()).transpose();
        let ranges = fields.get(Self::TRUSTED_RANGES).into_iter().flat_map(|all| all.split(','));
        Ok(Self {
            https_port: https_port.map_err(|error| XdsError::invalid(Self::HTTPS_PORT, error))?,
            trusts_forwarded_host: fields.contains_key(Self::FORWARDED_HOST),
            trusted_ranges: Ranges::compile(&ranges.map(str::to_owned).collect::<Vec<_>>())?,
        })
    }

    /// Derives the public URL of a request. `has_trusted_hops`: the listener expects an HTTP proxy in front of it.
    pub fn apply(
        &self,
        head: &mut RequestHead,
        connection: &ConnectionInfo,
        proxied: Option<ProxiedConnection>,
        has_trusted_hops: bool,
    ) {
        let peer = connection.load_balancer.unwrap_or(connection.peer_address).ip();
        let is_load_balancer = self.trusted_ranges.is_empty() || self.trusted_ranges.contain(peer);
        let proxied = proxied.filter(|_| is_load_balancer);
        let trusts_headers = has_trusted_hops && is_load_balancer;
        let headers = &mut head.headers;

        let has_tls = match trusts_headers.then(|| first(headers, X_FORWARDED_PROTO)).flatten() {
            _ if proxied.is_some_and(|one| one.has_tls || Some(one.port) == self.https_port) => true,
            Some(scheme) if scheme.eq_ignore_ascii_case("https") => true,
            Some(scheme) if scheme.eq_ignore_ascii_case("http") => false,
            _ => connection.tls,
        };
        headers.insert(X_FORWARDED_PROTO, if has_tls { "https" } else { "http" });

        let mut public = PublicAuthority { host: None, port: proxied.map(|one| one.port) };
        if self.trusts_forwarded_host {
            if trusts_headers {
                public.read_headers(headers);
            }
            headers.remove(X_FORWARDED_HOST);
            headers.remove(X_FORWARDED_PORT);
            headers.extend(public.host.as_ref().map(|host| (X_FORWARDED_HOST, host)));
            headers.extend(public.port.map(|port| (X_FORWARDED_PORT, port.to_string())));
        }
        if public.host.is_some() || public.port.is_some() {
            head.extensions.insert(public);
        }
    }
}

/// Stored in a request's extensions, if a load balancer has named the host or the port that the client has used.
#[derive(Clone, Debug, Default)]
pub struct PublicAuthority {
    /// In lower case. It has the port, unless that is a default one.
    host: Option<String>,
    port: Option<u16>,
}

impl PublicAuthority {
    /// The authority for a URL that is sent to the client of a request. It must not decide about access.
    pub fn of(head: &RequestHead) -> &str {
        let forwarded = head.extensions.get::<Self>().and_then(|public| public.host.as_deref());
        forwarded.or_else(|| head.headers.get_str(HOST)).unwrap_or_default()
    }

    /// The port that the client of a request has connected to. `None` unless a load balancer has named it.
    pub fn port_of(head: &RequestHead) -> Option<u16> {
        head.extensions.get::<Self>()?.port
    }

    /// Lets URLs follow the `Host` header again, after a script has replaced that header.
    pub fn forget_host(head: &mut RequestHead) {
        if let Some(public) = head.extensions.get_mut::<Self>() {
            public.host = None;
        }
    }

    fn read_headers(&mut self, headers: &Headers) {
        let port = first(headers, X_FORWARDED_PORT).and_then(|port| port.parse::<u16>().ok());
        self.port = port.or(self.port);
        let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || b"_.:[]-".contains(&byte);
        let host = first(headers, X_FORWARDED_HOST);
        let host = host.filter(|host| host.bytes().all(is_usual) && host.parse::<Authority>().is_ok());
        self.host = host.map(str::to_ascii_lowercase).map(|host| match port {
            // In a chain of load balancers, the second may report port 80 for a client that has used HTTPS.
            Some(port) if ![80, 443].contains(&port) && without_port(&host) == host => format!("{host}:{port}"),
            _ => host,
        });
    }
}

/// Each proxy may append to a forwarded header, so its first element is the one about the client.
fn first(headers: &Headers, name: KnownHeader) -> Option<&str> {
    str::from_utf8(headers.get_list(name).next()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trusted_load_balancer_names_the_public_url() {
        let connection = ConnectionInfo::plaintext(([10, 0, 0, 1], 1).into(), ([10, 0, 0, 2], 80).into());
        for (settings, has_trusted_hops, host, expected) in [
            ("", false, "b.test", "http://a.test"),
            ("", true, "b.test", "https://a.test"),
            ("https_port=443", false, "b.test", "https://a.test"),
            ("https_port=443 trusted_ranges=10.1.0.0/16", false, "b.test", "http://a.test"),
            ("forwarded_host=true", false, "b.test", "http://a.test"),
            ("forwarded_host=true", true, "B.test, c.test", "https://b.test:8443"),
            ("forwarded_host=true", true, "b.test:1", "https://b.test:1"),
            ("forwarded_host=true", true, "a.test@b.test", "https://a.test"),
            ("forwarded_host=true trusted_ranges=10.1.0.0/16", true, "b.test", "http://a.test"),
        ] {
            let fields = settings.split(' ').filter_map(|field| field.split_once('='));
            let fields = fields.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            let sent = [
                (HOST, "a.test"),
                (X_FORWARDED_PROTO, "HTTPS, http"),
                (X_FORWARDED_HOST, host),
                (X_FORWARDED_PORT, "8443"),
            ];
            let mut head = RequestHead { headers: Headers::from_iter(sent), ..RequestHead::default() };
            let proxied = Some(ProxiedConnection { port: 443, has_tls: false });
            PublicUrlRules::compile(&fields).unwrap().apply(&mut head, &connection, proxied, has_trusted_hops);
            let view = crate::RequestView::new(&head, &connection);
            assert_eq!(format!("{}://{}", view.scheme, PublicAuthority::of(&head)), expected, "{settings} {host}");
            assert_eq!(view.authority, "a.test");
        }
    }
}

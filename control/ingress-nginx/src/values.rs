//! The values of settings that have a type of their own.

use std::{net::Ipv4Addr, num::NonZeroU16};

use derive_more::{Display, FromStr};
use resources::{Id, Kind, is_dns_label};

use crate::snippet::format_of;

/// A resource that a setting names as `NAME` or `NAMESPACE/NAME`.
pub struct Reference {
    kind: Kind,
    namespace: Option<String>,
    name: String,
}

impl Reference {
    pub(crate) fn new(kind: Kind, text: &str) -> Self {
        let (namespace, name) = text.split_once('/').unzip();
        Self { kind, namespace: namespace.map(str::to_owned), name: name.unwrap_or(text).to_owned() }
    }

    /// The ID of the resource. A name without a namespace is in `own_namespace`.
    pub fn id(&self, own_namespace: &str) -> Id {
        Id::new(self.kind, self.namespace.as_deref().unwrap_or(own_namespace), &self.name)
    }
}

/// The protocol in which the gateway calls a backend.
#[derive(Clone, Copy, Default, Display, FromStr)]
#[display(rename_all = "UPPERCASE")]
pub enum BackendProtocol {
    /// HTTP/1.1 in plaintext.
    #[default]
    Http,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 in plaintext.
    Grpc,
    /// HTTP/2 over TLS.
    Grpcs,
}

/// How many of its checks of addresses and credentials a request has to pass.
#[derive(Clone, Copy, Default, FromStr, PartialEq, Eq)]
#[from_str(rename_all = "snake_case")]
pub enum Satisfy {
    /// Each check can deny the request.
    #[default]
    All,
    /// Each check can allow the request.
    Any,
}

/// What a host with an `auth-tls-secret` requires of its clients.
#[derive(Clone, Copy, Default, FromStr, PartialEq, Eq)]
#[from_str(rename_all = "snake_case")]
pub enum VerifyClient {
    /// A certificate of one of the CAs.
    #[default]
    On,
    /// Nothing. The host asks for no certificate.
    Off,
    /// A certificate of one of the CAs, or no certificate.
    Optional,
    /// Nothing. The host asks for a certificate, but does not verify it.
    OptionalNoCa,
}

/// The failures after which a request is tried again. Source: nginx's `proxy_next_upstream`.
#[derive(Clone, Default)]
pub struct NextUpstream {
    /// Whether no request is tried again.
    pub is_off: bool,
    /// Whether a request such as a POST is tried again, too.
    pub retries_non_idempotent: bool,
    /// The statuses that count as failures.
    pub statuses: Vec<u32>,
}

impl NextUpstream {
    pub(crate) fn new(text: &str) -> Self {
        let has = |condition: &str| text.split(' ').any(|word| word == condition);
        let statuses = [403, 404, 429, 500, 502, 503, 504].into_iter().filter(|status| has(&format!("http_{status}")));
        Self { is_off: has("off"), retries_non_idempotent: has("non_idempotent"), statuses: statuses.collect() }
    }
}

/// An `auth-url`, whose authority may have `$host`.
pub struct AuthUrlTemplate {
    has_tls: bool,
    authority: String,
    target: String,
}

/// The parts of an `auth-url` for one host.
pub struct AuthUrl {
    /// Whether the scheme is `https`.
    pub has_tls: bool,
    /// The host and the port as they are written, in lower case.
    pub authority: String,
    /// The host, without a final dot.
    pub host: String,
    /// The port, or else the default port of the scheme.
    pub port: u16,
    /// A format for the path and the query.
    pub target: String,
}

impl AuthUrlTemplate {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let target = format_of(&format!("/{}", target.strip_prefix('/').unwrap_or(target)))?;
        let template = Self { has_tls: scheme == "https", authority: authority.to_owned(), target };
        template.for_host("host").map(|_| template)
    }

    /// The URL with `own_host` in place of `$host`. `None` if that host is a wildcard, because the client must not
    /// choose the server that authorizes it.
    pub fn for_host(&self, own_host: &str) -> Option<AuthUrl> {
        let has_tls = self.has_tls;
        let authority = self.authority.replace("$http_host", own_host).replace("$host", own_host).to_ascii_lowercase();
        let (host, port) = authority.split_once(':').unwrap_or((&authority, if has_tls { "443" } else { "80" }));
        let host = host.trim_end_matches('.').to_owned();
        let port = port.parse::<NonZeroU16>().ok()?.get();
        // Local addresses are refused, because the gateway's admin port and a cloud's metadata service trust the
        // gateway's machine.
        let is_local_ip = |ip: Ipv4Addr| ip.is_loopback() || ip.is_link_local() || ip.is_unspecified();
        let is_local = host == "localhost" || host.parse().is_ok_and(is_local_ip);
        let is_valid = host.split('.').all(is_dns_label) && !is_local;
        is_valid.then(|| AuthUrl { has_tls, authority, host, port, target: self.target.clone() })
    }
}

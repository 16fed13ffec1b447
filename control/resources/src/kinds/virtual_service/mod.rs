//! Istio's `VirtualService`.

mod claims;
mod cors;
mod delegate;
mod mirror;
mod validate;

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};

use super::{ConfigKind, Names, check::Check};
use crate::{
    document::{
        GoDuration, Percent, StringMatch, Unsupported,
        field::{choice, message},
    },
    host::MESH,
};

pub use claims::{is_claim, path};
pub use cors::{CorsPolicy, UnmatchedPreflights};
pub use delegate::Delegate;
pub use mirror::HttpMirror;
pub(crate) use validate::retries;
pub use validate::{DIRECT_BODY_BYTES_MAX, ignoring_case};

message! {
    /// How requests to some hosts are routed.
    VirtualService {
        /// A virtual service without hosts is a delegate.
        hosts: Vec<String>,
        /// `NAMESPACE/NAME`, `NAME` for a gateway of the same namespace, or `mesh` for all sidecars; empty means `mesh`.
        gateways: Vec<String>,
        http: Vec<HttpRoute>,
        tcp: Vec<TcpRoute>,
        /// For TLS connections that the proxy does not end.
        tls: Vec<TlsRoute>,
        export_to: Vec<String>,
    }
}

message! {
    /// One entry of `http`. A request takes the first entry with a `match` that fits, or without any `match`.
    HttpRoute {
        name: String,
        r#match: Vec<HttpMatch>,
        route: Vec<HttpDestination>,
        redirect: Option<HttpRedirect>,
        direct_response: Option<HttpDirectResponse>,
        delegate: Option<Delegate>,
        rewrite: Option<HttpRewrite>,
        /// For the whole request with its retries; unset or 0 means no timeout.
        timeout: Option<GoDuration>,
        retries: Option<HttpRetry>,
        fault: Option<HttpFault>,
        /// Gets copies of the requests. Its responses are discarded.
        mirror: Option<Destination>,
        /// Unset means 100.
        mirror_percentage: Option<Percent>,
        /// The older form of `mirrorPercentage`, a whole number.
        mirror_percent: Option<u32>,
        mirrors: Vec<HttpMirror>,
        cors_policy: Option<CorsPolicy>,
        headers: Option<Headers>,
    }
}

message! {
    /// All conditions that are set must hold.
    HttpMatch {
        name: String,
        /// An Envoy keeps statistics of the route under this name.
        stat_prefix: String,
        uri: Option<StringMatch>,
        scheme: Option<StringMatch>,
        method: Option<StringMatch>,
        authority: Option<StringMatch>,
        /// At gateways, `@request.auth.claims[NAME]` is a claim of the user's token.
        headers: BTreeMap<String, StringMatch>,
        without_headers: BTreeMap<String, StringMatch>,
        query_params: BTreeMap<String, StringMatch>,
        port: u32,
        ignore_uri_case: bool,
        source_labels: BTreeMap<String, String>,
        source_namespace: String,
        gateways: Vec<String>,
    }
}

message! {
    HttpDestination {
        destination: Option<Destination>,
        /// The destination's share of the requests. A single destination gets all.
        weight: u32,
        headers: Option<Headers>,
    }
}

message! {
    Destination {
        host: String,
        subset: String,
        port: Option<PortSelector>,
    }
}

message! {
    PortSelector {
        number: u32,
    }
}

message! {
    Headers {
        request: Option<HeaderOperations>,
        response: Option<HeaderOperations>,
    }
}

message! {
    HeaderOperations {
        set: BTreeMap<String, String>,
        add: BTreeMap<String, String>,
        remove: Vec<String>,
    }
}

message! {
    HttpRedirect {
        uri: String,
        /// Replaces the prefix of the path that matched.
        prefix_rewrite: String,
        authority: String,
        port: u32,
        derive_port: Option<DerivePort>,
        scheme: String,
        /// 301, 302, 303, 307 or 308; 0 means 301.
        redirect_code: u32,
    }
}

choice! {
    /// The port of a redirect: the default of its scheme, or the one that the request was sent to.
    DerivePort { FromProtocolDefault = "FROM_PROTOCOL_DEFAULT", FromRequestPort = "FROM_REQUEST_PORT", }
}

message! {
    HttpDirectResponse {
        status: u32,
        body: Option<HttpBody>,
    }
}

message! {
    HttpBody {
        string: Option<String>,
        /// In Base64.
        bytes: Option<String>,
    }
}

impl HttpBody {
    /// `None` if `bytes` is not Base64.
    pub fn content(&self) -> Option<Vec<u8>> {
        match &self.bytes {
            Some(text) => STANDARD.decode(text.replace(['\r', '\n'], "")).ok(),
            None => Some(self.string.clone().unwrap_or_default().into_bytes()),
        }
    }
}

message! {
    HttpRewrite {
        uri: String,
        authority: String,
        uri_regex_rewrite: Option<RegexRewrite>,
    }
}

message! {
    RegexRewrite {
        r#match: String,
        rewrite: String,
    }
}

message! {
    HttpRetry {
        /// Retries after the first attempt; 0 means none.
        attempts: u32,
        per_try_timeout: Option<GoDuration>,
        /// Conditions and status codes, separated by commas. Empty means: only if no server can have processed the request.
        retry_on: String,
        /// Whether retries go on to the localities that are there for failover.
        retry_remote_localities: bool,
        retry_ignore_previous_hosts: Option<bool>,
        backoff: Option<GoDuration>,
    }
}

message! {
    HttpFault {
        delay: Option<FaultDelay>,
        abort: Option<FaultAbort>,
    }
}

message! {
    FaultDelay {
        fixed_delay: Option<GoDuration>,
        /// Unset means 0.
        percentage: Option<Percent>,
        /// The older form of `percentage`, a whole number.
        percent: u32,
    }
}

message! {
    FaultAbort {
        http_status: Option<u32>,
        /// The name of a gRPC status, for example `UNAVAILABLE`, or its number.
        grpc_status: Option<String>,
        /// Unset means 0.
        percentage: Option<Percent>,
    }
}

message! {
    TcpRoute {
        r#match: Vec<L4Match>,
        route: Vec<TcpDestination>,
    }
}

message! {
    L4Match {
        /// At sidecars: some of the addresses of the host. Gateways ignore it, as in Istio.
        destination_subnets: Vec<String>,
        port: u32,
        source_labels: BTreeMap<String, String>,
        source_namespace: String,
        gateways: Vec<String>,
    }
}

message! {
    /// Connections that ask for one of some server names.
    TlsRoute {
        r#match: Vec<TlsMatch>,
        route: Vec<TcpDestination>,
    }
}

message! {
    TlsMatch {
        sni_hosts: Vec<String>,
        /// At sidecars: some of the addresses of the host. Gateways ignore it, as in Istio.
        destination_subnets: Vec<String>,
        port: u32,
        source_labels: BTreeMap<String, String>,
        source_namespace: String,
        gateways: Vec<String>,
    }
}

message! {
    TcpDestination {
        destination: Option<Destination>,
        weight: u32,
    }
}

impl ConfigKind for VirtualService {
    const NAMES: Names = Names::networking("VirtualService", "virtualservices", &["vs"]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::ignored("L4Match", &["sourceSubnet"], "Istio ignores it, too"),
        Unsupported::refused(
            "FaultDelay",
            &["exponentialDelay"],
            "Envoy has only fixed delays, so Istio refuses it too",
        ),
        Unsupported::refused("FaultAbort", &["http2Error"], "Envoy aborts only with a status, so Istio refuses it too"),
    ];

    fn validate(&self, check: &mut Check) {
        validate::virtual_service(check, self);
    }
}

impl VirtualService {
    /// Whether its entries count only where another virtual service delegates to it.
    pub fn is_delegate(&self) -> bool {
        self.hosts.is_empty()
    }

    /// Whether sidecars follow it, and not only gateways.
    pub fn is_for_sidecars(&self) -> bool {
        self.gateways.is_empty() || self.gateways.iter().any(|gateway| gateway == MESH)
    }

    /// The labels of clients that its rules ask for. Route tables differ between workloads with other values of these.
    pub fn source_labels(&self) -> impl Iterator<Item = &String> {
        let matches = self.http.iter().flat_map(|route| &route.r#match);
        let tls = self.tls.iter().flat_map(|route| &route.r#match).map(|matched| &matched.source_labels);
        let tcp = self.tcp.iter().flat_map(|route| &route.r#match).map(|matched| &matched.source_labels);
        matches.map(|matched| &matched.source_labels).chain(tls).chain(tcp).flat_map(BTreeMap::keys)
    }
}

/// Whether a header is the request's authority, which Envoy rewrites in another way than headers.
pub fn is_authority(name: &str) -> bool {
    name.eq_ignore_ascii_case("host") || name.eq_ignore_ascii_case(":authority")
}

/// The names of gRPC's status codes. The index is the number.
const GRPC_STATUSES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Reads a gRPC status from its name, in any case, or its number.
pub fn grpc_status(text: &str) -> Option<u32> {
    let named = GRPC_STATUSES.iter().position(|name| name.eq_ignore_ascii_case(text));
    let index = named.or_else(|| text.parse().ok().filter(|number| *number < GRPC_STATUSES.len()))?;
    u32::try_from(index).ok()
}

impl VirtualService {
    /// The ports that its `tls` and `tcp` entries name.
    pub fn connection_ports(&self) -> impl Iterator<Item = u16> {
        let tls = self.tls.iter().flat_map(|entry| &entry.r#match).map(|matched| matched.port);
        let tcp = self.tcp.iter().flat_map(|entry| &entry.r#match).map(|matched| matched.port);
        tls.chain(tcp).filter_map(|port| u16::try_from(port).ok()).filter(|port| *port != 0)
    }
}

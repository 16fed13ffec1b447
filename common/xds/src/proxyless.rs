//! What the control plane, the agent and sidecars agree on about proxyless gRPC.

use std::net::SocketAddr;

use filters::StringMatcher;
use proto::envoy::r#type::matcher::v3::StringMatcher as WireStringMatcher;
use types::names::API_HEADERS;

/// The label of a proxyless workload, and the key in the metadata of its endpoints.
pub const PROXYLESS_LABEL: &str = "meshstore.io/proxyless";
/// Precedes `IP:PORT` in the name of a gRPC server's listener. Source: Istio.
pub const SERVER_LISTENER_PREFIX: &str = "xds.istio.io/grpc/lds/inbound/";
/// The certificate provider instance of the bootstrap file. Source: Istio.
pub const CERTIFICATE_PROVIDER: &str = "default";
/// The metadata of a server's listener. Its keys name the filters and rules that gRPC cannot enforce.
pub const UNSUPPORTED_METADATA: &str = "meshstore.unsupported";

/// The address in the name of a gRPC server's listener. `None` for other names.
pub fn server_address(listener: &str) -> Option<SocketAddr> {
    let address: SocketAddr = listener.strip_prefix(SERVER_LISTENER_PREFIX)?.parse().ok()?;
    (address.port() != 0).then_some(address)
}

/// Whether gRPC hides a header from its matchers. `name` is in lower case. Source: gRFC A28 and A41.
pub fn is_hidden_header(name: &str) -> bool {
    name.starts_with("grpc-") || name.ends_with("-bin") || [":scheme", "te"].contains(&name)
}

/// Whether a gRPC server can authorize by a header as a sidecar does. Any caller could forge those that a sidecar
/// sanitizes.
pub fn can_authorize_by_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_sanitized =
        name.starts_with("x-forwarded-") || name.starts_with("x-envoy-") || API_HEADERS.contains(&&*name);
    // gRPC's C core replaces the content type with a constant.
    !is_hidden_header(&name) && !is_sanitized && name != "content-type"
}

/// Evaluates a matcher whose input is known before a call. `None` if the matcher is invalid.
pub fn matches(matcher: WireStringMatcher, text: &str) -> Option<bool> {
    Some(StringMatcher::compile(matcher).ok()?.matches(text.as_bytes()))
}

//! The signals that proxies of the mesh send each other, beyond TLS and HTTP. `docs/reference/sidecar-protocol.md`
//! specifies them.
//!
//! This is version 1. A signal never changes its meaning: a later version adds a signal with a new name or value, which
//! a proxy of version 1 ignores.

/// The ALPN protocol of a TCP connection that begins with the caller's peer metadata.
pub const PEER_METADATA_ALPN: &[u8] = b"meshstore-peer-metadata/1";
/// The start of the ALPN protocol of an HTTP connection that begins with the peer metadata. The version of HTTP
/// follows.
pub const PEER_METADATA_ALPN_PREFIX: &[u8] = b"meshstore-peer-metadata/1+";
/// The ALPN protocol of a connection that renews the authentication of another connection.
pub const REAUTHENTICATION_ALPN: &[u8] = b"meshstore-reauth/1";
/// The ALPN protocol of an HTTP/2 connection whose requests the server's application is to get as HTTP/1.1.
pub const MULTIPLEXED_HTTP1_ALPN: &[u8] = b"meshstore-multiplexed-http1/1";
/// The ALPN protocol of an HTTP/1.1 connection on which `close_notify` after a request is the half-close of its client.
pub const HALF_CLOSE_HTTP1_ALPN: &[u8] = b"meshstore-half-close-http1/1";
/// The start of an ALPN protocol that names the called instance. No server selects this protocol.
pub const INSTANCE_ALPN_PREFIX: &[u8] = b"meshstore-instance/";
/// In a response from a sidecar: its workload has not answered. The value is [`WORKLOAD_CLOSED_VALUE`], or the number
/// of the request's `Outcome`.
///
/// Outcomes share this name because sidecars of all releases remove it from their workload's responses. A workload
/// behind an older sidecar could forge a new name.
pub const WORKLOAD_CLOSED_HEADER: &str = "x-meshstore-workload-closed";
/// The value of [`WORKLOAD_CLOSED_HEADER`] if the workload did not get the request, because its port is closed.
pub const WORKLOAD_CLOSED_VALUE: &str = "1";
/// In a request from a gateway: the number of gateways that the request has passed.
pub const HOPS_HEADER: &str = "x-meshstore-hops";

/// The start of the SNI that proxies send with the mesh's mutual TLS. Source: Istio.
pub const MESH_SNI_PREFIX: &str = "outbound_.";
/// The application protocol that our TLS inspector gives to TLS which no proxy has started, for filter chains to match
/// on.
pub const APPLICATION_TLS: &str = "meshstore-application-tls";

//! The fields of `HTTPRoute`, `GRPCRoute`, `TLSRoute`, `TCPRoute` and `UDPRoute`.

use super::{
    NO_DEFAULT_GATEWAYS, SessionPersistence,
    filter::Filter,
    items,
    matches::{GrpcRouteMatch, HttpRouteMatch},
    names,
    reference::reference,
};
use crate::{
    document::{GoDuration, Unsupported, field::message},
    kinds::{ConfigKind, KindNames, check::ResourceCheck},
};

message! {
    /// Routes HTTP requests at a Gateway, or within the mesh on their way to a Service.
    ///
    /// The most specific match wins: an exact path, then the longest prefix, then a method, then the most headers, then
    /// the most query parameters. Ties go to the oldest route and its first rule. On a Service port, attached routes
    /// replace a `VirtualService`.
    HttpRoute {
        /// Up to 32 Gateways, listener sets, Services or service entries to attach to. Without any, the route has no
        /// effect.
        parent_refs: Vec<ParentRef>,
        /// Up to 16 hosts to match at a Gateway; they may start with `*.`. Default: all hosts of the listener.
        hostnames: Vec<String>,
        /// Up to 16 rules. Default: one rule that matches everything and has no backend.
        rules: Vec<HttpRule>,
    }
}

message! {
    /// Routes gRPC calls by service, method and metadata, at a Gateway or within the mesh.
    GrpcRoute {
        /// Up to 32 Gateways, listener sets, Services or service entries to attach to. Without any, the route has no
        /// effect.
        parent_refs: Vec<ParentRef>,
        /// Up to 16 hosts to match at a Gateway; they may start with `*.`. Default: all hosts of the listener.
        hostnames: Vec<String>,
        /// Up to 16 rules.
        rules: Vec<GrpcRule>,
    }
}

message! {
    /// Routes TLS connections by their server name (SNI).
    TlsRoute {
        /// Up to 32 Gateways, listener sets, Services or service entries to attach to. Without any, the route has no
        /// effect.
        parent_refs: Vec<ParentRef>,
        /// The server names to match; they may start with `*.`. Default: all hosts of the listener.
        hostnames: Vec<String>,
        /// Required. Exactly one rule.
        rules: Vec<L4Rule>,
    }
}

message! {
    /// Routes all TCP connections of a listener or Service port.
    TcpRoute {
        /// Up to 32 Gateways, listener sets, Services or service entries to attach to. Without any, the route has no
        /// effect.
        parent_refs: Vec<ParentRef>,
        /// Required. Exactly one rule.
        rules: Vec<L4Rule>,
    }
}

message! {
    /// Routes all UDP datagrams of a listener to the UDP ports of Services.
    ///
    /// The datagrams from one address and port form a session, which stays with one endpoint. The gateway's policies
    /// and limits treat a session as a TCP connection, but a client can forge its source address.
    ///
    /// UDP has no mTLS. The endpoint gets plaintext from the gateway, and its sidecar is not involved. Protect the port
    /// with a `NetworkPolicy` or a firewall.
    UdpRoute {
        /// Up to 32 Gateways or listener sets to attach to. Without any, the route has no effect.
        parent_refs: Vec<ParentRef>,
        /// Required. Exactly one rule.
        rules: Vec<L4Rule>,
    }
}

reference! {
    /// The Gateway, `ListenerSet`, Service or `ServiceEntry` that a route attaches to. For a Service, set `group: ""`
    /// and `kind: Service`.
    ParentRef to KubernetesGateway, "`gateway.networking.k8s.io`", "Gateway" {
        /// The name of one listener, or of one Service port. Default: all.
        section_name: Option<String>,
        /// Attaches only to listeners or Service ports with this number. Default: all.
        port: Option<u32>,
    }
}

message! {
    /// Matches requests, filters them, and forwards them to backends.
    HttpRule {
        /// Appears in the route name in access logs. Default: the rule's index.
        name: String,
        /// Up to 64 matches, of which one must hold. Default: every request.
        matches: Vec<HttpRouteMatch>,
        /// Up to 16 filters for all requests of the rule.
        filters: Vec<Filter>,
        /// Up to 16 backends that share the requests by weight. Requests for a missing or invalid backend get status
        /// 500.
        backend_refs: Vec<HttpBackendRef>,
        /// Request timeouts. Default: none.
        timeouts: Timeouts,
        /// The retry policy. Default: `defaultHttpRetryPolicy` of the `MeshConfig`.
        retry: Option<Retry>,
        /// Sends all requests of a client to the same endpoint.
        session_persistence: Option<Box<SessionPersistence>>,
    }
}

message! {
    /// Matches calls, filters them, and forwards them to backends.
    GrpcRule {
        /// Appears in the route name in access logs. Default: the rule's index.
        name: String,
        /// Up to 64 matches, of which one must hold. Default: every call.
        matches: Vec<GrpcRouteMatch>,
        /// Up to 16 filters for all calls of the rule.
        filters: Vec<Filter>,
        /// Up to 16 backends that share the calls by weight. Calls for a missing or invalid backend fail with
        /// `UNAVAILABLE`.
        backend_refs: Vec<HttpBackendRef>,
        /// Sends all requests of a client to the same endpoint.
        session_persistence: Option<Box<SessionPersistence>>,
    }
}

message! {
    /// Forwards connections to backends.
    L4Rule {
        /// An informational name; the mesh does not use it.
        name: String,
        /// Up to 16 backends that share the connections by weight. Connections for an invalid backend are closed.
        backend_refs: Vec<BackendRef>,
    }
}

reference! {
    /// A backend for connections. At a Gateway, a backend in another namespace needs a `ReferenceGrant`.
    BackendRef to Service, "the core group", "Service" {
        /// The port of the backend. Required for a Service.
        port: Option<u32>,
        /// Its share relative to the rule's other backends, from 0 to 1,000,000. Default: 1.
        weight: Option<u32>,
    }
}

reference! {
    /// A backend for requests. At a Gateway, a backend in another namespace needs a `ReferenceGrant`.
    HttpBackendRef to Service, "the core group", "Service" {
        /// The port of the backend. Required for a Service.
        port: Option<u32>,
        /// Its share relative to the rule's other backends, from 0 to 1,000,000. Default: 1.
        weight: Option<u32>,
        /// Filters for this backend only. They run after those of the rule.
        filters: Vec<Filter>,
    }
}

message! {
    /// Request timeouts. `0s` disables one.
    Timeouts {
        /// The timeout for the whole request, including retries. Default: none.
        request: Option<GoDuration>,
        /// The timeout for each attempt, at most `request`. Default: none.
        backend_request: Option<GoDuration>,
    }
}

message! {
    /// A retry policy. Connection failures and resets are always retried.
    Retry {
        /// HTTP statuses from 400 to 599 that are retried too.
        codes: Vec<u32>,
        /// Maximum number of retries after the first attempt; 0 disables retries. More than 25 count as 25. Default: 1.
        attempts: Option<u32>,
        /// The base interval of the exponential backoff. Default: `25ms`.
        backoff: Option<GoDuration>,
    }
}

impl ConfigKind for HttpRoute {
    const NAMES: KindNames = names("HTTPRoute", &["v1", "v1beta1"], "httproutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::rejected("HttpRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut ResourceCheck) {
        self.route(&check.id().clone()).validate(check);
        for (index, rule) in self.rules.iter().enumerate() {
            for (field, matched) in items(check, format_args!("spec.rules[{index}].matches"), &rule.matches, 0..=64) {
                matched.validate(check, &field);
            }
        }
    }
}

impl ConfigKind for GrpcRoute {
    const NAMES: KindNames = names("GRPCRoute", &["v1", "v1alpha2"], "grpcroutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::rejected("GrpcRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut ResourceCheck) {
        self.route(&check.id().clone()).validate(check);
        for (index, rule) in self.rules.iter().enumerate() {
            for (field, matched) in items(check, format_args!("spec.rules[{index}].matches"), &rule.matches, 0..=64) {
                matched.validate(check, &field);
            }
        }
    }
}

impl ConfigKind for TlsRoute {
    const NAMES: KindNames = names("TLSRoute", &["v1", "v1alpha3", "v1alpha2"], "tlsroutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::rejected("TlsRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut ResourceCheck) {
        self.route(&check.id().clone()).validate(check);
    }
}

impl ConfigKind for TcpRoute {
    const NAMES: KindNames = names("TCPRoute", &["v1", "v1alpha2"], "tcproutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::rejected("TcpRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut ResourceCheck) {
        self.route(&check.id().clone()).validate(check);
    }
}

impl ConfigKind for UdpRoute {
    const NAMES: KindNames = names("UDPRoute", &["v1", "v1alpha2"], "udproutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::rejected("UdpRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut ResourceCheck) {
        self.route(&check.id().clone()).validate(check);
    }
}

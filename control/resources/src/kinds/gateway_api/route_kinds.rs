//! The fields of `HTTPRoute`, `GRPCRoute`, `TLSRoute` and `TCPRoute`.

use super::{
    NO_DEFAULT_GATEWAYS,
    filter::Filter,
    items,
    matches::{GrpcRouteMatch, HttpRouteMatch},
    names,
    reference::reference,
};
use crate::{
    document::{GoDuration, Unsupported, field::message},
    kinds::{ConfigKind, Names, check::Check},
};

const NO_SESSIONS: &str = "it is experimental: use consistentHash in a DestinationRule";
const NO_EXTERNAL_AUTH: &str = "it is experimental: use an AuthorizationPolicy with the action CUSTOM";

message! {
    /// Routes HTTP requests.
    HttpRoute {
        parent_refs: Vec<ParentRef>,
        /// Empty means all hosts of the listener.
        hostnames: Vec<String>,
        rules: Vec<HttpRule>,
    }
}

message! {
    /// Routes gRPC calls.
    GrpcRoute {
        parent_refs: Vec<ParentRef>,
        hostnames: Vec<String>,
        rules: Vec<GrpcRule>,
    }
}

message! {
    /// Routes TLS connections by their server names.
    TlsRoute {
        parent_refs: Vec<ParentRef>,
        hostnames: Vec<String>,
        rules: Vec<ConnectionRule>,
    }
}

message! {
    /// Routes all connections of a port.
    TcpRoute {
        parent_refs: Vec<ParentRef>,
        rules: Vec<ConnectionRule>,
    }
}

reference! {
    /// A Gateway, `ListenerSet`, Service or `ServiceEntry`.
    ParentRef to KubernetesGateway {
        /// The name of a listener, or of a Service's port.
        section_name: Option<String>,
        port: Option<u32>,
    }
}

message! {
    HttpRule {
        name: String,
        /// One of them has to fit. Empty means every request.
        matches: Vec<HttpRouteMatch>,
        filters: Vec<Filter>,
        backend_refs: Vec<HttpBackendRef>,
        timeouts: Timeouts,
        retry: Option<Retry>,
    }
}

message! {
    GrpcRule {
        name: String,
        matches: Vec<GrpcRouteMatch>,
        filters: Vec<Filter>,
        backend_refs: Vec<HttpBackendRef>,
    }
}

message! {
    ConnectionRule {
        name: String,
        backend_refs: Vec<BackendRef>,
    }
}

reference! {
    BackendRef to Service {
        port: Option<u32>,
        /// Unset means 1.
        weight: Option<u32>,
    }
}

reference! {
    HttpBackendRef to Service {
        port: Option<u32>,
        weight: Option<u32>,
        /// They follow the filters of the rule.
        filters: Vec<Filter>,
    }
}

message! {
    /// Unset or 0 means no timeout.
    Timeouts {
        request: Option<GoDuration>,
        /// For each attempt.
        backend_request: Option<GoDuration>,
    }
}

message! {
    /// From the experimental channel.
    Retry {
        codes: Vec<u32>,
        attempts: Option<u32>,
        backoff: Option<GoDuration>,
    }
}

impl ConfigKind for HttpRoute {
    const NAMES: Names = names("HTTPRoute", &["v1", "v1beta1"], "httproutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::refused("HttpRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS),
        Unsupported::refused("HttpRule", &["sessionPersistence"], NO_SESSIONS),
        Unsupported::refused("Filter", &["externalAuth"], NO_EXTERNAL_AUTH),
        Unsupported::refused("FilterType", &["ExternalAuth"], NO_EXTERNAL_AUTH),
    ];

    fn validate(&self, check: &mut Check) {
        self.route(&check.id().clone()).validate(check);
        for (index, rule) in self.rules.iter().enumerate() {
            for (field, matched) in items(check, format_args!("spec.rules[{index}].matches"), &rule.matches, 0..=64) {
                matched.validate(check, &field);
            }
        }
    }
}

impl ConfigKind for GrpcRoute {
    const NAMES: Names = names("GRPCRoute", &["v1", "v1alpha2"], "grpcroutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::refused("GrpcRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS),
        Unsupported::refused("GrpcRule", &["sessionPersistence"], NO_SESSIONS),
    ];

    fn validate(&self, check: &mut Check) {
        self.route(&check.id().clone()).validate(check);
        for (index, rule) in self.rules.iter().enumerate() {
            for (field, matched) in items(check, format_args!("spec.rules[{index}].matches"), &rule.matches, 0..=64) {
                matched.validate(check, &field);
            }
        }
    }
}

impl ConfigKind for TlsRoute {
    const NAMES: Names = names("TLSRoute", &["v1", "v1alpha3", "v1alpha2"], "tlsroutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::refused("TlsRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut Check) {
        self.route(&check.id().clone()).validate(check);
    }
}

impl ConfigKind for TcpRoute {
    const NAMES: Names = names("TCPRoute", &["v1", "v1alpha2"], "tcproutes", &[]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::refused("TcpRoute", &["useDefaultGateways"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut Check) {
        self.route(&check.id().clone()).validate(check);
    }
}

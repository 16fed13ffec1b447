//! What each xDS client can do. The compiler asks this table for a feature, and never for the kind of a client.

/// The programs that get their configuration by xDS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub enum Client {
    /// `meshstore proxy`.
    #[default]
    #[display("the built-in proxy")]
    BuiltIn,
    /// An unmodified Envoy.
    Envoy,
    /// A gRPC library without a proxy. Its configuration is derived from the configuration of a built-in sidecar.
    #[display("gRPC")]
    Grpc,
}

/// Something that not all clients do. Each variant says what a client without the feature gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Filters that only one route has, such as its authentication. Otherwise the route is closed.
    RouteFilters,
    /// Rewrites of the path. Otherwise the route is closed, because a call would reach another method than the route
    /// means.
    PathRewrite,
    /// A check of each resolved address. Otherwise the client calls no name that a tenant of another namespace has
    /// chosen.
    AddressLimits,
    /// A cache for the responses of an authorization service. Otherwise each request is checked.
    AuthorizationCache,
    /// Our own filters for rate limits and API products. Otherwise the client denies what these protect, and ignores a
    /// dry run and a rate limit that may fail open.
    LimitFilters,
    /// Rate limits that only report. Otherwise such a limit is left out.
    LimitDryRun,
    /// A body limit that buffers nothing. Otherwise streams and upgrades skip the buffer.
    StreamingBodyLimit,
    /// Open connections follow changes of policies and certificates. Otherwise their duration is bounded.
    ConnectionRechecks,
    /// A slow client stalls no other client on a shared HTTP/2 connection. Otherwise each client gets its own pool.
    StreamIsolation,
    /// The proxy knows which peers may set the mesh's own headers. Otherwise header mutations remove forged values.
    HeaderTrust,
    /// TCP timeouts come from the cluster. Otherwise each listener gets a copy.
    ClusterTcpSettings,
    /// Single instances have names, also behind an east-west gateway. Otherwise only services and subsets do.
    Instances,
    /// A sidecar itself closes an inbound connection with a name below `.peer` whose TLS it does not terminate.
    PeerNameCheck,
    /// A self-signed certificate for a host without a Secret. Otherwise the host has no filter chain.
    SelfSignedCertificate,
    /// The client needs no configuration to name spans or to report. Otherwise it sends access logs to the control
    /// plane.
    OwnTelemetry,
    /// The valid virtual hosts of a rejected response apply. Otherwise each VHDS response waits for the last, and
    /// repeats it if needed.
    PartialUpdates,
    /// One port takes both TLS and plaintext. Otherwise the port takes what callers with automatic mTLS send.
    TlsDetection,
    /// The client gets the redirected connections of a pod's ports. Otherwise it has only the ports that it subscribes
    /// to.
    Capture,
    /// Network filters and weights for UDP sessions. Otherwise a UDP listener that needs them is closed.
    UdpFilterChains,
    /// A proxy that stops drains its connections. Otherwise the client gets no drain time.
    Drain,
    /// Lua scripts. Otherwise the requests that a script applies to fail.
    Scripts,
    /// A sandbox for Lua scripts. Otherwise the client gets no code of a tenant, and the requests of such a script
    /// fail.
    ScriptSandbox,
    /// A script for the outbound requests to some ports. Otherwise all outbound requests fail.
    ScriptPorts,
    /// A sidecar reads the metadata of its outbound routes. Otherwise a route table that is sent whole leaves it out.
    RouteMetadata,
    /// The client rejects a host's certificate, a resumed session, a forged identity and a method in lower case by
    /// itself. Otherwise its listeners get filters and TLS settings that do.
    StrictDefaults,
    /// A JWT requirement that is only the name of a provider. Otherwise that provider is the only entry in a list of
    /// alternatives, which Envoy would reject as too short.
    PlainJwtRequirement,
}

impl Client {
    /// Whether the compiler may rely on the feature.
    ///
    /// gRPC is listed with the built-in proxy wherever it needs none of Envoy's substitutes. The crate `proxyless` then
    /// makes a server deny the calls that depend on a listener filter which gRPC lacks.
    pub fn has(self, feature: Feature) -> bool {
        use Client::{BuiltIn, Envoy, Grpc};
        let clients: &[Self] = match feature {
            Feature::RouteFilters
            | Feature::AddressLimits
            | Feature::PartialUpdates
            | Feature::UdpFilterChains
            | Feature::Drain
            | Feature::ScriptSandbox
            | Feature::ScriptPorts
            | Feature::LimitDryRun
            | Feature::SelfSignedCertificate => &[BuiltIn],
            Feature::PlainJwtRequirement => &[Envoy],
            Feature::PathRewrite | Feature::TlsDetection | Feature::Capture | Feature::Scripts => &[BuiltIn, Envoy],
            Feature::AuthorizationCache
            | Feature::LimitFilters
            | Feature::StreamingBodyLimit
            | Feature::ConnectionRechecks
            | Feature::StreamIsolation
            | Feature::HeaderTrust
            | Feature::ClusterTcpSettings
            | Feature::Instances
            | Feature::PeerNameCheck
            | Feature::RouteMetadata
            | Feature::StrictDefaults
            | Feature::OwnTelemetry => &[BuiltIn, Grpc],
        };
        clients.contains(&self)
    }
}

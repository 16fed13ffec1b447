//! The types of filters, for the compiler and the proxy alike: their order, and which of them restrict access.

/// What a filter does. Requests and connections pass filters in the order of these variants, and responses in reverse.
///
/// The filters of a listener come first. Those from [`Self::RouteCors`] on belong to one route, so they see the final
/// route of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FilterType {
    /// Removes the headers of API products that a caller has forged. It is first, so that no filter reads them.
    ApiHeaders,
    /// Compresses responses. It sees them last, because it depends on their final headers.
    Compression,
    /// Changes the headers of responses. It precedes all checks, so that it also sees their denials.
    ResponseHeaders,
    /// An `AuthorizationPolicy` with the action `CUSTOM`. As in Istio, its provider decides before all other checks.
    CustomAuthorization,
    /// A script of the phase `AUTHN`. It precedes the verification of JWTs, so that it can supply one.
    AuthnScript,
    /// Verifies JWTs. It precedes the policies, which match on their claims.
    Jwt,
    /// A script of the phase `AUTHZ`. As in Istio, it runs between the verification of JWTs and the policies.
    AuthzScript,
    /// An `AuthorizationPolicy` with the action `AUDIT`. It precedes the other actions, so that a denied request is
    /// audited too.
    Audit,
    /// An `AuthorizationPolicy` with the action `DENY`. It precedes `ALLOW`, so that a denial names its rule.
    Deny,
    /// An `AuthorizationPolicy` with the action `ALLOW`. It is the last policy, and precedes all filters with an
    /// effect, so that a denied request has none.
    Allow,
    /// Denies TCP on a port that detects its protocol, where a caller could evade a check of requests by posing as
    /// another protocol. It follows the policies, whose denials are more specific.
    UndeclaredProtocol,
    /// A script of the phase `STATS`, or without a phase. As in Istio, it sees only what the policies have allowed.
    Script,
    /// [`Self::BodyLimit`] on a port for gRPC-Web. After the translation, a browser's call would be exempt as gRPC.
    GrpcWebBodyLimit,
    /// Translates gRPC-Web to gRPC. It follows the policies, which match on the request that the client has sent.
    GrpcWeb,
    /// Injects the faults of a route. It follows the policies, so that a denied request is not delayed.
    Fault,
    /// Applies the CORS policy of a route. It precedes the limits, because a preflight request has no API key, and
    /// costs no token.
    Cors,
    /// A `RateLimit` by client address, at a gateway with API products. It precedes the check of the API key, so that
    /// it counts wrong guesses.
    AddressLimit,
    /// Checks the API key, and charges the limit and the quota of an `ApiProduct`.
    ApiProduct,
    /// Any other `RateLimit`. It follows the API products, because it may count by their clients.
    RateLimit,
    /// Resolves a host outside the service registry. It follows the limits, so that a denied request causes no lookup.
    DynamicForwardProxy,
    /// Limits the size of a request's body. It follows all checks, so that an Envoy buffers no denied body.
    BodyLimit,
    /// Changes the headers of requests. It is the listener's last filter, so that it changes nothing that a policy
    /// sees.
    RequestHeaders,
    /// The CORS policy of ingress-nginx. It is the route's first filter, because a preflight request has no
    /// credentials, and a browser needs CORS headers to read a denial.
    RouteCors,
    /// Sets the headers that name the client. It precedes the checks, because an authorization service may read them.
    ForwardedHeaders,
    /// Replaces error responses. It precedes the checks, so that a denial gets its page.
    ErrorPages,
    /// Checks the client's certificate, and sets headers that an authorization service may read. As in nginx, it is
    /// the first check.
    ClientCertificate,
    /// Checks the client's address. It precedes the client's limits, so that a denied request takes no token.
    SourceRanges,
    /// The body limit of a route. It precedes the client's limits for the same reason.
    RouteBodyLimit,
    /// The limits of each client address. They precede the checks of credentials, so that they count wrong guesses.
    ClientLimits,
    /// Checks a password. It precedes the authorization service, which must not see that password.
    BasicAuth,
    /// Requires a login. It precedes the authorization service, which gets the user.
    Login,
    /// Asks an authorization service. It is the last check, because it is the most expensive one.
    ExternalAuth,
    /// Rewrites the `Location` of a response. It sees responses first, so that it changes only those of the backend.
    LocationRewrite,
}

impl FilterType {
    /// Whether a filter of this type may keep a client from the backend, whatever the size of its request. A script
    /// may, because it can respond by itself.
    ///
    /// There is no wildcard, so that a new type does not compile without an answer.
    pub fn restricts_access(self) -> bool {
        match self {
            Self::CustomAuthorization
            | Self::AuthnScript
            | Self::Jwt
            | Self::AuthzScript
            | Self::Deny
            | Self::Allow
            | Self::UndeclaredProtocol
            | Self::Script
            | Self::Fault
            | Self::AddressLimit
            | Self::ApiProduct
            | Self::RateLimit
            | Self::ClientCertificate
            | Self::SourceRanges
            | Self::ClientLimits
            | Self::BasicAuth
            | Self::Login
            | Self::ExternalAuth => true,
            Self::ApiHeaders
            | Self::Compression
            | Self::ResponseHeaders
            | Self::Audit
            | Self::GrpcWebBodyLimit
            | Self::GrpcWeb
            | Self::Cors
            | Self::DynamicForwardProxy
            | Self::BodyLimit
            | Self::RequestHeaders
            | Self::RouteCors
            | Self::ForwardedHeaders
            | Self::ErrorPages
            | Self::RouteBodyLimit
            | Self::LocationRewrite => false,
        }
    }
}

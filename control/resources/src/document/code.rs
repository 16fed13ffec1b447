//! The codes by which `istioctl analyze` names its messages.

/// A class of errors. The value is Istio's number. Istio has none from 9000 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("IST{:04}", if *self == Self::NoEffect { Self::SchemaWarning as u16 } else { *self as u16 })]
pub enum Code {
    /// A [`Self::SchemaWarning`] that says no more than that the mesh does not use a resource or field.
    NoEffect = 0,
    /// `Deprecated`.
    Deprecated = 2,
    /// `ReferencedResourceNotFound`.
    NotFound = 101,
    /// `SchemaValidationError`.
    Invalid = 106,
    /// `ConflictingMeshGatewayVirtualServiceHosts`.
    ConflictingHosts = 109,
    /// `ConflictingSidecarWorkloadSelectors`.
    ConflictingSidecars = 110,
    /// `MultipleSidecarsWithoutWorkloadSelectors`.
    MultipleSidecarsWithoutSelectors = 111,
    /// `VirtualServiceDestinationPortSelectorRequired`.
    PortRequired = 112,
    /// `MTLSPolicyConflict`.
    MtlsConflict = 113,
    /// `PortNameIsNotUnderNamingConvention`.
    UndeclaredProtocol = 118,
    /// `NoMatchingWorkloadsFound`.
    NoMatchingWorkloads = 127,
    /// `NoServerCertificateVerificationDestinationLevel`.
    NoCaCertificates = 128,
    /// `NoServerCertificateVerificationPortLevel`.
    NoCaCertificatesForPort = 129,
    /// `VirtualServiceUnreachableRule`.
    UnreachableRule = 130,
    /// `VirtualServiceIneffectiveMatch`.
    IneffectiveMatch = 131,
    /// `VirtualServiceHostNotFoundInGateway`.
    HostNotInGateway = 132,
    /// `SchemaWarning`.
    SchemaWarning = 133,
    /// `GatewayDuplicateCertificate`.
    DuplicateCertificate = 138,
    /// `ConflictingGateways`.
    ConflictingGateways = 145,
    /// `JwtClaimBasedRoutingWithoutRequestAuthN`.
    ClaimsWithoutAuthentication = 149,
    /// `ConflictingTelemetryWorkloadSelectors`.
    ConflictingTelemetries = 159,
    /// `MultipleTelemetriesWithoutWorkloadSelectors`.
    MultipleTelemetriesWithoutSelectors = 160,
    /// `InvalidGatewayCredential`.
    InvalidCredential = 161,
    /// `DestinationRuleSubsetNotSelectPods`.
    EmptySubset = 173,
    /// `UnknownDestinationRuleHost`.
    UnknownRuleHost = 174,
    /// `ConflictingServiceEntryProtocol`.
    ConflictingProtocols = 177,
    /// An Ingress works as it is written.
    IngressUnchanged = 9001,
    /// An Ingress is served, but without one of its settings.
    IngressDiffers = 9002,
    /// A route fails its traffic, for example because a setting that may restrict access is not enforced.
    RouteClosed = 9003,
    /// The class of an Ingress does not belong to this mesh.
    IngressUnserved = 9004,
    /// A connected proxy cannot enforce a resource, and fails the requests that depend on it.
    ClosedByProxy = 9005,
    /// A connected proxy cannot enforce a resource, and ignores it.
    IgnoredByProxy = 9006,
    /// Nothing that was checked stops the move of a namespace from Istio.
    ReadyToMove = 9007,
    /// Something stops the move of a namespace from Istio.
    MoveBlocked = 9008,
}

//! The codes by which `istioctl analyze` names its messages.

/// A class of errors. The value is Istio's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("IST{:04}", *self as u16)]
pub enum Code {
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
    /// `PortNameIsNotUnderNamingConvention`.
    UndeclaredProtocol = 118,
    /// `VirtualServiceUnreachableRule`.
    UnreachableRule = 130,
    /// `VirtualServiceIneffectiveMatch`.
    IneffectiveMatch = 131,
    /// `VirtualServiceHostNotFoundInGateway`.
    HostNotInGateway = 132,
    /// `SchemaWarning`.
    SchemaWarning = 133,
    /// `ConflictingGateways`.
    ConflictingGateways = 145,
    /// `UnknownDestinationRuleHost`.
    UnknownRuleHost = 174,
}

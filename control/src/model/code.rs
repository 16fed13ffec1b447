//! The codes by which `istioctl analyze` names its messages.

/// A class of mistakes. The value is Istio's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Code {
    NotFound = 101,
    Invalid = 106,
    ConflictingHosts = 109,
    ConflictingSidecars = 110,
    SeveralDefaultSidecars = 111,
    PortRequired = 112,
    UndeclaredProtocol = 118,
    UnreachableRule = 130,
    IneffectiveMatch = 131,
    HostNotInGateway = 132,
    WithoutEffect = 133,
    ConflictingGateways = 145,
    UnknownRuleHost = 174,
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IST{:04}", *self as u16)
    }
}

//! Conditions on callers and requests, before they become Envoy's principals and permissions.

use proto::envoy::{
    config::{core::v3::CidrRange, route::v3::HeaderMatcher},
    r#type::matcher::v3::StringMatcher,
};

/// A condition, composed of matchers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Condition<T> {
    /// A constant result for all requests.
    Always(bool),
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Match(T),
}

/// A property of the caller.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PrincipalMatcher {
    /// The SPIFFE ID.
    Identity(StringMatcher),
    /// The address of the direct downstream peer.
    DirectRemoteIp(CidrRange),
    /// The address of the client, which proxies may have forwarded.
    RemoteIp(CidrRange),
    /// A JWT claim: a string, or a list of strings.
    Claim { path: Vec<String>, value: StringMatcher },
}

/// A property of the request, or of its connection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PermissionMatcher {
    Header(HeaderMatcher),
    /// The path without its query.
    Path(StringMatcher),
    /// The address to which the caller connected.
    DestinationIp(CidrRange),
    /// The port to which the caller connected.
    DestinationPort(u16),
    /// The SNI.
    ServerName(StringMatcher),
}

/// The conditions of a rule. Both must match.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RuleConditions {
    pub(crate) caller: Condition<PrincipalMatcher>,
    pub(crate) request: Condition<PermissionMatcher>,
}

impl<T> Condition<T> {
    /// The conjunction of `conditions`. It is always true for an empty list.
    pub(super) fn all(conditions: Vec<Self>) -> Self {
        match <[Self; 1]>::try_from(conditions) {
            Ok([one]) => one,
            Err(conditions) if conditions.is_empty() => Self::Always(true),
            Err(conditions) => Self::All(conditions),
        }
    }

    /// Whether the condition is always true.
    pub(crate) fn is_always(&self) -> bool {
        match self {
            Self::Always(always) => *always,
            Self::All(inner) => inner.iter().all(Self::is_always),
            Self::Any(inner) => inner.iter().any(Self::is_always),
            Self::Not(_) | Self::Match(_) => false,
        }
    }

    /// The disjunction of `conditions`: one of them must hold.
    pub(super) fn any(conditions: Vec<Self>) -> Self {
        match <[Self; 1]>::try_from(conditions) {
            Ok([one]) => one,
            Err(conditions) => Self::Any(conditions),
        }
    }

    /// The conditions for a field and its negation, such as `paths` and `notPaths`. One of `some` must hold, and none
    /// of `none`. An empty list means no condition.
    pub(super) fn values(some: &[String], none: &[String], condition: impl Fn(&str) -> Self) -> Vec<Self> {
        let any = |values: &[String]| {
            (!values.is_empty()).then(|| Self::any(values.iter().map(|value| condition(value)).collect()))
        };
        [any(some), any(none).map(|any| Self::Not(Box::new(any)))].into_iter().flatten().collect()
    }
}

/// Whether a matcher depends on an HTTP request.
pub(super) trait IsHttp {
    fn is_http(&self) -> bool;
}

impl IsHttp for PrincipalMatcher {
    fn is_http(&self) -> bool {
        matches!(self, Self::Claim { .. })
    }
}

impl IsHttp for PermissionMatcher {
    fn is_http(&self) -> bool {
        matches!(self, Self::Header(_) | Self::Path(_))
    }
}

impl<T: IsHttp> IsHttp for Condition<T> {
    fn is_http(&self) -> bool {
        match self {
            Self::Always(_) => false,
            Self::All(inner) | Self::Any(inner) => inner.iter().any(Self::is_http),
            Self::Not(inner) => inner.is_http(),
            Self::Match(matcher) => matcher.is_http(),
        }
    }
}

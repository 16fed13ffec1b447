//! The filters that verify who a caller is, and decide what it may do.

use std::net::IpAddr;

use crate::{ExternalAuth, Source, StringMatch};

/// The rules of one `AuthorizationPolicy` for one port.
///
/// The policies of a listener that have the same action act as one. So an `ALLOW` policy without rules denies all that
/// no other policy allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessPolicy {
    /// What happens if a rule matches.
    pub action: AccessAction,
    /// Whether the result is only recorded.
    pub is_dry_run: bool,
    /// The rules that can match on the port.
    pub rules: Vec<AccessRule>,
}

/// The action of an `AuthorizationPolicy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessAction {
    /// A provider decides.
    Custom(Box<AuthProvider>),
    /// The log records the rule.
    Audit,
    /// The request or connection is denied.
    Deny,
    /// The request or connection is allowed.
    Allow,
}

/// The provider of a `CUSTOM` policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthProvider {
    /// Its name in the `MeshConfig`.
    pub name: String,
    /// How the proxy asks it. `None` if it cannot be asked, so that all that the rules match is denied.
    pub service: Option<ExternalAuth>,
}

/// One rule of a policy or of a rate limit. Both of its conditions must hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRule {
    /// Where the rule is.
    pub source: Source,
    /// Its position among the rules of its resource.
    pub index: usize,
    /// The condition on who calls.
    pub caller: Condition<CallerMatch>,
    /// The condition on what is called.
    pub request: Condition<RequestMatch>,
}

/// A Boolean expression over matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition<T> {
    /// A constant result.
    Always(bool),
    /// All of these must hold. There is at least one.
    All(Vec<Self>),
    /// One of these must hold. There is at least one.
    Any(Vec<Self>),
    /// This must not hold.
    Not(Box<Self>),
    /// One match.
    Match(T),
}

/// An IP address, and the length of the prefix that counts, in bits.
pub type AddressRange = (IpAddr, u32);

/// A condition on the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerMatch {
    /// A condition on the caller's SPIFFE ID.
    Identity(StringMatch),
    /// On the address of the connection's peer.
    PeerAddress(AddressRange),
    /// On the address of the original client, which trusted proxies may have forwarded.
    ClientAddress(AddressRange),
    /// A condition on a claim of the caller's JWT, or on any element of a list.
    Claim {
        /// The names that lead to a nested claim, the outermost first.
        path: Vec<String>,
        /// The condition on the claim.
        value: StringMatch,
    },
}

/// A condition on a request, or on its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestMatch {
    /// On the header or pseudo-header with this name. The value of `:authority` matches in any case.
    Header(String, StringMatch),
    /// On the path without its query.
    Path {
        /// The condition on the path.
        value: StringMatch,
        /// Whether `value` ignores case. A regular expression has the flag `(?i)` instead.
        ignores_case: bool,
    },
    /// On the address to which the caller has connected.
    DestinationAddress(AddressRange),
    /// On the port to which the caller has connected.
    DestinationPort(u16),
    /// A condition on the SNI.
    ServerName(StringMatch),
}

/// One rule of a `RequestAuthentication`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtProvider {
    /// The claim `iss` of its JWTs.
    pub issuer: String,
    /// The values, of which the claim `aud` must have one. Without any, there is no condition.
    pub audiences: Vec<String>,
    /// The public keys as a JWKS. `None` until they are fetched, so that no JWT of the issuer is valid.
    pub keys: Option<String>,
    /// The headers that may have a JWT, each with the prefix of its value.
    pub from_headers: Vec<(String, String)>,
    /// The query parameters that may have a JWT.
    pub from_parameters: Vec<String>,
    /// The cookies that may have a JWT.
    pub from_cookies: Vec<String>,
    /// Whether the backend gets the JWT.
    pub forwards_token: bool,
    /// The header in which the backend gets the payload. It may be empty.
    pub payload_header: String,
    /// Pairs of a claim, and the header in which the backend gets it.
    pub claim_headers: Vec<(String, String)>,
    /// The claims whose strings policies read as lists, split at spaces.
    pub space_delimited_claims: Vec<String>,
    /// Whether a request without one of its JWTs is rejected.
    pub is_required: bool,
    /// Whether a request with a JWT is routed again, because routes may match on its claims.
    pub reroutes: bool,
}

impl AccessPolicy {
    /// The provider of a `CUSTOM` policy. `None` for the other actions.
    pub fn provider(&self) -> Option<&AuthProvider> {
        if let AccessAction::Custom(provider) = &self.action { Some(provider) } else { None }
    }
}

impl<T> Condition<T> {
    /// The conjunction of `conditions`. It always holds for an empty list.
    pub fn all(conditions: Vec<Self>) -> Self {
        match <[Self; 1]>::try_from(conditions) {
            Ok([one]) => one,
            Err(conditions) if conditions.is_empty() => Self::Always(true),
            Err(conditions) => Self::All(conditions),
        }
    }

    /// The disjunction of `conditions`. It never holds for an empty list.
    pub fn any(conditions: Vec<Self>) -> Self {
        match <[Self; 1]>::try_from(conditions) {
            Ok([one]) => one,
            Err(conditions) if conditions.is_empty() => Self::Always(false),
            Err(conditions) => Self::Any(conditions),
        }
    }

    /// Whether it holds for all callers or requests, by its form alone.
    pub fn is_always(&self) -> bool {
        match self {
            Self::Always(always) => *always,
            Self::All(inner) => inner.iter().all(Self::is_always),
            Self::Any(inner) => inner.iter().any(Self::is_always),
            Self::Not(_) | Self::Match(_) => false,
        }
    }

    /// Whether the expression has a match for which `test` holds, negated or not.
    pub fn has_match(&self, test: fn(&T) -> bool) -> bool {
        match self {
            Self::Always(_) => false,
            Self::All(inner) | Self::Any(inner) => inner.iter().any(|one| one.has_match(test)),
            Self::Not(inner) => inner.has_match(test),
            Self::Match(one) => test(one),
        }
    }
}

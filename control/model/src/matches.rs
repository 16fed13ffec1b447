//! Which requests and connections a route gets.

use std::{borrow::Cow, collections::BTreeMap};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// Matches a request if all conditions hold. The default matches every request except CONNECT.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HttpMatch {
    /// The name of the match, which may be empty. Logs show it after the route's name and a dot.
    pub name: String,
    /// The prefix of Envoy's statistics for these requests. It may be empty.
    pub stat_prefix: String,
    /// The proxies and ports that have this match.
    pub scope: MatchScope,
    /// A condition on the normalized path, without the query.
    pub path: PathMatch,
    /// Whether `path` ignores case. A regular expression has the flag `(?i)` instead.
    pub ignores_path_case: bool,
    /// A condition on `http` or `https`.
    pub scheme: Option<StringMatch>,
    /// A condition on the method, in upper case.
    pub method: Option<StringMatch>,
    /// A condition on the host with its port, as the client has sent them.
    pub authority: Option<StringMatch>,
    /// Conditions on headers. Several may name the same header.
    pub headers: Vec<HeaderMatch>,
    /// Conditions on query parameters, by name.
    pub query: BTreeMap<String, StringMatch>,
    /// Conditions on the verified JWT.
    pub claims: Vec<ClaimMatch>,
}

/// A condition on the target of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum PathMatch {
    /// Every path.
    #[default]
    Any,
    /// The whole path.
    Exact(String),
    /// A prefix of characters: `/a` matches `/ab`.
    Prefix(String),
    /// A prefix of whole segments, without a final slash: `/a` matches `/a` and `/a/b`, but not `/ab`.
    Segments(String),
    /// An RE2 expression for the whole path.
    Regex(String),
    /// A CONNECT request, which has no path. The proxy tunnels the client's bytes to the backend.
    Connect,
}

/// Percent-encodes what a request's path cannot have literally: spaces, control characters, and all that is not ASCII.
pub fn escape_path(path: &str) -> Cow<'_, str> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');
    utf8_percent_encode(path, ESCAPED).into()
}

/// A condition on a string.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StringMatch {
    /// Any value.
    Present,
    /// The whole value.
    Exact(String),
    /// The beginning of the value.
    Prefix(String),
    /// The end of the value.
    Suffix(String),
    /// An RE2 expression for the whole value.
    Regex(String),
    /// An expression of the compiler that is known to be within Envoy's default limit for the size of an RE2 program.
    SmallRegex(String),
}

/// A condition on a header.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeaderMatch {
    /// The header's name, in lower case. A pseudo-header is allowed.
    pub name: String,
    /// The condition on the header's value.
    pub value: StringMatch,
    /// Whether the condition must not hold. A missing header then counts as empty.
    pub is_inverted: bool,
    /// Whether a missing header counts as empty although the condition is not inverted.
    pub missing_is_empty: bool,
}

/// A condition on a claim of a JWT.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClaimMatch {
    /// The names that lead to a nested claim, the outermost first.
    pub path: Vec<String>,
    /// The condition on the claim, or on any element of a list.
    pub value: StringMatch,
    /// Whether the condition must not hold.
    pub is_inverted: bool,
}

/// Matches a connection if all conditions hold. The default matches every connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TcpMatch {
    /// The proxies and ports that have this match.
    pub scope: MatchScope,
    /// The names or wildcards, of which one must cover the SNI. Without any, the connection need not be TLS.
    pub server_names: Vec<String>,
    /// The addresses or CIDR ranges, of which one must contain the address that the client has called. Gateways ignore
    /// them.
    pub subnets: Vec<String>,
}

/// The conditions of a match that the compiler decides, because they are the same for all requests of a listener.
/// An empty field allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MatchScope {
    /// The allowed values of [`Placement::gateway`].
    pub gateways: Vec<String>,
    /// The port that clients call.
    pub port: Option<u32>,
    /// The namespace of the proxy.
    pub namespace: String,
    /// Labels that the proxy's workload must have.
    pub labels: BTreeMap<String, String>,
}

/// The proxy and the port for which routes are compiled.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The gateway as `NAMESPACE/NAME`, or `mesh` for a sidecar.
    pub gateway: &'a str,
    /// The port that clients call.
    pub port: u16,
    /// The namespace of the proxy.
    pub namespace: &'a str,
    /// The labels of the proxy's workload.
    pub labels: &'a BTreeMap<String, String>,
}

impl MatchScope {
    /// Whether the match applies at this proxy and port.
    pub fn includes(&self, at: Placement<'_>) -> bool {
        (self.gateways.is_empty() || self.gateways.iter().any(|gateway| gateway == at.gateway))
            && self.port.is_none_or(|port| port == u32::from(at.port))
            && (self.namespace.is_empty() || self.namespace == at.namespace)
            && self.labels.iter().all(|(name, value)| at.labels.get(name) == Some(value))
    }
}

impl HttpMatch {
    /// A match without other conditions than the path.
    pub fn of_path(path: PathMatch) -> Self {
        Self { path, ..Self::default() }
    }

    /// Whether the match accepts every request within its scope, so that no later route gets one.
    pub fn is_catch_all(&self) -> bool {
        let has_every_path = match &self.path {
            PathMatch::Any => true,
            PathMatch::Prefix(prefix) => prefix == "/",
            PathMatch::Regex(regex) => regex == ".*",
            PathMatch::Exact(_) | PathMatch::Segments(_) | PathMatch::Connect => false,
        };
        has_every_path && self.values().next().is_none()
    }

    /// The regular expressions that a proxy may run to decide the match.
    pub fn regexes(&self) -> impl Iterator<Item = &str> {
        let of_path = if let PathMatch::Regex(regex) = &self.path { Some(regex.as_str()) } else { None };
        of_path.into_iter().chain(self.values().filter_map(StringMatch::regex))
    }

    /// Removes the conditions, other than that on the path, whose values `is_removed` chooses. The match then accepts
    /// more requests.
    pub fn remove_conditions(&mut self, is_removed: impl Fn(&StringMatch) -> bool) {
        for pseudo_header in [&mut self.scheme, &mut self.method, &mut self.authority] {
            pseudo_header.take_if(|value| is_removed(value));
        }
        self.headers.retain(|header| !is_removed(&header.value));
        self.query.retain(|_, value| !is_removed(value));
        self.claims.retain(|claim| !is_removed(&claim.value));
    }

    fn values(&self) -> impl Iterator<Item = &StringMatch> {
        let pseudo_headers = [&self.scheme, &self.method, &self.authority].into_iter().flatten();
        let headers = self.headers.iter().map(|header| &header.value);
        pseudo_headers.chain(headers).chain(self.query.values()).chain(self.claims.iter().map(|claim| &claim.value))
    }
}

impl PathMatch {
    /// The number of xDS routes that this condition needs. A prefix of segments needs two: one for the path itself, and
    /// one for the prefix with a slash.
    pub fn alternatives(&self) -> usize {
        if matches!(self, Self::Segments(_)) { 2 } else { 1 }
    }
}

impl StringMatch {
    /// The regular expression of the condition. `None` for any other kind of condition.
    pub fn regex(&self) -> Option<&str> {
        if let Self::Regex(regex) | Self::SmallRegex(regex) = self { Some(regex) } else { None }
    }
}

impl HeaderMatch {
    /// A condition that must hold. The name may be in any case.
    pub fn new(name: &str, value: StringMatch) -> Self {
        Self { name: name.to_ascii_lowercase(), value, is_inverted: false, missing_is_empty: false }
    }
}

//! What a route or a backend does with a request, besides its action.

pub(crate) mod access;
pub(crate) mod external_auth;
pub(crate) mod traffic;

use std::{sync::Arc, time::Duration};

use types::FilterType;

use crate::{
    BasicAuth, BodyLimit, ClientCertificate, ClientLimits, Cors, Destination, ErrorPages, ExternalAuth, Fault, Feature,
    ForwardedHeaders, Fraction, HeaderChanges, Login, PathRewrite, Retry, SessionPersistence, Source, SourceRanges,
};

/// One setting of a route or a backend, with the field that it comes from. A clone shares the setting.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Policy {
    /// The field or annotation. It may be in another resource than the route.
    pub source: Source,
    /// The setting.
    pub kind: Arc<PolicyKind>,
}

/// The settings that a route or a backend can have. Each kind has one meaning, however an API spells it.
///
/// Header changes, mirrors, source ranges, identity headers and external authorization add up. For the other kinds, the
/// last policy in a list wins. A proxy runs the policies in the order of [`FilterType`], and not in that of a list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PolicyKind {
    /// Changes the headers that the backend gets.
    RequestHeaders(HeaderChanges),
    /// Changes the headers that the client gets.
    ResponseHeaders(HeaderChanges),
    /// Appends headers to some responses, after all other changes of the route.
    StatusHeaders {
        /// The HTTP statuses of those responses. Without any, all responses get the headers.
        statuses: &'static [u32],
        /// The names, and the formats of the values. A name may repeat.
        headers: Vec<(String, String)>,
    },
    /// The name and value of a header for each response that lacks it, unless a policy removes it. A closed route adds
    /// it, too.
    DefaultResponseHeader(&'static str, String),
    /// The authority that the backend gets.
    HostRewrite(String),
    /// The path that the backend gets.
    PathRewrite(PathRewrite),
    /// A backend or a redirect gets escaped and repeated slashes as the client has sent them, although routes match the
    /// normalized path.
    KeepPathSpelling,
    /// Replaces the beginning of a response's `Location`.
    LocationRewrite {
        /// The format of the beginning.
        from: String,
        /// The format of its replacement.
        to: String,
    },
    /// The time for the whole request, with its retries. Zero means no limit, which is the default.
    Timeout(Duration),
    /// The time that a request may carry no data in either direction. Zero means no limit.
    IdleTimeout(Duration),
    /// Replaces the default retry policy of the mesh.
    Retry(Retry),
    /// Delays or aborts some requests.
    Fault(Fault),
    /// Sends a copy of a share of the requests to the destination, and discards its responses.
    Mirror(Destination, Fraction),
    /// Replaces error responses by the pages of a service.
    ErrorPages(Box<ErrorPages>),
    /// Cross-origin resource sharing.
    Cors(Cors),
    /// Sends all requests of a client to one endpoint.
    SessionPersistence(SessionPersistence),
    /// Finds the client's address, and overwrites the headers that name it.
    ForwardedHeaders(ForwardedHeaders),
    /// Checks the certificate of the TLS handshake.
    ClientCertificate(ClientCertificate),
    /// Allows or denies clients by their addresses.
    SourceRanges(SourceRanges),
    /// Responds with status 413 to a longer request.
    BodyLimit(BodyLimit),
    /// Whether the proxy reads the whole body of a request before it chooses an endpoint.
    RequestBuffering(bool),
    /// Limits the requests of each client address.
    ClientLimits(ClientLimits),
    /// Requires a password.
    BasicAuth(BasicAuth),
    /// Requires a login at an OIDC provider.
    Login(Box<Login>),
    /// Asks a service whether to allow each request.
    ExternalAuth(Box<ExternalAuth>),
    /// The headers that prove an identity to the backend, as names, `PREFIX*` or `*SUFFIX`. No client can send them on
    /// any route of the same namespace and host. This policy is separate from the protection that sets the headers,
    /// because they must stay reserved while that protection is broken.
    IdentityHeaders(Vec<String>),
    /// Exempts the route from all filters of its listener that could deny a request. Only the compiler's own routes
    /// have this policy, and they forward nothing.
    SkipListenerChecks {
        /// The port of the listener.
        port: u16,
        /// The resources of the listener's scripts.
        scripts: Vec<Source>,
    },
}

impl Policy {
    /// The policy that the field `source` sets.
    pub fn new(source: Source, kind: PolicyKind) -> Self {
        Self { source, kind: Arc::new(kind) }
    }
}

impl PolicyKind {
    /// The feature without which a client must not serve the route. `None` if a client that lacks the policy may skip
    /// it.
    pub(crate) fn required_feature(&self) -> Option<Feature> {
        match self {
            Self::LocationRewrite { .. }
            | Self::StatusHeaders { .. }
            | Self::ErrorPages(_)
            | Self::ForwardedHeaders(_)
            | Self::ClientCertificate(_)
            | Self::SourceRanges(_)
            | Self::BodyLimit(BodyLimit::Bytes(_))
            | Self::ClientLimits(_)
            | Self::BasicAuth(_)
            | Self::Login(_)
            | Self::ExternalAuth(_)
            | Self::Cors(Cors { sends_wildcard: true, .. }) => Some(Feature::RouteFilters),
            Self::PathRewrite(_) => Some(Feature::PathRewrite),
            Self::RequestHeaders(_)
            | Self::ResponseHeaders(_)
            | Self::DefaultResponseHeader(..)
            | Self::HostRewrite(_)
            | Self::Timeout(_)
            | Self::IdleTimeout(_)
            | Self::Retry(_)
            | Self::Fault(_)
            | Self::Mirror(..)
            | Self::Cors(_)
            | Self::SessionPersistence(_)
            | Self::SkipListenerChecks { .. }
            | Self::IdentityHeaders(_)
            | Self::KeepPathSpelling
            | Self::RequestBuffering(_)
            | Self::BodyLimit(BodyLimit::Unlimited) => None,
        }
    }

    /// What the proxy calls for this policy.
    pub fn destination(&self) -> Option<&Destination> {
        match self {
            Self::Mirror(destination, _) => Some(destination),
            Self::ErrorPages(pages) => Some(&pages.destination),
            Self::ExternalAuth(auth) => Some(&auth.service),
            Self::Login(login) => Some(&login.provider),
            // The match has no wildcard arm, because confinement has to know each new kind of policy that calls
            // something.
            Self::RequestHeaders(_)
            | Self::ResponseHeaders(_)
            | Self::DefaultResponseHeader(..)
            | Self::HostRewrite(_)
            | Self::PathRewrite(_)
            | Self::KeepPathSpelling
            | Self::LocationRewrite { .. }
            | Self::StatusHeaders { .. }
            | Self::Timeout(_)
            | Self::IdleTimeout(_)
            | Self::Retry(_)
            | Self::Fault(_)
            | Self::Cors(_)
            | Self::SessionPersistence(_)
            | Self::ForwardedHeaders(_)
            | Self::ClientCertificate(_)
            | Self::SourceRanges(_)
            | Self::BodyLimit(_)
            | Self::RequestBuffering(_)
            | Self::ClientLimits(_)
            | Self::SkipListenerChecks { .. }
            | Self::IdentityHeaders(_)
            | Self::BasicAuth(_) => None,
        }
    }

    /// As [`Self::destination`].
    pub fn destination_mut(&mut self) -> Option<&mut Destination> {
        match self {
            Self::Mirror(destination, _) => Some(destination),
            Self::ErrorPages(pages) => Some(&mut pages.destination),
            Self::ExternalAuth(auth) => Some(&mut auth.service),
            Self::Login(login) => Some(&mut login.provider),
            _ => None,
        }
    }

    /// The Secret of which the policy holds some bytes. CA certificates do not count, because they are public.
    pub fn secret(&self) -> Option<&Source> {
        match self {
            Self::BasicAuth(auth) => Some(&auth.secret),
            Self::Login(login) => Some(&login.secret),
            // The match has no wildcard arm, because confinement has to know each new kind of policy that holds a
            // Secret.
            Self::RequestHeaders(_)
            | Self::ResponseHeaders(_)
            | Self::StatusHeaders { .. }
            | Self::DefaultResponseHeader(..)
            | Self::HostRewrite(_)
            | Self::PathRewrite(_)
            | Self::KeepPathSpelling
            | Self::LocationRewrite { .. }
            | Self::Timeout(_)
            | Self::IdleTimeout(_)
            | Self::Retry(_)
            | Self::Fault(_)
            | Self::Mirror(..)
            | Self::ErrorPages(_)
            | Self::Cors(_)
            | Self::SessionPersistence(_)
            | Self::ForwardedHeaders(_)
            | Self::ClientCertificate(_)
            | Self::SourceRanges(_)
            | Self::BodyLimit(_)
            | Self::RequestBuffering(_)
            | Self::ClientLimits(_)
            | Self::ExternalAuth(_)
            | Self::IdentityHeaders(_)
            | Self::SkipListenerChecks { .. } => None,
        }
    }

    /// The authority that the policy gives to the backend's request.
    pub fn rewritten_host(&self) -> Option<&String> {
        match self {
            Self::HostRewrite(host) => Some(host),
            Self::RequestHeaders(changes) => {
                changes.set.iter().find_map(|(name, host)| HeaderChanges::is_host(name).then_some(host))
            }
            _ => None,
        }
    }

    /// Whether several policies of this kind all apply. Otherwise the last one in a list wins.
    pub fn adds_up(&self) -> bool {
        matches!(
            self,
            Self::RequestHeaders(_)
                | Self::ResponseHeaders(_)
                | Self::StatusHeaders { .. }
                | Self::DefaultResponseHeader(..)
                | Self::Mirror(..)
                | Self::SourceRanges(_)
                | Self::IdentityHeaders(_)
                | Self::ExternalAuth(_)
        )
    }

    /// Whether the policy keeps some clients from the backend.
    pub fn restricts_access(&self) -> bool {
        self.filter_type().is_some_and(FilterType::restricts_access)
    }

    /// The filter that enforces the policy. `None` for a policy that the router applies, and for one that only delays
    /// requests.
    pub fn filter_type(&self) -> Option<FilterType> {
        Some(match self {
            Self::Fault(Fault { abort: Some(_), .. }) => FilterType::Fault,
            Self::Cors(Cors { sends_wildcard: false, .. }) => FilterType::Cors,
            Self::Cors(_) => FilterType::RouteCors,
            Self::ForwardedHeaders(_) => FilterType::ForwardedHeaders,
            Self::ErrorPages(_) => FilterType::ErrorPages,
            Self::ClientCertificate(_) => FilterType::ClientCertificate,
            Self::SourceRanges(_) => FilterType::SourceRanges,
            Self::BodyLimit(_) => FilterType::RouteBodyLimit,
            Self::ClientLimits(_) => FilterType::ClientLimits,
            Self::BasicAuth(_) => FilterType::BasicAuth,
            Self::Login(_) => FilterType::Login,
            Self::ExternalAuth(_) => FilterType::ExternalAuth,
            Self::LocationRewrite { .. } => FilterType::LocationRewrite,
            Self::Fault(_)
            | Self::RequestHeaders(_)
            | Self::ResponseHeaders(_)
            | Self::StatusHeaders { .. }
            | Self::DefaultResponseHeader(..)
            | Self::HostRewrite(_)
            | Self::PathRewrite(_)
            | Self::KeepPathSpelling
            | Self::Timeout(_)
            | Self::IdleTimeout(_)
            | Self::Retry(_)
            | Self::Mirror(..)
            | Self::SessionPersistence(_)
            | Self::RequestBuffering(_)
            | Self::SkipListenerChecks { .. }
            | Self::IdentityHeaders(_) => return None,
        })
    }

    /// Whether no request could pass both policies. A request has only one password and one set of claims, so it cannot
    /// pass two different password files or logins.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::BasicAuth(own), Self::BasicAuth(other)) => own.htpasswd != other.htpasswd,
            (Self::Login(own), Self::Login(other)) => {
                **own != Login { provider: own.provider.clone(), secret: own.secret.clone(), ..Login::clone(other) }
            }
            _ => false,
        }
    }
}

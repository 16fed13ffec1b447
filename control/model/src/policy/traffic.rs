//! The policies that change a request or decide how it is forwarded.

use std::{collections::BTreeMap, time::Duration};

use crate::{Destination, StringMatch};

/// Changes to the headers of a message. The removals come first. The values are formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HeaderChanges {
    /// Headers to overwrite, or to add if they are missing. A request's `host` is a literal, and a `HostRewrite` wins
    /// over it.
    pub set: BTreeMap<String, String>,
    /// Values to append.
    pub add: BTreeMap<String, String>,
    /// The names of the headers to remove.
    pub remove: Vec<String>,
}

impl HeaderChanges {
    /// Whether a header with this name is the request's authority.
    pub fn is_host(name: &str) -> bool {
        name.eq_ignore_ascii_case("host") || name.eq_ignore_ascii_case(":authority")
    }
}

/// A new path, for a backend or for a redirect.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PathRewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the characters that the route has matched.
    Prefix(String),
    /// Replaces the segments that the route has matched. The replacement has no final slash, and the result has no
    /// repeated slash.
    Segments(String),
    /// Replaces each match of an expression.
    Regex {
        /// An RE2 expression.
        pattern: String,
        /// The replacement, in which `\1` is the first capture group.
        substitution: String,
    },
}

impl PathRewrite {
    /// The expression by which a proxy replaces the whole path.
    pub const WHOLE_PATH: &str = "^/.*";
}

/// When and how a request is sent again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Retry {
    /// The attempts after the first. 0 turns retries off.
    pub retries_max: u32,
    /// Envoy's retry conditions, such as `reset`.
    pub conditions: Vec<String>,
    /// The HTTP statuses that are retried.
    pub statuses: Vec<u32>,
    /// The time for each attempt. Zero means no limit.
    pub attempt_timeout: Duration,
    /// The base interval of the exponential backoff. `None` means 25 ms.
    pub backoff: Option<Duration>,
    /// Whether a retry prefers an endpoint that was not tried yet.
    pub avoids_tried_endpoints: bool,
    /// Whether retries fail over to other localities.
    pub tries_other_localities: bool,
}

/// By default, a request is retried only if no server can have processed it. Istio's default also retries some requests
/// that a server may have processed.
impl Default for Retry {
    fn default() -> Self {
        Self {
            retries_max: 2,
            conditions: ["connect-failure", "refused-stream", "reset-before-request"].map(str::to_owned).into(),
            statuses: Vec::new(),
            attempt_timeout: Duration::ZERO,
            backoff: None,
            avoids_tried_endpoints: true,
            tries_other_localities: false,
        }
    }
}

impl Retry {
    /// The policy that retries nothing.
    pub fn never() -> Self {
        Self { retries_max: 0, ..Self::default() }
    }
}

/// Replaces error responses by the pages of a service. That service gets a request for `/` without a body.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ErrorPages {
    /// The statuses whose responses are replaced, from 400 to 599.
    pub statuses: Vec<u32>,
    /// Whether only the proxy's local replies are replaced, and not the responses of endpoints.
    pub is_local_only: bool,
    /// The service that has the pages.
    pub destination: Destination,
    /// The name of the header that tells the service the status.
    pub status_header: String,
    /// More headers for the service, as formats. Of the client's own headers, the service gets only `Host`.
    pub headers: BTreeMap<String, String>,
}

/// A share of the requests, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fraction(pub u32);

impl Fraction {
    /// Rounds a percentage from 0 to 100 to four decimals.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the value is clamped first")]
    pub fn of_percent(percent: f64) -> Self {
        Self((percent.clamp(0.0, 100.0) * 10_000.0).round() as u32)
    }
}

/// Fault injection. The delay and the abort pick their requests independently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fault {
    /// How long a share of the requests waits.
    pub delay: Option<(Duration, Fraction)>,
    /// How a share of the requests fails.
    pub abort: Option<(Abort, Fraction)>,
}

/// An injected error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Abort {
    /// An HTTP status.
    Http(u32),
    /// The number of a gRPC status.
    Grpc(u32),
}

/// The values of the `Access-Control-` headers. Source: the Fetch standard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cors {
    /// The allowed origins. One of them must match the request's `Origin`.
    pub origins: Vec<StringMatch>,
    /// `Access-Control-Allow-Methods`
    pub methods: Vec<String>,
    /// `Access-Control-Allow-Headers`
    pub headers: Vec<String>,
    /// `Access-Control-Expose-Headers`
    pub exposed_headers: Vec<String>,
    /// How long a browser may cache the response to a preflight request.
    pub max_age: Option<Duration>,
    /// `Access-Control-Allow-Credentials`
    pub allows_credentials: Option<bool>,
    /// Whether the backend gets the preflight requests of other origins.
    pub forwards_unmatched_preflights: bool,
    /// Whether a policy for all origins responds with a literal `*`, for which browsers send no credentials. Otherwise
    /// the response repeats the request's origin. As in ingress-nginx, a preflight request then gets status 204.
    pub sends_wildcard: bool,
}

/// A cookie or header that names the endpoint which has served a client's first request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SessionPersistence {
    /// The name of the cookie or header.
    pub name: String,
    /// Whether a header carries the session, and not a cookie.
    pub is_header: bool,
    /// What follows the value in `Set-Cookie`, such as `; Path=/`.
    pub cookie_attributes: String,
    /// The lifetime of a session. The proxy ignores an older session. 0 means no limit.
    pub lifetime_seconds: u64,
}

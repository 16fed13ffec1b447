//! The filters that count requests: rate limits and API products.

use types::rate::Rate;

use crate::AccessRule;

/// One `RateLimit` for one port.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the resource")]
pub struct RateLimit {
    /// The size and the refill of each bucket. `None` if the resource is invalid.
    pub rate: Option<Rate>,
    /// The rules that can match on the port. The first one that matches applies. There is at least one.
    pub rules: Vec<AccessRule>,
    /// What a match of each rule costs, by the rule's index. 0 exempts it.
    pub costs: Vec<u64>,
    /// The names of the routes whose requests count. Without any, all requests count.
    pub routes: Vec<String>,
    /// The attributes whose values choose a bucket, such as `remote.ip`.
    pub by: Vec<String>,
    /// Whether all proxies share the buckets.
    pub is_global: bool,
    /// Whether a request beyond the limit is only reported.
    pub is_dry_run: bool,
    /// Whether all requests pass while a global limit cannot be checked.
    pub fails_open: bool,
    /// Whether all requests fail while a global limit cannot be checked.
    pub fails_closed: bool,
    /// Whether the limit also counts the requests whose API key is wrong.
    pub precedes_key_check: bool,
}

/// One `ApiProduct`. Its clients and their keys are secrets of the proxy, and no part of the listener.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the resource")]
pub struct ApiProduct {
    /// The names and wildcards that it protects.
    pub hosts: Vec<String>,
    /// The requests that it allows.
    pub operations: Vec<ApiOperation>,
    /// The header with a request's key. It may be empty, and so may the next three fields.
    pub header: String,
    /// The query parameter with a request's key.
    pub query: String,
    /// The cookie with a request's key.
    pub cookie: String,
    /// The claim of a verified JWT that identifies a client.
    pub jwt_claim: String,
    /// The rate limit of each client.
    pub limit: Option<Rate>,
    /// The quota of each client.
    pub quota: Option<Rate>,
    /// Whether a denial is only reported.
    pub is_dry_run: bool,
    /// Whether all requests with a key pass while the limits cannot be checked.
    pub fails_open: bool,
    /// Whether all requests fail while the limits cannot be checked.
    pub fails_closed: bool,
    /// Whether it applies only to the routes of its own namespace. Confinement sets this field.
    pub is_confined: bool,
    /// The hosts on which it allows no client while a product of another namespace protects them. Confinement sets this
    /// field.
    pub ungranted_hosts: Vec<String>,
}

/// Some requests of an API product.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiOperation {
    /// The name in metrics.
    pub name: String,
    /// The methods. Without any, all methods match.
    pub methods: Vec<String>,
    /// A path, a prefix that ends with `*`, or a template with `{*}` and `{**}`.
    pub path: String,
    /// Whether the requests need no key.
    pub is_anonymous: bool,
    /// The tokens that each request takes.
    pub cost: u64,
}

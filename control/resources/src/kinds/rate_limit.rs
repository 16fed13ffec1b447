//! `RateLimit`: how many requests or connections workloads and gateways accept.

use std::time::Duration;

use filters::LimitAttribute;
use types::{
    names::is_api_header,
    rate::{self, Enforcement},
};

use super::{
    ConfigKind, KindNames,
    authorization_policy::{self, From, Rule, To, When},
    check::ResourceCheck,
    peer_authentication::MatchLabels,
    policy_scope::{PolicyTargetReference, Scope},
};
use crate::document::field::{enumeration, message};

/// Maximum number of rules, routes and attributes. Each costs every request some time.
const LIST_MAX: usize = 64;
/// A global bucket that is refilled more often would cost a call to the control plane for nearly each request.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

message! {
    /// Limits the requests or new connections that workloads and gateways accept.
    ///
    /// A request beyond it gets status 429 with `Retry-After`, a gRPC call `RESOURCE_EXHAUSTED`, and a connection is
    /// closed. A request has to pass all limits that match it. What an `AuthorizationPolicy` denies is not counted.
    ///
    /// A client can choose its headers, and so get a new bucket of `request.headers[NAME]` for each request. Add a
    /// limit by address or identity. To limit a path, name it in `rules` and not by `routes`, because `/login;x` evades
    /// the route of `/login`. A restart of a proxy refills its `Local` buckets.
    ///
    /// A `Global` limit holds for one cluster. Proxies lease its tokens ahead of time, so it may allow slightly less
    /// than the limit. After a failover of the control plane, it may grant the tokens of the last second again.
    ///
    /// While the control plane is unavailable, each proxy enforces its share of a `Global` limit: four gateways each
    /// allow a quarter. A proxy that has never leased tokens allows the whole limit. If a sidecar or a killed gateway
    /// restarts during the outage, it allows a whole quota again.
    RateLimit {
        /// The workloads or gateways that enforce it. Default: all of the namespace; in `istio-system`, of the whole
        /// mesh.
        selector: Option<MatchLabels>,
        /// Applies it to at most 16 Gateways, gateway classes or Services. Mutually exclusive with `selector`.
        target_refs: Vec<PolicyTargetReference>,
        /// Required. The requests, or connections, of each bucket in one period.
        requests: u32,
        /// Required. The period.
        per: Option<Period>,
        /// The burst: the capacity of the token bucket. Not with `day` or `month`. Default: `requests`.
        burst: u32,
        /// What is counted.
        unit: Unit,
        /// Local rate limiting in each proxy, or global rate limiting across all of them.
        scope: LimitScope,
        /// Each combination of these attributes has a bucket of its own: `source.principal`, `remote.ip` (for public
        /// IPv6 its /64), `request.host`, `request.headers[NAME]`, `request.auth.claims[NAME]`, `route.name` and
        /// `api.client`. Requests that lack an attribute share a bucket. Default: one bucket for all.
        by: Vec<String>,
        /// What is counted, and its cost. The first rule that matches applies. Default: everything, at a cost of 1.
        rules: Vec<LimitRule>,
        /// At a gateway, counts only the requests of the routes with these names. An `HTTPRoute` or `GRPCRoute` is
        /// `[NAMESPACE.]NAME[.RULE]`, and an Ingress is `[NAMESPACE.]NAME[.SERVICE]`. The namespace defaults to the
        /// limit's own. Default: all routes.
        routes: Vec<String>,
        /// Only reports what it would deny, in `meshstore mesh tap` and access logs.
        dry_run: bool,
        /// Allows all requests while a `Global` limit cannot be checked, because the control plane is unavailable.
        /// Default: each proxy enforces its share of the limit.
        fail_open: bool,
        /// Responds with status 503 in that case. Mutually exclusive with `failOpen`.
        fail_closed: bool,
    }
}

enumeration! {
    /// The period of a limit. Up to an hour it begins with a bucket's first request.
    Period {
        /// One second.
        Second = "second",
        /// One minute.
        Minute = "minute",
        /// One hour.
        Hour = "hour",
        /// A quota, from midnight in UTC.
        Day = "day",
        /// A quota, from the first of the month in UTC.
        Month = "month",
    }
}

enumeration! {
    /// What a limit counts.
    Unit {
        /// HTTP requests and gRPC calls.
        Requests = "Requests",
        /// New TCP connections, whatever their protocol.
        Connections = "Connections",
    }
}

enumeration! {
    /// Which proxies share the buckets of a limit.
    LimitScope {
        /// None. Three instances accept three times the limit.
        Local = "Local",
        /// All of the cluster. They lease tokens from the control plane.
        Global = "Global",
    }
}

message! {
    /// Matches as the rule of an `AuthorizationPolicy` does.
    LimitRule {
        /// The clients; one entry must match. Default: any client.
        from: Option<Vec<From>>,
        /// The operations; one entry must match. Default: any operation.
        to: Option<Vec<To>>,
        /// Additional conditions; all must hold.
        when: Vec<When>,
        /// What one request counts as. 0 exempts it. Default: 1.
        cost: Option<u32>,
    }
}

message! {
    /// A number of requests in a period.
    Rate {
        /// Required. The requests of each client in one period.
        requests: u32,
        /// Required. The period.
        per: Option<Period>,
        /// The burst: the capacity of the token bucket. Not with `day` or `month`. Default: `requests`.
        burst: u32,
    }
}

impl Rate {
    /// The token bucket for this rate. `None` if the rate is invalid.
    pub fn bucket(&self) -> Option<rate::Rate> {
        rate::Rate::new(self.requests.into(), rate::Period::parse(self.per?.name())?, self.burst.into())
    }

    pub(super) fn validate(&self, field: &str, check: &mut ResourceCheck) {
        if self.requests == 0 {
            let suggestion = "to deny all requests, write an AuthorizationPolicy";
            check.error(format_args!("{field}.requests"), "a number of at least 1 is required", suggestion);
        }
        if self.per.is_none() {
            check.error(format_args!("{field}.per"), "a period is required", "use second, minute, hour, day or month");
        }
        match self.bucket().map(rate::Rate::interval) {
            Some(None) if self.burst > 0 => {
                check.error(format_args!("{field}.burst"), "a quota has no burst", "add a second limit per second");
            }
            Some(Some(interval)) if interval < INTERVAL_MIN => {
                let message = "the burst is used up in less than 10 ms at this rate";
                check.error(format_args!("{field}.burst"), message, "raise it, or leave it out");
            }
            _ => {}
        }
    }

    /// Reports a cost that exceeds the capacity of the bucket.
    pub(super) fn validate_cost(&self, field: &str, cost: u32, check: &mut ResourceCheck) {
        if let Some(burst) = self.bucket().map(rate::Rate::burst).filter(|burst| *burst < cost.into()) {
            let message = format!("no request can pass: it costs {cost}, and a bucket holds {burst}");
            check.error(field, message, "lower the cost, or raise the limit");
        }
    }

    /// For example `100 per minute`.
    pub fn summary(&self) -> String {
        format!("{} per {}", self.requests, self.per.unwrap_or_default().name())
    }
}

impl LimitRule {
    /// Its conditions.
    pub fn rule(&self) -> Rule {
        Rule { from: self.from.clone(), to: self.to.clone(), when: self.when.clone() }
    }

    /// Whether a connection lacks something that it matches on.
    fn needs_request(&self) -> bool {
        let mut sources = self.from.iter().flatten().filter_map(|from| from.source.as_ref());
        let mut operations = self.to.iter().flatten().filter_map(|to| to.operation.as_ref());
        let any = |lists: &[&Vec<String>]| lists.iter().any(|list| !list.is_empty());
        sources.any(|source| any(&[&source.request_principals, &source.not_request_principals]))
            || operations
                .any(|to| any(&[&to.hosts, &to.not_hosts, &to.methods, &to.not_methods, &to.paths, &to.not_paths]))
            || self.when.iter().any(|when| when.key.starts_with("request."))
    }
}

impl RateLimit {
    /// The fields that name its workloads.
    pub fn targets(&self) -> Scope<'_> {
        Scope { selector: self.selector.as_ref(), target_ref: None, target_refs: &self.target_refs }
    }

    /// Its requests, period and burst.
    pub fn rate(&self) -> Rate {
        Rate { requests: self.requests, per: self.per, burst: self.burst }
    }

    /// The names that `routes` expands to in a limit of `namespace`. In xDS, a route of the Gateway API begins with its
    /// namespace.
    pub fn route_names(&self, namespace: &str) -> Vec<String> {
        self.routes.iter().flat_map(|name| [name.clone(), format!("{namespace}.{name}")]).collect()
    }

    /// Whether it needs the API client of a request, or its product.
    pub fn reads_api_client(&self) -> bool {
        let conditions = self.rules.iter().flat_map(|rule| &rule.when).map(|when| &when.key);
        self.by.iter().chain(conditions).any(|name| name == "api.client" || is_api_header(name))
    }

    /// Whether a gateway applies it before it checks the API key. Such a limit also counts requests with invalid keys.
    pub fn precedes_key_check(&self) -> bool {
        self.by.iter().any(|name| name == "remote.ip") && !self.reads_api_client()
    }

    /// How it is enforced.
    pub fn enforcement(&self) -> Enforcement {
        Enforcement {
            is_global: self.scope == LimitScope::Global,
            is_dry_run: self.dry_run,
            failure_mode: rate::FailureMode::new(self.fail_open, self.fail_closed),
        }
    }

    /// The cost by the index of the rule. Without rules, there is one that matches everything.
    pub fn costs(&self) -> Vec<u64> {
        if self.rules.is_empty() {
            vec![1]
        } else {
            self.rules.iter().map(|rule| rule.cost.unwrap_or(1).into()).collect()
        }
    }
}

/// Rejects a limit that should both fail open and fail closed.
pub(super) fn validate_failure_mode(fail_open: bool, fail_closed: bool, check: &mut ResourceCheck) {
    if fail_open && fail_closed {
        check.error("spec.failClosed", "it contradicts failOpen", "keep one of them");
    }
}

impl ConfigKind for RateLimit {
    const NAMES: KindNames = KindNames::meshstore("RateLimit", "ratelimits", &["rl"]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut ResourceCheck) {
        self.targets().validate(check);
        let rate = self.rate();
        rate.validate("spec", check);
        if self.scope == LimitScope::Local && rate.bucket().is_some_and(rate::Rate::is_quota) {
            check.error("spec.per", "a proxy resets its local counters when it restarts", "add \"scope: Global\"");
        }
        validate_failure_mode(self.fail_open, self.fail_closed, check);
        if self.scope == LimitScope::Local && (self.fail_open || self.fail_closed) {
            let field = if self.fail_open { "spec.failOpen" } else { "spec.failClosed" };
            check.warn(field, "a Local limit needs no control plane", "remove it, or add \"scope: Global\"");
        }
        for (name, count) in [("by", self.by.len()), ("rules", self.rules.len()), ("routes", self.routes.len())] {
            if count > LIST_MAX {
                check.error(format_args!("spec.{name}"), format!("more than {LIST_MAX} entries"), "");
            }
        }
        let of_connections = self.unit == Unit::Connections;
        let only_requests = |field: String, check: &mut ResourceCheck| {
            check.error(field, "only a request has this, not a connection", "remove it, or use \"unit: Requests\"");
        };
        for (index, name) in self.by.iter().enumerate() {
            let field = format!("spec.by[{index}]");
            match LimitAttribute::parse(name) {
                Some(attribute) if of_connections && !attribute.is_of_connection() => only_requests(field, check),
                Some(LimitAttribute::Header(header)) if header == "x-api-key" => {
                    check.warn(field, "an ApiProduct removes this header before limits see it", "use api.client");
                }
                Some(_) => {}
                None => check.error(
                    field,
                    format!("{name:?} is not an attribute"),
                    "use source.principal, remote.ip, request.host, request.headers[NAME], request.auth.claims[NAME], \
                     route.name or api.client",
                ),
            }
        }
        if of_connections && !self.routes.is_empty() {
            only_requests("spec.routes".to_owned(), check);
        }
        for (index, rule) in self.rules.iter().enumerate() {
            let field = format!("spec.rules[{index}]");
            authorization_policy::validate_rule(&rule.rule(), &field, check);
            rate.validate_cost(&format!("{field}.cost"), rule.cost.unwrap_or(1), check);
            if of_connections && rule.needs_request() {
                only_requests(field, check);
            }
        }
    }
}

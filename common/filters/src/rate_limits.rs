//! Rate limits: which token buckets a request or a connection is charged to. The proxy keeps the buckets.
//!
//! Envoy's filters cannot lease tokens, so this one has a configuration of our own.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use http::HeaderName;
use prost::Message;
use proto::{
    envoy::config::rbac::v3::Rbac,
    google::protobuf::Any,
    ratelimit::{self as wire, RateLimitFilter},
};
use serde_json::Value;
use sha2::{Digest, Sha256};
use types::rate::{ApiCall, BucketKey, Charge, Enforcement, FailureMode, Period, Rate};

use crate::{
    ConnectionInfo, FilterRequest, RecordedAttributes,
    authority::bare_host,
    claims,
    protobuf::{ErrorContext, XdsError, unpack},
    rbac::{RbacInput, Rules},
};

/// An attribute whose value chooses a bucket. Most have the names that an `AuthorizationPolicy` uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitAttribute {
    /// `source.principal`
    Principal,
    /// `remote.ip`
    ClientAddress,
    /// `request.host`
    Host,
    /// `route.name`
    Route,
    /// `api.client`
    ApiClient,
    /// `request.headers[NAME]`
    Header(HeaderName),
    /// `request.auth.claims[NAME]`, with further names for a nested claim.
    Claim(Vec<String>),
}

impl LimitAttribute {
    /// Parses the name of an attribute. `None` for an unknown name.
    pub fn parse(name: &str) -> Option<Self> {
        let inside = |prefix| name.strip_prefix(prefix)?.strip_suffix(']');
        Some(match name {
            "source.principal" => Self::Principal,
            "remote.ip" => Self::ClientAddress,
            "request.host" => Self::Host,
            "route.name" => Self::Route,
            "api.client" => Self::ApiClient,
            _ => match inside("request.auth.claims[") {
                Some(names) => {
                    let path: Vec<_> = names.split("][").map(str::to_owned).collect();
                    let is_name = |name: &String| !name.is_empty() && !name.contains(['[', ']', '\'', '\\']);
                    (path.iter().all(is_name) && !names.contains(char::is_control)).then_some(Self::Claim(path))?
                }
                None => Self::Header(inside("request.headers[")?.parse().ok()?),
            },
        })
    }

    /// Whether a TCP connection has this attribute, too, and not only a request.
    pub fn is_of_connection(&self) -> bool {
        matches!(self, Self::Principal | Self::ClientAddress)
    }

    /// The attribute's value for a request or a connection. It is empty if missing, so that all such requests share one
    /// bucket.
    fn value<'a>(&self, input: RbacInput<'a>, call: Option<&'a ApiCall>, route: &'a str) -> Cow<'a, [u8]> {
        let RbacInput { connection, request } = input;
        let view = request.map(|(view, _)| view);
        let text = match self {
            Self::ClientAddress => {
                return network_of(request.map_or(connection.peer_address.ip(), |(_, client)| client));
            }
            Self::Header(name) => {
                return view.and_then(|view| view.headers.get(name)).unwrap_or_default().into();
            }
            Self::Claim(path) => match view.and_then(|view| claims::find(&view.claims?.0, path)) {
                Some(Value::String(text)) => Some(text.as_str()),
                Some(other) => return other.to_string().into_bytes().into(),
                None => None,
            },
            Self::Principal => {
                let external = || Some(connection.certificate.as_ref()?.principals.first()?.as_str());
                connection.peer_identity.as_deref().or_else(external)
            }
            Self::Host => view.map(|view| bare_host(view.authority)),
            Self::Route => Some(route),
            Self::ApiClient => return call.map_or_default(ApiCall::qualified_client).into_bytes().into(),
        };
        text.unwrap_or_default().as_bytes().into()
    }
}

pub(crate) fn network_of(address: IpAddr) -> Cow<'static, [u8]> {
    match types::host_prefix(address) {
        IpAddr::V4(address) => address.octets().to_vec().into(),
        IpAddr::V6(address) => address.octets().to_vec().into(),
    }
}

/// The bucket for these values of a limit's attributes.
pub fn bucket_key(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> BucketKey {
    let mut digest = Sha256::new();
    for value in values {
        digest.update((value.as_ref().len() as u64).to_be_bytes());
        digest.update(value);
    }
    digest.finalize().first_chunk().copied().unwrap_or_default()
}

pub(crate) fn rate(wire: &wire::Rate) -> Result<Rate, XdsError> {
    let rate = Period::parse(&wire.per).and_then(|per| Rate::new(wire.requests, per, wire.burst));
    rate.ok_or_else(|| XdsError::invalid("rate", "it needs requests and a known period"))
}

/// The limits of one filter chain. Clones share them.
#[derive(Clone, Debug)]
pub struct RateLimits(Arc<[Arc<Limit>]>);

#[derive(Debug)]
struct Limit {
    id: Arc<str>,
    rate: Rate,
    enforcement: Enforcement,
    rules: Rules,
    /// The tokens that a matching request costs, by the index of the rule.
    costs: Vec<u64>,
    routes: Vec<String>,
    by: Vec<LimitAttribute>,
}

impl RateLimits {
    pub(crate) fn compile(config: &Any) -> Result<Self, XdsError> {
        let RateLimitFilter { limits } = unpack(config)?;
        let compile = |limit: wire::Limit| {
            let id = limit.id.clone();
            Limit::compile(limit).map(Arc::new).within(|| format!("rate limit {id:?}"))
        };
        limits.into_iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// The limits that can count a request before any filter has verified who sends it. `is_route_known` says whether
    /// the request keeps its route whoever that is.
    pub(crate) fn without_identity(&self, is_route_known: bool) -> Self {
        let reads_route = |limit: &Limit| !limit.routes.is_empty() || limit.by.contains(&LimitAttribute::Route);
        let known = self.0.iter().filter(|limit| !limit.needs_identity() && (!reads_route(limit) || is_route_known));
        Self(known.cloned().collect())
    }

    /// What a request with the route of this name costs.
    pub fn of_request(&self, request: &FilterRequest<'_>, route: &str) -> Vec<Charge> {
        let input = RbacInput { connection: request.connection, request: Some((request.view(), request.client())) };
        self.0.iter().filter_map(|limit| limit.charge(input, request.head.extensions.get(), route)).collect()
    }

    /// The IDs of the limits whose rule or bucket for a replayed request depends on an attribute that was not recorded.
    pub fn indeterminate(
        &self,
        request: &FilterRequest<'_>,
        recorded: RecordedAttributes,
        is_route_known: bool,
    ) -> Vec<&Arc<str>> {
        let input = RbacInput { connection: request.connection, request: Some((request.view(), request.client())) };
        let is_recorded = |attribute: &LimitAttribute| match attribute {
            LimitAttribute::Principal => true,
            LimitAttribute::Route => is_route_known,
            LimitAttribute::Host => recorded >= RecordedAttributes::RequestLine,
            LimitAttribute::ApiClient => request.head.extensions.get::<ApiCall>().is_some(),
            LimitAttribute::ClientAddress | LimitAttribute::Header(_) | LimitAttribute::Claim(_) => false,
        };
        let is_unknown = |limit: &&Limit| {
            limit.rules.is_indeterminate(input, recorded)
                || limit.cost(input).is_some()
                    && (!limit.by.iter().all(is_recorded) || !is_route_known && !limit.routes.is_empty())
        };
        self.0.iter().map(Arc::as_ref).filter(is_unknown).map(|limit| &limit.id).collect()
    }

    /// What a new connection costs.
    pub(crate) fn of_connection(&self, connection: &ConnectionInfo) -> Vec<Charge> {
        self.0.iter().filter_map(|limit| limit.charge(RbacInput { connection, request: None }, None, "")).collect()
    }

    pub(crate) fn reads_path(&self) -> bool {
        self.0.iter().any(|limit| limit.rules.reads_path())
    }
}

impl Limit {
    fn compile(wire: wire::Limit) -> Result<Self, XdsError> {
        let attribute = |name: &String| {
            LimitAttribute::parse(name).ok_or_else(|| XdsError::Unsupported(format!("the attribute {name:?}")))
        };
        Ok(Self {
            id: wire.id.into(),
            rate: rate(&wire.rate.unwrap_or_default())?,
            enforcement: Enforcement {
                is_global: wire.global,
                is_dry_run: wire.dry_run,
                failure_mode: FailureMode::new(wire.fail_open, wire.fail_closed),
            },
            rules: Rules::compile(Rbac::decode(wire.rules).map_err(|error| XdsError::invalid("rules", error))?)?,
            costs: wire.costs,
            routes: wire.routes,
            by: wire.by.iter().map(attribute).collect::<Result<_, _>>()?,
        })
    }

    /// Whether the limit reads a claim, an API client or a header. A header counts as an identity, because a script may
    /// set it from credentials. Until then, any client could name another's bucket in that header.
    fn needs_identity(&self) -> bool {
        let is_identity = |attribute: &LimitAttribute| {
            matches!(attribute, LimitAttribute::ApiClient | LimitAttribute::Header(_) | LimitAttribute::Claim(_))
        };
        self.by.iter().any(is_identity) || self.rules.reads_headers_or_claims()
    }

    /// The cost of the first rule that matches. If that depends on how the server interprets the path, the highest.
    fn cost(&self, input: RbacInput<'_>) -> Option<u64> {
        let mut highest = None;
        for (rule, is_certain) in self.rules.candidates(input) {
            highest = highest.max(rule.parse().ok().and_then(|index: usize| self.costs.get(index)));
            if is_certain {
                break;
            }
        }
        highest.copied()
    }

    fn charge(&self, input: RbacInput<'_>, call: Option<&ApiCall>, route: &str) -> Option<Charge> {
        if !self.routes.is_empty() && !self.routes.iter().any(|name| types::names::is_route(name, route)) {
            return None;
        }
        let cost = self.cost(input).filter(|cost| *cost > 0)?;
        Some(Charge {
            limit: self.id.clone(),
            cost,
            key: bucket_key(self.by.iter().map(|attribute| attribute.value(input, call, route))),
            client: None,
            rate: self.rate,
            enforcement: self.enforcement,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_have_the_same_bucket() {
        let network = |address: &str| network_of(address.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:2"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("10.0.0.2"), network("10.0.0.1"));
        assert_eq!(bare_host("shop.example.:x"), "shop.example");
        assert_ne!(bucket_key(["a", "bc"]), bucket_key(["ab", "c"]));
    }

    #[test]
    fn malformed_attributes_are_unknown() {
        for name in ["", "source.ip", "request.headers[]", "request.headers[a b]", "request.auth.claims[a'][b]"] {
            assert_eq!(LimitAttribute::parse(name), None, "{name}");
        }
    }
}

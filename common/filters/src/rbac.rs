//! Envoy's role-based access control (RBAC): which requests and connections policies allow.
//!
//! - The same rules serve HTTP requests and connections. On a connection, HTTP matchers never match.
//! - If the match of a path depends on the server, an `ALLOW` rule does not match, and any other rule does.
//!   The same holds for a claim that the provider has withheld.
//! - Shadow rules have two uses, as in Istio. Those of a dry-run policy only report what they would deny. The others
//!   set [`DynamicMetadata`], which enables a later `ext_authz` filter.

use std::{
    collections::BTreeMap,
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use proto::envoy::{
    config::{
        core::v3::CidrRange,
        rbac::v3::{Permission, Policy as WirePolicy, Principal, Rbac, permission::Rule, principal::Identifier, rbac},
    },
    r#type::matcher::v3::{
        MetadataMatcher as WireMetadataMatcher, PathMatcher as WirePathMatcher,
        metadata_matcher::path_segment::Segment, path_matcher, value_matcher::MatchPattern,
    },
};
use types::names::EXT_AUTHZ_PREFIX;

use super::{
    ConnectionInfo, RecordedAttributes, Sanitizer,
    claims::ClaimMatch,
    matcher::{HeaderMatch, RequestView, StringMatcher},
    path_matcher::PathMatcher,
    protobuf::{ErrorContext, XdsError, number, reject_unread_fields},
};
use crate::protobuf::take_all;

/// How Envoy's filter names the shadow rule that matched, after the prefix of its settings.
const EFFECTIVE_POLICY: &str = "shadow_effective_policy_id";

/// The rules of one action.
#[derive(Debug)]
pub(crate) struct Rules {
    action: rbac::Action,
    /// The policies, in the order of their names.
    policies: BTreeMap<Arc<str>, Policy>,
}

/// Matches if one of the permissions and one of the principals do.
#[derive(Debug)]
struct Policy {
    permissions: Vec<Condition>,
    principals: Vec<Condition>,
}

#[derive(Debug)]
enum Condition {
    Always(bool),
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Header(HeaderMatch),
    /// The request's path, without the query.
    Path(Box<PathMatcher>),
    DirectRemoteIp(IpNet),
    RemoteIp(IpNet),
    DestinationIp(IpNet),
    DestinationPort(u16),
    /// The SNI.
    ServerName(StringMatcher),
    /// The peer's SPIFFE ID, or a principal (SAN or subject) in the certificate of a gateway's client. Without a
    /// matcher, any authenticated peer.
    Identity(Option<StringMatcher>),
    /// A JWT claim.
    Claim(ClaimMatch),
}

/// Envoy's `shadow_rules`: evaluated and reported, but not enforced.
#[derive(Debug)]
pub(crate) struct ShadowRules {
    rules: Rules,
    /// The dynamic metadata key of the rule that matched.
    name: String,
    is_dry_run: bool,
}

/// The shadow rules that matched, under the keys that Envoy's RBAC filter uses in dynamic metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct DynamicMetadata(BTreeMap<String, Arc<str>>);

/// The condition that a shadow rule has matched.
#[derive(Debug)]
pub(crate) struct MetadataMatcher {
    name: String,
    rule: StringMatcher,
}

/// The input that rules are evaluated against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RbacInput<'a> {
    pub(crate) connection: &'a ConnectionInfo,
    /// The request, and the client's address. `None` for a connection.
    pub(crate) request: Option<(RequestView<'a>, IpAddr)>,
}

/// The rules that matched an allowed request or connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RbacMatches {
    /// The `ALLOW` rule that matched.
    pub(crate) by: Option<Arc<str>>,
    /// The `LOG` rule that matched.
    pub(crate) audited: Option<Arc<str>>,
}

/// A denial. It is displayed as in Envoy's access log.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("rbac_access_denied_matched_policy[{}]", policy.as_deref().unwrap_or("none"))]
pub struct RbacDenial {
    /// The `DENY` rule that matched. `None`: no `ALLOW` rule did.
    pub(crate) policy: Option<Arc<str>>,
}

impl Rules {
    pub(crate) fn compile(mut wire: Rbac) -> Result<Self, XdsError> {
        let action = rbac::Action::try_from(wire.action).map_err(|error| XdsError::invalid("action", error))?;
        wire.action = 0;
        let policies = mem::take(&mut wire.policies).into_iter().map(|(name, policy)| {
            let policy = Policy::compile(policy).within(|| format!("policy {name:?}"))?;
            Ok((name.into(), policy))
        });
        let policies = policies.collect::<Result<_, _>>()?;
        reject_unread_fields(&wire)?;
        Ok(Self { action, policies })
    }

    /// Allows or denies a request or connection.
    pub(crate) fn check(&self, input: RbacInput<'_>) -> Result<RbacMatches, RbacDenial> {
        let matched = self.matched(input);
        match (self.action, matched) {
            (rbac::Action::Log, audited) => Ok(RbacMatches { by: None, audited }),
            (rbac::Action::Deny, None) => Ok(RbacMatches::default()),
            (rbac::Action::Allow, by @ Some(_)) => Ok(RbacMatches { by, audited: None }),
            (rbac::Action::Deny | rbac::Action::Allow, policy) => Err(RbacDenial { policy }),
        }
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.policies.values().flat_map(|one| one.permissions.iter().chain(&one.principals))
    }

    pub(crate) fn reads_path(&self) -> bool {
        self.conditions().any(Condition::reads_path)
    }

    /// Whether a policy tests a claim, or a header other than the host, the method and the path.
    pub(crate) fn reads_headers_or_claims(&self) -> bool {
        self.conditions().any(|condition| {
            condition.has_leaf(&|leaf| match leaf {
                Condition::Header(matcher) => matcher.header().is_some(),
                other => matches!(other, Condition::Claim(_)),
            })
        })
    }

    /// Whether the match of a policy depends on an attribute that was not recorded, or on an ambiguous path.
    pub(crate) fn is_indeterminate(&self, input: RbacInput<'_>, recorded: RecordedAttributes) -> bool {
        let matches = |policy: &Policy| policy.decide(input, recorded);
        self.action != rbac::Action::Log && any_of(self.policies.values().map(matches)).is_none()
    }

    /// The first policy that matches, in the order of their names.
    fn matched(&self, input: RbacInput<'_>) -> Option<Arc<str>> {
        let mut candidates = self.candidates(input);
        candidates
            .find(|(_, is_certain)| *is_certain || self.action != rbac::Action::Allow)
            .map(|(name, _)| name.clone())
    }

    /// The policies that may match, in the order of their names, and whether each does so however the server interprets
    /// the path.
    pub(crate) fn candidates(&self, input: RbacInput<'_>) -> impl Iterator<Item = (&Arc<str>, bool)> {
        self.policies.iter().filter_map(move |(name, policy)| {
            let matches = policy.decide(input, RecordedAttributes::All);
            (matches != Some(false)).then_some((name, matches.is_some()))
        })
    }
}

impl ShadowRules {
    /// `prefix` is `shadow_rules_stat_prefix`, which also prefixes the keys in dynamic metadata.
    pub(crate) fn compile(rules: Rbac, prefix: &str) -> Result<Self, XdsError> {
        let name = format!("{prefix}{EFFECTIVE_POLICY}");
        Ok(Self { rules: Rules::compile(rules)?, name, is_dry_run: prefix != EXT_AUTHZ_PREFIX })
    }

    /// Returns the denial of a dry-run policy. Other shadow rules set dynamic metadata if they match.
    pub(crate) fn check(&self, input: RbacInput<'_>, metadata: &mut DynamicMetadata) -> Option<RbacDenial> {
        if self.is_dry_run {
            return self.rules.check(input).err();
        }
        if let Some(rule) = self.rules.matched(input) {
            metadata.0.insert(self.name.clone(), rule);
        }
        None
    }
}

/// An RBAC filter. It denies the requests or connections that policies do not allow.
#[derive(Debug)]
pub(crate) struct Authorization {
    pub(crate) enforced: Option<Rules>,
    pub(crate) shadow_rules: Option<ShadowRules>,
}

impl Authorization {
    /// The rules that decide about a request, or about the call to an external authorization service.
    fn effective_rules(&self) -> impl Iterator<Item = &Rules> {
        let custom = self.shadow_rules.iter().filter(|shadow| !shadow.is_dry_run).map(|shadow| &shadow.rules);
        self.enforced.iter().chain(custom)
    }

    /// Tells the sanitizer which headers its effective rules read.
    pub(crate) fn reserve_aliases(&self, sanitizer: &mut Sanitizer) {
        let deciding = self.effective_rules().filter(|rules| rules.action != rbac::Action::Log);
        deciding.flat_map(Rules::conditions).for_each(|condition| condition.reserve_aliases(sanitizer));
    }

    /// Whether its decision, or the one to call an external authorization service, depends on an unrecorded attribute.
    pub(crate) fn depends_on_unrecorded(&self, input: RbacInput<'_>, recorded: RecordedAttributes) -> bool {
        self.effective_rules().any(|rules| rules.is_indeterminate(input, recorded))
    }

    /// Parses the fields that the HTTP filter and the network filter share.
    pub(crate) fn compile(rules: Option<Rbac>, shadow_rules: Option<Rbac>, prefix: &str) -> Result<Self, XdsError> {
        let enforced = rules.map(Rules::compile).transpose().within(|| "rules".to_owned())?;
        let shadow_rules = shadow_rules.map(|rules| ShadowRules::compile(rules, prefix)).transpose();
        Ok(Self { enforced, shadow_rules: shadow_rules.within(|| "shadow_rules".to_owned())? })
    }
}

impl MetadataMatcher {
    /// Parses a condition on the results of `filter`.
    pub(crate) fn compile(mut matcher: WireMetadataMatcher, filter: &str) -> Result<Self, XdsError> {
        let unsupported =
            || XdsError::Unsupported(format!("a condition on other than the {EFFECTIVE_POLICY} of {filter}"));
        let path = mem::take(&mut matcher.path).into_iter().map(|segment| segment.segment).collect::<Vec<_>>();
        let [Some(Segment::Key(name))] = &path[..] else { return Err(unsupported()) };
        if mem::take(&mut matcher.filter) != filter || !name.ends_with(EFFECTIVE_POLICY) {
            return Err(unsupported());
        }
        let Some(MatchPattern::StringMatch(rule)) = matcher.value.take().and_then(|value| value.match_pattern) else {
            return Err(unsupported());
        };
        reject_unread_fields(&matcher)?;
        Ok(Self { name: name.clone(), rule: StringMatcher::compile(rule)? })
    }

    /// The shadow rule that matched, if this matcher accepts its name.
    pub(crate) fn find(&self, metadata: &DynamicMetadata) -> Option<Arc<str>> {
        metadata.0.get(&self.name).filter(|rule| self.rule.matches(rule.as_bytes())).cloned()
    }
}

impl Policy {
    fn compile(mut wire: WirePolicy) -> Result<Self, XdsError> {
        let permissions = take_all(&mut wire.permissions, permission)?;
        let principals = take_all(&mut wire.principals, principal)?;
        reject_unread_fields(&wire)?;
        Ok(Self { permissions, principals })
    }

    /// See [`Condition::decide`].
    fn decide(&self, input: RbacInput<'_>, recorded: RecordedAttributes) -> Option<bool> {
        let any = |conditions: &Vec<Condition>| any_of(conditions.iter().map(|one| one.decide(input, recorded)));
        all_of([&self.permissions, &self.principals].into_iter().map(any))
    }
}

fn all(inner: impl IntoIterator<Item = Result<Condition, XdsError>>) -> Result<Vec<Condition>, XdsError> {
    inner.into_iter().collect()
}

fn permission(wire: Permission) -> Result<Condition, XdsError> {
    let unsupported = |name: &str| Err(XdsError::Unsupported(format!("Permission.{name}")));
    Ok(match wire.rule.ok_or(XdsError::Missing("rule"))? {
        Rule::Any(always) => Condition::Always(always),
        Rule::AndRules(set) => Condition::All(all(set.rules.into_iter().map(permission))?),
        Rule::OrRules(set) => Condition::Any(all(set.rules.into_iter().map(permission))?),
        Rule::NotRule(inner) => Condition::Not(Box::new(permission(*inner)?)),
        Rule::Header(matcher) => Condition::Header(HeaderMatch::compile(matcher)?),
        Rule::UrlPath(matcher) => Condition::Path(path(matcher)?),
        Rule::DestinationIp(range) => Condition::DestinationIp(network(&range)?),
        Rule::DestinationPort(port) => Condition::DestinationPort(
            u16::try_from(port).map_err(|error| XdsError::invalid("destination_port", error))?,
        ),
        Rule::RequestedServerName(name) => Condition::ServerName(StringMatcher::compile(name)?),
        Rule::DestinationPortRange(_) => return unsupported("destination_port_range"),
        #[expect(deprecated, reason = "it is rejected")]
        Rule::Metadata(_) => return unsupported("metadata"),
        Rule::Matcher(_) => return unsupported("matcher"),
        Rule::UriTemplate(_) => return unsupported("uri_template"),
        Rule::SourcedMetadata(_) => return unsupported("sourced_metadata"),
    })
}

fn principal(wire: Principal) -> Result<Condition, XdsError> {
    let unsupported = |name: &str| Err(XdsError::Unsupported(format!("Principal.{name}")));
    Ok(match wire.identifier.ok_or(XdsError::Missing("identifier"))? {
        Identifier::Any(always) => Condition::Always(always),
        Identifier::AndIds(set) => Condition::All(all(set.ids.into_iter().map(principal))?),
        Identifier::OrIds(set) => Condition::Any(all(set.ids.into_iter().map(principal))?),
        Identifier::NotId(inner) => Condition::Not(Box::new(principal(*inner)?)),
        Identifier::Authenticated(name) => {
            Condition::Identity(name.principal_name.map(StringMatcher::compile).transpose()?)
        }
        Identifier::DirectRemoteIp(range) => Condition::DirectRemoteIp(network(&range)?),
        Identifier::RemoteIp(range) => Condition::RemoteIp(network(&range)?),
        Identifier::Header(matcher) => Condition::Header(HeaderMatch::compile(matcher)?),
        Identifier::UrlPath(matcher) => Condition::Path(path(matcher)?),
        #[expect(deprecated, reason = "it is rejected")]
        Identifier::SourceIp(_) => return unsupported("source_ip"),
        #[expect(deprecated, reason = "control planes still send the old form")]
        Identifier::Metadata(matcher) => Condition::Claim(ClaimMatch::compile(matcher)?),
        Identifier::FilterState(_) => return unsupported("filter_state"),
        Identifier::SourcedMetadata(_) => return unsupported("sourced_metadata"),
        Identifier::Custom(_) => return unsupported("custom"),
    })
}

fn path(matcher: WirePathMatcher) -> Result<Box<PathMatcher>, XdsError> {
    match matcher.rule {
        Some(path_matcher::Rule::Path(matcher)) => PathMatcher::compile(&matcher).map(Box::new),
        None => Err(XdsError::Missing("path")),
    }
}

fn network(range: &CidrRange) -> Result<IpNet, XdsError> {
    let address: IpAddr = range.address_prefix.parse().map_err(|error| XdsError::invalid("address_prefix", error))?;
    let length = u8::try_from(number(range.prefix_len).unwrap_or_default());
    let net = length.ok().and_then(|length| IpNet::new(address, length).ok());
    net.ok_or_else(|| XdsError::invalid("prefix_len", "too long"))
}

/// OR in three-valued logic, where `None` is unknown.
fn any_of(values: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for value in values {
        match value {
            Some(true) => return value,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}

/// AND in three-valued logic, where `None` is unknown.
pub fn all_of(values: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    any_of(values.into_iter().map(|value| value.map(|value| !value))).map(|value| !value)
}

impl Condition {
    /// What has to be recorded to evaluate it, apart from its operands.
    fn needs(&self, connection: &ConnectionInfo) -> RecordedAttributes {
        match self {
            Self::Path(_) => RecordedAttributes::RequestLine,
            // The certificate of a gateway's external client is not recorded.
            Self::Identity(_) if connection.tls && connection.peer_identity.is_none() => RecordedAttributes::All,
            Self::DirectRemoteIp(_) | Self::RemoteIp(_) | Self::DestinationIp(_) | Self::Claim(_) => {
                RecordedAttributes::All
            }
            Self::Always(_)
            | Self::All(_)
            | Self::Any(_)
            | Self::Not(_)
            | Self::Header(_)
            | Self::DestinationPort(_)
            | Self::ServerName(_)
            | Self::Identity(_) => RecordedAttributes::Connection,
        }
    }

    fn reserve_aliases(&self, sanitizer: &mut Sanitizer) {
        match self {
            Self::All(inner) | Self::Any(inner) => inner.iter().for_each(|one| one.reserve_aliases(sanitizer)),
            Self::Not(inner) => inner.reserve_aliases(sanitizer),
            Self::Header(matcher) => matcher.header().into_iter().for_each(|name| sanitizer.reserve_aliases(name)),
            _ => {}
        }
    }

    fn reads_path(&self) -> bool {
        self.has_leaf(&|leaf| match leaf {
            Self::Header(matcher) => matcher.reads_path(),
            other => matches!(other, Self::Path(_)),
        })
    }

    /// Whether one of the conditions that it combines passes the test.
    fn has_leaf(&self, test: &dyn Fn(&Self) -> bool) -> bool {
        match self {
            Self::All(inner) | Self::Any(inner) => inner.iter().any(|one| one.has_leaf(test)),
            Self::Not(inner) => inner.has_leaf(test),
            leaf => test(leaf),
        }
    }

    /// Whether it matches. `None` if that depends on an unrecorded attribute, a withheld claim, or an ambiguous path.
    /// Also `None` if a regular expression could take too long.
    fn decide(&self, input: RbacInput<'_>, recorded: RecordedAttributes) -> Option<bool> {
        let RbacInput { connection, request } = input;
        if recorded < self.needs(connection) {
            return None;
        }
        let within = |net: &IpNet, address: SocketAddr| net.contains(&address.ip().to_canonical());
        Some(match self {
            Self::Always(always) => *always,
            Self::All(inner) => all_of(inner.iter().map(|one| one.decide(input, recorded)))?,
            Self::Any(inner) => any_of(inner.iter().map(|one| one.decide(input, recorded)))?,
            Self::Not(inner) => !inner.decide(input, recorded)?,
            Self::Header(matcher) => request.map_or(Some(false), |(view, _)| matcher.decide(&view, recorded))?,
            Self::Path(matcher) => {
                request.map_or(Some(false), |(view, _)| matcher.matches(view.path, view.ambiguous_path))?
            }
            Self::DirectRemoteIp(net) => within(net, connection.peer_address),
            Self::RemoteIp(net) => request.map_or_else(
                || within(net, connection.peer_address),
                |(_, client)| net.contains(&client.to_canonical()),
            ),
            Self::DestinationIp(net) => within(net, connection.local_address),
            Self::DestinationPort(port) => connection.local_address.port() == *port,
            Self::ServerName(matcher) => {
                matcher.decide(connection.server_name.as_deref().unwrap_or_default().as_bytes())?
            }
            Self::Claim(matcher) => matcher.decide(request.and_then(|(request, _)| request.claims))?,
            Self::Identity(matcher) => {
                let external = connection.certificate.iter().flat_map(|certificate| certificate.principals.iter());
                let principals = connection.peer_identity.as_deref().into_iter().chain(external.map(String::as_str));
                any_of(principals.map(|name| matcher.as_ref().map_or(Some(true), |one| one.decide(name.as_bytes()))))?
            }
        })
    }
}

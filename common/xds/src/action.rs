//! Route actions: forward a request to a cluster, redirect it, or send a direct response.

use std::{borrow::Cow, mem, sync::Arc, time::Duration};

use bytes::Bytes;
use filters::{
    EXPANDED_BYTES_MAX, Malformed, Mutations, PathMatch,
    protobuf::{XdsError, duration, enabled, inline, number, reject_unread_fields, status_code, take_all},
    without_port,
};
use http::{HeaderValue, StatusCode};
use proto::envoy::{
    config::route::v3::{
        DirectResponseAction, RedirectAction, RetryPolicy as WireRetry, RouteAction, WeightedCluster,
        redirect_action::{PathRewriteSpecifier, SchemeRewriteSpecifier},
        route_action::{
            ClusterSpecifier, HostRewriteSpecifier, MaxStreamDuration, UpgradeConfig, upgrade_config::ConnectConfig,
        },
        weighted_cluster::cluster_weight::HostRewriteSpecifier as WeightHostRewrite,
    },
    r#type::matcher::v3::RegexMatchAndSubstitute,
};
use types::{
    Regex, RegexUse, Substitution,
    names::{ClusterName, VERSION_SUBSET_PREFIX},
};

use super::{mirror::Mirror, retry::RetryPolicy};

/// Takes the request and response mutations out of a route table, a virtual host, a route or a weighted cluster. Their
/// messages have the same fields, but no common type.
macro_rules! take_mutations {
    ($wire:ident) => {
        (
            Mutations::compile(
                mem::take(&mut $wire.request_headers_to_add),
                mem::take(&mut $wire.request_headers_to_remove),
            )?,
            Mutations::compile(
                mem::take(&mut $wire.response_headers_to_add),
                mem::take(&mut $wire.response_headers_to_remove),
            )?,
        )
    };
}
pub(crate) use take_mutations;

/// The action of a route.
#[derive(Debug)]
pub enum Action {
    /// Send the request to a cluster.
    Forward(Box<Forward>),
    /// Respond with a redirect.
    Redirect(Redirect),
    /// Respond with a fixed status and body.
    DirectResponse(DirectResponse),
}

/// Forwards the request to a cluster.
#[derive(Debug)]
pub struct Forward {
    clusters: Clusters,
    /// The route timeout: it covers all retries, and the whole response.
    pub timeout: Option<Duration>,
    /// How long the request and its response may both make no progress.
    pub idle_timeout: Option<Duration>,
    /// The retry policy. `None` if requests are not retried.
    pub retry: Option<Arc<RetryPolicy>>,
    /// How the path is rewritten.
    pub path: Option<PathRewrite>,
    /// The new `host` header.
    pub host: Option<HeaderValue>,
    /// Whether `x-forwarded-host` gets the host that is rewritten.
    pub sets_forwarded_host: bool,
    /// The request mirror policies.
    pub mirrors: Vec<Mirror>,
    /// The response's status if the cluster does not exist.
    pub cluster_not_found_status: StatusCode,
}

/// A weighted cluster, with its header mutations.
#[derive(Debug, Default)]
pub struct ClusterEntry {
    /// The name of the xDS cluster.
    pub cluster: Arc<str>,
    /// Request header mutations.
    pub request: Mutations,
    /// Response header mutations.
    pub response: Mutations,
    /// The new `host` header.
    pub host: Option<HeaderValue>,
}

#[derive(Debug)]
enum Clusters {
    One(ClusterEntry),
    /// Clusters with cumulative weights; the total is not 0.
    Weighted {
        clusters: Vec<(u64, ClusterEntry)>,
        total: u64,
        /// Whether the weighted clusters are the two versions of a `Rollout`.
        is_rollout: bool,
    },
}

/// A path rewrite. The query string stays.
#[derive(Clone, Debug)]
pub enum PathRewrite {
    /// Replaces the part of the path that the route matched.
    Prefix {
        /// The route's matcher.
        by: PathMatch,
        /// The replacement.
        to: Box<str>,
    },
    /// Replaces each match.
    Regex(Substitution),
}

/// A redirect action.
#[derive(Debug, Default)]
pub struct Redirect {
    /// The redirect's status: 301, 302, 303, 307 or 308.
    pub status: StatusCode,
    scheme: Option<Box<str>>,
    host: Option<Box<str>>,
    port: Option<u16>,
    path: Option<RedirectPath>,
    strip_query: bool,
}

#[derive(Debug)]
enum RedirectPath {
    /// A new path. If it has a query string, that replaces the request's.
    Whole(Box<str>),
    Rewrite(PathRewrite),
}

/// A direct response.
#[derive(Debug)]
pub struct DirectResponse {
    /// The response's status.
    pub status: StatusCode,
    /// The response's body, which may be empty.
    pub body: Bytes,
}

impl Action {
    /// Every cluster that the action names.
    pub fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        let mirrors = if let Self::Forward(forward) = self { &forward.mirrors[..] } else { &[] };
        self.cluster_entries().map(|entry| &entry.cluster).chain(mirrors.iter().map(|mirror| &mirror.cluster))
    }

    /// Every cluster that the action may choose.
    pub fn cluster_entries(&self) -> impl Iterator<Item = &ClusterEntry> {
        let (one, many) = match self {
            Self::Forward(forward) => match &forward.clusters {
                Clusters::One(entry) => (Some(entry), &[][..]),
                Clusters::Weighted { clusters, .. } => (None, &clusters[..]),
            },
            Self::Redirect(_) | Self::DirectResponse(_) => (None, &[][..]),
        };
        one.into_iter().chain(many.iter().map(|(_, entry)| entry))
    }
}

impl Forward {
    /// The clusters that get requests, each with its weight.
    pub fn weights(&self) -> Vec<(&ClusterEntry, u64)> {
        match &self.clusters {
            Clusters::One(entry) => vec![(entry, 1)],
            Clusters::Weighted { clusters, .. } => weights(clusters),
        }
    }

    /// The cluster of the stable version, if the route splits its requests between the two versions of a `Rollout`.
    pub fn stable_cluster(&self) -> Option<&Arc<str>> {
        let Clusters::Weighted { clusters, is_rollout: true, .. } = &self.clusters else { return None };
        clusters.first().map(|(_, entry)| &entry.cluster)
    }

    /// A cluster by weight, and its index. Without a `hash` it is random.
    ///
    /// A hash that has chosen the last cluster keeps it when that cluster's share of the same total grows.
    pub fn pick_cluster(&self, hash: Option<u64>) -> (usize, &ClusterEntry) {
        match &self.clusters {
            Clusters::One(entry) => (0, entry),
            Clusters::Weighted { clusters, total, .. } => {
                let value = hash.unwrap_or_else(rand::random) % total;
                let at = clusters.partition_point(|(sum, _)| *sum <= value);
                (at, &clusters[at].1)
            }
        }
    }

    /// The cluster with an index that [`Self::pick_cluster`] has returned.
    #[inline]
    pub fn cluster_entry(&self, index: usize) -> Option<&ClusterEntry> {
        match &self.clusters {
            Clusters::One(entry) => Some(entry),
            Clusters::Weighted { clusters, .. } => clusters.get(index).map(|(_, entry)| entry),
        }
    }
}

/// Converts cumulative weights to single ones, and omits those of 0.
pub(crate) fn weights<T>(cumulative: &[(u64, T)]) -> Vec<(&T, u64)> {
    let mut before = 0;
    let single = cumulative.iter().map(|(sum, item)| (item, sum - mem::replace(&mut before, *sum)));
    single.filter(|(_, weight)| *weight > 0).collect()
}

impl PathRewrite {
    /// The rewritten path.
    ///
    /// # Errors
    /// The substitutions of a regular expression could take too long, or make it far longer than any URL.
    pub fn apply<'a>(&self, path: &'a str) -> Result<Cow<'a, str>, Malformed> {
        Ok(match self {
            Self::Prefix { by, to } => Cow::Owned(format!("{to}{}", &path[by.matched_length(path).min(path.len())..])),
            Self::Regex(substitution) => match substitution
                .apply(path.as_bytes(), Regex::MATCH_STEPS_MAX, EXPANDED_BYTES_MAX)
                .ok_or(Malformed::TooLong)?
            {
                Cow::Borrowed(_) => Cow::Borrowed(path),
                Cow::Owned(bytes) => String::from_utf8(bytes).map_or(Cow::Borrowed(path), Cow::Owned),
            },
        })
    }
}

impl Redirect {
    /// The `location` header of the redirect.
    ///
    /// # Errors
    /// The rewritten path could be far longer than any URL.
    pub fn location(
        &self,
        scheme: &str,
        authority: &str,
        path: &str,
        query: Option<&str>,
    ) -> Result<String, Malformed> {
        let host = self.host.as_deref().unwrap_or_else(|| without_port(authority));
        let port = match self.port {
            Some(port) => format!(":{port}"),
            // The request's port is meaningless for another scheme or host.
            None if self.scheme.is_some() || self.host.is_some() => String::new(),
            None => authority[without_port(authority).len()..].to_owned(),
        };
        let rewritten = match &self.path {
            None => Cow::Borrowed(path),
            Some(RedirectPath::Whole(whole)) => Cow::Borrowed(&**whole),
            Some(RedirectPath::Rewrite(rewrite)) => rewrite.apply(path)?,
        };
        let query = query.filter(|_| !self.strip_query && !rewritten.contains('?'));
        let query = query.map_or_default(|query| format!("?{query}"));
        let slash = if rewritten.starts_with('/') { "" } else { "/" };
        Ok(format!("{}://{host}{port}{slash}{rewritten}{query}", self.scheme.as_deref().unwrap_or(scheme)))
    }
}

/// Parses a forwarding action. `virtual_host_retry` is the virtual host's retry policy.
pub(crate) fn forward(
    mut wire: RouteAction,
    matched: &PathMatch,
    virtual_host_retry: Option<&WireRetry>,
) -> Result<Action, XdsError> {
    let clusters = match wire.cluster_specifier.take().ok_or(XdsError::Missing("cluster_specifier"))? {
        ClusterSpecifier::Cluster(name) => {
            Clusters::One(ClusterEntry { cluster: name.into(), ..ClusterEntry::default() })
        }
        ClusterSpecifier::WeightedClusters(weighted) => weighted_clusters(weighted)?,
        _ => return Err(XdsError::Unsupported("a cluster specifier other than a name or weights".to_owned())),
    };
    let host = match wire.host_rewrite_specifier.take() {
        None => None,
        Some(HostRewriteSpecifier::HostRewriteLiteral(host)) => Some(host_value(&host)?),
        Some(_) => return Err(XdsError::Unsupported("a host rewrite other than host_rewrite_literal".to_owned())),
    };
    let retry = wire.retry_policy.take().or_else(|| virtual_host_retry.cloned());
    let cluster_not_found_status = match mem::take(&mut wire.cluster_not_found_response_code) {
        0 => StatusCode::SERVICE_UNAVAILABLE,
        1 => StatusCode::NOT_FOUND,
        2 => StatusCode::INTERNAL_SERVER_ERROR,
        other => return Err(XdsError::invalid("cluster_not_found_response_code", other)),
    };
    reject_max_stream_duration(wire.max_stream_duration.take())?;
    // The proxy always cancels a call at its `grpc-timeout` or at the route's timeout, whichever comes first.
    #[expect(deprecated, reason = "Istio sets it")]
    wire.max_grpc_timeout.take_if(|limit| Some(*limit) == wire.timeout);
    if matches!(matched, PathMatch::Connect) {
        require_connect_termination(mem::take(&mut wire.upgrade_configs))?;
    }
    let forward = Forward {
        clusters,
        timeout: route_timeout(wire.timeout.take())?,
        idle_timeout: filters::protobuf::optional_duration("idle_timeout", wire.idle_timeout.take())?,
        retry: retry.map(RetryPolicy::compile).transpose()?.filter(|policy| policy.retries > 0).map(Arc::new),
        path: path_rewrite(mem::take(&mut wire.prefix_rewrite), wire.regex_rewrite.take(), matched)?,
        host,
        sets_forwarded_host: mem::take(&mut wire.append_x_forwarded_host),
        mirrors: take_all(&mut wire.request_mirror_policies, Mirror::compile)?,
        cluster_not_found_status,
    };
    reject_unread_fields(&wire)?;
    Ok(Action::Forward(Box::new(forward)))
}

/// A route for CONNECT must terminate it by a `connect_config`. The proxy never forwards a CONNECT request.
fn require_connect_termination(upgrades: Vec<UpgradeConfig>) -> Result<(), XdsError> {
    let upgrade = upgrades.into_iter().find(|upgrade| upgrade.upgrade_type.eq_ignore_ascii_case("CONNECT"));
    match upgrade.filter(|upgrade| enabled(upgrade.enabled)).and_then(|upgrade| upgrade.connect_config) {
        Some(config) if config == ConnectConfig::default() => Ok(()),
        _ => Err(XdsError::Unsupported(
            "a route for CONNECT without an upgrade that has an empty connect_config".to_owned(),
        )),
    }
}

#[expect(deprecated, reason = "a total that differs from the sum must be rejected, not ignored")]
fn weighted_clusters(mut wire: WeightedCluster) -> Result<Clusters, XdsError> {
    let mut clusters = Vec::new();
    let mut total = 0_u64;
    for mut cluster in mem::take(&mut wire.clusters) {
        total += u64::from(number(cluster.weight.take()).ok_or(XdsError::Missing("weight"))?);
        let (request, response) = take_mutations!(cluster);
        let entry = ClusterEntry {
            cluster: mem::take(&mut cluster.name).into(),
            request,
            response,
            host: match cluster.host_rewrite_specifier.take() {
                None => None,
                Some(WeightHostRewrite::HostRewriteLiteral(host)) => Some(host_value(&host)?),
            },
        };
        reject_unread_fields(&cluster)?;
        clusters.push((total, entry));
    }
    // Deprecated in Envoy, where it must equal the sum.
    if number(wire.total_weight.take()).is_some_and(|stated| u64::from(stated) != total) || total == 0 {
        return Err(XdsError::invalid("total_weight", "is 0, or differs from the sum of the weights"));
    }
    wire.runtime_key_prefix.clear();
    reject_unread_fields(&wire)?;
    let hosts: Vec<_> = clusters.iter().map(|(_, entry)| host_of_version(&entry.cluster)).collect();
    let is_rollout = matches!(hosts[..], [Some(stable), Some(canary)] if stable == canary);
    Ok(Clusters::Weighted { clusters, total, is_rollout })
}

/// The host and the port of a cluster, if it has one version of a `Rollout`.
fn host_of_version(cluster: &str) -> Option<(&str, u16)> {
    let ClusterName::Outbound { port, subset, host } = ClusterName::parse(cluster)? else { return None };
    subset.starts_with(VERSION_SUBSET_PREFIX).then_some((host, port))
}

fn host_value(host: &str) -> Result<HeaderValue, XdsError> {
    HeaderValue::from_str(host).map_err(|error| XdsError::invalid("host_rewrite_literal", error))
}

/// Accepts only zeros, which Istio writes and which mean no limit.
fn reject_max_stream_duration(wire: Option<MaxStreamDuration>) -> Result<(), XdsError> {
    let wire = wire.unwrap_or_default();
    for limit in [wire.max_stream_duration, wire.grpc_timeout_header_max, wire.grpc_timeout_header_offset] {
        if limit.map(|limit| duration("max_stream_duration", limit)).transpose()?.is_some_and(|limit| !limit.is_zero())
        {
            return Err(XdsError::Unsupported("RouteAction.max_stream_duration".to_owned()));
        }
    }
    Ok(())
}

fn path_rewrite(
    prefix: String,
    regex: Option<RegexMatchAndSubstitute>,
    matched: &PathMatch,
) -> Result<Option<PathRewrite>, XdsError> {
    match (prefix.is_empty(), regex) {
        (true, None) => Ok(None),
        (false, None) => Ok(Some(PathRewrite::Prefix { by: matched.clone(), to: prefix.into() })),
        (true, Some(regex)) => Ok(Some(regex_rewrite(regex)?)),
        (false, Some(_)) => Err(XdsError::invalid("regex_rewrite", "cannot be combined with a prefix rewrite")),
    }
}

fn regex_rewrite(wire: RegexMatchAndSubstitute) -> Result<PathRewrite, XdsError> {
    let pattern = wire.pattern.ok_or(XdsError::Missing("pattern"))?;
    let substitution = Regex::compile(&pattern.regex, RegexUse::Rewrite)
        .and_then(|pattern| Substitution::new(pattern, &wire.substitution));
    substitution.map(PathRewrite::Regex).map_err(|error| XdsError::invalid("regex_rewrite", error))
}

/// Parses a redirect.
pub(crate) fn redirect(mut wire: RedirectAction, matched: &PathMatch) -> Result<Action, XdsError> {
    let status = match mem::take(&mut wire.response_code) {
        0 => StatusCode::MOVED_PERMANENTLY,
        1 => StatusCode::FOUND,
        2 => StatusCode::SEE_OTHER,
        3 => StatusCode::TEMPORARY_REDIRECT,
        4 => StatusCode::PERMANENT_REDIRECT,
        other => return Err(XdsError::invalid("response_code", other)),
    };
    let scheme: Option<Box<str>> = match wire.scheme_rewrite_specifier.take() {
        Some(SchemeRewriteSpecifier::HttpsRedirect(true)) => Some("https".into()),
        Some(SchemeRewriteSpecifier::SchemeRedirect(scheme)) => Some(scheme.into()),
        Some(SchemeRewriteSpecifier::HttpsRedirect(false)) | None => None,
    };
    let path = match wire.path_rewrite_specifier.take() {
        None => None,
        Some(PathRewriteSpecifier::PathRedirect(path)) => Some(RedirectPath::Whole(path.into())),
        Some(PathRewriteSpecifier::PrefixRewrite(to)) => {
            Some(RedirectPath::Rewrite(PathRewrite::Prefix { by: matched.clone(), to: to.into() }))
        }
        Some(PathRewriteSpecifier::RegexRewrite(regex)) => Some(RedirectPath::Rewrite(regex_rewrite(regex)?)),
        Some(_) => return Err(XdsError::Unsupported("a redirect path with a format string".to_owned())),
    };
    let redirect = Redirect {
        status,
        scheme,
        host: Some(mem::take(&mut wire.host_redirect)).filter(|host| !host.is_empty()).map(Into::into),
        port: match mem::take(&mut wire.port_redirect) {
            0 => None,
            port => Some(u16::try_from(port).map_err(|error| XdsError::invalid("port_redirect", error))?),
        },
        path,
        strip_query: mem::take(&mut wire.strip_query),
    };
    reject_unread_fields(&wire)?;
    Ok(Action::Redirect(redirect))
}

/// Parses a direct response, whose body has at most `body_bytes_max` bytes.
pub(crate) fn direct(mut wire: DirectResponseAction, body_bytes_max: usize) -> Result<Action, XdsError> {
    let status = status_code("status", mem::take(&mut wire.status))?;
    let body = inline("body", wire.body.take())?;
    if body.len() > body_bytes_max {
        return Err(XdsError::invalid("body", format!("is longer than {body_bytes_max} bytes")));
    }
    reject_unread_fields(&wire)?;
    Ok(Action::DirectResponse(DirectResponse { status, body }))
}

/// Redirects plaintext requests of a virtual host with `require_tls`.
pub(crate) fn to_https() -> Redirect {
    Redirect { status: StatusCode::MOVED_PERMANENTLY, scheme: Some("https".into()), ..Redirect::default() }
}

/// A route's timeout. If absent, it is Envoy's default; 0 means no timeout.
fn route_timeout(wire: Option<proto::google::protobuf::Duration>) -> Result<Option<Duration>, XdsError> {
    match wire {
        None => Ok(Some(Duration::from_secs(15))),
        Some(wire) => Ok(Some(duration("timeout", wire)?).filter(|timeout| !timeout.is_zero())),
    }
}

//! Route tables: they map a request to a virtual host, and there to a route.
//!
//! - A table is immutable, and finding a route allocates nothing, unless the path is ambiguous.
//! - A table with one other virtual host shares the rest: see [`RouteTable::with_changes`].
//! - A virtual host with a setting that the proxy does not support is rejected alone. Its last accepted version stays
//!   active. If there is none, its requests get status 503. All other virtual hosts change.
//! - The first route that matches wins, as in Envoy. A route that denies requests also matches each interpretation of
//!   an ambiguous path.
//! - Matching is bounded: a request that would take too long with its host's routes gets status 400.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    mem,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use filters::{
    AmbiguousPath, ClaimMatch, Fraction, HeaderMatch, Mutations, OwnFilters, PathMatch, QueryMatch, RecordedAttributes,
    RequestView, RouteFilters, Sanitizer, StringMatcher, all_of,
    protobuf::{
        ErrorContext, XdsError, check_type, flag, metadata_strings, number, reject_unread_fields, take_all, undecodable,
    },
    without_port,
};
use http::StatusCode;
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};
use proto::envoy::config::{
    core::v3::Metadata,
    route::v3::{
        RetryPolicy as WireRetry, Route as WireRoute, RouteConfiguration, RouteMatch as WireMatch,
        VirtualHost as WireHost, route::Action as WireAction, virtual_host::TlsRequirementType,
    },
};
use proto::google::protobuf::Any;
use types::{
    Regex,
    names::{
        ALLOW_ANY_ROUTE, CLOSED_ROUTE_KEY, DISCOVERY_METADATA, IDENTITY_HEADERS_KEY, REVOKED_BACKENDS_KEY,
        ROUTE_INDEX_KEY, route_label,
    },
};

use super::{
    action::{self, Action, DirectResponse, take_mutations},
    hosts::HostIndex,
    mesh_domains::MeshDomains,
};
use crate::{CountedMap, PersistentMap, SessionPersistence};

/// Largest body of a direct response, bytes, if the table has no limit: Envoy's default.
const DIRECT_BODY_BYTES_MAX: u32 = 4_096;

/// The route of a request that exceeds [`Regex::MATCH_STEPS_MAX`].
static TOO_EXPENSIVE: LazyLock<Arc<Route>> = LazyLock::new(|| {
    let body =
        "the URL or a header is too long for the number of regular expressions and query matches in this host's routes";
    Route::direct_response(StatusCode::BAD_REQUEST, body)
});

/// The route of a request such as `/admin;x/users`, which would evade the password of `/admin/` through a later route.
static AMBIGUOUS: LazyLock<Arc<Route>> = LazyLock::new(|| {
    Route::direct_response(StatusCode::BAD_REQUEST, "a server could read this path as a protected one")
});

/// One route configuration. A clone shares the virtual hosts.
#[derive(Clone, Debug)]
pub struct RouteTable {
    /// The name by which listeners refer to it.
    pub name: Arc<str>,
    hosts: HostIndex<Arc<VirtualHost>>,
    /// The valid virtual hosts by a hash of their xDS form and of the table's settings. The next version of the table
    /// compiles only those that differ.
    by_content: PersistentMap<u64, Arc<VirtualHost>>,
    /// What serves the domains of the rejected virtual hosts.
    fallbacks: Vec<Arc<VirtualHost>>,
    /// Hashes virtual hosts. The key is random, so a tenant cannot craft two virtual hosts with the same hash.
    hasher: RandomState,
    settings_hash: u64,
    inherited: Arc<InheritedSettings>,
    ignore_port: bool,
    /// The domains whose routes are loaded by on-demand xDS. `None` if this table is complete.
    pub on_demand: Option<Arc<MeshDomains>>,
    /// Every xDS cluster that a route names.
    pub clusters: CountedMap<Arc<str>>,
    /// Why virtual hosts were rejected.
    pub rejected: Vec<XdsError>,
}

/// The routes of a set of domains.
#[derive(Debug)]
struct VirtualHost {
    name: Box<str>,
    /// The route of plaintext requests, if the virtual host requires TLS.
    https_redirect: Option<Arc<Route>>,
    routes: Vec<(RouteMatch, Arc<Route>)>,
}

/// What happens to the requests of one route, with the settings that it inherits from its virtual host and table.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Route {
    /// The route's name, which may be empty.
    pub name: Arc<str>,
    /// The resource that it was generated from, such as `VirtualService default/reviews`.
    pub source: Option<Box<str>>,
    /// The namespace of that resource.
    pub namespace: Option<Arc<str>>,
    /// Its label in metrics. Empty for the route of a port that has no other.
    pub label: Arc<str>,
    /// What the proxy does with a request.
    pub action: Action,
    /// Request header mutations.
    pub request: Mutations,
    /// Response header mutations.
    pub response: Mutations,
    /// What it changes and adds to the listener's filters.
    pub filters: RouteFilters,
    /// The route's session persistence. `None` if each request is balanced by itself.
    pub session: Option<Box<SessionPersistence>>,
    /// Each attempt carries its number in the `x-envoy-attempt-count` header.
    pub attempt_count: bool,
    /// The hosts of backends that its rule may no longer use.
    pub revoked_hosts: Vec<String>,
    /// Whether it rewrites the path, or any route of its virtual host matches by path.
    pub(crate) depends_on_path: bool,
    /// Whether any route of its virtual host requires a login. A browser sends the session's cookies to all of them.
    pub host_has_login: bool,
    /// Whether it has a `runtime_fraction`, or follows a route that has one. See [`RouteTable::shares`].
    pub is_share: bool,
    /// Whether its direct response stands for an action that cannot work, such as a missing backend.
    pub is_closed: bool,
}

#[derive(Debug)]
struct RouteMatch {
    path: PathMatch,
    ignore_case: bool,
    /// More conditions on the path. They apply to each interpretation of an ambiguous path, as `path` does.
    further_paths: Vec<HeaderMatch>,
    headers: Vec<HeaderMatch>,
    query: Vec<QueryMatch>,
    claims: Vec<ClaimMatch>,
    fraction: Option<Fraction>,
    grpc_only: bool,
}

impl RouteTable {
    /// Parses a table. `earlier` is the last accepted one with the same name.
    pub fn compile(mut wire: RouteConfiguration, earlier: Option<&Self>) -> Result<Self, XdsError> {
        let hosts: Vec<_> = mem::take(&mut wire.virtual_hosts).iter().map(Message::encode_to_vec).collect();
        Self::of_parts(&wire.encode_to_vec(), &hosts.iter().map(Vec::as_slice).collect::<Vec<_>>(), earlier)
    }

    /// Parses an RDS resource. The virtual hosts that `earlier` has already are not even decoded, so a change of a
    /// large table takes little time and memory.
    pub fn decode(any: &Any, earlier: Option<&Self>) -> Result<Self, XdsError> {
        check_type::<RouteConfiguration>(any)?;
        let (settings, hosts) = split_virtual_hosts(&any.value).map_err(undecodable)?;
        Self::of_parts(&settings, &hosts, earlier)
    }

    /// Whether the virtual hosts of an RDS resource come by VHDS.
    pub fn uses_vhds(any: &Any) -> bool {
        check_type::<RouteConfiguration>(any).is_ok()
            && VhdsField::decode(&*any.value).is_ok_and(|one| one.vhds.is_some())
    }

    /// Parses a table from an encoded `RouteConfiguration` without virtual hosts, and from its encoded virtual hosts.
    pub fn of_parts(settings: &[u8], virtual_hosts: &[&[u8]], earlier: Option<&Self>) -> Result<Self, XdsError> {
        let mut wire = RouteConfiguration::decode(settings).map_err(undecodable)?;
        let hasher = earlier.map_or_else(RandomState::new, |earlier| earlier.hasher.clone());
        let (request, response) = take_mutations!(wire);
        let inherited = InheritedSettings {
            request,
            response,
            filters: RouteFilters::compile(mem::take(&mut wire.typed_per_filter_config), &RouteFilters::default())?,
            attempt_count: false,
            direct_body_bytes_max: number(wire.max_direct_response_body_size_bytes.take())
                .unwrap_or(DIRECT_BODY_BYTES_MAX) as usize,
        };
        let mut table = Self {
            name: mem::take(&mut wire.name).into(),
            hosts: HostIndex::new(),
            by_content: PersistentMap::default(),
            fallbacks: Vec::new(),
            settings_hash: hasher.hash_one(settings),
            hasher,
            inherited: Arc::new(inherited),
            ignore_port: mem::take(&mut wire.ignore_port_in_host_matching),
            on_demand: MeshDomains::compile(wire.metadata.as_ref())?.map(Arc::new),
            clusters: CountedMap::default(),
            rejected: Vec::new(),
        };
        for host in virtual_hosts {
            table.add(host, earlier)?;
        }
        // A route may name a cluster that does not exist yet: requests then get an error.
        (wire.validate_clusters, wire.metadata) = (None, None);
        // The caller has subscribed to VHDS, and has passed the virtual hosts.
        wire.vhds = None;
        reject_unread_fields(&wire)?;
        Ok(table)
    }

    /// This table without the `removed` virtual hosts and with the `added` ones, both encoded. The cost depends only on
    /// these hosts.
    ///
    /// `None` if a virtual host is rejected, before or after the change. Which host then serves a domain depends on all
    /// of them, so the caller needs [`Self::of_parts`].
    pub fn with_changes(&self, removed: &[&[u8]], added: &[&[u8]]) -> Option<Self> {
        let mut table = self.fallbacks.is_empty().then(|| self.clone())?;
        for encoded in removed {
            let host = table.by_content.remove(&self.content_hash(encoded))?;
            HostNames::of(encoded).ok()?.domains.iter().for_each(|domain| table.hosts.remove(domain));
            for cluster in host.clusters() {
                table.clusters.release(cluster);
            }
        }
        added.iter().try_for_each(|encoded| table.add(encoded, Some(self))).ok()?;
        table.fallbacks.is_empty().then_some(table)
    }

    fn content_hash(&self, encoded_host: &[u8]) -> u64 {
        self.hasher.hash_one((self.settings_hash, encoded_host))
    }

    /// Adds a virtual host, or its fallback if it is rejected.
    fn add(&mut self, encoded: &[u8], earlier: Option<&Self>) -> Result<(), XdsError> {
        let HostNames { name, domains } = HostNames::of(encoded)?;
        let content = self.content_hash(encoded);
        let unchanged = earlier.and_then(|table| table.by_content.get(&content)).cloned();
        let compile = || {
            let wire = WireHost { domains: Vec::new(), ..WireHost::decode(encoded).map_err(undecodable)? };
            VirtualHost::compile(wire, &self.inherited).map(Arc::new)
        };
        let host = match self.hosts.check(&domains).and_then(|()| unchanged.map_or_else(compile, Ok)) {
            Ok(host) => self.by_content.entry(content).or_insert(host).clone(),
            Err(reason) => {
                let last = earlier.and_then(|table| table.virtual_hosts().find(|host| *host.name == *name));
                self.rejected.push(reason.within(format!("virtual host {name:?}")));
                let fallback = last.cloned().unwrap_or_else(|| Arc::new(VirtualHost::unavailable(name)));
                self.fallbacks.push(fallback.clone());
                fallback
            }
        };
        for domain in &domains {
            self.hosts.add(domain, host.clone());
        }
        for cluster in host.clusters() {
            self.clusters.acquire(cluster.clone(), || ());
        }
        Ok(())
    }

    fn virtual_hosts(&self) -> impl Iterator<Item = &Arc<VirtualHost>> {
        self.by_content.values().chain(&self.fallbacks)
    }

    /// The route of a request, whose authority is in lower case.
    pub fn route(&self, request: &RequestView<'_>) -> Option<&Arc<Route>> {
        self.route_to(request.authority, request)
    }

    /// The route of a request whose virtual host is that of `destination`, whatever its own authority is.
    pub fn route_to(&self, destination: &str, request: &RequestView<'_>) -> Option<&Arc<Route>> {
        // As in Envoy, a request has one random value for all routes. So cumulative fractions split the requests among
        // them.
        let mut random_value = None;
        self.find(destination, request, |fraction, _| fraction.includes(&mut random_value))
    }

    /// All routes that [`Self::route_to`] may return for a request. There are several if each backend of a rule has a
    /// route for its share of the requests. A session or an open stream already has its backend, and chooses among them
    /// by that.
    pub fn shares(&self, destination: &str, request: &RequestView<'_>) -> Vec<&Arc<Route>> {
        let mut shares = Vec::new();
        let last = self.find(destination, request, |_, route| {
            shares.push(route);
            false
        });
        shares.extend(last);
        shares
    }

    /// The first route that matches. A route with a `runtime_fraction` also needs the consent of `takes`.
    fn find<'a>(
        &'a self,
        destination: &str,
        request: &RequestView<'_>,
        mut takes: impl FnMut(Fraction, &'a Arc<Route>) -> bool,
    ) -> Option<&'a Arc<Route>> {
        let host = self.virtual_host(destination)?;
        // The routes of `*` select CIDR ranges, wildcards and unknown hosts by the authority.
        let is_any = self.hosts.any().is_some_and(|any| Arc::ptr_eq(host, any));
        let request = &RequestView { authority: if is_any { destination } else { request.authority }, ..*request };
        if let Some(redirect) = host.https_redirect.as_ref().filter(|_| request.scheme != "https") {
            return Some(redirect);
        }
        let mut steps = 0;
        for (matcher, route) in &host.routes {
            if matcher.matches(request, request.ambiguous_path.filter(|_| route.denies()), &mut steps) {
                if matcher.fraction.is_none_or(|fraction| takes(fraction, route)) {
                    return Some(route);
                }
            } else if request.ambiguous_path.is_some()
                && route.restricts_access()
                && matcher.matches(request, request.ambiguous_path, &mut steps)
            {
                return Some(&AMBIGUOUS);
            }
            // A later route must not get a request that this one might have matched.
            if steps > Regex::MATCH_STEPS_MAX {
                return Some(&TOO_EXPENSIVE);
            }
        }
        None
    }

    /// Whether the result of [`Self::route_to`] depends on an attribute that was not recorded, or on a
    /// `runtime_fraction`.
    pub fn is_indeterminate(&self, destination: &str, request: &RequestView<'_>, recorded: RecordedAttributes) -> bool {
        let Some(host) = self.virtual_host(destination) else { return false };
        let is_any = self.hosts.any().is_some_and(|any| Arc::ptr_eq(host, any));
        let request = &RequestView { authority: if is_any { destination } else { request.authority }, ..*request };
        let mut matches = host.routes.iter().map(|(matcher, _)| matcher.decide(request, recorded));
        matches.find(|matches| *matches != Some(false)) == Some(None)
    }

    /// Whether it has routes for requests with this authority, and not for tunnels only.
    pub fn has_requests(&self, authority: &str) -> bool {
        let is_request = |(matcher, _): &(RouteMatch, _)| !matches!(matcher.path, PathMatch::Connect);
        self.virtual_host(authority).is_some_and(|host| host.routes.iter().any(is_request))
    }

    /// All routes of this authority, for requests and for tunnels.
    pub fn routes_of(&self, authority: &str) -> impl Iterator<Item = &Route> {
        self.virtual_host(authority).into_iter().flat_map(|host| &host.routes).map(|(_, route)| &**route)
    }

    /// Whether it lets a sidecar call hosts outside the service registry: `ALLOW_ANY`.
    pub fn allows_any(&self) -> bool {
        let last = self.hosts.any().and_then(|any| any.routes.last());
        last.is_some_and(|(_, route)| &*route.name == ALLOW_ANY_ROUTE)
    }

    /// Whether it has no virtual host.
    pub fn is_empty(&self) -> bool {
        self.by_content.is_empty() && self.fallbacks.is_empty()
    }

    /// Whether a virtual host has a domain for this authority.
    pub fn has_virtual_host(&self, authority: &str) -> bool {
        self.virtual_host(authority).is_some()
    }

    /// The name of the virtual host for this authority.
    pub fn virtual_host_name(&self, authority: &str) -> Option<&str> {
        self.virtual_host(authority).map(|host| &*host.name)
    }

    /// The login of each route that has one.
    pub fn all_logins(&self) -> impl Iterator<Item = &Arc<filters::Login>> {
        self.virtual_hosts().flat_map(|host| &host.routes).filter_map(|(_, route)| route.filters.login())
    }

    /// The distinct logins of the routes of a host.
    pub fn logins(&self, authority: &str) -> Vec<Arc<filters::Login>> {
        let routes = self.virtual_host(authority).into_iter().flat_map(|host| &host.routes);
        let mut logins: Vec<_> = routes.filter_map(|(_, route)| route.filters.login().cloned()).collect();
        // Routes that share a session may differ in its lifetime. The cookie has to last for the longest.
        logins.sort_by_key(|login| (login.secret, std::cmp::Reverse(login.session_seconds)));
        logins.dedup_by_key(|login| login.secret);
        logins
    }

    /// Whether any route for this authority requires a login.
    pub fn has_login(&self, authority: &str) -> bool {
        self.virtual_host(authority).and_then(|host| host.routes.first()).is_some_and(|(_, route)| route.host_has_login)
    }

    fn virtual_host(&self, authority: &str) -> Option<&Arc<VirtualHost>> {
        let host = if self.ignore_port { without_port(authority) } else { authority };
        self.hosts.find(host)
    }
}

/// The first two fields of Envoy's `VirtualHost`. Decoding them skips the routes.
#[derive(Message)]
struct HostNames {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    domains: Vec<String>,
}

impl HostNames {
    /// The names of an encoded virtual host, with its domains in lower case.
    fn of(encoded: &[u8]) -> Result<Self, XdsError> {
        let mut names = Self::decode(encoded).map_err(undecodable)?;
        names.domains.iter_mut().for_each(|domain| domain.make_ascii_lowercase());
        Ok(names)
    }
}

/// One field of Envoy's `RouteConfiguration`. Decoding it skips the virtual hosts.
#[derive(Message)]
struct VhdsField {
    #[prost(bytes = "vec", optional, tag = "9")]
    vhds: Option<Vec<u8>>,
}

/// Splits an encoded `RouteConfiguration` into its other fields and its encoded virtual hosts.
fn split_virtual_hosts(mut table: &[u8]) -> Result<(Vec<u8>, Vec<&[u8]>), DecodeError> {
    const VIRTUAL_HOSTS_FIELD: u32 = 2;
    let (mut settings, mut hosts) = (Vec::new(), Vec::new());
    while !table.is_empty() {
        let start = table;
        let (number, wire_type) = encoding::decode_key(&mut table)?;
        let mut value = table;
        encoding::skip_field(wire_type, number, &mut table, DecodeContext::default())?;
        if (number, wire_type) == (VIRTUAL_HOSTS_FIELD, WireType::LengthDelimited) {
            encoding::decode_varint(&mut value)?;
            hosts.push(&value[..value.len() - table.len()]);
        } else {
            settings.extend_from_slice(&start[..start.len() - table.len()]);
        }
    }
    Ok((settings, hosts))
}

impl VirtualHost {
    fn compile(mut wire: WireHost, outer: &InheritedSettings) -> Result<Self, XdsError> {
        let (request, response) = take_mutations!(wire);
        let inherited = InheritedSettings {
            request: request.then(&outer.request),
            response: response.then(&outer.response),
            filters: RouteFilters::compile(mem::take(&mut wire.typed_per_filter_config), &outer.filters)?,
            attempt_count: mem::take(&mut wire.include_request_attempt_count),
            direct_body_bytes_max: outer.direct_body_bytes_max,
        };
        let https_redirect = match TlsRequirementType::try_from(mem::take(&mut wire.require_tls)) {
            Ok(TlsRequirementType::None) => None,
            // As in Envoy, the redirect to the same URL under https inherits nothing.
            Ok(TlsRequirementType::All) => Some(Arc::new(Route::of(Action::Redirect(action::to_https())))),
            other => return Err(XdsError::Unsupported(format!("VirtualHost.require_tls {other:?}"))),
        };
        let routes = Vec::with_capacity(wire.routes.len());
        let mut host = Self { name: mem::take(&mut wire.name).into(), https_redirect, routes };
        let retry = wire.retry_policy.take();
        let identity_headers = identity_headers(&wire.routes);
        let routes = mem::take(&mut wire.routes).into_iter().enumerate().map(|(at, route)| {
            let location = location(at, &route);
            compile_route(route, &inherited, retry.as_ref()).within(|| location)
        });
        let routes = routes.collect::<Result<Vec<_>, _>>()?;
        let matches_paths = routes.iter().any(|(matcher, _)| matcher.reads_path());
        let has_login = routes.iter().any(|(_, route)| route.filters.login().is_some());
        for (matcher, mut route) in routes {
            if let Some(reserved) = identity_headers.get(route.namespace()) {
                route.filters.own = Some(Arc::new(OwnFilters::reserving(route.filters.own.as_deref(), reserved)));
            }
            route.host_has_login = has_login;
            route.is_share = matcher.fraction.is_some()
                || host.routes.last().is_some_and(|(previous, _)| previous.fraction.is_some());
            route.depends_on_path |= matches_paths;
            host.routes.push((matcher, Arc::new(route)));
        }
        wire.metadata = None;
        reject_unread_fields(&wire)?;
        Ok(host)
    }

    /// The clusters of its routes, once for each reference.
    fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.routes.iter().flat_map(|(_, route)| route.clusters())
    }

    /// A virtual host that responds to every request with status 503.
    fn unavailable(name: String) -> Self {
        let everything = RouteMatch {
            path: PathMatch::Prefix("".into()),
            ignore_case: false,
            further_paths: Vec::new(),
            headers: Vec::new(),
            query: Vec::new(),
            claims: Vec::new(),
            fraction: None,
            grpc_only: false,
        };
        let body =
            "the proxy does not support a setting of this host's routes: its log and `meshstore mesh status` say which";
        let route = Route::direct_response(StatusCode::SERVICE_UNAVAILABLE, body);
        Self { name: name.into(), https_redirect: None, routes: vec![(everything, route)] }
    }
}

/// Unites the identity headers of the routes of each namespace. Most namespaces have none, and get no entry.
fn identity_headers(routes: &[WireRoute]) -> HashMap<String, Arc<Sanitizer>> {
    let mut by_namespace = HashMap::<String, BTreeSet<String>>::new();
    for metadata in routes.iter().map(|route| route.metadata.as_ref()) {
        if let Some(names) = metadata_strings(metadata, DISCOVERY_METADATA).remove(IDENTITY_HEADERS_KEY) {
            by_namespace
                .entry(Route::namespace_in(metadata))
                .or_default()
                .extend(names.split(',').map(str::to_ascii_lowercase));
        }
    }
    let sanitizers = by_namespace.into_iter().map(|(namespace, names)| {
        let mut sanitizer = Sanitizer::default();
        sanitizer.reserve_all_trailers();
        for name in names {
            sanitizer.reserve_for_provider(&StringMatcher::of_header_names(&name));
        }
        (namespace, Arc::new(sanitizer))
    });
    sanitizers.collect()
}

/// The namespace in a [`source_resource`].
fn namespace_of(source: Option<&str>) -> &str {
    source.and_then(|source| source.split([' ', '/']).nth(1)).unwrap_or_default()
}

/// Names a route in error messages: its number, its name, and the resource that it was generated from.
fn location(at: usize, route: &WireRoute) -> String {
    let resource = source_resource(route.metadata.as_ref()).map_or_default(|name| format!(" of {name}"));
    format!("route {at} {:?}{resource}", route.name)
}

/// The resource that Istio's metadata names as `/apis/GROUP/VERSION/namespaces/default/virtual-service/reviews`:
/// `VirtualService default/reviews`.
fn source_resource(metadata: Option<&Metadata>) -> Option<String> {
    let mut fields = metadata_strings(metadata, "istio");
    let config = fields.remove("config")?;
    let mut parts = config.rsplit('/');
    let name = parts.next()?;
    let kind = parts.next()?;
    let namespace = parts.next()?;
    let mut words = String::with_capacity(kind.len());
    for word in kind.split('-') {
        let (first, rest) = word.split_at_checked(1)?;
        words.extend([first.to_ascii_uppercase().as_str(), rest]);
    }
    Some(format!("{words} {namespace}/{name}"))
}

/// The settings that routes inherit from their table or virtual host.
#[derive(Debug)]
struct InheritedSettings {
    request: Mutations,
    response: Mutations,
    filters: RouteFilters,
    attempt_count: bool,
    direct_body_bytes_max: usize,
}

impl Route {
    /// The namespace of the resource that it was generated from. Empty without a resource.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    /// The [`Self::namespace`] of the route with this metadata.
    fn namespace_in(metadata: Option<&Metadata>) -> String {
        namespace_of(source_resource(metadata).as_deref()).to_owned()
    }

    /// Whether it was generated from a `GRPCRoute`.
    pub fn is_grpc_route(&self) -> bool {
        self.source.as_deref().is_some_and(|source| source.starts_with("GRPCRoute "))
    }

    /// The clusters of its action and of its filters.
    fn clusters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.action.clusters().chain(self.filters.own.iter().flat_map(|own| own.clusters()))
    }

    /// Whether a header that it sets has a command operator, which needs the request's `StreamInfo`.
    pub fn has_operators(&self) -> bool {
        let of_clusters = self.action.cluster_entries().flat_map(|entry| [&entry.request, &entry.response]);
        of_clusters.chain([&self.request, &self.response]).any(Mutations::has_operators)
            || self.status_headers().iter().any(|(_, mutations)| mutations.has_operators())
    }

    /// The response header mutations that follow [`Self::response`], each with the statuses that it applies to.
    /// An empty list means all statuses.
    #[inline]
    pub fn status_headers(&self) -> &[(Vec<u32>, Mutations)] {
        self.filters.own.as_ref().map_or(&[], |own| &own.status_headers)
    }

    /// Whether it keeps some clients out, or all of them because it is closed.
    fn restricts_access(&self) -> bool {
        !self.revoked_hosts.is_empty() || self.filters.own.as_ref().is_some_and(|own| own.restricts_access())
    }

    /// Whether it always responds with a client error, which is how a `VirtualService` blocks a path.
    pub fn denies(&self) -> bool {
        matches!(&self.action, Action::DirectResponse(direct) if direct.status.is_client_error())
            || self
                .filters
                .injected_abort()
                .is_some_and(|(fraction, reply)| fraction.as_percent() >= 100.0 && reply.status.is_client_error())
    }

    fn direct_response(status: StatusCode, body: &'static str) -> Arc<Self> {
        Arc::new(Self::of(Action::DirectResponse(DirectResponse { status, body: Bytes::from_static(body.as_bytes()) })))
    }

    /// A route without a name that changes no header.
    fn of(action: Action) -> Self {
        Self {
            label: Arc::default(),
            name: "".into(),
            source: None,
            namespace: None,
            action,
            request: Mutations::default(),
            response: Mutations::default(),
            filters: RouteFilters::default(),
            attempt_count: false,
            revoked_hosts: Vec::new(),
            session: None,
            depends_on_path: false,
            host_has_login: false,
            is_share: false,
            is_closed: false,
        }
    }
}

fn compile_route(
    mut wire: WireRoute,
    outer: &InheritedSettings,
    retry: Option<&WireRetry>,
) -> Result<(RouteMatch, Route), XdsError> {
    let matcher = RouteMatch::compile(wire.r#match.take().ok_or(XdsError::Missing("match"))?)?;
    let action = match wire.action.take() {
        Some(WireAction::Route(forward)) => action::forward(forward, &matcher.path, retry)?,
        Some(WireAction::Redirect(redirect)) => action::redirect(redirect, &matcher.path)?,
        Some(WireAction::DirectResponse(direct)) => action::direct(direct, outer.direct_body_bytes_max)?,
        Some(_) => {
            return Err(XdsError::Unsupported("a route action other than route, redirect, direct_response".to_owned()));
        }
        None => return Err(XdsError::Missing("action")),
    };
    let (request, response) = take_mutations!(wire);
    let mut metadata = metadata_strings(wire.metadata.as_ref(), DISCOVERY_METADATA);
    let revoked = metadata.remove(REVOKED_BACKENDS_KEY);
    let source = source_resource(wire.metadata.as_ref());
    let label = match (&source, metadata.remove(ROUTE_INDEX_KEY)) {
        (Some(source), Some(entry)) => route_label(source, entry),
        (Some(_), None) => wire.name.clone(),
        (None, _) => String::new(),
    };
    let session =
        wire.metadata.as_ref().and_then(|metadata| metadata.typed_filter_metadata.get(SessionPersistence::NAME));
    let route = Route {
        session: session.map(SessionPersistence::compile).transpose()?,
        revoked_hosts: revoked.iter().flat_map(|all| all.split(',')).map(str::to_owned).collect(),
        name: mem::take(&mut wire.name).into(),
        namespace: source.is_some().then(|| namespace_of(source.as_deref()).into()),
        source: source.map(Into::into),
        label: label.into(),
        host_has_login: false,
        is_share: false,
        is_closed: metadata.contains_key(CLOSED_ROUTE_KEY),
        depends_on_path: matches!(&action, Action::Forward(forward) if forward.path.is_some()),
        action,
        request: request.then(&outer.request),
        response: response.then(&outer.response),
        filters: RouteFilters::compile(mem::take(&mut wire.typed_per_filter_config), &outer.filters)?,
        attempt_count: outer.attempt_count,
    };
    // The metadata, the decorator and `stat_prefix` name the route in Envoy's statistics and traces. They have no
    // further effect here.
    (wire.metadata, wire.decorator) = (None, None);
    wire.stat_prefix.clear();
    reject_unread_fields(&wire)?;
    Ok((matcher, route))
}

impl RouteMatch {
    fn compile(mut wire: WireMatch) -> Result<Self, XdsError> {
        let fraction = wire.runtime_fraction.take();
        let fraction =
            fraction.map(|fraction| Fraction::compile(fraction.default_value.unwrap_or_default())).transpose()?;
        let case_sensitive = wire.case_sensitive.take();
        let headers: Vec<_> = take_all(&mut wire.headers, HeaderMatch::compile)?;
        let (further_paths, headers) = headers.into_iter().partition(HeaderMatch::is_path_match);
        let matcher = Self {
            path: PathMatch::compile(wire.path_specifier.take().ok_or(XdsError::Missing("path_specifier"))?)?,
            ignore_case: case_sensitive.is_some() && !flag(case_sensitive),
            further_paths,
            headers,
            query: take_all(&mut wire.query_parameters, QueryMatch::compile)?,
            claims: take_all(&mut wire.dynamic_metadata, ClaimMatch::compile)?,
            fraction,
            grpc_only: wire.grpc.take().is_some(),
        };
        reject_unread_fields(&wire)?;
        Ok(matcher)
    }

    fn reads_path(&self) -> bool {
        let is_any = match &self.path {
            PathMatch::Prefix(prefix) | PathMatch::SeparatedPrefix(prefix) => matches!(&**prefix, "" | "/"),
            PathMatch::Exact(_) | PathMatch::Regex(_) => false,
            PathMatch::Connect => true,
        };
        !is_any || !self.further_paths.is_empty() || self.headers.iter().any(HeaderMatch::reads_path)
    }

    /// As [`Self::matches`]. `None` if that depends on an unrecorded attribute, or on a `runtime_fraction`.
    fn decide(&self, request: &RequestView<'_>, recorded: RecordedAttributes) -> Option<bool> {
        if (request.method == http::Method::CONNECT) != matches!(self.path, PathMatch::Connect) {
            return Some(false);
        }
        let is_recorded = recorded >= RecordedAttributes::RequestLine || !self.reads_path();
        let path = is_recorded.then(|| self.path.matches(request.path, self.ignore_case));
        let has_others = self.grpc_only || self.fraction.is_some() || !self.query.is_empty() || !self.claims.is_empty();
        let headers = self.further_paths.iter().chain(&self.headers).map(|header| header.decide(request, recorded));
        all_of(headers.chain([path, (!has_others).then_some(true)]))
    }

    /// Adds its work to `steps`. False also if that exceeds [`Regex::MATCH_STEPS_MAX`]. With `ambiguous`, any
    /// interpretation of the path may match.
    fn matches(&self, request: &RequestView<'_>, ambiguous: Option<&AmbiguousPath>, steps: &mut usize) -> bool {
        let mut within_budget = |more: usize| {
            *steps += more;
            *steps <= Regex::MATCH_STEPS_MAX
        };
        let mut matches_path = |path: &str| {
            let mut further = self.further_paths.iter();
            within_budget(self.path.steps(path))
                && self.path.matches(path, self.ignore_case)
                && further.all(|condition| {
                    let request = &RequestView { path, ..*request };
                    within_budget(condition.steps(request)) && condition.matches(request)
                })
        };
        (request.method == http::Method::CONNECT) == matches!(self.path, PathMatch::Connect)
            && (matches_path(request.path) || ambiguous.is_some_and(|ambiguous| ambiguous.may_match(matches_path)))
            && (!self.grpc_only || filters::is_grpc(request.headers))
            && self.headers.iter().all(|header| within_budget(header.steps(request)) && header.matches(request))
            && self.query.iter().all(|query| within_budget(query.steps(request.query)) && query.matches(request.query))
            && self
                .claims
                .iter()
                .all(|claim| within_budget(claim.steps(request.claims)) && claim.matches(request.claims))
    }
}

#[cfg(test)]
mod tests {
    use proto::{
        envoy::config::{
            core::v3::{DataSource, data_source::Specifier},
            route::v3::{DirectResponseAction, NonForwardingAction, route_match::PathSpecifier},
        },
        google::protobuf::{Struct, UInt32Value, Value, value::Kind},
    };

    use super::*;

    /// A table with one virtual host for each domain, whose only route has the domain as its name.
    fn table(domains: &[&str]) -> RouteConfiguration {
        let route = |domain: &str| WireRoute {
            name: domain.to_owned(),
            r#match: Some(WireMatch {
                path_specifier: Some(PathSpecifier::Prefix("/".to_owned())),
                ..WireMatch::default()
            }),
            action: Some(WireAction::DirectResponse(DirectResponseAction { status: 200, ..Default::default() })),
            ..WireRoute::default()
        };
        let host = |domain: &&str| WireHost {
            domains: vec![(*domain).to_owned()],
            routes: vec![route(domain)],
            ..WireHost::default()
        };
        RouteConfiguration { virtual_hosts: domains.iter().map(host).collect(), ..RouteConfiguration::default() }
    }

    fn view<'a>(method: &'a http::Method, authority: &'a str, headers: &'a message::Headers) -> RequestView<'a> {
        RequestView {
            method,
            scheme: "http",
            authority,
            path: "/",
            query: None,
            headers,
            ambiguous_path: None,
            claims: None,
        }
    }

    #[test]
    fn only_changed_virtual_hosts_are_parsed_again() {
        let first = RouteTable::compile(table(&["a", "b"]), None).expect("valid");
        let kept = |wire| {
            let next = RouteTable::compile(wire, Some(&first)).expect("valid");
            ["a", "b"]
                .map(|domain| first.virtual_host(domain).map(Arc::as_ptr) == next.virtual_host(domain).map(Arc::as_ptr))
        };
        assert_eq!(kept(table(&["a", "c"])), [true, false]);
        let inheriting = RouteConfiguration { request_headers_to_remove: vec!["x".to_owned()], ..table(&["a", "b"]) };
        assert_eq!(kept(inheriting), [false, false]);
    }

    #[test]
    fn the_port_of_the_host_counts_unless_the_table_ignores_it() {
        let domains = ["*.example.com", "*.id.example.com", "api.example.com", "api.example.com:80", "UPPER.com"];
        let exact = RouteTable::compile(table(&domains), None).expect("valid");
        let wire = RouteConfiguration { ignore_port_in_host_matching: true, ..table(&domains) };
        let ignoring = RouteTable::compile(wire, None).expect("valid");
        let method = http::Method::GET;
        let headers = message::Headers::default();
        for (authority, with_port, without_port) in [
            ("api.example.com", Some("api.example.com"), Some("api.example.com")),
            ("api.example.com:80", Some("api.example.com:80"), Some("api.example.com")),
            ("api.example.com:30443", None, Some("api.example.com")),
            ("a.id.example.com", Some("*.id.example.com"), Some("*.id.example.com")),
            ("a.id.example.com:30443", None, Some("*.id.example.com")),
            ("www.example.com:80", None, Some("*.example.com")),
            ("upper.com", Some("UPPER.com"), Some("UPPER.com")),
            ("example.com:80", None, None),
        ] {
            let request = view(&method, authority, &headers);
            let name = |table: &RouteTable| table.route(&request).map(|route| route.name.to_string());
            assert_eq!(name(&exact).as_deref(), with_port, "{authority}");
            assert_eq!(name(&ignoring).as_deref(), without_port, "{authority}");
        }
    }

    #[test]
    fn matching_one_request_is_bounded() {
        use proto::envoy::{
            config::route::v3::{
                HeaderMatcher, QueryParameterMatcher, header_matcher::HeaderMatchSpecifier, route_match::PathSpecifier,
            },
            r#type::matcher::v3::{RegexMatcher, StringMatcher, string_matcher::MatchPattern},
        };
        let regex = RegexMatcher { regex: "/a*b".to_owned(), ..Default::default() };
        let text = StringMatcher { match_pattern: Some(MatchPattern::SafeRegex(regex.clone())), ignore_case: false };
        let header_match_specifier = Some(HeaderMatchSpecifier::StringMatch(text));
        let header = HeaderMatcher { name: "x".to_owned(), header_match_specifier, ..Default::default() };
        let parameter = QueryParameterMatcher { name: "x".to_owned(), ..Default::default() };
        let any = WireMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() };
        for expensive in [
            WireMatch { path_specifier: Some(PathSpecifier::SafeRegex(regex)), ..Default::default() },
            WireMatch { headers: vec![header], ..any.clone() },
            WireMatch { query_parameters: vec![parameter], ..any },
        ] {
            let mut wire = table(&["*"]);
            let routes = &mut wire.virtual_hosts[0].routes;
            routes.splice(..0, vec![WireRoute { r#match: Some(expensive), ..routes[0].clone() }; 100]);
            let table = RouteTable::compile(wire, None).expect("valid");
            for (length, is_rejected) in [(8_000, false), (50_000, true)] {
                let long = format!("/{}", "a".repeat(length));
                let headers = [("x", &long)].into_iter().collect();
                let request =
                    RequestView { path: &long, query: Some(&long), ..view(&http::Method::GET, "a", &headers) };
                assert_eq!(Arc::ptr_eq(table.route(&request).expect("a route"), &TOO_EXPENSIVE), is_rejected);
            }
        }
    }

    #[test]
    fn an_expression_without_a_small_dfa_rejects_a_text_that_could_take_too_long() {
        use proto::envoy::{
            config::route::v3::{
                HeaderMatcher, QueryParameterMatcher, header_matcher::HeaderMatchSpecifier,
                query_parameter_matcher::QueryParameterMatchSpecifier,
            },
            r#type::matcher::v3::{RegexMatcher, StringMatcher, string_matcher::MatchPattern},
        };
        let regex = RegexMatcher { regex: "/[ab]*a[ab]{1000}c".to_owned(), ..Default::default() };
        let text = StringMatcher { match_pattern: Some(MatchPattern::SafeRegex(regex.clone())), ignore_case: false };
        let any = WireMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() };
        let of_header = |name: &str| {
            let header_match_specifier = Some(HeaderMatchSpecifier::StringMatch(text.clone()));
            let header = HeaderMatcher { name: name.to_owned(), header_match_specifier, ..Default::default() };
            WireMatch { headers: vec![header], ..any.clone() }
        };
        let query_parameter_match_specifier = Some(QueryParameterMatchSpecifier::StringMatch(text.clone()));
        let parameter = QueryParameterMatcher { name: "x".to_owned(), query_parameter_match_specifier };
        for costly in [
            WireMatch { path_specifier: Some(PathSpecifier::SafeRegex(regex)), ..Default::default() },
            of_header("x"),
            of_header(":path"),
            WireMatch { query_parameters: vec![parameter], ..any.clone() },
        ] {
            let mut wire = table(&["*"]);
            let routes = &mut wire.virtual_hosts[0].routes;
            routes.insert(0, WireRoute { r#match: Some(costly), ..routes[0].clone() });
            let table = RouteTable::compile(wire, None).expect("valid");
            for (length, is_rejected) in [(200, false), (12_000, true)] {
                let path = format!("/{}", "a".repeat(length));
                let query = format!("x={path}");
                let headers = [("x", &path)].into_iter().collect();
                let request =
                    RequestView { path: &path, query: Some(&query), ..view(&http::Method::GET, "a", &headers) };
                assert_eq!(Arc::ptr_eq(table.route(&request).expect("a route"), &TOO_EXPENSIVE), is_rejected);
            }
        }
    }

    #[test]
    fn the_table_limits_the_bodies_of_direct_responses() {
        for (limit, bytes, valid) in
            [(None, 4_096, true), (None, 4_097, false), (Some(6_000), 6_000, true), (Some(6_000), 6_001, false)]
        {
            let mut wire = table(&["*"]);
            wire.max_direct_response_body_size_bytes = limit.map(|value| UInt32Value { value });
            let body = DataSource { specifier: Some(Specifier::InlineString("x".repeat(bytes))), ..Default::default() };
            let response = DirectResponseAction { status: 503, body: Some(body), ..Default::default() };
            wire.virtual_hosts[0].routes[0].action = Some(WireAction::DirectResponse(response));
            let table = RouteTable::compile(wire, None).expect("the rest is valid");
            assert_eq!(table.rejected.is_empty(), valid, "{limit:?} {bytes} {:?}", table.rejected);
        }
    }

    #[test]
    fn a_rejected_virtual_host_leaves_the_others_alone() {
        let domains = ["a", "b", "c"];
        let named = |domains: &[&str]| {
            let mut wire = table(domains);
            wire.virtual_hosts.iter_mut().for_each(|host| host.name.clone_from(&host.domains[0]));
            wire
        };
        let first = RouteTable::compile(named(&domains[..2]), None).expect("valid");
        let mut wire = named(&domains);
        for (host, name) in wire.virtual_hosts.iter_mut().zip(["new a", "new b", "new c"]) {
            host.routes[0].name = name.to_owned();
        }
        let path = "/apis/networking.istio.io/v1alpha3/namespaces/default/virtual-service/shop";
        let path = Value { kind: Some(Kind::StringValue(path.to_owned())) };
        let istio = Struct { fields: [("config".to_owned(), path)].into() };
        for host in &mut wire.virtual_hosts[1..] {
            host.routes[0].action = Some(WireAction::NonForwardingAction(NonForwardingAction::default()));
            host.routes[0].metadata =
                Some(Metadata { filter_metadata: [("istio".to_owned(), istio.clone())].into(), ..Metadata::default() });
        }
        let second = RouteTable::compile(wire, Some(&first)).expect("valid");
        let method = http::Method::GET;
        let headers = message::Headers::default();
        let route = |authority| {
            let request = view(&method, authority, &headers);
            second.route(&request).expect("a route")
        };
        assert_eq!((&*route("a").name, &*route("b").name), ("new a", "b"));
        let unavailable = |direct: &DirectResponse| direct.status == StatusCode::SERVICE_UNAVAILABLE;
        assert!(matches!(&route("c").action, Action::DirectResponse(direct) if unavailable(direct)));
        assert_eq!(second.rejected.len(), 2);
        let reason = second.rejected[0].to_string();
        let location = "virtual host \"b\": route 0 \"new b\" of VirtualService default/shop: ";
        assert!(reason.starts_with(location), "{reason}");
    }
}

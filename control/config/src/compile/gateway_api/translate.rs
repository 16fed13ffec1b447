//! Translates a rule to routes of a virtual service. That way, one compiler makes Envoy's routes for both APIs.
//!
//! - A rule whose backends differ only in their weights becomes one route with several destinations.
//! - Otherwise each backend gets a route of its own, for its share of the requests. So a backend can have any filter, and the
//!   share of an invalid backend fails alone.

use std::collections::BTreeMap;

use resources::{
    GoDuration, Id, Kind, Percent, StringMatch,
    kinds::{
        gateway_api::{
            AttachmentPoint, Backend, Cors, Filter, Header, HeaderModifier, MatchType, Mirror, PathModifier,
            Precedence, Redirect, Rewrite, Rule, Scheme,
        },
        virtual_service::{
            CorsPolicy, HeaderOperations, HttpDirectResponse, HttpMatchRequest, HttpMirror, HttpRedirect, HttpRetry,
            HttpRewrite, HttpRoute as IstioRoute, HttpRouteDestination, RegexRewrite, UnmatchedPreflights,
        },
    },
};

use crate::{
    compile::{
        ext_authz,
        routes::{
            RETRY_ON,
            options::{RouteOptions, session},
        },
    },
    mesh::gateway_api::Resolver,
};

const MILLION: u64 = 1_000_000;

/// A route of a virtual service, with one match.
pub(super) struct TranslatedRoute {
    pub(super) http: IstioRoute,
    pub(super) rank: Precedence,
    /// `None` if they cannot be enforced, which closes the route.
    pub(super) options: Option<RouteOptions>,
    /// The numerator, per million, of the route's `runtime_fraction`. Envoy uses one random value per request, so it is
    /// cumulative. `None` means all.
    pub(super) runtime_fraction: Option<u32>,
    /// The hosts of the rule's backends that it may not use.
    pub(super) revoked_hosts: Vec<String>,
}

/// The listener or Service port at which requests arrive.
#[derive(Clone, Copy)]
pub(super) struct ListenerContext {
    pub(super) attachment_point: AttachmentPoint,
    pub(super) scheme: Scheme,
    pub(super) port: u16,
}

/// One rule of a route at one listener or port.
pub(super) struct Translation<'a> {
    pub(super) resolver: Resolver<'a>,
    pub(super) route: &'a Id,
    pub(super) rule: &'a Rule<'a>,
    /// The name in metrics and logs.
    pub(super) name: String,
    pub(super) listener_context: ListenerContext,
}

/// What happens to some of the requests of a rule.
struct BackendShare<'a> {
    runtime_fraction: Option<u32>,
    /// Empty if there is no valid backend.
    destinations: Vec<HttpRouteDestination>,
    /// The backend's own filters.
    filters: &'a [Filter],
}

impl<'a> Translation<'a> {
    pub(super) fn routes(&self) -> Vec<TranslatedRoute> {
        let shares = self.shares();
        let attachment_point = self.listener_context.attachment_point;
        let backends = self.rule.backends.iter();
        let revoked_hosts: Vec<_> =
            backends.filter_map(|backend| self.resolver.revoked_host(self.route, backend, attachment_point)).collect();
        let mut routes = Vec::new();
        for matched in &self.rule.matches {
            for alternative in matched.alternatives() {
                for share in &shares {
                    let variants = self.with_redirect_port(self.istio_route(&alternative, share));
                    routes.extend(variants.into_iter().map(|http| TranslatedRoute {
                        http,
                        rank: matched.rank,
                        options: self.options(share),
                        runtime_fraction: share.runtime_fraction,
                        revoked_hosts: revoked_hosts.clone(),
                    }));
                }
            }
        }
        routes
    }

    fn options(&self, share: &BackendShare<'_>) -> Option<RouteOptions> {
        let session = self.rule.session_persistence.map(|persistence| session(persistence, self.route, &self.name));
        let mut options = RouteOptions { session, ..RouteOptions::default() };
        // A caller could evade a check in its own sidecar.
        let is_gateway = self.listener_context.attachment_point == AttachmentPoint::Gateway;
        for auth in self.rule.filters.iter().chain(share.filters).filter_map(|filter| filter.external_auth.as_ref()) {
            options
                .filters
                .external_auth
                .push(ext_authz::for_route(self.resolver, self.route, auth).ok().filter(|_| is_gateway)?);
        }
        Some(options)
    }

    fn shares(&self) -> Vec<BackendShare<'a>> {
        let backends: Vec<_> = self.rule.backends.iter().filter(|backend| backend.weight > 0).collect();
        let plain = backends.iter().map(|backend| self.destination(backend).filter(|_| backend.filters.is_empty()));
        if let Some(destinations) = plain.collect() {
            return vec![BackendShare { runtime_fraction: None, destinations, filters: &[] }];
        }
        let mut sum = 0;
        let total = backends.iter().map(|backend| u64::from(backend.weight)).sum::<u64>();
        let share = |backend: &Backend<'a>| {
            sum += u64::from(backend.weight);
            let runtime_fraction = u32::try_from(sum * MILLION / total).ok().filter(|_| sum < total);
            BackendShare {
                runtime_fraction,
                destinations: self.destination(backend).into_iter().collect(),
                filters: backend.filters,
            }
        };
        backends.into_iter().map(share).collect()
    }

    fn destination(&self, backend: &Backend<'_>) -> Option<HttpRouteDestination> {
        let destination =
            self.resolver.destination(self.route, backend, self.listener_context.attachment_point).ok()?;
        Some(HttpRouteDestination { destination: Some(destination), weight: backend.weight, headers: None })
    }

    fn istio_route(&self, matched: &HttpMatchRequest, share: &BackendShare<'_>) -> IstioRoute {
        let mut http = IstioRoute {
            name: self.name.clone(),
            r#match: vec![matched.clone()],
            route: share.destinations.clone(),
            ..self.timing()
        };
        let filters = || self.rule.filters.iter().chain(share.filters);
        for filter in filters() {
            self.add_filter(&mut http, filter, matched);
        }
        if filters().any(|filter| filter.extension_ref.is_some()) || http.route.is_empty() && http.redirect.is_none() {
            // A gRPC client maps status 503 to UNAVAILABLE.
            let status = if self.route.kind == Kind::GrpcRoute { 503 } else { 500 };
            (http.redirect, http.direct_response) = (None, Some(HttpDirectResponse { status, body: None }));
        }
        http
    }

    /// A route with the rule's timeouts and retries.
    fn timing(&self) -> IstioRoute {
        let Rule { timeouts, retry, .. } = self.rule;
        let Some(retry) = retry.filter(|retry| retry.attempts != Some(0)) else {
            // At most one attempt reaches a backend, so its timeout is that of the request.
            let timeout = timeouts.backend_request.filter(|value| !value.0.is_zero()).or(timeouts.request);
            return IstioRoute { timeout, retries: retry.map(|_| HttpRetry::default()), ..IstioRoute::default() };
        };
        let conditions =
            [RETRY_ON, "reset"].map(str::to_owned).into_iter().chain(retry.codes.iter().map(u32::to_string));
        let retries = HttpRetry {
            attempts: retry.attempts.unwrap_or(2),
            per_try_timeout: timeouts.backend_request,
            retry_on: conditions.collect::<Vec<_>>().join(","),
            backoff: retry.backoff,
            ..HttpRetry::default()
        };
        IstioRoute { timeout: timeouts.request, retries: Some(retries), ..IstioRoute::default() }
    }

    fn add_filter(&self, http: &mut IstioRoute, filter: &Filter, matched: &HttpMatchRequest) {
        if let Some(modifier) = &filter.request_header_modifier {
            modify(http.headers.get_or_insert_default().request.get_or_insert_default(), modifier);
        }
        if let Some(modifier) = &filter.response_header_modifier {
            modify(http.headers.get_or_insert_default().response.get_or_insert_default(), modifier);
        }
        if let Some(redirect) = &filter.request_redirect {
            http.redirect = Some(self.redirect(redirect, matched));
        }
        if let Some(own) = &filter.url_rewrite {
            rewrite(http.rewrite.get_or_insert_default(), own, matched);
        }
        if let Some(cors) = &filter.cors {
            http.cors_policy = Some(cors_policy(cors));
        }
        http.mirrors.extend(filter.request_mirror.as_ref().and_then(|mirror| self.mirror(mirror)));
    }

    /// `None` if the backend is invalid. The request itself is served anyway.
    fn mirror(&self, mirror: &Mirror) -> Option<HttpMirror> {
        let destination = self.destination(&mirror.backend(&self.route.namespace))?.destination;
        Some(HttpMirror { destination, percentage: Some(Percent { value: mirror.percentage() }) })
    }

    fn redirect(&self, redirect: &Redirect, matched: &HttpMatchRequest) -> HttpRedirect {
        let path = redirect.path.as_ref();
        HttpRedirect {
            scheme: redirect.scheme.map(Scheme::name).unwrap_or_default().to_owned(),
            authority: redirect.hostname.clone().unwrap_or_default(),
            port: redirect.port.or(redirect.scheme.map(Scheme::port)).unwrap_or(self.listener_context.port.into()),
            uri: path.and_then(new_path).unwrap_or_default(),
            prefix_rewrite: path.and_then(|path| new_prefix(path, matched)).unwrap_or_default(),
            redirect_code: redirect.status_code.unwrap_or(302),
            ..HttpRedirect::default()
        }
    }

    /// Omits the scheme's default port from a redirect. Envoy can replace the port of the request's host but not remove
    /// it, so requests with a port keep a route that names the new one.
    fn with_redirect_port(&self, mut http: IstioRoute) -> Vec<IstioRoute> {
        let has_default_port = |redirect: &&HttpRedirect| {
            let named = [Scheme::Http, Scheme::Https].into_iter().find(|scheme| scheme.name() == redirect.scheme);
            redirect.port == named.unwrap_or(self.listener_context.scheme).port()
        };
        let Some(redirect) = http.redirect.as_ref().filter(has_default_port) else { return vec![http] };
        let without_port = IstioRoute { redirect: Some(HttpRedirect { port: 0, ..redirect.clone() }), ..http.clone() };
        if !redirect.authority.is_empty() {
            return vec![without_port];
        }
        for matched in &mut http.r#match {
            matched.authority = Some(MatchType::Regex.of(".*:[0-9]+"));
        }
        vec![http, without_port]
    }
}

/// Adds header mutations that apply after those in `operations`.
fn modify(operations: &mut HeaderOperations, modifier: &HeaderModifier) {
    for name in modifier.remove.iter().map(|name| name.to_ascii_lowercase()) {
        operations.set.remove(&name);
        operations.add.remove(&name);
        operations.remove.push(name);
    }
    for (name, value) in by_name(&modifier.set) {
        operations.add.remove(&name);
        operations.set.insert(name, value);
    }
    for (name, value) in by_name(&modifier.add) {
        operations.add.entry(name).and_modify(|earlier| earlier.extend([",", &value])).or_insert(value);
    }
}

/// The first value of each name. Values are literal, but in a virtual service `%` starts a command operator.
fn by_name(headers: &[Header]) -> BTreeMap<String, String> {
    headers.iter().rev().map(|Header { name, value }| (name.to_ascii_lowercase(), value.replace('%', "%%"))).collect()
}

fn rewrite(rewrite: &mut HttpRewrite, own: &Rewrite, matched: &HttpMatchRequest) {
    if let Some(hostname) = &own.hostname {
        rewrite.authority.clone_from(hostname);
    }
    if let Some(path) = &own.path {
        rewrite.uri = new_prefix(path, matched).unwrap_or_default();
        rewrite.uri_regex_rewrite = new_path(path).map(|rewrite| RegexRewrite { r#match: "^/.*".to_owned(), rewrite });
    }
}

fn new_path(modifier: &PathModifier) -> Option<String> {
    modifier.replace_full_path.as_deref().map(|path| if path.is_empty() { "/" } else { path }.to_owned())
}

/// What replaces the part of the path that `matched` takes: the whole path, or a prefix with its slash.
fn new_prefix(modifier: &PathModifier, matched: &HttpMatchRequest) -> Option<String> {
    let new = modifier.replace_prefix_match.as_ref()?.trim_end_matches('/');
    let has_slash = matched.uri.as_ref()?.prefix.is_some();
    Some(if has_slash || new.is_empty() { format!("{new}/") } else { new.to_owned() })
}

fn cors_policy(cors: &Cors) -> CorsPolicy {
    // With credentials, browsers treat `*` as a literal header name.
    let exposed = cors.expose_headers.iter().filter(|name| *name != "*" || !cors.allow_credentials);
    CorsPolicy {
        allow_origins: cors.allow_origins.iter().map(|origin| origin_match(origin)).collect(),
        allow_methods: cors.allow_methods.clone(),
        allow_headers: cors.allow_headers.clone(),
        expose_headers: exposed.cloned().collect(),
        max_age: Some(GoDuration(std::time::Duration::from_secs(cors.max_age.unwrap_or(5).into()))),
        allow_credentials: Some(cors.allow_credentials),
        unmatched_preflights: UnmatchedPreflights::Ignore,
        ..CorsPolicy::default()
    }
}

/// Browsers write an origin in lower case, and without the default port of its scheme.
pub(in crate::compile) fn origin_match(origin: &str) -> StringMatch {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    match origin.strip_suffix(default_port).unwrap_or(&origin) {
        "*" => MatchType::Regex.of(".*"),
        origin if origin.contains('*') => MatchType::Regex.of(&origin.replace('.', r"\.").replace('*', "[^/:]+")),
        origin => MatchType::Exact.of(origin),
    }
}

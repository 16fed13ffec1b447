//! What ingress-nginx does with a request: redirects, rewrites, retries, CORS and canaries. Its defaults apply.

use ingress_nginx::{
    Annotations, settings,
    snippet::{Reply, SERVER_NAME, is_url},
};
use model::{
    Action, Backend, Cors, Destination, HeaderChanges, HeaderMatch, HttpMatch, HttpRoute, PathMatch, PathRewrite,
    Policy, PolicyKind, Redirect, Retry, Routes, SessionPersistence, Source, StringMatch,
};
use resources::kinds::service::Service;
use xds::RetryPolicy;

use super::{ACME_CHALLENGES, Translation};
use crate::{
    mesh::{
        ingress::{Dialect, Location, PathKind, ServedIngress},
        namespace_trust::is_by_tenant,
    },
    translate::{common::origin_match, source_of},
};

/// The most tries of a request. It also stands for 0, which nginx takes as one try for each endpoint.
const TRIES_MAX: u32 = 10;

impl<'a> Translation<'a> {
    pub(super) fn nginx_routes(self, locations: &[Location<'_>]) -> Vec<HttpRoute> {
        let Some(oldest) = self.host.ingresses.first().copied() else { return Vec::new() };
        let not_found =
            self.host_route(source_of(oldest.stored.id()).at("spec.rules"), PathMatch::Any, Action::status(404));
        let mut of_snippets = Routes::default();
        for ingress in &self.host.ingresses {
            self.add_server_snippet(*ingress, locations, &mut of_snippets);
        }
        let mut routes = self.class_snippet_routes(locations);
        routes.extend(of_snippets.http);
        // Usually all Ingresses of a host agree, and one route redirects for them.
        let agree = self.host.ingresses.iter().all(|one| {
            // An alias or a fallback may get the routes of only one tenant's namespace, so that namespace needs its own
            // redirect to HTTPS.
            let have_tenant = || [one, &oldest].iter().any(|one| is_by_tenant(self.resolver.snapshot, one.stored));
            self.https_redirect(*one) == self.https_redirect(oldest)
                && (one.namespace() == oldest.namespace() || !have_tenant())
        });
        if agree {
            routes.extend(self.redirect_to_https(oldest, not_found.clone()));
        }
        if let Some((ingress, route)) = self.app_root() {
            let plain = HttpRoute { policies: Vec::new(), ..route.clone() };
            routes.extend(self.redirect_to_https(ingress, plain).filter(|_| !agree));
            routes.push(route);
        }
        for location in locations {
            if !agree {
                routes.extend(self.redirect_to_https(location.ingress, self.route(location)));
            }
            routes.extend(self.location_routes(location));
        }
        // A wildcard host ends with a 404 route, because the rules without a host get only the requests for hosts that
        // no Ingress names.
        routes.extend(self.host.name.starts_with("*.").then_some(not_found));
        routes
    }

    /// The redirect of `/` to the host's `app-root`, with its author. It has no rule by which the quota could close it,
    /// so an Ingress beyond the quota loses it.
    pub(super) fn app_root(self) -> Option<(ServedIngress<'a>, HttpRoute)> {
        let ingress = self.host.first_with(settings::APP_ROOT)?;
        let root = PathMatch::Exact("/".to_owned());
        let route = self.host_route(self.source(ingress, settings::APP_ROOT), root, Action::status(302));
        let url = || format!("%REQ(:scheme)%://%REQ(:authority)%{}", ingress.annotations.value(settings::APP_ROOT));
        let excess = self.resolver.mesh.quota.excess(ingress.stored.id());
        excess.is_none().then(|| (ingress, self.with_location(route, url())))
    }

    /// Makes a fixed response a redirect to a whole URL. The URL is a format, which a [`Redirect`] cannot express.
    fn with_location(self, mut route: HttpRoute, mut url: String) -> HttpRoute {
        if url.starts_with("%REQ(:path)%") {
            // Without an origin in front, a path such as `//evil.example` would name another site.
            url.insert_str(0, "%REQ(:scheme)%://%REQ(:authority)%");
        }
        if !self.host.name.starts_with('*') {
            url = url.replace(SERVER_NAME, self.host.name);
        }
        if self.host.class.settings().value(settings::USE_FORWARDED_HEADERS) {
            // With `use-forwarded-headers`, the redirect prefers `X-Forwarded-Host`. The gateway has removed that
            // header unless it has the host of the public URL.
            url = url.replace("%REQ(:authority)%", "%REQ(x-forwarded-host?:authority)%");
        }
        let changes = HeaderChanges { set: [("location".to_owned(), url)].into(), ..HeaderChanges::default() };
        route.policies.push(Policy::new(route.source.clone(), PolicyKind::ResponseHeaders(changes)));
        route
    }

    /// Makes the gateway itself respond to the requests of a route.
    pub(super) fn with_reply(self, mut route: HttpRoute, reply: Reply) -> HttpRoute {
        route.action = reply.action;
        match reply.location {
            Some(url) => self.with_location(route, url),
            None => route,
        }
    }

    /// Adds `Strict-Transport-Security`.
    pub(super) fn hsts(self) -> Option<Policy> {
        let keys = self.host.class.settings();
        let max_age = keys.value(settings::HSTS_MAX_AGE);
        let subdomains = if keys.value(settings::HSTS_INCLUDE_SUBDOMAINS) { "; includeSubDomains" } else { "" };
        let preload = if keys.value(settings::HSTS_PRELOAD) { "; preload" } else { "" };
        let is_on = self.has_tls && self.host.class.dialect == Dialect::Nginx && keys.value(settings::HSTS);
        let value = format!("max-age={max_age}{subdomains}{preload}");
        is_on.then(|| {
            Policy::new(self.class_source(), PolicyKind::DefaultResponseHeader("strict-transport-security", value))
        })
    }

    /// `None` if the Ingress serves plain HTTP. Otherwise whether its redirect keeps a trailing slash.
    fn https_redirect(self, ingress @ ServedIngress { annotations, .. }: ServedIngress<'_>) -> Option<bool> {
        let redirects = annotations.value(settings::FORCE_SSL_REDIRECT)
            || annotations.value(settings::SSL_REDIRECT) && self.host.shared(ingress.namespace()).has_tls_entry;
        (redirects && !self.has_tls).then(|| annotations.value(settings::PRESERVE_TRAILING_SLASH))
    }

    /// Redirects the requests of `route`, except for ACME challenges and for those whose TLS a trusted proxy has
    /// terminated.
    pub(super) fn redirect_to_https(self, ingress: ServedIngress<'_>, route: HttpRoute) -> Option<HttpRoute> {
        let keeps_slash = self.https_redirect(ingress)?;
        let mut exempt = ingress.annotations.value(settings::NO_TLS_REDIRECT_LOCATIONS);
        exempt.push(ACME_CHALLENGES.to_owned());
        let outside = |prefix: String| HeaderMatch {
            is_inverted: true,
            ..HeaderMatch::new(":path", StringMatch::Prefix(prefix))
        };
        let plaintext = |matched: HttpMatch| HttpMatch {
            scheme: Some(StringMatch::Exact("http".to_owned())),
            headers: exempt.iter().cloned().map(outside).chain(matched.headers).collect(),
            ..matched
        };
        let redirect = Redirect {
            status: ingress.annotations.value(settings::HTTP_REDIRECT_CODE),
            scheme: "https".to_owned(),
            path: (!keeps_slash).then(|| PathRewrite::Regex { pattern: "/$".to_owned(), substitution: String::new() }),
            ..Redirect::default()
        };
        // The redirect has no rule. So no `RouteSettings` can close it, or ask for a password in plaintext.
        Some(HttpRoute {
            source: route.source,
            hosts: route.hosts,
            matches: route.matches.into_iter().map(plaintext).collect(),
            ..same_path_redirect("https-redirect", redirect)
        })
    }

    /// What replaces the `route` of a location that only redirects.
    pub(super) fn own_redirect(self, location: &Location<'_>, route: &HttpRoute) -> Option<HttpRoute> {
        if location.kind == PathKind::AddsSlash {
            let path = Some(PathRewrite::Full(format!("{}/", model::escape_path(location.path))));
            let action = Action::Redirect(Redirect { status: 301, path, ..Redirect::default() });
            return Some(HttpRoute { action, ..route.clone() });
        }
        let annotations = location.ingress.annotations;
        let fixed = |url, code| {
            let location = Some(annotations.get::<String>(url)?.clone());
            Some((url, Reply { action: Action::status(annotations.value(code)), location }))
        };
        let (setting, reply) = fixed(settings::TEMPORAL_REDIRECT, settings::TEMPORAL_REDIRECT_CODE)
            .or_else(|| fixed(settings::PERMANENT_REDIRECT, settings::PERMANENT_REDIRECT_CODE))
            .or_else(|| Some((settings::REWRITE_TARGET, rewrite_to_url(location)?)))?;
        Some(self.with_reply(HttpRoute { source: self.source(location.ingress, setting), ..route.clone() }, reply))
    }

    /// The policies that change a location's requests and responses, and that decide how the requests are forwarded.
    pub(super) fn traffic_policies(self, location: &Location<'_>) -> Vec<Policy> {
        let ServedIngress { stored, annotations, .. } = location.ingress;
        let host = annotations.get(settings::UPSTREAM_VHOST);
        let host = host.map(|host| {
            host.replace("$service_name", location.service()).replace("$namespace", &stored.id().namespace)
        });
        let redirect = annotations.get(settings::PROXY_REDIRECT_FROM).zip(annotations.get(settings::PROXY_REDIRECT_TO));
        let redirect = redirect.map(|(from, to)| PolicyKind::LocationRewrite { from: from.clone(), to: to.clone() });
        let path = rewrite(location).map_or(PolicyKind::KeepPathSpelling, PolicyKind::PathRewrite);
        let retry = PolicyKind::Retry(retries(annotations));
        let idle = annotations.get(settings::PROXY_READ_TIMEOUT).max(annotations.get(settings::PROXY_SEND_TIMEOUT));
        let idle = idle.copied().map(PolicyKind::IdleTimeout);
        let mut policies = self.policies(
            location.ingress,
            [
                (&[settings::UPSTREAM_VHOST], host.map(PolicyKind::HostRewrite)),
                (&[settings::REWRITE_TARGET], Some(path)),
                (&[settings::PROXY_REDIRECT_TO, settings::PROXY_REDIRECT_FROM], redirect),
                (&[settings::PROXY_NEXT_UPSTREAM, settings::PROXY_NEXT_UPSTREAM_TRIES], Some(retry)),
                (&[settings::PROXY_READ_TIMEOUT, settings::PROXY_SEND_TIMEOUT], idle),
            ],
        );
        policies.extend(self.class_headers());
        policies.extend(self.own_headers(location.ingress));
        policies.extend(self.error_pages(location));
        policies.extend(self.affinity(location));
        policies
    }

    /// The session persistence of a location, or else of its canary.
    fn affinity(self, location: &Location<'_>) -> Option<Policy> {
        let mut both = [location].into_iter().chain(location.canary.as_deref());
        let (author, mut session) = both.find_map(|one| Some((one.ingress, session(one)?)))?;
        if self.has_tls || location.ingress.annotations.value(settings::SESSION_COOKIE_SECURE) {
            session.cookie_attributes += "; Secure";
        }
        Some(Policy::new(self.source(author, settings::AFFINITY), PolicyKind::SessionPersistence(session)))
    }

    /// Splits the `main` route of a location between its backend and its canary. The header decides first, then the
    /// cookie, then the weight. All other settings are those of the main Ingress.
    pub(super) fn with_canary(self, location: &Location<'_>, main: HttpRoute) -> Vec<HttpRoute> {
        let canary =
            location.canary.as_ref().and_then(|one| Some((one.ingress.annotations, self.destination(one).ok()?)));
        let canary = canary.filter(|(_, to)| self.is_ready(to, &location.ingress.stored.id().namespace));
        let (Some((annotations, canary)), Some(stable)) =
            (canary, main.backends().iter().find_map(Backend::destination))
        else {
            return vec![main];
        };
        let exact = |value: &str| StringMatch::Exact(value.to_owned());
        let mut conditions = Vec::new();
        let choices = [("always", &canary), ("never", stable)];
        if let Some(header) = annotations.get(settings::CANARY_BY_HEADER).map(String::as_str) {
            let pattern = annotations.get(settings::CANARY_BY_HEADER_PATTERN);
            let by_pattern = pattern.map(|pattern| StringMatch::Regex(format!(".*(?:{pattern}).*")));
            match annotations.get(settings::CANARY_BY_HEADER_VALUE).cloned().map(StringMatch::Exact).or(by_pattern) {
                Some(value) => conditions.push((header, value, &canary)),
                None => conditions.extend(choices.map(|(value, to)| (header, exact(value), to))),
            }
        }
        if let Some(cookie) = annotations.get(settings::CANARY_BY_COOKIE).map(|name| regex::escape(name)) {
            let has = |value| StringMatch::Regex(format!("(.*; *)?{cookie}={value}(;.*)?"));
            conditions.extend(choices.map(|(value, to)| ("cookie", has(value), to)));
        }
        let conditional = conditions.into_iter().map(|(header, value, to)| {
            let mut route = HttpRoute { action: Action::forward(to.clone()), ..main.clone() };
            for matched in &mut route.matches {
                matched.headers.push(HeaderMatch::new(header, value.clone()));
            }
            route
        });
        let total = annotations.value(settings::CANARY_WEIGHT_TOTAL).max(100);
        let weight = annotations.value(settings::CANARY_WEIGHT).min(total);
        let split = vec![Backend::new(stable.clone(), total - weight), Backend::new(canary.clone(), weight)];
        conditional.chain([HttpRoute { action: Action::Forward(split), ..main.clone() }]).collect()
    }

    /// Whether a backend can serve requests. It cannot while it is scaled to zero, or not ready yet.
    pub(super) fn is_ready(self, backend: &Destination, namespace: &str) -> bool {
        self.resolver.registry.find(&backend.host, namespace).is_none_or(|host| {
            host.stored.spec::<Service>().is_none_or(|service| !service.external_name.is_empty())
                || host.endpoints().iter().any(|(_, workload)| host.is_ready(workload))
        })
    }
}

/// The route of the name with or without `www.` that redirects to `host`.
pub(crate) fn www_redirect(host: &str) -> HttpRoute {
    same_path_redirect("www-redirect", Redirect { status: 308, host: host.to_owned(), ..Redirect::default() })
}

/// A redirect that keeps the spelling of the path. For GitLab, `a%2Fb` and `a/b` are different URLs.
fn same_path_redirect(name: &str, redirect: Redirect) -> HttpRoute {
    let policies = vec![Policy::new(Source::default(), PolicyKind::KeepPathSpelling)];
    HttpRoute { policies, ..HttpRoute::new(name, Action::Redirect(redirect)) }
}

/// The route that responds to `/healthz` with status 200. ingress-nginx serves that path, and Azure's guide points the
/// load balancer's probe there.
pub(crate) fn health_route() -> HttpRoute {
    let matches = vec![HttpMatch::of_path(PathMatch::Exact("/healthz".to_owned()))];
    HttpRoute { matches, ..HttpRoute::new("healthz", Action::status(200)) }
}

/// The `rewrite-target` of a location, without the groups that its path lacks. nginx takes those to be empty.
fn rewrite_target(location: &Location<'_>) -> Option<String> {
    let target = location.ingress.annotations.get(settings::REWRITE_TARGET);
    let target = target.filter(|target| *target != location.path && !location.path.starts_with(ACME_CHALLENGES))?;
    let groups = types::Regex::parse(&location.regex(), types::RegexUse::Rewrite).map_or(0, |regex| regex.groups());
    Some((groups + 1..=9).fold(target.clone(), |text, group| text.replace(&format!("${group}"), "")))
}

/// A `rewrite-target` that is a path replaces the whole path.
fn rewrite(location: &Location<'_>) -> Option<PathRewrite> {
    let target = rewrite_target(location).filter(|target| !is_url(target))?;
    Some(PathRewrite::Regex { pattern: location.regex(), substitution: target.replace('$', "\\") })
}

/// The redirect of a location whose `rewrite-target` is a whole URL. `None` for any other location.
pub(super) fn rewrite_to_url(location: &Location<'_>) -> Option<Reply> {
    location.ingress.annotations.get(settings::REWRITE_TARGET).filter(|target| is_url(target))?;
    Reply::of_rewrite(&location.regex(), &rewrite_target(location)?, &[])
}

/// Source: nginx's `proxy_next_upstream`. Unlike there, a status is retried only with `non_idempotent`.
fn retries(annotations: Annotations<'_>) -> Retry {
    let failures = annotations.value(settings::PROXY_NEXT_UPSTREAM);
    let tries = match annotations.value(settings::PROXY_NEXT_UPSTREAM_TRIES) {
        _ if failures.is_off => 1,
        0 => TRIES_MAX,
        tries => tries.min(TRIES_MAX),
    };
    let mut retry = Retry { retries_max: tries - 1, ..Retry::default() };
    retry.conditions.push(RetryPolicy::RESET_IF_IDEMPOTENT.to_owned());
    if failures.retries_non_idempotent {
        retry.statuses = failures.statuses;
        retry.conditions.push("reset".to_owned());
    }
    retry
}

pub(super) fn cors(annotations: Annotations<'_>) -> Option<PolicyKind> {
    let cors = annotations.value(settings::ENABLE_CORS).then(|| Cors {
        origins: annotations.value(settings::CORS_ALLOW_ORIGIN).iter().map(|origin| origin_match(origin)).collect(),
        methods: annotations.value(settings::CORS_ALLOW_METHODS),
        headers: annotations.value(settings::CORS_ALLOW_HEADERS),
        exposed_headers: annotations.value(settings::CORS_EXPOSE_HEADERS),
        max_age: Some(annotations.value(settings::CORS_MAX_AGE)),
        allows_credentials: Some(annotations.value(settings::CORS_ALLOW_CREDENTIALS)),
        forwards_unmatched_preflights: true,
        sends_wildcard: true,
    });
    cors.map(PolicyKind::Cors)
}

fn session(location: &Location<'_>) -> Option<SessionPersistence> {
    let annotations = location.ingress.annotations;
    annotations.get(settings::AFFINITY)?;
    let is_literal = location.path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
    let text = |setting| annotations.get(setting).map(String::as_str);
    let attributes = [
        ("Max-Age", text(settings::SESSION_COOKIE_MAX_AGE).or_else(|| text(settings::SESSION_COOKIE_EXPIRES))),
        ("Path", text(settings::SESSION_COOKIE_PATH).or(Some(if is_literal { location.path } else { "/" }))),
        ("Domain", text(settings::SESSION_COOKIE_DOMAIN)),
        ("SameSite", text(settings::SESSION_COOKIE_SAMESITE)),
    ];
    let attributes: String =
        attributes.into_iter().filter_map(|(name, value)| Some(format!("; {name}={}", value?))).collect();
    Some(SessionPersistence {
        name: annotations.value(settings::SESSION_COOKIE_NAME),
        cookie_attributes: attributes + "; HttpOnly",
        ..Default::default()
    })
}

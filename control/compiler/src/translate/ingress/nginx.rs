//! What ingress-nginx does with a request: redirects, rewrites, retries, CORS and canaries. Its defaults apply.

use std::time::Duration;

use ingress_nginx::{
    Annotations,
    snippet::{Reply, SERVER_NAME, is_url},
};
use model::{
    Action, Backend, Cors, Destination, HeaderChanges, HeaderMatch, HttpMatch, HttpRoute, PathMatch, PathRewrite,
    Policy, PolicyKind, Redirect, Retry, Routes, SessionPersistence, Source, StringMatch,
};
use resources::kinds::service::Service;
use xds::RetryPolicy;

use super::{Translation, access::ACME_CHALLENGES};
use crate::{
    mesh::{
        ingress::{Dialect, Location, PathKind, ServedIngress},
        namespace_trust::is_by_tenant,
    },
    translate::{common::origin_match, source_of},
};

const READ_TIMEOUT: Duration = Duration::from_mins(1);
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_SECONDS: u64 = 1_728_000;
const HSTS_MAX_AGE_SECONDS: u32 = 31_536_000;
const TRIES: u32 = 3;
/// For nginx, 0 tries are as many as there are endpoints.
const TRIES_MAX: u32 = 10;

impl Translation<'_> {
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
            // An alias or a fallback may have the routes of one namespace alone, which then need a redirect of their
            // own.
            let have_tenant = || [one, &oldest].iter().any(|one| is_by_tenant(self.resolver.snapshot, one.stored));
            self.https_redirect(*one) == self.https_redirect(oldest)
                && (one.namespace() == oldest.namespace() || !have_tenant())
        });
        if agree {
            routes.extend(self.redirect_to_https(oldest, not_found.clone()));
        }
        if let Some(ingress) = self.host.first_with("app-root") {
            let root = PathMatch::Exact("/".to_owned());
            let route = self.host_route(self.source(ingress, "app-root"), root, Action::status(302));
            routes.extend(self.redirect_to_https(ingress, route.clone()).filter(|_| !agree));
            let path = ingress.annotations.format("app-root").unwrap_or_default();
            routes.push(self.with_location(route, format!("%REQ(:scheme)%://%REQ(:authority)%{path}")));
        }
        for location in locations {
            if !agree {
                routes.extend(self.redirect_to_https(location.ingress, self.route(location)));
            }
            routes.extend(self.location_routes(location));
        }
        // The rules without a host get only the requests for hosts that no Ingress names.
        routes.extend(self.host.name.starts_with("*.").then_some(not_found));
        routes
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
        if self.host.class.settings().flag("use-forwarded-headers", false) {
            // The gateway has then removed this header, unless it has the host of the public URL.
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
        let settings = self.host.class.settings();
        let max_age = settings.parse("hsts-max-age").unwrap_or(HSTS_MAX_AGE_SECONDS);
        let subdomains = if settings.flag("hsts-include-subdomains", true) { "; includeSubDomains" } else { "" };
        let preload = if settings.flag("hsts-preload", false) { "; preload" } else { "" };
        let is_on = self.has_tls && settings.flag("hsts", self.host.class.dialect == Dialect::Nginx);
        let value = format!("max-age={max_age}{subdomains}{preload}");
        is_on.then(|| {
            Policy::new(self.class_source(), PolicyKind::DefaultResponseHeader("strict-transport-security", value))
        })
    }

    /// `None` if the Ingress serves plain HTTP. Otherwise whether its redirect keeps a trailing slash.
    fn https_redirect(self, ingress @ ServedIngress { annotations, .. }: ServedIngress<'_>) -> Option<bool> {
        let redirects = annotations.flag("force-ssl-redirect", false)
            || annotations.flag("ssl-redirect", true) && self.host.shared(ingress.namespace()).has_tls_entry;
        (redirects && !self.has_tls).then(|| annotations.flag("preserve-trailing-slash", false))
    }

    /// Redirects the requests of `route`, except for ACME challenges and for those whose TLS a trusted proxy has
    /// terminated.
    pub(super) fn redirect_to_https(self, ingress: ServedIngress<'_>, route: HttpRoute) -> Option<HttpRoute> {
        let keeps_slash = self.https_redirect(ingress)?;
        let mut exempt = ingress.annotations.list("no-tls-redirect-locations", "");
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
            status: ingress.annotations.parse("http-redirect-code").unwrap_or(308),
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
        let fixed = [("temporal-redirect", 302), ("permanent-redirect", 301)].into_iter().find_map(|(name, status)| {
            let action = Action::status(annotations.parse(&format!("{name}-code")).unwrap_or(status));
            Some((name, Reply { action, location: Some(annotations.format(name)?) }))
        });
        let (name, reply) = fixed.or_else(|| Some(("rewrite-target", rewrite_to_url(location)?)))?;
        Some(self.with_reply(HttpRoute { source: self.source(location.ingress, name), ..route.clone() }, reply))
    }

    /// The policies that change a location's requests and responses, and that decide how the requests are forwarded.
    pub(super) fn traffic_policies(self, location: &Location<'_>) -> Vec<Policy> {
        let ServedIngress { stored, annotations, .. } = location.ingress;
        let host = annotations.text("upstream-vhost");
        let host = host.map(|host| {
            host.replace("$service_name", location.service()).replace("$namespace", &stored.id().namespace)
        });
        let redirect = annotations.format("proxy-redirect-from").zip(annotations.format("proxy-redirect-to"));
        let read_timeout = annotations.seconds("proxy-read-timeout").unwrap_or(READ_TIMEOUT);
        let idle_timeout = annotations.seconds("proxy-send-timeout").max(Some(read_timeout));
        let mut policies = self.policies(
            location.ingress,
            [
                (&["upstream-vhost"], host.map(PolicyKind::HostRewrite)),
                (
                    &["rewrite-target"],
                    Some(rewrite(location).map_or(PolicyKind::KeepPathSpelling, PolicyKind::PathRewrite)),
                ),
                (
                    &["proxy-redirect-to", "proxy-redirect-from"],
                    redirect.map(|(from, to)| PolicyKind::LocationRewrite { from, to }),
                ),
                (&["proxy-next-upstream", "proxy-next-upstream-tries"], Some(PolicyKind::Retry(retries(annotations)))),
                (&["proxy-read-timeout", "proxy-send-timeout"], idle_timeout.map(PolicyKind::IdleTimeout)),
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
        if self.has_tls || location.ingress.annotations.flag("session-cookie-secure", false) {
            session.cookie_attributes += "; Secure";
        }
        Some(Policy::new(self.source(author, "affinity"), PolicyKind::SessionPersistence(session)))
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
        if let Some(header) = annotations.text("canary-by-header") {
            let pattern = annotations.text("canary-by-header-pattern");
            let by_pattern = pattern.map(|pattern| StringMatch::Regex(format!(".*(?:{pattern}).*")));
            match annotations.text("canary-by-header-value").map(exact).or(by_pattern) {
                Some(value) => conditions.push((header, value, &canary)),
                None => conditions.extend(choices.map(|(value, to)| (header, exact(value), to))),
            }
        }
        if let Some(cookie) = annotations.text("canary-by-cookie").map(regex::escape) {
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
        let total = annotations.parse("canary-weight-total").unwrap_or(100).max(100);
        let weight = annotations.parse("canary-weight").unwrap_or(0).min(total);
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
    let target = location.ingress.annotations.text("rewrite-target");
    let target = target.filter(|target| *target != location.path && !location.path.starts_with(ACME_CHALLENGES))?;
    let is_missing = |group: &u8| {
        target.contains(&format!("${group}"))
            && types::Substitution::new(&location.regex(), &format!("\\{group}")).is_err()
    };
    Some((1..=9).filter(is_missing).fold(target.to_owned(), |text, group| text.replace(&format!("${group}"), "")))
}

/// A `rewrite-target` that is a path replaces the whole path.
fn rewrite(location: &Location<'_>) -> Option<PathRewrite> {
    let target = rewrite_target(location).filter(|target| !is_url(target))?;
    Some(PathRewrite::Regex { pattern: location.regex(), substitution: target.replace('$', "\\") })
}

/// The redirect of a location whose `rewrite-target` is a whole URL. `None` for any other location.
pub(super) fn rewrite_to_url(location: &Location<'_>) -> Option<Reply> {
    location.ingress.annotations.text("rewrite-target").filter(|target| is_url(target))?;
    Reply::of_rewrite(&location.regex(), &rewrite_target(location)?, &[])
}

/// Source: nginx's `proxy_next_upstream`. Unlike there, a status is retried only with `non_idempotent`.
fn retries(annotations: Annotations<'_>) -> Retry {
    let conditions: Vec<_> = annotations.text("proxy-next-upstream").unwrap_or("error timeout").split(' ').collect();
    let tries = match annotations.parse("proxy-next-upstream-tries").unwrap_or(TRIES) {
        _ if conditions.contains(&"off") => 1,
        0 => TRIES_MAX,
        tries => tries.min(TRIES_MAX),
    };
    let mut retry = Retry { retries_max: tries - 1, ..Retry::default() };
    retry.conditions.push(RetryPolicy::RESET_IF_IDEMPOTENT.to_owned());
    if conditions.contains(&"non_idempotent") {
        let statuses = [403, 404, 429, 500, 502, 503, 504].into_iter();
        retry.statuses.extend(statuses.filter(|status| conditions.contains(&&*format!("http_{status}"))));
        retry.conditions.push("reset".to_owned());
    }
    retry
}

pub(super) fn cors(annotations: Annotations<'_>) -> Option<PolicyKind> {
    let cors = annotations.flag("enable-cors", false).then(|| Cors {
        origins: annotations.list("cors-allow-origin", "*").iter().map(|origin| origin_match(origin)).collect(),
        methods: annotations.list("cors-allow-methods", CORS_METHODS),
        headers: annotations.list("cors-allow-headers", CORS_HEADERS),
        exposed_headers: annotations.list("cors-expose-headers", ""),
        max_age: Some(annotations.seconds("cors-max-age").unwrap_or(Duration::from_secs(CORS_MAX_AGE_SECONDS))),
        allows_credentials: Some(annotations.flag("cors-allow-credentials", true)),
        forwards_unmatched_preflights: true,
        sends_wildcard: true,
    });
    cors.map(PolicyKind::Cors)
}

fn session(location: &Location<'_>) -> Option<SessionPersistence> {
    let annotations = location.ingress.annotations;
    annotations.text("affinity")?;
    let is_literal = location.path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
    let attributes = [
        ("Max-Age", annotations.text("session-cookie-max-age").or_else(|| annotations.text("session-cookie-expires"))),
        ("Path", annotations.text("session-cookie-path").or(Some(if is_literal { location.path } else { "/" }))),
        ("Domain", annotations.text("session-cookie-domain")),
        ("SameSite", annotations.text("session-cookie-samesite")),
    ];
    let attributes: String =
        attributes.into_iter().filter_map(|(name, value)| Some(format!("; {name}={}", value?))).collect();
    Some(SessionPersistence {
        name: annotations.text("session-cookie-name").unwrap_or("INGRESSCOOKIE").to_owned(),
        cookie_attributes: attributes + "; HttpOnly",
        ..Default::default()
    })
}

//! What ingress-nginx does with a request: redirects, rewrites, retries, CORS, snippets and canaries. Its defaults apply.

use proto::envoy::{
    config::route::v3::{Route, redirect_action::PathRewriteSpecifier, route::Action},
    r#type::matcher::v3::RegexMatchAndSubstitute,
};
use resources::{
    GoDuration, StringMatch,
    kinds::{
        gateway_api::MatchType,
        virtual_service::{
            CorsPolicy, HeaderOperations, Headers, HttpDirectResponse, HttpMatchRequest, HttpRedirect, HttpRetry,
            HttpRewrite, HttpRoute, HttpRouteDestination, RegexRewrite,
        },
    },
};
use xds::RetryPolicy;

use super::{Translation, filters::ACME_CHALLENGES};
use crate::{
    compile::{gateway_api::translate::origin_match, routes::RETRY_ON, wire::regex},
    mesh::ingress::{Annotations, Dialect, Location, PathKind, ServedIngress, snippet::Snippet},
};

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_SECONDS: u64 = 1_728_000;
const HSTS_MAX_AGE_SECONDS: u32 = 31_536_000;
const TRIES: u32 = 3;
/// For nginx, 0 tries are as many as there are endpoints.
const TRIES_MAX: u32 = 10;

impl Translation<'_> {
    pub(super) fn nginx_routes(self, locations: &[Location<'_>]) -> Vec<Route> {
        let Some(oldest) = self.host.ingresses.first().copied() else { return Vec::new() };
        let whole_host = HttpRoute { r#match: vec![self.request(None)], ..HttpRoute::default() };
        let mut routes = Vec::new();
        // Usually all Ingresses of a host agree, and one route redirects for them.
        let agree = self.host.ingresses.iter().all(|one| self.https_redirect(*one) == self.https_redirect(oldest));
        if agree {
            routes.extend(self.redirect_to_https(oldest, &whole_host));
        }
        if let Some(ingress) = self.host.first_with("app-root") {
            let root =
                HttpRoute { r#match: vec![self.request(Some(MatchType::Exact.of("/")))], ..HttpRoute::default() };
            let url = format!(
                "%REQ(:scheme)%://%REQ(:authority)%{}",
                ingress.annotations.format("app-root").unwrap_or_default()
            );
            routes.extend(self.compile(ingress, &[redirect(root, 302, url)]));
        }
        for location in locations {
            let route = self.route(location);
            if !agree {
                routes.extend(self.redirect_to_https(location.ingress, &route));
            }
            routes.extend(match own_redirect(location, &route) {
                Some(redirect) => self.compile(location.ingress, &[redirect]),
                None => self.guarded(location, &self.with_canary(location, self.annotated(location, route))),
            });
        }
        // The rules without a host get only the requests for hosts that no Ingress names.
        if self.host.name.starts_with("*.") {
            let not_found = Some(HttpDirectResponse { status: 404, body: None });
            routes.extend(self.compile(oldest, &[HttpRoute { direct_response: not_found, ..whole_host }]));
        }
        routes
    }

    /// The value of `Strict-Transport-Security`.
    pub(super) fn hsts(self) -> Option<String> {
        let settings = self.host.class.settings();
        let max_age = settings.parse("hsts-max-age").unwrap_or(HSTS_MAX_AGE_SECONDS);
        let subdomains = if settings.flag("hsts-include-subdomains", true) { "; includeSubDomains" } else { "" };
        let preload = if settings.flag("hsts-preload", false) { "; preload" } else { "" };
        let is_on = self.has_tls && settings.flag("hsts", self.host.class.dialect == Dialect::Nginx);
        is_on.then(|| format!("max-age={max_age}{subdomains}{preload}"))
    }

    /// `None` if the Ingress serves plain HTTP. Otherwise whether its redirect keeps a trailing slash.
    fn https_redirect(self, ServedIngress { annotations, .. }: ServedIngress<'_>) -> Option<bool> {
        let redirects = annotations.flag("force-ssl-redirect", false)
            || annotations.flag("ssl-redirect", true) && self.host.shared().has_tls_entry;
        (redirects && !self.has_tls).then(|| annotations.flag("preserve-trailing-slash", false))
    }

    /// Redirects the requests of `route`, except for ACME challenges and for those whose TLS a trusted proxy has terminated.
    fn redirect_to_https(self, ingress: ServedIngress<'_>, route: &HttpRoute) -> Vec<Route> {
        let Some(keeps_slash) = self.https_redirect(ingress) else { return Vec::new() };
        let challenge = StringMatch { prefix: Some(ACME_CHALLENGES.to_owned()), ..StringMatch::default() };
        let plaintext = |matched: &HttpMatchRequest| HttpMatchRequest {
            scheme: Some(MatchType::Exact.of("http")),
            without_headers: [(":path".to_owned(), challenge.clone())].into(),
            ..matched.clone()
        };
        let redirect_code = ingress.annotations.parse("http-redirect-code").unwrap_or(308);
        let spec = HttpRoute {
            name: "https-redirect".to_owned(),
            r#match: route.r#match.iter().map(plaintext).collect(),
            redirect: Some(HttpRedirect { scheme: "https".to_owned(), redirect_code, ..HttpRedirect::default() }),
            ..HttpRoute::default()
        };
        let mut routes = self.compile(ingress, &[spec]);
        for route in &mut routes {
            // A `RouteSettings` must not ask for a password in plaintext.
            route.typed_per_filter_config.clear();
            if let (Some(Action::Redirect(action)), false) = (&mut route.action, keeps_slash) {
                let without_slash = RegexMatchAndSubstitute { pattern: Some(regex("/$")), substitution: String::new() };
                action.path_rewrite_specifier = Some(PathRewriteSpecifier::RegexRewrite(without_slash));
            }
        }
        routes
    }

    fn annotated(self, location: &Location<'_>, route: HttpRoute) -> HttpRoute {
        let annotations = location.ingress.annotations;
        let of_server = self.host.shared().server_snippets.iter().map(String::as_str);
        let of_location =
            ["location-snippet", "configuration-snippet"].into_iter().filter_map(|name| annotations.text(name));
        let Snippet { mut request, response, .. } = Snippet::parse(of_server.chain(of_location));
        request
            .set
            .extend(annotations.format("x-forwarded-prefix").map(|prefix| ("x-forwarded-prefix".to_owned(), prefix)));
        let service = location.backend.service.as_ref().map_or("", |service| &service.name);
        let authority = annotations.text("upstream-vhost").unwrap_or_default();
        let authority =
            authority.replace("$service_name", service).replace("$namespace", &location.ingress.stored.id().namespace);
        HttpRoute {
            headers: Some(Headers { request: Some(request), response: Some(response) }),
            rewrite: Some(HttpRewrite { authority, uri_regex_rewrite: rewrite(location), ..HttpRewrite::default() }),
            retries: Some(retries(annotations)),
            ..route
        }
    }

    /// The header decides first, then the cookie, then the weight. All other settings are those of the main Ingress.
    fn with_canary(self, location: &Location<'_>, main: HttpRoute) -> Vec<HttpRoute> {
        let canary =
            location.canary.as_ref().and_then(|canary| Some((canary.ingress.annotations, self.destination(canary)?)));
        // A canary that is scaled to zero, or not ready yet, gets no requests.
        let canary = canary.filter(|(_, to)| {
            let host = to
                .destination
                .as_ref()
                .and_then(|to| self.resolver.registry.find(&to.host, &location.ingress.stored.id().namespace));
            host.is_none_or(|host| {
                host.stored
                    .spec::<resources::kinds::service::Service>()
                    .is_none_or(|service| !service.external_name.is_empty())
                    || host.endpoints().iter().any(|(_, workload)| host.is_ready(workload))
            })
        });
        let (Some((annotations, canary)), [stable]) = (canary, &main.route[..]) else { return vec![main] };
        let mut conditions = Vec::new();
        let choices = [("always", &canary), ("never", stable)];
        if let Some(header) = annotations.text("canary-by-header") {
            let by_pattern = annotations
                .text("canary-by-header-pattern")
                .map(|pattern| MatchType::Regex.of(&format!(".*(?:{pattern}).*")));
            match annotations.text("canary-by-header-value").map(|value| MatchType::Exact.of(value)).or(by_pattern) {
                Some(value) => conditions.push((header, value, &canary)),
                None => conditions.extend(choices.map(|(value, to)| (header, MatchType::Exact.of(value), to))),
            }
        }
        if let Some(cookie) = annotations.text("canary-by-cookie").map(regex::escape) {
            let has = |value| MatchType::Regex.of(&format!("(.*; *)?{cookie}={value}(;.*)?"));
            conditions.extend(choices.map(|(value, to)| ("cookie", has(value), to)));
        }
        let conditional = conditions.into_iter().map(|(header, value, to)| {
            let mut route = HttpRoute { route: vec![to.clone()], ..main.clone() };
            for matched in &mut route.r#match {
                matched.headers.insert(header.to_owned(), value.clone());
            }
            route
        });
        let total = annotations.parse("canary-weight-total").unwrap_or(100).max(100);
        let weight = annotations.parse("canary-weight").unwrap_or(0).min(total);
        let split = [(stable, total - weight), (&canary, weight)]
            .map(|(to, weight)| HttpRouteDestination { weight, ..to.clone() });
        conditional.chain([HttpRoute { route: split.into(), ..main.clone() }]).collect()
    }
}

/// The route of a location that only redirects. nginx does that before it checks access.
fn own_redirect(location: &Location<'_>, route: &HttpRoute) -> Option<HttpRoute> {
    if location.kind == PathKind::AddsSlash {
        let uri = format!("{}/", xds::escape_path(location.path));
        return Some(HttpRoute { redirect: Some(HttpRedirect { uri, ..HttpRedirect::default() }), ..route.clone() });
    }
    let annotations = location.ingress.annotations;
    [("temporal-redirect", 302), ("permanent-redirect", 301)].into_iter().find_map(|(name, status)| {
        let url = annotations.format(name)?;
        Some(redirect(route.clone(), annotations.parse(&format!("{name}-code")).unwrap_or(status), url))
    })
}

/// A redirect to a whole URL with command operators, which a redirect action cannot express.
fn redirect(route: HttpRoute, status: u32, url: String) -> HttpRoute {
    let response = Some(HeaderOperations { set: [("location".to_owned(), url)].into(), ..HeaderOperations::default() });
    let direct_response = Some(HttpDirectResponse { status, body: None });
    HttpRoute { direct_response, headers: Some(Headers { request: None, response }), ..route }
}

/// `rewrite-target` replaces the whole path. A group that the path lacks is empty.
pub(super) fn rewrite(location: &Location<'_>) -> Option<RegexRewrite> {
    let target = location.ingress.annotations.text("rewrite-target");
    let target = target.filter(|target| *target != location.path && !location.path.starts_with(ACME_CHALLENGES))?;
    let pattern = location.regex();
    let rewrite =
        (1..=9).filter(|group| target.contains(&format!("${group}"))).fold(target.to_owned(), |text, group| {
            let reference = format!("\\{group}");
            let exists = types::Substitution::new(&pattern, &reference).is_ok();
            text.replace(&format!("${group}"), if exists { &reference } else { "" })
        });
    Some(RegexRewrite { r#match: pattern, rewrite })
}

/// Source: nginx's `proxy_next_upstream`. Unlike there, a status is retried only with `non_idempotent`.
fn retries(annotations: Annotations<'_>) -> HttpRetry {
    let conditions: Vec<_> = annotations.text("proxy-next-upstream").unwrap_or("error timeout").split(' ').collect();
    let tries = match annotations.parse("proxy-next-upstream-tries").unwrap_or(TRIES) {
        _ if conditions.contains(&"off") => 1,
        0 => TRIES_MAX,
        tries => tries.min(TRIES_MAX),
    };
    let mut retry_on = vec![RETRY_ON, RetryPolicy::RESET_IF_IDEMPOTENT];
    if conditions.contains(&"non_idempotent") {
        let statuses = ["403", "404", "429", "500", "502", "503", "504"].into_iter();
        retry_on.extend(statuses.filter(|status| conditions.contains(&&*format!("http_{status}"))).chain(["reset"]));
    }
    HttpRetry { attempts: tries - 1, retry_on: retry_on.join(","), ..HttpRetry::default() }
}

pub(super) fn cors(annotations: Annotations<'_>) -> CorsPolicy {
    CorsPolicy {
        allow_origins: annotations.list("cors-allow-origin", "*").iter().map(|origin| origin_match(origin)).collect(),
        allow_methods: annotations.list("cors-allow-methods", CORS_METHODS),
        allow_headers: annotations.list("cors-allow-headers", CORS_HEADERS),
        expose_headers: annotations.list("cors-expose-headers", ""),
        max_age: Some(GoDuration(
            annotations.seconds("cors-max-age").unwrap_or(std::time::Duration::from_secs(CORS_MAX_AGE_SECONDS)),
        )),
        allow_credentials: Some(annotations.flag("cors-allow-credentials", true)),
        ..CorsPolicy::default()
    }
}

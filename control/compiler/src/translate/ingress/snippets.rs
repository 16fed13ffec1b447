//! Makes routes of the cases of snippets.
//!
//! A case becomes a copy of a *base route*, with more conditions. So it never matches more than that route. For most
//! snippets the base route belongs to a path. A `server-snippet` gets the whole host as its base, but only if its
//! author has authority over all Ingresses of the host.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use ingress_nginx::{
    settings,
    snippet::{Case, Headers, LocationBlock, Modifier, Outcome, Snippet, inverted, path_match},
};
use model::{
    Action, Backend, Cause, HeaderChanges, HeaderMatch, HttpRoute, PathMatch, Policy, PolicyKind, Reason, Routes, Rule,
    Source, StringMatch,
};

use super::{Translation, access::check_regex, client_rules};
use crate::{
    mesh::ingress::{Location, PathKind, ServedIngress},
    translate::source_of,
};

/// nginx takes the type of a body from the extension of the path. ingress-nginx makes HTML the default.
const CONTENT_TYPES: [(&str, &str); 3] = [(".txt", "text/plain"), (".json", "application/json"), (".xml", "text/xml")];

impl Translation<'_> {
    /// The routes of the class's snippets and of its lists of blocked clients. They precede all other routes of the
    /// host.
    pub(super) fn class_snippet_routes(self, locations: &[Location<'_>]) -> Vec<HttpRoute> {
        let keys = [settings::BLOCK_USER_AGENTS, settings::BLOCK_REFERERS, settings::SERVER_SNIPPET];
        let snippet = Snippet::joined(keys.into_iter().filter_map(|key| self.host.class.settings().get(key)));
        let base = LazyCell::new(|| self.base_of_host(self.class_source(), "", locations));
        let inherited = &self.host.shared("").snippet_headers;
        // The routes of a snippet's `location` block repeat the regular expression of each Ingress path that takes
        // precedence. The class's routes are not confined, so they must omit a tenant's expression that is too costly.
        let is_cheap = |location: &&Location<'_>| {
            let id = location.ingress.stored.id();
            let costly = self.resolver.mesh.quota.costly(&id.namespace);
            costly.is_none_or(|costly| !costly.contains_key(&source_of(id).at(&location.field)))
        };
        let rivals: Vec<_> = locations.iter().filter(is_cheap).cloned().collect();
        server_cases(&snippet, &rivals).map(|case| self.route_of(&case, &base, inherited)).collect()
    }

    /// Adds the routes of the `server-snippet` of an Ingress, if that snippet applies to the whole host.
    pub(super) fn add_server_snippet(
        self,
        ingress: ServedIngress<'_>,
        locations: &[Location<'_>],
        routes: &mut Routes,
    ) {
        let snippet = self.host.snippet_for_whole_host(ingress).filter(|_| self.is_within_quota(ingress));
        let Some(snippet) = snippet else { return };
        let mut base =
            self.base_of_host(self.source(ingress, settings::SERVER_SNIPPET), ingress.namespace(), locations);
        // The routes get a rule of the Ingress, so that its quota and its `RouteSettings` apply to them.
        base.rules.push(Rule { source: base.source.clone(), name: String::new() });
        let inherited = &self.host.shared(ingress.namespace()).snippet_headers;
        let asks_for_credentials = ingress.has_authenticating_settings(self.resolver.snapshot);
        for case in server_cases(snippet, locations) {
            if routes.is_full() {
                return;
            }
            let route = self.route_of(&case, &base, inherited);
            // nginx responds before it redirects to HTTPS. But no client may be asked for a password in plaintext.
            if asks_for_credentials && let Some(redirect) = self.redirect_to_https(ingress, route.clone()) {
                routes.add_http(redirect);
            }
            routes.add_http(route);
        }
    }

    /// The base route for all requests of the host. `namespace` is empty for a snippet of the class.
    fn base_of_host(self, source: Source, namespace: &str, locations: &[Location<'_>]) -> HttpRoute {
        // Each case of a snippet replaces this forwarding action. A case that is closed revokes these backends, which
        // ends its open streams and refuses the ambiguous spellings of its path.
        let destinations = locations.iter().filter_map(|location| self.destination(location).ok());
        let backends: BTreeMap<_, _> = destinations.map(|to| (to.host.clone(), Backend::new(to, 0))).collect();
        let mut base =
            self.host_route(source.clone(), PathMatch::Any, Action::Forward(backends.into_values().collect()));
        "server-snippet".clone_into(&mut base.name);
        match self.host_policies(namespace) {
            Ok(policies) => base.policies = policies,
            Err(finding) => base.close(Cause::Unenforceable, Reason::new(source, finding.message)),
        }
        base
    }

    /// Applies the snippets of a path to its routes. The last of those routes has no condition but the path.
    pub(super) fn with_snippets(self, location: &Location<'_>, routes: Vec<HttpRoute>) -> Vec<HttpRoute> {
        let Some(base) = routes.last().filter(|base| !is_closed(base)) else { return routes };
        let shared = self.host.shared(location.ingress.namespace());
        let mut headers = shared.snippet_headers.clone();
        let mut all = Vec::new();
        if let Some(snippet) = &shared.confined_snippet {
            let cases = server_cases(snippet, std::slice::from_ref(location));
            all.extend(cases.map(|case| self.route_of(&case, base, &headers)));
        }
        if location.kind == PathKind::AddsSlash {
            all.extend(routes);
            return all;
        }
        let own = location.ingress.location_snippet();
        let of_auth = self.auth_settings(location.ingress).and_then(|of_auth| of_auth.get(settings::AUTH_SNIPPET));
        headers.push(own.headers.clone());
        let cases = of_auth.iter().flat_map(|snippet| snippet.final_cases()).chain(own.cases());
        for case in cases.chain([&Case::of(Outcome::Proceed)]) {
            if matches!(case.outcome, Outcome::Proceed) {
                let copies = routes.iter().map(|route| self.route_of(case, route, &headers));
                all.extend(copies.map(|route| without_forged_headers(route, &own)));
            } else {
                all.push(self.route_of(case, base, &headers));
            }
            if case.conditions.is_empty() {
                break;
            }
        }
        all
    }

    /// `inherited` has the header directives of the blocks around the snippet.
    fn route_of(self, case: &Case, base: &HttpRoute, inherited: &[Arc<Headers>]) -> HttpRoute {
        let mut route = base.clone();
        for matched in &mut route.matches {
            matched.headers.extend_from_slice(&case.conditions);
        }
        match &case.outcome {
            _ if is_closed(base) => return route,
            Outcome::Proceed => {}
            Outcome::Reply(reply) => {
                route.policies.retain(applies_to_replies);
                route = self.with_reply(route, reply.clone());
            }
            Outcome::NotFound(rules) => {
                route.action = Action::status(404);
                route.policies.extend(client_rules::denied(rules).map(|kind| Policy::new(base.source.clone(), kind)));
            }
            Outcome::Closed(message) => route.close(Cause::Unenforceable, Reason::new(base.source.clone(), message)),
        }
        let default_type = matches!(route.action, Action::Respond { body: Some(_), .. }).then(|| content_type(case));
        let kinds = Headers::nested(inherited.iter().chain(&case.headers)).into_policies(default_type);
        route.policies.extend(kinds.into_iter().map(|kind| Policy::new(base.source.clone(), kind)));
        route
    }
}

/// The cases of a snippet within a `server` block. nginx runs `if`, `return` and `rewrite` first, and then selects one
/// location among the blocks of the snippet and the paths of the Ingresses.
fn server_cases<'a>(snippet: &'a Snippet, locations: &'a [Location<'a>]) -> impl Iterator<Item = Case> + 'a {
    // On a host that namespaces share, regex paths do not take precedence over a snippet's `location` block. One
    // namespace could otherwise disable that block for the paths of another.
    let is_shared = locations.iter().any(|one| one.ingress.namespace() != locations[0].ingress.namespace());
    let rivals = locations.iter().filter(move |one| !is_shared || one.kind != PathKind::Regex);
    let of_blocks = snippet.locations.iter().flat_map(move |block| {
        let lost: Vec<_> = rivals.clone().flat_map(|location| lost_paths(block, location)).map(inverted).collect();
        block.cases.iter().map(move |case| Case { conditions: [&case.conditions[..], &lost].concat(), ..case.clone() })
    });
    snippet.final_cases().cloned().chain(of_blocks)
}

/// The paths for which nginx prefers the location of an Ingress to the block of a snippet.
fn lost_paths(block: &LocationBlock, location: &Location<'_>) -> Vec<HeaderMatch> {
    let path = location.path;
    // ingress-nginx writes a path of the type `Prefix` as two locations: the path itself, and the prefix with a slash.
    let (exact, prefix) = match location.kind {
        _ if block.modifier == Modifier::Exact => return Vec::new(),
        PathKind::Regex if block.modifier == Modifier::Prefix && check_regex(location).is_ok() => {
            return vec![path_match(StringMatch::Regex, &location.regex())];
        }
        PathKind::Regex | PathKind::Default | PathKind::AddsSlash => return Vec::new(),
        PathKind::Exact => (Some(path), None),
        PathKind::Segments => (Some(path), Some(format!("{path}/"))),
        PathKind::Characters => (None, Some(path.to_owned())),
    };
    let is_longer = |prefix: &String| prefix.starts_with(&block.path) && *prefix != block.path;
    let exact = exact.filter(|path| path.starts_with(&block.path)).map(|path| path_match(StringMatch::Exact, path));
    let prefix = prefix.filter(|prefix| block.modifier != Modifier::Regex && is_longer(prefix));
    exact.into_iter().chain(prefix.map(|prefix| path_match(StringMatch::Prefix, &prefix))).collect()
}

fn is_closed(route: &HttpRoute) -> bool {
    matches!(&route.action, Action::Closed(closed) if closed.cause == Cause::Unenforceable)
}

/// nginx runs a `return` after it has checked the client's certificate, but before all other checks.
fn applies_to_replies(policy: &Policy) -> bool {
    match &*policy.kind {
        // The `Location` of a base route that redirects does not belong to the reply.
        PolicyKind::ResponseHeaders(changes) => !changes.set.contains_key("location"),
        // The expression of a `rewrite` has matched the normalized path, so it has to rewrite that path.
        PolicyKind::KeepPathSpelling => false,
        PolicyKind::ClientCertificate(_) => true,
        kind => !kind.restricts_access(),
    }
}

fn content_type(case: &Case) -> &'static str {
    let has = |extension| {
        case.conditions.iter().filter(|condition| !condition.is_inverted).any(|condition| {
            matches!(&condition.value, StringMatch::Exact(path) | StringMatch::Prefix(path) if path.ends_with(extension))
        })
    };
    CONTENT_TYPES.into_iter().find(|(extension, _)| has(*extension)).map_or("text/html", |(_, name)| name)
}

/// Removes the headers that the snippet takes from the `auth-url`, if the route does not call that service.
fn without_forged_headers(mut route: HttpRoute, snippet: &Snippet) -> HttpRoute {
    let remove: Vec<_> = snippet.auth_request_headers.iter().map(|(name, _)| name.clone()).collect();
    if !remove.is_empty() && !route.policies.iter().any(|policy| matches!(*policy.kind, PolicyKind::ExternalAuth(_))) {
        let kind = PolicyKind::RequestHeaders(HeaderChanges { remove, ..HeaderChanges::default() });
        route.policies.push(Policy::new(route.source.clone(), kind));
    }
    route
}

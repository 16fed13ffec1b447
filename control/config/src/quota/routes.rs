//! Measures the model of a resource's routes. The front end stops at the limit, and so does the compilation of regular expressions.

use std::collections::HashMap;

use model::{Hosts, HttpRoute, PathRewrite, PolicyKind, Routes, StringMatch, bytes_of};
use resources::{
    Id,
    kinds::{
        gateway_api::{AttachmentPoint, Route, Scheme},
        virtual_service::VirtualService,
    },
};
use types::Substitution;

use crate::{
    mesh::gateway_api::Resolver,
    translate::{gateway_api, istio},
};

/// The compiled size of each regular expression. `None` if it has no small DFA.
type RegexSizes = HashMap<String, Option<usize>>;

/// The largest compiled regular expression, and the cache of its lazy DFA.
const COMPLEX_REGEX_BYTES: usize = 3 << 20;

/// What the routes of one resource cost in one virtual host.
#[derive(Default)]
pub(super) struct RouteSize {
    /// The xDS routes.
    pub(super) routes: usize,
    /// The regular expressions in their matches.
    pub(super) regex_matches: usize,
    /// The size of the routes, with their compiled regular expressions.
    pub(super) bytes: usize,
    /// The regular expressions without a small DFA.
    pub(super) complex_regexes: Vec<String>,
}

impl RouteSize {
    /// Measures a virtual service with its delegates, until it exceeds `bytes_max`.
    pub(super) fn of_virtual_service(
        resolver: Resolver<'_>,
        id: &Id,
        service: &VirtualService,
        bytes_max: usize,
    ) -> Self {
        let mut routes = Routes::with_limit(bytes_max);
        let translation = istio::Translation { resolver, id, service, hosts: Hosts::default(), port: 0 };
        translation.add_http(&mut routes);
        translation.add_tcp(&mut routes);
        Self::of(&routes, |_| 1, bytes_max, &mut RegexSizes::new())
    }

    /// Measures a route of the Gateway API, until it exceeds `bytes_max`. Its references and redirects differ between the kinds of
    /// parents, so each number is the largest for any kind.
    pub(super) fn of_route(resolver: Resolver<'_>, route: Route<'_>, bytes_max: usize) -> Self {
        use AttachmentPoint::{Gateway, Sidecar};
        let (mut largest, mut known) = (Self::default(), RegexSizes::new());
        for (attachment_point, scheme, port) in
            [(Gateway, Scheme::Http, 80), (Gateway, Scheme::Https, 443), (Sidecar, Scheme::Http, 80)]
        {
            let mut routes = Routes::with_limit(bytes_max);
            gateway_api::Translation { resolver, route, attachment_point, hosts: Hosts::default(), scheme, port }
                .add(&mut routes);
            // A backend whose Service is deleted later gets its own copy of the route, and the quota never rejects a deletion.
            let size = Self::of(&routes, |route| route.backends().len().max(1), bytes_max, &mut known);
            largest = Self {
                routes: size.routes.max(largest.routes),
                regex_matches: size.regex_matches.max(largest.regex_matches),
                bytes: size.bytes.max(largest.bytes),
                ..size
            };
        }
        largest
    }

    /// `shares` gives the number of xDS routes that one match of a route may need for its backends.
    fn of(routes: &Routes, shares: fn(&HttpRoute) -> usize, bytes_max: usize, known: &mut RegexSizes) -> Self {
        let of_connections = routes.tcp.iter().map(|route| route.matches.len()).sum();
        let mut size = Self { routes: of_connections, bytes: routes.bytes(), ..Self::default() };
        for route in &routes.http {
            size.add(route, shares(route), bytes_max, known);
        }
        size
    }

    fn add(&mut self, route: &HttpRoute, shares: usize, bytes_max: usize, known: &mut RegexSizes) {
        let mut regexes = Vec::new();
        let mut routes = 0;
        for matched in &route.matches {
            let copies = shares * matched.path.alternatives();
            routes += copies;
            // The front end has counted the first share.
            let further = copies - matched.path.alternatives();
            self.bytes = self.bytes.saturating_add(further * bytes_of(&(matched, &route.policies)));
            self.regex_matches += copies * matched.regexes().count();
            regexes.extend(matched.regexes().map(|regex| (regex, copies)));
        }
        self.routes += routes;
        for policy in route.all_policies() {
            match &*policy.kind {
                PolicyKind::PathRewrite(PathRewrite::Regex { pattern, .. }) => {
                    self.bytes = self.bytes.saturating_add(routes * Substitution::CACHE_BYTES);
                    regexes.push((pattern, routes));
                }
                PolicyKind::PathRewrite(PathRewrite::Full(_)) => regexes.push((PathRewrite::WHOLE_PATH, routes)),
                PolicyKind::Cors(cors) => {
                    regexes.extend(cors.origins.iter().filter_map(StringMatch::regex).map(|regex| (regex, routes)));
                }
                _ => {}
            }
        }
        for (regex, copies) in regexes {
            if self.bytes > bytes_max {
                return;
            }
            let bytes = *known.entry(regex.to_owned()).or_insert_with(|| types::regex_bytes(regex));
            self.complex_regexes.extend(bytes.is_none().then(|| regex.to_owned()));
            self.bytes += copies * bytes.unwrap_or(COMPLEX_REGEX_BYTES);
        }
    }
}

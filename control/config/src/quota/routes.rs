//! Measures the model of a resource's routes. The front end stops at the limit, and so does the compilation of regular expressions.

use model::{HttpRoute, PathRewrite, PolicyKind, Routes, StringMatch};
use resources::{Kind, StoredResource};
use types::Substitution;

use crate::translate::Translator;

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
    /// Measures the routes for which `counts` is true, until they exceed `bytes_max`.
    pub(super) fn of<'a>(
        stored: &'a StoredResource,
        translator: &Translator<'a>,
        bytes_max: usize,
        counts: impl Fn(&HttpRoute) -> bool,
    ) -> Self {
        let routes = translator.largest_routes_of(stored, Routes::with_limit(bytes_max));
        // In the Gateway API, a backend that is deleted later gets its own copy of the route. The quota never rejects a deletion.
        let shares = |route: &HttpRoute| {
            if stored.id().kind == Kind::VirtualService { 1 } else { route.backends().len().max(1) }
        };
        let mut size = Self {
            routes: routes.tcp.iter().map(|route| route.matches.len()).sum(),
            bytes: routes.bytes().saturating_mul(routes.http.iter().map(shares).max().unwrap_or(1)),
            ..Self::default()
        };
        for route in routes.http.iter().filter(|route| counts(route)) {
            size.add(route, shares(route), bytes_max);
        }
        size
    }

    fn add(&mut self, route: &HttpRoute, shares: usize, bytes_max: usize) {
        let mut regexes = Vec::new();
        let mut routes = 0;
        for matched in &route.matches {
            let copies = shares * matched.path.alternatives();
            routes += copies;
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
            let bytes = types::regex_bytes(regex);
            self.complex_regexes.extend(bytes.is_none().then(|| regex.to_owned()));
            self.bytes += copies * bytes.unwrap_or(COMPLEX_REGEX_BYTES);
        }
    }
}

//! The result of a front end, and the measurement of its size.
//!
//! A few bytes of YAML can become gigabytes of routes, because delegation multiplies matches. So the routes are
//! measured while they are built, and a front end stops at the limit.

use std::hash::{Hash, Hasher};

use crate::{Backend, HttpRoute, Reason, TcpRoute};

/// The routes of one resource, in the order of its rules. The default has no limit, and measures nothing.
#[derive(Debug, Default)]
pub struct Routes {
    /// The routes for requests.
    pub http: Vec<HttpRoute>,
    /// The routes for connections.
    pub tcp: Vec<TcpRoute>,
    /// All references that could not be resolved. Some of them close no route. For example, a request is served without
    /// its mirror.
    pub unresolved: Vec<Reason>,
    bytes: usize,
    bytes_max: Option<usize>,
}

impl Routes {
    /// Routes that stop growing after `bytes_max`. They are incomplete then, so they serve only for a measurement.
    pub fn with_limit(bytes_max: usize) -> Self {
        Self { bytes_max: Some(bytes_max), ..Self::default() }
    }

    /// Whether the limit is exceeded, so that a front end can stop.
    pub fn is_full(&self) -> bool {
        self.bytes_max.is_some_and(|max| self.bytes > max)
    }

    /// Counts bytes before a front end builds them. Returns whether they are within the limit.
    pub fn reserve(&mut self, bytes: impl FnOnce() -> usize) -> bool {
        if self.bytes_max.is_some() {
            self.bytes = self.bytes.saturating_add(bytes());
        }
        !self.is_full()
    }

    /// Adds a route, unless it exceeds the limit. In a proxy, each match has its own copy of the policies and the
    /// action.
    pub fn add_http(&mut self, route: HttpRoute) {
        let HttpRoute { source, name, matches, policies, action, .. } = &route;
        let bytes = || {
            let shared = bytes_of(&(source, name, policies, action));
            matches.iter().map(|matched| matched.path.alternatives() * (bytes_of(matched) + shared)).sum()
        };
        if self.reserve(bytes) {
            self.http.push(route);
        }
    }

    /// Adds a route, unless it exceeds the limit.
    pub fn add_tcp(&mut self, route: TcpRoute) {
        if self.reserve(|| route.bytes()) {
            self.tcp.push(route);
        }
    }

    /// The backends of all routes.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        self.http.iter().flat_map(HttpRoute::backends).chain(self.tcp.iter().flat_map(|route| &route.backends))
    }
}

impl TcpRoute {
    /// The route's size in a proxy, where each server name and subnet has its own copy of the backends.
    pub fn bytes(&self) -> usize {
        let copies = self.matches.iter().map(|one| (one.server_names.len() + one.subnets.len()).max(1));
        bytes_of(&self.matches) + copies.sum::<usize>() * bytes_of(&self.backends)
    }
}

/// The bytes of all strings and numbers in a part of the model.
///
/// A derived `Hash` visits every field. So a new policy or field is counted without any code for it.
pub fn bytes_of(part: &impl Hash) -> usize {
    struct Counter(usize);

    impl Hasher for Counter {
        fn write(&mut self, bytes: &[u8]) {
            self.0 += bytes.len();
        }

        fn finish(&self) -> u64 {
            self.0 as u64
        }
    }

    let mut counter = Counter(0);
    part.hash(&mut counter);
    counter.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, HttpMatch};

    #[test]
    fn a_body_counts_for_each_match_and_nothing_is_kept_beyond_the_limit() {
        let action = Action::Respond { status: 200, body: Some(vec![0; 10_000].into()) };
        let route = HttpRoute { matches: vec![HttpMatch::default(); 3], ..HttpRoute::new("", action) };
        let mut routes = Routes::with_limit(50_000);
        routes.add_http(route.clone());
        assert!((30_000..31_000).contains(&routes.bytes) && !routes.is_full());
        routes.add_http(route);
        assert!(routes.is_full() && routes.http.len() == 1);
    }
}

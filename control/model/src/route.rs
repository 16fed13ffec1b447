//! Routes for requests and for connections.

use std::{mem, sync::Arc};

use crate::{
    Action, Backend, Cause, Client, Closed, Destination, Feature, HttpMatch, Placement, Policy, PolicyKind, Reason,
    Source, TcpMatch,
};

/// The hosts of a route: DNS names, wildcards, addresses or `*`. All routes of a resource share the list.
pub type Hosts = Arc<[String]>;

/// A route for HTTP and gRPC requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRoute {
    /// The rule, path or annotation that the route was translated from.
    pub source: Source,
    /// The name in logs, by which a `RateLimit` can select the route. It need not be unique.
    pub name: String,
    /// The route's position in its resource. It is set if metrics label the route by its position, and not by its name.
    pub index: Option<usize>,
    /// The rules whose attached policies apply: a delegating rule first, and then the route's own rule.
    ///
    /// A route that serves several resources, such as the HTTPS redirect of a host, has no rule. So no single
    /// resource's policies can close it.
    pub rules: Vec<Rule>,
    /// The hosts under which the route is served. They are empty for a route that the compiler adds to a virtual host
    /// by itself.
    pub hosts: Hosts,
    /// The matches of the route. A request must meet one of them.
    pub matches: Vec<HttpMatch>,
    /// The policies of the route. See [`PolicyKind`](crate::PolicyKind) for the meaning of their order.
    pub policies: Vec<Policy>,
    /// What happens to a request that passes the policies.
    pub action: Action,
}

/// A part of a resource that a policy of another resource can target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rule {
    /// Where the rule is.
    pub source: Source,
    /// The `sectionName` that selects the rule. It may be empty.
    pub name: String,
}

/// A route for TCP connections, and for TLS that the proxy does not terminate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpRoute {
    /// The rule that the route was translated from.
    pub source: Source,
    /// The hosts under which the route is served.
    pub hosts: Hosts,
    /// The matches of the route. A connection must meet one of them.
    pub matches: Vec<TcpMatch>,
    /// The backends that share the connections. They have no policies. The proxy closes the connections of a backend
    /// without a destination.
    pub backends: Vec<Backend>,
}

impl HttpRoute {
    /// A route for every request, without a source and without policies.
    pub fn new(name: impl Into<String>, action: Action) -> Self {
        Self {
            source: Source::default(),
            name: name.into(),
            index: None,
            rules: Vec::new(),
            hosts: Hosts::default(),
            matches: vec![HttpMatch::default()],
            policies: Vec::new(),
            action,
        }
    }

    /// Keeps the matches that apply at a proxy and port. `None` if no match does.
    pub fn placed(mut self, at: Placement<'_>) -> Option<Self> {
        self.matches.retain(|matched| matched.scope.includes(at));
        (!self.matches.is_empty()).then_some(self)
    }

    /// One route for each match, with the rank of that match. The matches of several routes can then be ordered among
    /// each other.
    pub fn ranked<R>(mut self, rank: impl Fn(&HttpMatch) -> R) -> impl Iterator<Item = (R, Self)> {
        let matches = mem::take(&mut self.matches).into_iter();
        matches.map(move |matched| (rank(&matched), Self { matches: vec![matched], ..self.clone() }))
    }

    /// The part of a resource that has attached the route to its hosts. For a delegate, that is the delegating rule.
    pub fn root(&self) -> &Source {
        self.rules.first().map_or(&self.source, |rule| &rule.source)
    }

    /// The name in logs of the requests of one match.
    pub fn name_of(&self, matched: &HttpMatch) -> String {
        if matched.name.is_empty() { self.name.clone() } else { format!("{}.{}", self.name, matched.name) }
    }

    /// Adds a policy of another resource, which takes precedence. If no request could pass both that policy and an
    /// earlier one, the route is closed instead.
    pub fn attach(&mut self, policy: Policy) {
        let conflict = self.all_policies().find(|earlier| earlier.kind.contradicts(&policy.kind));
        let Some(Source { resource, field }) = conflict.map(|earlier| &earlier.source) else {
            return self.policies.push(policy);
        };
        let resource = resource.as_ref().map_or_default(ToString::to_string);
        let message = format!("{field} of {resource} differs for the same route, and no request can pass both");
        self.close(Cause::Unenforceable, Reason::new(policy.source, message));
    }

    /// Reserves the headers that a protection at `source` sets, if there are any.
    pub fn reserve_headers(&mut self, source: Source, names: Vec<String>) {
        if !names.is_empty() {
            self.policies.push(Policy::new(source, PolicyKind::IdentityHeaders(names)));
        }
    }

    /// Fails all requests, and revokes the hosts of the backends. A route with an unenforceable policy keeps its first
    /// reason.
    pub fn close(&mut self, cause: Cause, reason: Reason) {
        let revoked_hosts = match &self.action {
            Action::Closed(Closed { cause: Cause::Unenforceable, .. }) => return,
            Action::Closed(closed) => closed.revoked_hosts.clone(),
            _ => self.backends().iter().flat_map(Backend::hosts).cloned().collect(),
        };
        self.action = Action::Closed(Closed { cause, reason, revoked_hosts });
    }

    /// Closes the route, or the backend, that has a policy which `client` must not skip and cannot enforce.
    ///
    /// Request buffering and the spelling of a path keep no request from a backend, so a client that lacks them only
    /// loses them.
    pub fn close_unsupported(&mut self, client: Client) {
        if !client.has(Feature::RouteFilters) {
            self.policies.retain(|policy| {
                !matches!(*policy.kind, PolicyKind::RequestBuffering(_) | PolicyKind::KeepPathSpelling)
            });
        }
        let lacks = |policy: &&Policy| policy.kind.required_feature().is_some_and(|feature| !client.has(feature));
        let reason = |policy: &Policy| Reason::new(policy.source.clone(), format!("{client} cannot enforce this"));
        if let Some(reason) = self.policies.iter().find(lacks).map(reason) {
            self.close(Cause::Unsupported, reason);
        }
        let Action::Forward(backends) = &mut self.action else { return };
        for backend in backends {
            if let Some(reason) = backend.policies.iter().find(lacks).map(reason) {
                backend.close(Cause::Unsupported, reason);
            }
        }
    }

    /// Why the route, or each of its closed backends, serves nothing.
    pub fn closures(&self) -> impl Iterator<Item = &Closed> {
        let own = if let Action::Closed(closed) = &self.action { Some(closed) } else { None };
        own.into_iter().chain(self.backends().iter().filter_map(Backend::closed))
    }

    /// The backends of the route. Empty unless the route forwards.
    pub fn backends(&self) -> &[Backend] {
        if let Action::Forward(backends) = &self.action { backends } else { &[] }
    }

    /// The policies of all backends, and then those of the route.
    pub fn all_policies(&self) -> impl Iterator<Item = &Policy> {
        self.backends().iter().flat_map(|backend| &backend.policies).chain(&self.policies)
    }

    /// The destinations of its backends, and then those that its policies call.
    pub fn destinations(&self) -> impl Iterator<Item = &Destination> {
        let of_policies = self.all_policies().filter_map(|policy| policy.kind.destination());
        self.backends().iter().filter_map(Backend::destination).chain(of_policies)
    }

    /// As [`Self::destinations`], but none if the route is closed in a way that fails requests before any policy.
    pub fn called_destinations(&self) -> impl Iterator<Item = &Destination> {
        let fails_at_once =
            matches!(self.action, Action::Closed(Closed { cause: Cause::Unenforceable | Cause::Unsupported, .. }));
        self.destinations().filter(move |_| !fails_at_once)
    }
}

impl TcpRoute {
    /// Keeps the matches that apply at a proxy and port. `None` if no match does.
    pub fn placed(mut self, at: Placement<'_>) -> Option<Self> {
        self.matches.retain(|matched| matched.scope.includes(at));
        (!self.matches.is_empty()).then_some(self)
    }

    /// Whether the route matches by SNI.
    pub fn is_tls(&self) -> bool {
        self.matches.iter().any(|matched| !matched.server_names.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BasicAuth;

    fn password(htpasswd: &str) -> Policy {
        let auth = BasicAuth {
            realm: String::new(),
            secret: Source::default(),
            htpasswd: htpasswd.to_owned(),
            exempt_ranges: Vec::new(),
        };
        Policy::new(Source::default().at(htpasswd), PolicyKind::BasicAuth(auth))
    }

    #[test]
    fn a_second_password_file_closes_the_route_and_revokes_its_backend() {
        let mut route = HttpRoute::new("", Action::forward(Destination::new(Source::default(), "web", 80)));
        route.attach(password("a"));
        route.attach(password("a"));
        assert_eq!(route.closures().count(), 0);

        route.attach(password("b"));
        route.attach(password("c"));
        let closed = route.closures().next().unwrap();
        assert_eq!(closed.reason.source.field, "b");
        assert_eq!(closed.revoked_hosts, ["web"]);
        assert!(route.matches[0].is_catch_all());
    }
}

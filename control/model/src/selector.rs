//! How a resource finds the routes of other resources.

use types::names::is_route;

use crate::{Backend, HttpRoute, ResourceName, Rule};

/// Some routes, whichever API they were written in.
#[derive(Clone, Debug)]
pub enum RouteSelector<'a> {
    /// The routes of a resource, or of the rule with this `sectionName`. A `RouteSettings` selects in this way.
    Reference(ResourceName, Option<&'a str>),
    /// The routes that have this name, alone or before a dot. A `RateLimit` selects in this way.
    Name(&'a str),
    /// The routes that forward to the host with this FQDN. A `Rollout` selects in this way.
    Backend(&'a str),
}

impl RouteSelector<'_> {
    /// Whether any of the route's requests are meant.
    pub fn selects(&self, route: &HttpRoute) -> bool {
        match self {
            Self::Reference(..) => route.rules.iter().any(|rule| self.selects_rule(route, rule)),
            Self::Name(name) => route.matches.iter().any(|matched| is_route(name, &route.name_of(matched))),
            Self::Backend(host) => route.backends().iter().filter_map(Backend::destination).any(|to| to.host == *host),
        }
    }

    /// Whether it is a reference to this one of the route's rules. A `sectionName` may also be the route's name in logs.
    pub fn selects_rule(&self, route: &HttpRoute, rule: &Rule) -> bool {
        let Self::Reference(resource, section) = self else { return false };
        rule.source.resource.as_deref() == Some(resource)
            && section.is_none_or(|section| section == rule.name || section == route.name)
    }
}

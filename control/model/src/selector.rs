//! How a resource finds the routes of other resources.

use types::names::is_route;

use crate::{Backend, HttpRoute, ResourceName, Rule};

/// Selects routes, whichever API they were written in.
#[derive(Clone, Debug)]
pub enum RouteSelector<'a> {
    /// The routes of a resource, or of the rule with this `sectionName`. A `RouteSettings` selects in this way.
    Reference(ResourceName, Option<&'a str>),
    /// The routes that have this name, alone or before a dot. A `RateLimit` names its routes in this way, and the proxy
    /// evaluates the same rule.
    Name(&'a str),
    /// The routes that forward to the host with this FQDN. These are the routes that its `Rollout` can split.
    Backend(&'a str),
}

impl RouteSelector<'_> {
    /// Whether the selector covers any request of `route`.
    pub fn selects(&self, route: &HttpRoute) -> bool {
        match self {
            Self::Reference(..) => route.rules.iter().any(|rule| self.selects_rule(route, rule)),
            Self::Name(name) => route.matches.iter().any(|matched| is_route(name, &route.name_of(matched))),
            Self::Backend(host) => route.backends().iter().filter_map(Backend::destination).any(|to| to.host == *host),
        }
    }

    /// Whether the selector is a reference to `rule`, which is one of the rules of `route`.
    pub fn selects_rule(&self, route: &HttpRoute, rule: &Rule) -> bool {
        let Self::Reference(resource, section) = self else { return false };
        // The route's own rule also answers to the route's name in logs. A delegating rule does not, because its
        // delegate chooses a part of that name, and could take the policies of another rule.
        let has_route_name = route.rules.last() == Some(rule) && route.rules.iter().any(|one| !one.name.is_empty());
        rule.source.resource.as_deref() == Some(resource)
            && section.is_none_or(|section| section == rule.name || has_route_name && section == route.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Source};

    #[test]
    fn a_delegate_cannot_take_the_section_of_another_rule_of_its_root() {
        let resource = |name: &str| ResourceName {
            api_version: String::new(),
            kind: "",
            namespace: String::new(),
            name: name.to_owned(),
        };
        let rule = |owner, name: &str| Rule {
            source: Source { resource: Some(resource(owner).into()), ..Source::default() },
            name: name.to_owned(),
        };
        let route = HttpRoute {
            rules: vec![rule("root", ""), rule("delegate", "admin")],
            ..HttpRoute::new("admin", Action::status(200))
        };
        let selects = |owner, section| RouteSelector::Reference(resource(owner), section).selects(&route);
        assert!(selects("root", None) && selects("delegate", Some("admin")));
        assert!(!selects("root", Some("admin")));
    }
}

//! Charges a namespace for compiling its regular expressions, and keeps the costly ones from shared proxies.
//!
//! - An expression is compiled only while its namespace has steps left. The oldest resources are charged first.
//! - An expression is *costly* if it has no small DFA, or if no steps were left for it. Matching it could take a
//!   thousand times longer than an ordinary one, and an Envoy has no bound for that.
//! - A route with a costly expression is closed, and gets at least the requests that it would have matched.

use std::collections::HashSet;

use model::{Cause, HttpRoute, PathMatch, Reason, Source};
use resources::{Id, StoredResource};
use types::RegexUse;

use crate::{
    confine::Confinement,
    mesh::{
        Mesh, Snapshot,
        namespace_trust::is_by_tenant,
        quota::{CostlyRegexes, Measurement, RouteCost},
    },
    translate::literal_prefix,
};

/// The work of compiling the distinct expressions of one namespace. It suffices for a thousand ordinary ones. The last
/// expression may exceed it by a quarter.
const COMPILE_STEPS_MAX: usize = 256 << 20;

/// What the regular expressions of one namespace have cost so far.
pub(super) struct RegexBudget<'a> {
    snapshot: &'a Snapshot,
    steps: usize,
    charged: HashSet<&'a (RegexUse, String)>,
    pub(super) costly: CostlyRegexes,
}

impl<'a> RegexBudget<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, steps: 0, charged: HashSet::new(), costly: CostlyRegexes::new() }
    }

    /// Compiles the expressions of a resource within the budget. Returns the cost of its served and of its closed
    /// routes, with those expressions.
    pub(super) fn charge(&mut self, id: &Id, measurement: &'a Measurement) -> [RouteCost; 2] {
        let mut costs = [measurement.served, measurement.closed];
        for (key, copies) in &measurement.regexes {
            if self.steps < COMPILE_STEPS_MAX && self.charged.insert(key) {
                self.steps += copies.regex.cost().steps;
            }
            if let Some(bytes) = self.charged.get(key).and_then(|_| copies.regex.cost().bytes) {
                for (cost, copies) in costs.iter_mut().zip([copies.served, copies.closed]) {
                    cost.bytes = cost.bytes.saturating_add(bytes.saturating_mul(copies));
                }
            } else if self.snapshot.peek(id).is_some_and(|stored| is_by_tenant(self.snapshot, stored)) {
                for route in &copies.routes {
                    self.costly.entry(Source::clone(route)).or_default().insert(key.1.clone(), id.clone());
                }
            }
        }
        costs
    }
}

impl Confinement<'_> {
    /// Closes a route that has a costly expression, and removes that expression. A tenant of Kubernetes keeps it at its
    /// own proxies. An editor does not, because its proxies run on shared hosts.
    pub(in crate::confine) fn close_if_costly(self, route: &mut HttpRoute) {
        let sources = route.rules.iter().map(|rule| &rule.source).chain([&route.source]);
        let is_confined = |id: &Id| {
            id.namespace != self.namespace || self.mesh.snapshot.peek(id).is_some_and(|stored| stored.is_by_editor)
        };
        let of_route = sources.filter_map(|source| self.mesh.quota.costly(source.names().0)?.get(&route.source));
        let costly: Vec<_> = of_route.flatten().filter(|(_, id)| is_confined(id)).map(|(regex, _)| &**regex).collect();
        let Some(first) = costly.first() else { return };
        route.close(Cause::Unenforceable, reason(&route.source, first));
        let costly = HashSet::<_>::from_iter(costly);
        for matched in &mut route.matches {
            if let PathMatch::Regex(regex) = &matched.path
                && costly.contains(&**regex)
            {
                let prefix = Some(literal_prefix(regex)).filter(|prefix| !prefix.is_empty());
                matched.path = prefix.map_or(PathMatch::Any, |prefix| PathMatch::Prefix(prefix.to_owned()));
                matched.ignores_path_case = true;
            }
            matched.remove_conditions(|value| value.regex().is_some_and(|regex| costly.contains(regex)));
        }
    }
}

/// The first costly expression in the routes of a tenant's resource.
pub(in crate::confine) fn costly_regex(mesh: &Mesh, stored: &StoredResource) -> Option<Reason> {
    let routes = mesh.quota.costly(&stored.id().namespace)?.iter();
    let own = routes.filter_map(|(route, all)| Some((route, all.iter().find(|(_, id)| *id == stored.id())?.0)));
    own.min_by_key(|(route, regex)| (&route.field, route.names(), *regex)).map(|(route, regex)| reason(route, regex))
}

fn reason(route: &Source, regex: &str) -> Reason {
    let message = format!(
        "this route is closed, because the regular expression {regex:?} is too costly for a shared proxy: its DFA has \
         too many states, or it ignores case and has a large class such as [\\W_], or the namespace has used up its \
         quota for compiling regular expressions"
    );
    let suggestion = "use simpler or fewer expressions, or ask an administrator".to_owned();
    Reason { source: route.clone(), code: "QuotaExceeded", message, suggestion }
}

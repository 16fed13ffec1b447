//! Which virtual hosts of a gateway's route table are assembled.
//!
//! A virtual host depends on the routes of its own domain, and on those of the wildcards that cover it. So the code
//! that assembles a whole table also gives the right result for one domain, if it sees only these routes.

use std::{collections::BTreeSet, sync::Arc};

use resources::covers;

/// Some or all domains of a table.
pub(super) enum Domains {
    All,
    /// These domains, of which none is a wildcard.
    Only(BTreeSet<Arc<str>>),
}

impl Domains {
    /// The values that the virtual hosts of these domains depend on. `all` has the values in the order of their
    /// domains, in which the wildcards precede all valid names. `get` finds one of them.
    pub(super) fn select<'a, V: 'a>(
        &'a self,
        all: impl Iterator<Item = (&'a Arc<str>, &'a V)>,
        get: impl Fn(&str) -> Option<&'a V>,
    ) -> Vec<(&'a str, &'a V)> {
        let all = all.map(|(domain, value)| (&**domain, value));
        let Self::Only(domains) = self else { return all.collect() };
        // The wildcards need not be the first domains: an invalid alias, such as `$host`, sorts before `*`.
        let wildcards = all.skip_while(|(domain, _)| *domain < "*").take_while(|(domain, _)| domain.starts_with('*'));
        let covering = wildcards.filter(|(wildcard, _)| domains.iter().any(|domain| covers(wildcard, domain)));
        covering.chain(domains.iter().filter_map(|domain| Some((&**domain, get(domain)?)))).collect()
    }
}

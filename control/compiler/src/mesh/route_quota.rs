//! The index of what the routes of tenants cost, and of the resources beyond the quota. The stage `confine` keeps it
//! current.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use resources::Id;

use super::{ByAge, OrderedMap, Read, ReadSet, record_read};

/// The cost of the tenants' routes in each namespace. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteQuota {
    pub(crate) namespaces: OrderedMap<String, NamespaceRoutes>,
    /// The resources whose measurements have read each part of the configuration. `None` is only the lower bound of a
    /// search.
    pub(crate) readers: OrderedMap<(Read, Option<Id>), ()>,
}

/// The resources with routes that tenants have written in one namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamespaceRoutes {
    /// The resources with their measurements, the oldest first. A resource has no measurement while the older resources
    /// are far beyond the quota.
    pub(crate) resources: OrderedMap<ByAge, Option<Arc<Measurement>>>,
    pub(crate) excesses: Arc<BTreeMap<Id, Excess>>,
}

/// What the routes of one resource cost.
#[derive(Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) served: RouteCost,
    /// The cost of the routes if they are closed. A closed route has only its matches.
    pub(crate) closed: RouteCost,
    /// The hosts of the routes. All wildcards count as `*`.
    pub(crate) hosts: Vec<String>,
    /// Whether any route may keep a request from a backend.
    pub(crate) protects: bool,
    /// The compiled size of each regular expression. `None` if it has no small DFA.
    pub(crate) regexes: HashMap<String, Option<usize>>,
    pub(crate) reads: ReadSet,
}

/// The dimensions of the quota.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RouteCost {
    /// The size of all copies of the routes, with their compiled regular expressions.
    pub(crate) bytes: usize,
    /// The rewrites by a regular expression, in all copies.
    pub(crate) rewrites: usize,
    /// The xDS routes that a proxy may try on one request.
    pub(crate) matches: usize,
    /// The regular expressions in those matches.
    pub(crate) regex_matches: usize,
}

/// Why the routes of a resource are not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Excess {
    pub(crate) message: String,
    /// Whether the routes are left out. Otherwise they are closed.
    pub(crate) is_dropped: bool,
}

impl RouteQuota {
    /// How a resource exceeds the quota. `None` if the resource is within the quota, or if no tenant has written it.
    pub(crate) fn excess(&self, id: &Id) -> Option<&Excess> {
        record_read(|| Read::RouteQuota(id.namespace.clone()));
        self.namespaces.get(&id.namespace)?.excesses.get(id)
    }

    /// Whether a front end must not even translate the resource.
    pub(crate) fn drops(&self, id: &Id) -> bool {
        self.excess(id).is_some_and(|excess| excess.is_dropped)
    }
}

//! The index of what the resources of tenants cost, and of the resources beyond the quota. The stage `confine` keeps it
//! current.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use model::Source;
use resources::Id;
use types::{Regex, RegexUse};

use super::{ByAge, Collection, OrderedMap, Read, record_read};

/// The cost of the tenants' resources in each namespace. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quota {
    pub(crate) namespaces: OrderedMap<String, NamespaceQuota>,
    /// What the measurement of each resource has read.
    pub(crate) readers: Collection<Id>,
}

/// The resources of one namespace that count in its quota.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamespaceQuota {
    /// The resources with their measurements, the oldest first. A resource has no measurement while the older resources
    /// are far beyond the quota.
    pub(crate) resources: OrderedMap<ByAge, Option<Arc<Measurement>>>,
    pub(crate) excesses: Arc<BTreeMap<Id, Excess>>,
    pub(crate) costly: Arc<CostlyRegexes>,
}

/// For the source of each route, its regular expressions that are too costly for a shared proxy. Each has the tenant's
/// resource that it counts for.
pub(crate) type CostlyRegexes = HashMap<Source, BTreeMap<String, Id>>;

/// What one resource costs.
#[derive(Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) served: RouteCost,
    /// The cost of the routes if they are closed. A closed route has only its matches.
    pub(crate) closed: RouteCost,
    /// The hosts of the routes. All wildcards count as `*`.
    pub(crate) hosts: Vec<String>,
    /// Whether any route may keep a request from a backend.
    pub(crate) protects: bool,
    /// The regular expressions of the routes. They are only parsed, so `served` and `closed` lack their compiled size.
    pub(crate) regexes: BTreeMap<(RegexUse, String), RegexCopies>,
    /// The cost of a resource without routes. `None` for any other resource.
    pub(crate) usage: Option<Usage>,
}

/// What a resource without routes costs.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) is_by_editor: bool,
    pub(crate) amounts: Vec<(Unit, usize)>,
    /// The hosts or wildcards whose clusters the resource configures.
    pub(crate) hosts: Vec<String>,
    /// What a destination rule adds to the other rules for its host.
    pub(crate) rules: Option<HostRules>,
    /// A URL that several resources name counts once.
    pub(crate) jwks_urls: Vec<String>,
}

/// The dimensions of the quota for resources without routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Unit {
    Clusters,
    HashEntries,
    Bytes,
    SettingsBytes,
    HeaderOperations,
    Scripts,
    ScriptBytes,
    JwksUrls,
    ServerHosts,
    TlsWildcards,
}

/// One or more destination rules for the same host or wildcard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HostRules {
    /// The ports of all hosts that they cover.
    pub(crate) ports: usize,
    pub(crate) subsets: usize,
    /// The size of their JSON and their CA certificates.
    pub(crate) bytes: usize,
    /// The entries of their largest hash table.
    pub(crate) hash_entries: usize,
}

/// Where the routes of one resource have a regular expression.
#[derive(Debug)]
pub(crate) struct RegexCopies {
    pub(crate) regex: Regex,
    /// The copies in the served routes.
    pub(crate) served: usize,
    /// The copies in the closed routes.
    pub(crate) closed: usize,
    /// The sources of the routes.
    pub(crate) routes: Vec<Arc<Source>>,
}

/// The dimensions of the quota for routes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RouteCost {
    /// The encoded size of all copies of the routes, with their compiled regular expressions.
    pub(crate) bytes: usize,
    /// The rewrites by a regular expression, in all copies.
    pub(crate) rewrites: usize,
    /// The xDS routes that a proxy may try on one request.
    pub(crate) matches: usize,
    /// The regular expressions in those matches.
    pub(crate) regex_matches: usize,
}

/// Why a resource is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Excess {
    pub(crate) message: String,
    /// Whether the routes are left out. Otherwise they are closed.
    pub(crate) is_dropped: bool,
    /// The [hosts](Usage::hosts) of a resource without routes.
    pub(crate) hosts: Vec<String>,
}

impl Quota {
    /// How a resource exceeds the quota. `None` if the resource is within the quota, or if no tenant has written it.
    pub(crate) fn excess(&self, id: &Id) -> Option<&Excess> {
        record_read(|| Read::Quota(id.namespace.clone()));
        self.excess_of_host(id)
    }

    /// As [`Self::excess`], but records no read. It is for a caller that has read a host which the resource configures,
    /// because a change of the excess counts as a change of those hosts.
    pub(crate) fn excess_of_host(&self, id: &Id) -> Option<&Excess> {
        self.namespaces.get(&id.namespace)?.excesses.get(id)
    }

    /// The regular expressions that are too costly in the routes of a namespace's tenants.
    pub(crate) fn costly(&self, namespace: &str) -> Option<&CostlyRegexes> {
        record_read(|| Read::Quota(namespace.to_owned()));
        Some(&self.namespaces.get(namespace)?.costly)
    }

    /// Whether a front end must not even translate the resource.
    pub(crate) fn drops(&self, id: &Id) -> bool {
        self.excess(id).is_some_and(|excess| excess.is_dropped)
    }
}

//! Stops a resolver's search at a name that may belong to the mesh, but that on-demand xDS cannot load.
//!
//! After SERVFAIL for `db.default.svc.cluster.local`, glibc continues with the other search domains. If the system's DNS had
//! `db.corp.example`, the calls for the Service would go there, in plaintext.

use std::time::{Duration, Instant};

use agent::Config;
use quick_cache::sync::Cache;

/// How long a search may continue. A query for the full name, `db.corp.example`, fails for so long, too.
const SEARCH_DURATION: Duration = Duration::from_secs(30);
const NAMES_MAX: usize = 4_096;

/// The searches that have met such a name.
pub(super) struct FailedSearches {
    /// The search domains that come before those of the host.
    mesh_domains: [String; 2],
    /// By the name that the application may have given its resolver: the query that has failed, and when.
    failures: Cache<String, (String, Instant)>,
}

impl FailedSearches {
    pub(super) fn new(Config { namespace, cluster_domain, .. }: &Config) -> Self {
        let mesh_domains = [format!("{namespace}.svc.{cluster_domain}"), cluster_domain.to_string()];
        Self { mesh_domains, failures: Cache::new(NAMES_MAX) }
    }

    /// Records that the hosts of a query cannot be loaded.
    pub(super) fn record(&self, query: &str) {
        for name in self.searched_names(query) {
            self.failures.insert(name.to_owned(), (query.to_owned(), Instant::now()));
        }
    }

    /// Records that they are loaded.
    pub(super) fn clear(&self, query: &str) {
        for name in self.searched_names(query) {
            self.failures.remove_if(name, |(failed, _)| failed == query);
        }
    }

    /// Whether a query is a name whose search has failed, followed by a search domain.
    pub(super) fn follows_failure(&self, query: &str, host_domains: impl FnOnce() -> Vec<String>) -> bool {
        let has_failed = |name: &str| self.failures.get(name).is_some_and(|(_, at)| at.elapsed() < SEARCH_DURATION);
        !self.failures.is_empty()
            && self.mesh_domains.iter().chain(&host_domains()).filter_map(|domain| strip(query, domain)).any(has_failed)
    }

    fn searched_names<'a>(&'a self, query: &'a str) -> impl Iterator<Item = &'a str> {
        [query].into_iter().chain(self.mesh_domains.iter().filter_map(|domain| strip(query, domain)))
    }
}

fn strip<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    name.strip_suffix(domain)?.strip_suffix('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_ends_at_its_failed_query_until_that_is_loaded() {
        const FQDN: &str = "web.default.svc.cluster.local";
        let searches = FailedSearches::new(&Config::default());
        let follows = |query: &str| searches.follows_failure(query, || vec!["corp.example".into()]);
        searches.record(FQDN);
        // As glibc continues with a short name, and with an FQDN that has no trailing dot.
        let later = ["web.cluster.local", "web.corp.example"].map(String::from).into_iter();
        let later: Vec<_> = later
            .chain(["default.svc.cluster.local", "corp.example"].map(|domain| format!("{FQDN}.{domain}")))
            .collect();
        for query in &later {
            searches.clear(query);
            assert!(follows(query), "{query}");
        }
        assert!(!follows("wiki.corp.example") && !follows("web.example.com"));
        searches.clear(FQDN);
        assert!(!later.iter().any(|query| follows(query)));
    }
}

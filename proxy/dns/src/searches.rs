//! Ends a resolver's search at a name of the mesh that has no address, or that on-demand xDS cannot load.
//!
//! After NODATA or SERVFAIL for `db.default.svc.cluster.local`, glibc and Go continue with the other search domains. If
//! the system's DNS had `db.corp.example`, the calls for the Service would go there, in plaintext. A query for that
//! full name looks the same, so it gets the same response for a while.

use std::time::{Duration, Instant};

use hickory_resolver::proto::{op::ResponseCode, rr::RecordType};
use quick_cache::sync::Cache;
use types::{ClusterDomain, Namespace};

/// How long a search stays ended after NODATA. The time is short, because a resolver tries its next search domain
/// immediately.
const AFTER_NO_DATA: Duration = Duration::from_secs(2);
/// How long a search stays ended after a failure. The resolver may first retry, or wait for its timeouts.
const AFTER_FAILURE: Duration = Duration::from_secs(30);
const NAMES_MAX: usize = 4_096;

/// The resolver searches that have reached a mesh name without an address, and must not continue in other search
/// domains.
pub struct EndedSearches {
    /// The search domains that come before those of the host.
    mesh_domains: [String; 2],
    /// How each search has ended, by the name that the application may have given its resolver.
    ends: Cache<(String, RecordType), SearchEnd>,
}

#[derive(Clone)]
struct SearchEnd {
    query: String,
    code: ResponseCode,
    expires: Instant,
}

impl EndedSearches {
    /// An empty table, for an application of this namespace.
    pub fn new(namespace: &Namespace, cluster_domain: &ClusterDomain) -> Self {
        let mesh_domains = [format!("{namespace}.svc.{cluster_domain}"), cluster_domain.to_string()];
        Self { mesh_domains, ends: Cache::new(NAMES_MAX) }
    }

    /// Records that a query gets no records, with this code.
    pub fn end(&self, query: &str, kind: RecordType, code: ResponseCode) {
        let expires = Instant::now() + if code == ResponseCode::NoError { AFTER_NO_DATA } else { AFTER_FAILURE };
        for name in self.searched_names(query) {
            self.ends.insert((name.to_owned(), kind), SearchEnd { query: query.to_owned(), code, expires });
        }
    }

    /// Records that a query which had failed now has a response. The search of another thread may already have
    /// continued, so it stays ended briefly.
    pub fn shorten_failure(&self, query: &str, kind: RecordType) {
        for name in self.searched_names(query) {
            let key = (name.to_owned(), kind);
            if let Some(end) = self.ends.get(&key).filter(|end| end.query == query) {
                let expires = end.expires.min(Instant::now() + AFTER_NO_DATA);
                self.ends.insert(key, SearchEnd { expires, ..end });
            }
        }
    }

    /// The response code for a query that continues an ended search: its name, followed by a search domain. A search
    /// that has ended with a failure stays ended only while the failed query may still name a Service.
    pub fn code_for(
        &self,
        query: &str,
        kind: RecordType,
        host_domains: &[String],
        may_be_service: impl Fn(&str) -> bool,
    ) -> Option<ResponseCode> {
        let names = self.mesh_domains.iter().chain(host_domains).filter_map(|domain| strip(query, domain));
        // An FQDN of the mesh with a search domain after it could only match a wildcard.
        let [_, cluster_domain] = &self.mesh_domains;
        let is_fqdn = |name| strip(name, cluster_domain).is_some_and(|name| strip(name, "svc").is_some());
        if names.clone().any(is_fqdn) {
            return Some(ResponseCode::NXDomain);
        }
        let ends = names.filter_map(|name| self.ends.get(&(name.to_owned(), kind)));
        let mut ends = ends.filter(|end| end.query != query && Instant::now() < end.expires);
        ends.find(|end| end.code == ResponseCode::NoError || may_be_service(&end.query)).map(|end| end.code)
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
        let searches = EndedSearches::new(&"default".parse().expect("a namespace"), &ClusterDomain::default());
        let code = |query: &str, kind, may_be_service| {
            searches.code_for(query, kind, &["corp.example".into()], |_| may_be_service)
        };
        searches.end(FQDN, RecordType::A, ResponseCode::ServFail);
        for domain in ["cluster.local", "corp.example"] {
            let query = format!("web.{domain}");
            searches.shorten_failure(&query, RecordType::A);
            assert_eq!(code(&query, RecordType::A, true), Some(ResponseCode::ServFail), "{query}");
            assert_eq!(
                [code(&query, RecordType::A, false), code(&query, RecordType::AAAA, true)],
                [None; 2],
                "{query}"
            );
            // As glibc continues with an FQDN that has no trailing dot.
            assert_eq!(code(&format!("{FQDN}.{domain}"), RecordType::A, true), Some(ResponseCode::NXDomain));
        }
        for other in [FQDN, "wiki.corp.example", "web.example.com", "api.svc.cluster.local.example.com"] {
            assert_eq!(code(other, RecordType::A, true), None, "{other}");
        }
        searches.shorten_failure(FQDN, RecordType::A);
        let end = searches.ends.get(&("web".to_owned(), RecordType::A)).expect("still ended");
        assert!(end.expires <= Instant::now() + AFTER_NO_DATA);
    }
}

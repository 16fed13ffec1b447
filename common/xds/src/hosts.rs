//! Finds the virtual host of an authority.

use std::{collections::BTreeSet, sync::Arc};

use filters::{protobuf::XdsError, without_port};

use crate::PersistentMap;

/// The domains of one route table. As in Envoy, an exact domain wins, then the longest `*suffix`, the longest
/// `prefix*`, and `*`. A clone shares the domains.
#[derive(Clone, Debug)]
pub(crate) struct HostIndex<Host> {
    /// The hosts by the [`DomainKind`] of a domain, and by its text without the wildcard.
    by_kind: [PersistentMap<Arc<str>, Host>; 4],
    /// Each length that a suffix or a prefix has had, longest first. A lookup tries only these.
    lengths: Vec<usize>,
    /// The host of the exact domain `*`. Each request needs it, so it takes no lookup.
    any: Option<Host>,
}

#[derive(Clone, Copy)]
enum DomainKind {
    Exact,
    Suffix,
    Prefix,
    /// `HOST:*`. It is a prefix, too, but a mesh has one for each name of each service.
    AnyPort,
}

impl DomainKind {
    /// The kind of a domain, and its text without the wildcard. `None` if it has several wildcards.
    fn split(domain: &str) -> Option<(Self, &str)> {
        let any_port = domain.strip_suffix(":*").filter(|host| !host.is_empty());
        let (kind, text) = match (domain.strip_prefix('*'), any_port, domain.strip_suffix('*')) {
            (Some(""), ..) | (None, None, None) => return Some((Self::Exact, domain)),
            (Some(suffix), ..) => (Self::Suffix, suffix),
            (None, Some(host), _) => (Self::AnyPort, host),
            (None, None, Some(prefix)) => (Self::Prefix, prefix),
        };
        (!text.contains('*')).then_some((kind, text))
    }
}

impl<Host: Clone> HostIndex<Host> {
    pub(crate) fn new() -> Self {
        Self { by_kind: Default::default(), lengths: Vec::new(), any: None }
    }

    /// Rejects the domains of a new host, which are in lower case, unless each of them is free.
    pub(crate) fn check(&self, domains: &[String]) -> Result<(), XdsError> {
        let mut own = BTreeSet::new();
        let is_free = |domain| DomainKind::split(domain).is_some_and(|(kind, text)| self.get(kind, text).is_none());
        let duplicate = domains.iter().find(|domain| !own.insert(*domain) || !is_free(domain));
        duplicate.map_or(Ok(()), |domain| Err(XdsError::invalid("domains", format!("{domain:?} is listed twice"))))
    }

    /// Adds a domain in lower case. Of two hosts with one domain, the first keeps a suffix or a prefix, and the second
    /// gets any other domain.
    pub(crate) fn add(&mut self, domain: &str, host: Host) {
        let Some((kind, text)) = DomainKind::split(domain) else { return };
        if matches!(kind, DomainKind::Suffix | DomainKind::Prefix) {
            if self.get(kind, text).is_some() {
                return;
            }
            if let Err(at) = self.lengths.binary_search_by(|length| text.len().cmp(length)) {
                self.lengths.insert(at, text.len());
            }
        }
        if domain == "*" {
            self.any = Some(host.clone());
        }
        self.by_kind[kind as usize].insert(text.into(), host);
    }

    pub(crate) fn remove(&mut self, domain: &str) {
        self.any.take_if(|_| domain == "*");
        DomainKind::split(domain).and_then(|(kind, text)| self.by_kind[kind as usize].remove(text));
    }

    /// The virtual host of an authority, which is in lower case and may have a port.
    pub(crate) fn find(&self, authority: &str) -> Option<&Host> {
        self.get(DomainKind::Exact, authority).or_else(|| self.find_wildcard(authority)).or(self.any())
    }

    /// The virtual host of `*`.
    pub(crate) fn any(&self) -> Option<&Host> {
        self.any.as_ref()
    }

    fn get(&self, kind: DomainKind, text: &str) -> Option<&Host> {
        self.by_kind[kind as usize].get(text)
    }

    /// The virtual host of the longest suffix, or else of the longest prefix.
    fn find_wildcard(&self, authority: &str) -> Option<&Host> {
        let lengths = || self.lengths.iter().copied().filter(|length| *length < authority.len());
        let suffix = |length| self.get(DomainKind::Suffix, authority.get(authority.len() - length..)?);
        lengths().find_map(suffix).or_else(|| {
            let host = Some(without_port(authority)).filter(|host| host.len() + 1 < authority.len());
            let any_port = host.and_then(|host| Some((host.len() + 1, self.get(DomainKind::AnyPort, host)?)));
            let mut longer = lengths().filter(|length| any_port.is_none_or(|(other, _)| *length > other));
            let prefix = longer.find_map(|length| self.get(DomainKind::Prefix, authority.get(..length)?));
            prefix.or(any_port.map(|(_, host)| host))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_domain_wins() {
        let domains =
            ["*", "*.com", "*.foo.com", "bar.*", "bar.foo.*", "a.foo.com", "a.foo.com:80", "web:*", "web:9*", "we*"];
        let mut index = HostIndex::new();
        for (at, domain) in domains.iter().enumerate() {
            index.add(domain, at);
        }
        for (authority, expected) in [
            ("a.foo.com", "a.foo.com"),
            ("a.foo.com:80", "a.foo.com:80"),
            ("b.foo.com", "*.foo.com"),
            ("foo.com", "*.com"),
            (".foo.com", "*.com"),
            ("bar.x", "bar.*"),
            ("bar.foo.x", "bar.foo.*"),
            ("bar.foo.com", "*.foo.com"),
            ("b.foo.com:80", "*"),
            ("web:80", "web:*"),
            ("web:90", "web:9*"),
            ("web", "we*"),
            ("web:", "we*"),
            ("", "*"),
        ] {
            assert_eq!(index.find(authority).map(|at| domains[*at]), Some(expected), "{authority}");
        }
    }

    #[test]
    fn a_domain_belongs_to_one_host() {
        let mut index = HostIndex::new();
        for domain in ["*", "*.x", "x.*", "x", "x:*"] {
            let domains = [domain.to_owned(), domain.to_owned()];
            assert!(index.check(&domains).is_err(), "{domain}");
            index.add(domain, 0);
            assert!(index.check(&domains[..1]).is_err(), "{domain}");
            index.remove(domain);
            assert!(index.check(&domains[..1]).is_ok(), "{domain}");
        }
        assert_eq!(index.find("x"), None);
    }
}

//! Finds the virtual host of an authority.

use filters::{protobuf::XdsError, without_port};
use foldhash::HashMap;

/// The domains of one route table. As in Envoy, an exact domain wins, then the longest `*suffix`, the longest
/// `prefix*`, and `*`.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostIndex {
    exact: HashMap<Box<str>, usize>,
    /// Without the `*`, longest first.
    suffixes: Vec<(Box<str>, usize)>,
    prefixes: Vec<(Box<str>, usize)>,
    /// `HOST:*`, without the `:*`. They are prefixes, too, but a mesh has one for each name of each service.
    any_port: HashMap<Box<str>, usize>,
    any: Option<usize>,
}

impl HostIndex {
    /// Adds a domain of virtual host `at`. A domain can be added once.
    pub(crate) fn add(&mut self, domain: &str, at: usize) -> Result<(), XdsError> {
        let domain = domain.to_ascii_lowercase();
        let duplicate = || XdsError::invalid("domains", format!("{domain:?} is listed twice"));
        if domain == "*" {
            return if self.any.replace(at).is_some() { Err(duplicate()) } else { Ok(()) };
        }
        if let Some(host) = domain.strip_suffix(":*").filter(|host| !host.is_empty() && !host.contains('*')) {
            let free = self.any_port.insert(host.into(), at).is_none();
            return if free { Ok(()) } else { Err(duplicate()) };
        }
        let (list, text) = match (domain.strip_prefix('*'), domain.strip_suffix('*')) {
            (Some(suffix), _) => (&mut self.suffixes, suffix),
            (None, Some(prefix)) => (&mut self.prefixes, prefix),
            (None, None) => {
                let free = self.exact.insert(domain.as_str().into(), at).is_none();
                return if free { Ok(()) } else { Err(duplicate()) };
            }
        };
        if text.is_empty() || text.contains('*') || list.iter().any(|(other, _)| **other == *text) {
            return Err(duplicate());
        }
        list.push((text.into(), at));
        list.sort_by_key(|(text, _)| std::cmp::Reverse(text.len()));
        Ok(())
    }

    /// The virtual host of an authority, which is in lower case and may have a port.
    pub(crate) fn find(&self, authority: &str) -> Option<usize> {
        let longer = |text: &str| authority.len() > text.len();
        let suffix = || self.suffixes.iter().find(|(suffix, _)| longer(suffix) && authority.ends_with(&**suffix));
        let exact = self.exact.get(authority).copied();
        exact.or_else(|| suffix().map(|(_, at)| *at)).or_else(|| self.find_prefix(authority)).or(self.any)
    }

    /// The virtual host of `*`.
    pub(crate) fn any(&self) -> Option<usize> {
        self.any
    }

    /// The virtual host of the longest prefix.
    fn find_prefix(&self, authority: &str) -> Option<usize> {
        let fits = |prefix: &str| authority.len() > prefix.len() && authority.starts_with(prefix);
        let prefix = self.prefixes.iter().find(|(prefix, _)| fits(prefix));
        let host = Some(without_port(authority)).filter(|host| host.len() + 1 < authority.len());
        let any_port = host.and_then(|host| Some((host.len() + 1, *self.any_port.get(host)?)));
        match (prefix, any_port) {
            (Some((prefix, at)), Some((length, _))) if prefix.len() > length => Some(*at),
            (_, Some((_, at))) => Some(at),
            (Some((_, at)), None) => Some(*at),
            (None, None) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_domain_wins() {
        let domains = [
            "*",
            "*.com",
            "*.foo.com",
            "bar.*",
            "bar.foo.*",
            "a.foo.com",
            "a.foo.com:80",
            "UPPER.com",
            "web:*",
            "web:9*",
            "we*",
        ];
        let mut index = HostIndex::default();
        for (at, domain) in domains.iter().enumerate() {
            index.add(domain, at).expect("free");
        }
        for (authority, expected) in [
            ("a.foo.com", "a.foo.com"),
            ("a.foo.com:80", "a.foo.com:80"),
            ("b.foo.com", "*.foo.com"),
            ("foo.com", "*.com"),
            (".foo.com", "*.com"),
            ("upper.com", "UPPER.com"),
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
            assert_eq!(index.find(authority).map(|at| domains[at]), Some(expected), "{authority}");
        }
    }

    #[test]
    fn a_domain_belongs_to_one_host() {
        let mut index = HostIndex::default();
        for domain in ["*", "*.x", "x.*", "x", "x:*"] {
            index.add(domain, 0).expect("free");
            assert!(index.add(domain, 1).is_err(), "{domain}");
        }
        assert_eq!(HostIndex::default().find("x"), None);
    }
}

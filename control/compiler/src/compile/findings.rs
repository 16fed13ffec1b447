//! What the compiler finds out about a proxy while it compiles the proxy's listeners or routes.

use crate::mesh::OrderedMap;

/// Names of hosts or resources, each with a reference count: the number of compiled results that have the name.
pub(super) type Names = OrderedMap<String, usize>;

/// What a compiled result needs, and what it leaves unenforced.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// Whether the result needs the clusters of all hosts. [`Self::hosts`] may be empty then.
    pub(super) needs_all_hosts: bool,
    /// The hosts whose clusters it needs.
    pub(super) hosts: Names,
    /// The resources whose traffic fails, because the client cannot enforce them.
    pub(super) unenforced: Names,
    /// The resources that the client cannot enforce, and whose traffic passes nevertheless.
    pub(super) ignored: Names,
}

impl Findings {
    /// Notes that the result needs the clusters of these hosts.
    pub(super) fn refer_to<'a>(&mut self, hosts: impl IntoIterator<Item = &'a String>) {
        for host in hosts {
            if !self.needs_all_hosts && !self.hosts.contains_key(host) {
                self.hosts.insert(host.clone(), 1);
            }
        }
    }

    /// Counts the findings of one part of the result. A `delta` of 1 adds that part, and -1 removes it.
    pub(super) fn count(&mut self, part: &Self, delta: isize) {
        let pairs = [
            (&mut self.hosts, &part.hosts),
            (&mut self.unenforced, &part.unenforced),
            (&mut self.ignored, &part.ignored),
        ];
        for (all, of_part) in pairs {
            for name in of_part.keys() {
                all.count(name.clone(), delta);
            }
        }
    }
}

//! What the compiler finds out about a proxy while it compiles the proxy's listeners or routes.

use std::collections::BTreeSet;

/// What a compiled result needs, and what it leaves unenforced.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    /// Whether the result needs the clusters of all hosts. [`Self::hosts`] is empty then.
    pub(super) needs_all_hosts: bool,
    /// The hosts whose clusters it needs.
    pub(super) hosts: BTreeSet<String>,
    /// The resources whose traffic fails, because the client cannot enforce them.
    pub(super) unenforced: BTreeSet<String>,
    /// The resources that the client cannot enforce, and whose traffic passes nevertheless.
    pub(super) ignored: BTreeSet<String>,
}

impl Findings {
    /// Notes that the result needs the clusters of these hosts.
    pub(super) fn refer_to<'a>(&mut self, hosts: impl IntoIterator<Item = &'a String>) {
        for host in hosts {
            if !self.needs_all_hosts && !self.hosts.contains(host) {
                self.hosts.insert(host.clone());
            }
        }
    }
}

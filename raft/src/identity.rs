//! The ids of clusters and members, and a member's name and URLs.

/// Identifies a cluster: one Raft group. Chosen when the cluster is bootstrapped. A member rejects the log of another
/// cluster. Displayed in lower-case hexadecimal, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{_0:x}")]
pub struct ClusterId(pub u64);

/// Identifies a member. Never used again for another disk: a voter that lost its votes could undo acknowledged
/// writes. Displayed in lower-case hexadecimal, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{_0:x}")]
pub struct MemberId(pub u64);

/// A member's name and URLs. Replicated in the log, so every member has the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// A human-readable name. Empty until the member has sent it.
    pub name: String,
    /// The member's advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The member's advertised client URLs. Empty until the member has sent them.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner that is promoted as soon as it has caught up.
    pub auto_promote: bool,
}

impl Node {
    /// The maximum length of each string of a node.
    pub(crate) const STRING_BYTES_MAX: usize = 4_096;
    pub(crate) const URLS_MAX: usize = 64;

    /// What is wrong with the node, if anything.
    pub(crate) fn invalid_reason(&self) -> Option<String> {
        let urls = || self.peer_urls.iter().chain(&self.client_urls);
        if self.peer_urls.len() > Self::URLS_MAX || self.client_urls.len() > Self::URLS_MAX {
            return Some(format!("a member has more than {} URLs", Self::URLS_MAX));
        }
        let too_long = urls().chain([&self.name]).any(|text| text.len() > Self::STRING_BYTES_MAX);
        too_long.then(|| format!("a name or URL is longer than {} bytes", Self::STRING_BYTES_MAX))
    }
}

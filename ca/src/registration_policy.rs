//! Which proxies may obtain which identities for workloads on their hosts, according to the mesh configuration.

use std::sync::Arc;

use types::SpiffeId;

type EntryLookup = dyn Fn(&SpiffeId, &SpiffeId, &[String]) -> Option<String> + Send + Sync;

/// Finds the registration entry that lets a proxy obtain an identity. By default there is none.
#[derive(Clone, derive_more::Debug)]
#[debug("RegistrationPolicy")]
pub struct RegistrationPolicy {
    find_entry: Arc<EntryLookup>,
    is_ready: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl RegistrationPolicy {
    /// Creates a policy from a lookup. `find_entry` gets the identities of the proxy and the workload, and the
    /// selectors. It returns the name of the registration entry that allows the proxy to obtain that identity.
    pub fn new(find_entry: impl Fn(&SpiffeId, &SpiffeId, &[String]) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { find_entry: Arc::new(find_entry), is_ready: Arc::new(|| true) }
    }

    /// Until `is_ready` holds, callers get a retryable error.
    #[must_use]
    pub fn with_readiness(self, is_ready: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_ready: Arc::new(is_ready), ..self }
    }

    pub(crate) fn is_ready(&self) -> bool {
        (self.is_ready)()
    }

    pub(crate) fn find_entry(&self, proxy: &SpiffeId, identity: &SpiffeId, selectors: &[String]) -> Option<String> {
        (self.find_entry)(proxy, identity, selectors)
    }
}

impl Default for RegistrationPolicy {
    fn default() -> Self {
        Self::new(|_, _, _| None)
    }
}

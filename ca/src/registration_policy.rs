//! Which proxies may hand out which identities to programs of their hosts. The mesh's configuration knows it.

use std::{fmt, sync::Arc};

use types::SpiffeId;

type EntryLookup = dyn Fn(&SpiffeId, &SpiffeId, &[String]) -> Option<String> + Send + Sync;

/// Decides by which registration entry a proxy may hand out an identity. By default there is none.
#[derive(Clone)]
pub struct RegistrationPolicy(Arc<EntryLookup>);

impl RegistrationPolicy {
    /// `allowing`: gets the proxy's identity, that of the program, and the program's selectors. Returns the name of the
    /// entry that allows it.
    pub fn new(allowing: impl Fn(&SpiffeId, &SpiffeId, &[String]) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(allowing))
    }

    pub(crate) fn allowing(&self, proxy: &SpiffeId, identity: &SpiffeId, selectors: &[String]) -> Option<String> {
        (self.0)(proxy, identity, selectors)
    }
}

impl Default for RegistrationPolicy {
    fn default() -> Self {
        Self::new(|_, _, _| None)
    }
}

impl fmt::Debug for RegistrationPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistrationPolicy")
    }
}

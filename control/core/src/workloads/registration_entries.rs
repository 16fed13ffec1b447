//! The identities that proxies may issue to workloads on their hosts.

use std::sync::Arc;

use compiler::{CompiledMesh, ResolvedEntry, host_grant_name, registration_entries_for};
use proto::mesh::{RegistrationEntriesResponse, RegistrationEntry};
use tokio::sync::watch;
use types::SpiffeId;

use super::{Responses, WorkloadsState};
use crate::stream_limiter::OpenStream;

/// Decides which identity a proxy may issue, by the `RegistrationEntry` and `HostGrant` resources.
#[derive(Clone, Debug)]
pub struct RegistrationAuthorizer(pub(crate) watch::Receiver<Option<Arc<CompiledMesh>>>);

impl RegistrationAuthorizer {
    /// Whether this member has read the configuration. Until then it allows nothing.
    pub fn is_ready(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// The entry by which `proxy` may issue `identity` to a workload with these selectors: `NAMESPACE/NAME`.
    pub fn allowing(&self, proxy: &SpiffeId, identity: &SpiffeId, selectors: &[String]) -> Option<String> {
        let compiled = self.0.borrow().clone()?;
        let mut entries = registration_entries_for(&compiled.snapshot, proxy).into_iter();
        let allows = |entry: &ResolvedEntry| {
            entry.identity == *identity && entry.selectors.iter().all(|selector| selectors.contains(selector))
        };
        entries.find(allows).map(|entry| entry.name).or_else(|| host_grant_name(&compiled.snapshot, proxy, identity))
    }
}

/// The entries for one proxy: immediately, and again after each change.
pub(super) fn watch(shared: &WorkloadsState, open: OpenStream) -> Responses<RegistrationEntriesResponse> {
    super::watch_stream::watch(shared, open, |compiled, proxy| {
        Ok(RegistrationEntriesResponse {
            entries: registration_entries_for(&compiled.snapshot, proxy).iter().map(wire).collect(),
        })
    })
}

fn wire(entry: &ResolvedEntry) -> RegistrationEntry {
    let ResolvedEntry { name, identity, selectors } = entry.clone();
    RegistrationEntry { name, spiffe_id: identity.to_string(), selectors }
}

//! Matches the connected proxies with their pods.
//!
//! A proxy's certificate proves its namespace, its service account and its node. Only its name is a claim. So a proxy
//! can pass only for a pod with its own identity on its own node, and it shows that this node is alive.

use std::collections::BTreeSet;

use proto::mesh::{ObservedProxy, ProxiesResponse, ProxyState};
use resources::kinds::workload_entry::WorkloadEntry;
use types::{SpiffeId, pod::NODE_LABEL};

use super::object::ObjectKey;

/// The proxy of a pod.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PodProxy {
    namespace: String,
    service_account: String,
    node: String,
    name: String,
}

impl PodProxy {
    /// The proxy that this pod would have.
    pub(super) fn of_pod(pod: &ObjectKey, entry: &WorkloadEntry) -> Self {
        Self {
            namespace: pod.namespace.clone(),
            service_account: entry.service_account.clone(),
            node: entry.label(NODE_LABEL).to_owned(),
            name: pod.name.clone(),
        }
    }

    /// The proxies that are connected to a member.
    pub(super) fn connected(all: ProxiesResponse) -> BTreeSet<Self> {
        let identify = |ObservedProxy { state, host, .. }| {
            let state = state?;
            let identity = SpiffeId::parse(&state.spiffe_id).ok()?;
            let (namespace, service_account) = identity.service_account()?;
            Some(Self {
                namespace: namespace.to_string(),
                service_account: service_account.to_string(),
                node: host,
                name: namespace_and_name(&state).1.to_owned(),
            })
        };
        all.proxies.into_iter().filter(|proxy| proxy.disconnected_seconds == 0).filter_map(identify).collect()
    }
}

/// What a proxy claims in the ID of its xDS node, which is `ROLE~ADDRESS~NAME.NAMESPACE~DOMAIN`.
pub(super) fn namespace_and_name(state: &ProxyState) -> (&str, &str) {
    let (name, namespace) = state.id.split('~').nth(2).and_then(|both| both.rsplit_once('.')).unwrap_or_default();
    (namespace, name)
}

//! Compares the declared Gateways with the proxies that serve them.

use std::{collections::BTreeSet, sync::Arc};

use resources::{Id, Kind, kinds::gateway::Gateway};

use super::MeshDescription;
use crate::{
    NodeType, Proxy,
    compile::gateway::serves,
    mesh::gateway_api::{gateway_of, is_served},
};

impl MeshDescription {
    /// The Gateways of both APIs that none of `proxies` serves. Gateways of another controller's class are left out.
    pub fn unserved_gateways(&self, proxies: &[Arc<Proxy>]) -> Vec<Id> {
        let Some(compiled) = self.compiled() else { return Vec::new() };
        let snapshot = &compiled.snapshot;
        let proxies: Vec<_> = proxies.iter().filter(|proxy| proxy.node_type == NodeType::Gateway).collect();
        let of_istio = snapshot
            .all::<Gateway>()
            .filter(|(stored, gateway)| !proxies.iter().any(|proxy| serves(snapshot, proxy, stored, gateway)))
            .map(|(stored, _)| stored.id().clone());
        let served = proxies.iter().filter_map(|proxy| gateway_of(snapshot, &proxy.namespace, &proxy.labels));
        let served: BTreeSet<_> = served.map(|(stored, _)| stored.id()).collect();
        let of_gateway_api =
            snapshot.stored_ids(Kind::KubernetesGateway).filter(|id| is_served(&compiled, id) && !served.contains(id));
        of_istio.chain(of_gateway_api).collect()
    }
}

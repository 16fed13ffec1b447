//! The steps of a call into other clusters. This cluster knows their gateways, instances and identities, but not their
//! policies.

use std::collections::BTreeSet;

use compiler::Peer;
use proto::mesh::explain_step::{Outcome, Stage};
use types::names::PEER_KEY;
use xds::EndpointConfig;

use crate::{
    proxies::{ProxyXds, identity},
    walk::Walk,
};

impl Walk<'_> {
    /// Follows the call to each peer that has some of the `endpoints` of an xDS cluster.
    pub(crate) fn peers(&mut self, xds: &ProxyXds, cluster: &str, endpoints: &[EndpointConfig]) {
        let snapshot = &self.proxies.compiled.snapshot;
        let of_peer = |peer: Peer| {
            let is_of_peer =
                |one: &&EndpointConfig| one.transport_labels.get(PEER_KEY).is_some_and(|name| name == peer.name());
            let own: Vec<_> = endpoints.iter().filter(is_of_peer).collect();
            (!own.is_empty()).then_some((peer, own))
        };
        let peers: Vec<_> = Peer::all(snapshot).into_iter().filter_map(of_peer).collect();
        let has_local = endpoints.iter().any(|one| one.healthy && !one.is_remote_gateway());
        let is_served = has_local || peers.iter().any(|(peer, _)| peer.has_reachable_gateway());
        for (peer, own) in peers {
            let resource = peer.id().to_string();
            let text = describe(&peer, &own) + if has_local { ", for failover" } else { "" };
            if peer.has_reachable_gateway() {
                self.step(Stage::Endpoints, Outcome::Ok, text, resource);
            } else if is_served {
                self.step(Stage::Endpoints, Outcome::Warning, format!("{text}, but it is unreachable"), resource);
            } else {
                let fix = "`meshstore federation status` says which step of the peering fails".to_owned();
                self.fail(Stage::Endpoints, cluster, format!("{text}, but it is unreachable"), resource, fix);
            }
            self.enter(xds, &peer);
        }
    }

    fn enter(&mut self, xds: &ProxyXds, peer: &Peer) {
        let name = peer.name();
        let text = format!("mTLS ends at the workload in {name}, which needs an identity of {}", peer.trust_domain());
        self.step(Stage::Tls, Outcome::Ok, text, String::new());
        let caller = identity(&xds.proxy, self.proxies.compiled.trust_domain())
            .map_or_else(|| "the caller's identity".to_owned(), |id| id.to_string());
        let text = format!("the policies of {name} decide there: they see {caller}, and the address of the gateway");
        self.step(Stage::Authorization, Outcome::Indeterminate, text, String::new());
    }
}

fn describe(peer: &Peer, endpoints: &[&EndpointConfig]) -> String {
    let gateways: BTreeSet<_> = endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect();
    let gateways = Vec::from_iter(gateways).join(", ");
    format!("{} in the cluster {}, through its east-west gateway at {gateways}", endpoints.len(), peer.name())
}

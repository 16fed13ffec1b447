//! How the tables of traffic name a caller and a callee.

use proto::mesh::TrafficPeer;
use types::names::{PASSTHROUGH_CLUSTER, service_of_host};

/// The name of a caller without an identity.
pub const NO_PROXY: &str = "(no proxy)";

/// The name of the destination of a call that matched no service.
pub const NO_SERVICE: &str = "(no service)";

/// The app, or the service account of a caller that reports no telemetry.
pub fn caller(peer: &TrafficPeer) -> String {
    match [&peer.app, &peer.service_account].into_iter().find(|name| !name.is_empty()) {
        Some(name) => in_cluster(in_namespace(name, &peer.namespace), peer),
        None => NO_PROXY.to_owned(),
    }
}

/// The service, and the version of the workload.
pub fn callee(peer: &TrafficPeer) -> String {
    let name = match service_of_host(&peer.service) {
        Some((name, namespace)) => in_namespace(name, namespace),
        None if peer.service == PASSTHROUGH_CLUSTER => "(outside the mesh)".to_owned(),
        None if !peer.service.is_empty() => peer.service.clone(),
        None if !peer.app.is_empty() => in_namespace(&peer.app, &peer.namespace),
        None => NO_SERVICE.to_owned(),
    };
    in_cluster(if peer.version.is_empty() { name } else { format!("{name} {}", peer.version) }, peer)
}

fn in_cluster(name: String, peer: &TrafficPeer) -> String {
    if peer.cluster.is_empty() { name } else { format!("{name} in {}", peer.cluster) }
}

/// The namespace `default` is omitted.
fn in_namespace(name: &str, namespace: &str) -> String {
    if matches!(namespace, "" | "default") { name.to_owned() } else { format!("{name}.{namespace}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_named_by_what_is_known() {
        let peer = |namespace: &str, service_account: &str, app: &str, service: &str| TrafficPeer {
            namespace: namespace.into(),
            service_account: service_account.into(),
            app: app.into(),
            service: service.into(),
            ..TrafficPeer::default()
        };
        assert_eq!(caller(&peer("default", "shop", "", "")), "shop");
        assert_eq!(caller(&peer("prod", "shop", "web", "")), "web.prod");
        assert_eq!(caller(&TrafficPeer::default()), "(no proxy)");
        assert_eq!(callee(&peer("", "", "", "orders.prod.svc.cluster.local")), "orders.prod");
        assert_eq!(callee(&peer("", "", "", "api.example.com")), "api.example.com");
    }
}

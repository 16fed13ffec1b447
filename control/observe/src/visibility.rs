//! Removes from a response what a login with only some namespaces may not see. The dashboard and the gRPC API share
//! these rules.
//!
//! It sees the calls from and to its namespaces, and so the names and the health of the direct callers and callees.

use compiler::Snapshot;
use control::Namespaces;
use proto::mesh::{Edge, ExplainRequest, ProxiesResponse, ProxyCalls, ReportedCall, TrafficPeer, TrafficResponse};
use resources::{Id, Kind};
use types::names::{ClusterName, service_of_host};

use crate::proxies::ProxyNode;

/// Whether `NAMESPACE/NAME` is visible.
fn has_name(visible: &Namespaces, name: &str) -> bool {
    visible.contains(name.split('/').next().unwrap_or_default())
}

fn has_edge(visible: &Namespaces, edge: &Edge) -> bool {
    // A namespace of another cluster is another namespace, even if it has the same name.
    let is_own = |peer: &TrafficPeer| {
        peer.cluster.is_empty()
            && (visible.contains(&peer.namespace)
                || service_of_host(&peer.service).is_some_and(|(_, namespace)| visible.contains(namespace)))
    };
    *visible == Namespaces::All || edge.source.iter().chain(&edge.destination).any(is_own)
}

pub(crate) fn traffic(visible: &Namespaces, mut response: TrafficResponse) -> TrafficResponse {
    response.edges.retain(|edge| has_edge(visible, edge));
    response.reporting.retain(|name| has_name(visible, name));
    response
}

pub(crate) fn proxies(visible: &Namespaces, mut response: ProxiesResponse) -> ProxiesResponse {
    response.proxies.retain(|proxy| visible.contains(ProxyNode::of_proxy(proxy).namespace));
    response.unserved_gateways.retain(|name| has_name(visible, name));
    if *visible != Namespaces::All {
        response.backends.clear();
        for member in &mut response.members {
            member.backups = None;
            member.ca_renewal = None;
        }
    }
    response
}

/// Keeps the calls that a visible proxy has reported, and the calls to visible services.
pub(crate) fn calls(visible: &Namespaces, reported: &mut [ProxyCalls]) {
    for ProxyCalls { proxy, calls, .. } in reported {
        let is_visible = visible.contains(proxy.as_ref().map_or("", |proxy| &proxy.namespace));
        calls.retain(|call| is_visible || callee_namespace(call).is_some_and(|namespace| visible.contains(namespace)));
    }
}

pub(crate) fn callee_namespace(call: &ReportedCall) -> Option<&str> {
    service_of_host(ClusterName::parse(&call.cluster)?.host()?).map(|(_, namespace)| namespace)
}

/// Whether a call goes from a visible namespace to a Service in one. Its explanation names the resources and endpoints
/// of both ends.
pub(crate) fn may_explain(visible: &Namespaces, request: &ExplainRequest, snapshot: &Snapshot) -> bool {
    let caller = request.from.split_once('/').map_or("", |(namespace, _)| namespace);
    let labels: Vec<_> = request.to.split(':').next().unwrap_or_default().split('.').collect();
    let is_visible = |name, namespace| {
        visible.contains(namespace) && snapshot.get(&Id::new(Kind::Service, namespace, name)).is_some()
    };
    let has_callee = match labels[..] {
        [name] => is_visible(name, caller),
        [name, namespace] | [name, namespace, "svc", ..] => is_visible(name, namespace),
        _ => false,
    };
    *visible == Namespaces::All || (visible.contains(caller) && has_callee)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_shop() -> Namespaces {
        Namespaces::Only(["shop".to_owned()].into())
    }

    #[test]
    fn only_a_call_between_visible_namespaces_is_explained() {
        let service = |namespace| {
            format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: api, namespace: {namespace}}}, spec: {{ports: [{{port: 80}}]}}}}"
            )
        };
        let snapshot = compiler::testing::mesh(&["shop", "bank"].map(service).join("\n---\n"));
        for (from, to, expected) in [
            ("shop/web", "api:80", true),
            ("shop/web", "api.shop.svc.cluster.local", true),
            ("shop/web", "api.bank", false),
            ("shop/web", "10.96.0.7", false),
            ("bank/web", "api.shop", false),
            ("web", "api.shop", false),
        ] {
            let request = ExplainRequest { from: from.into(), to: to.into(), ..ExplainRequest::default() };
            assert_eq!(may_explain(&only_shop(), &request, &snapshot), expected, "{from} {to}");
        }
    }

    #[test]
    fn a_call_is_visible_from_either_of_its_ends() {
        for (cluster, from, to, expected) in [
            ("", "shop", "bank", true),
            ("", "bank", "shop", true),
            ("", "bank", "bank", false),
            ("east", "shop", "bank", false),
        ] {
            let source =
                Some(TrafficPeer { cluster: cluster.into(), namespace: from.into(), ..TrafficPeer::default() });
            let destination =
                Some(TrafficPeer { service: format!("api.{to}.svc.cluster.local"), ..TrafficPeer::default() });
            assert_eq!(
                has_edge(&only_shop(), &Edge { source, destination, ..Edge::default() }),
                expected,
                "{cluster} {from} {to}"
            );
        }
    }
}

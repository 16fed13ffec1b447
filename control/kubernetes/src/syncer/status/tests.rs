//! The status that a reconciliation writes.

use config::GATEWAY_CONTROLLER;
use resources::{Kind, StoredResource, kinds::gateway_api::GATEWAY_LABEL};
use types::{Revision, TrustDomain};

use super::*;
use crate::syncer::{
    kinds::Source,
    object::items,
    tests::{listed, object, pod, resource, update},
};

/// A reconciliation once `objects` are compiled at revision 1.
fn reconcile(objects: &[(Source, &Value)], acknowledged: i64, now: &str) -> Plan {
    let mut state = listed();
    let mut snapshot = Snapshot::empty(Revision::FIRST);
    for &(source, object) in objects {
        state.apply(update(source, object));
        snapshot.replace(StoredResource::new(resource(source, object), Revision::FIRST, Revision::FIRST));
    }
    let compiled = CompiledMesh::new(snapshot, &TrustDomain::parse("cluster.local").unwrap(), None);
    Plan::new(&compiled, &state.view().unwrap(), acknowledged, now)
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    items(&status["conditions"]).iter().find(|one| one["type"] == kind).unwrap()
}

fn gateway(name: &str, class: &str) -> Value {
    object(name, &json!({"gatewayClassName": class, "listeners": [{"name": "a", "port": 80, "protocol": "HTTP"}]}))
}

const GATEWAY: Source = Source::Kind(Kind::KubernetesGateway);

#[test]
fn a_policy_is_programmed_once_acknowledged_and_then_never_written() {
    let source = Source::Kind(Kind::PeerAuthentication);
    let mut policy = object("a", &json!({"mtls": {"mode": "STRICT"}}));
    policy["status"] = json!({"conditions": [{"type": "Foreign", "status": "True"}]});
    let mut pending = reconcile(&[(source, &policy)], 0, "first");
    assert!(pending.awaits_proxies);
    policy["status"] = pending.writes.remove(0).merged;
    assert_eq!(condition(&policy["status"], "Programmed")["reason"], "Pending");

    policy["status"] = reconcile(&[(source, &policy)], 1, "second").writes.remove(0).merged;
    let since = |kind| condition(&policy["status"], kind)["lastTransitionTime"].as_str();
    assert_eq!(["Accepted", "Programmed", "Foreign"].map(since), [Some("first"), Some("second"), None]);

    policy["status"]["conditions"].as_array_mut().unwrap().reverse();
    let idle = reconcile(&[(source, &policy)], 0, "third");
    assert!(idle.writes.is_empty() && !idle.is_pending, "{idle:?}");
}

#[test]
fn other_controllers_keep_their_gateways_and_their_entries() {
    let foreign = json!({"parentRef": {"name": "theirs"}, "controllerName": "example.com/other", "conditions": []});
    let mut route = object("r", &json!({"parentRefs": [{"name": "ours"}, {"name": "theirs"}]}));
    route["status"] = json!({"parents": [foreign]});
    let ours = gateway("ours", "meshstore");
    let theirs = gateway("theirs", "istio");
    let plan = reconcile(&[(GATEWAY, &ours), (GATEWAY, &theirs), (Source::Kind(Kind::HttpRoute), &route)], 0, "");
    let names: Vec<_> = plan.writes.iter().map(|write| write.name.name.as_str()).collect();
    assert_eq!(names, ["ours", "r"]);
    let parents = items(&plan.writes[1].merged["parents"]);
    assert_eq!((parents.len(), &parents[0]), (2, &foreign));
    assert_eq!(parents[1]["controllerName"], GATEWAY_CONTROLLER);
    assert_eq!(condition(&parents[1], "Programmed")["reason"], "Pending");
}

#[test]
fn a_gateway_is_programmed_with_its_address_and_a_ready_pod() {
    let mut edge = gateway("edge", "meshstore");
    let mut service = object("edge-meshstore", &json!({"type": "LoadBalancer"}));
    service["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "uid": "edge", "controller": true}]);
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.97.0.1"}]}});
    let mut proxy = pod("edge-0", &json!({"containers": [{"name": types::pod::CONTAINER}]}));
    proxy["metadata"]["labels"][GATEWAY_LABEL] = "edge".into();
    for (count, address, reason) in [
        (1, "", "AddressNotAssigned"),
        (2, "", "Pending"),
        (3, "10.98.0.1", "AddressNotUsable"),
        (3, "10.97.0.1", "Programmed"),
    ] {
        edge["spec"]["addresses"] = json!([{"type": "IPAddress", "value": address}]);
        let objects = [(GATEWAY, &edge), (Source::Kind(Kind::Service), &service), (Source::Pod, &proxy)];
        let status = reconcile(&objects[..count], 1, "").writes.remove(0).merged;
        assert_eq!(reconcile(&objects[..count], 0, "").awaits_proxies, reason == "Programmed");
        assert_eq!(condition(&status, "Programmed")["reason"], reason);
        assert_eq!(items(&status["addresses"]).len(), usize::from(count > 1));
    }
}

#[test]
fn a_rejection_is_a_condition_and_an_event() {
    let plan = reconcile(&[(Source::Kind(Kind::DestinationRule), &object("a", &json!({"hots": "a"})))], 0, "");
    let accepted = condition(&plan.writes[0].merged, "Accepted");
    assert!(accepted["message"].as_str().unwrap().contains("hots"), "{accepted}");
    assert_eq!(plan.events.len(), 1);
}

#[test]
fn a_ready_pod_without_a_synced_proxy_delays_programmed_for_a_while() {
    use proto::mesh::{ObservedProxy, ProxyState, TypeStatus};
    let with = |acknowledged| {
        let types = vec![TypeStatus { acknowledged, ..TypeStatus::default() }];
        let state = ProxyState { id: "sidecar~10.0.0.1~a.shop~shop.svc".to_owned(), types, ..ProxyState::default() };
        let proxies = vec![ObservedProxy { state: Some(state), ..ObservedProxy::default() }];
        ProxiesResponse { proxies, ..ProxiesResponse::default() }
    };
    let pods = ["a.shop".to_owned()].into();
    let start = Instant::now();
    let mut missing = MissingProxies::default();
    assert!(!missing.update(&pods, &with(7), start));
    assert!(missing.update(&pods, &ProxiesResponse::default(), start));
    assert!(missing.update(&pods, &with(0), start + PROXY_TIMEOUT / 2));
    assert!(!missing.update(&pods, &with(0), start + PROXY_TIMEOUT));
}

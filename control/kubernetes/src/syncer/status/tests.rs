//! The status that a reconciliation writes.

use compiler::{GATEWAY_CONTROLLER, Snapshot};
use resources::{Kind, StoredResource, kinds::gateway_api::GATEWAY_LABEL};
use types::{Revision, TrustDomain};

use super::*;
use crate::json::items;
use crate::syncer::tests::{listed, object, pod, resource, update};

/// The plans of all objects together.
#[derive(Debug, Default)]
struct Reconciliation {
    writes: Vec<StatusUpdate>,
    events: Vec<Event>,
    awaits_proxies: bool,
}

/// Adds objects to the state, and to the configuration after `earlier`.
fn compile(state: &mut State, objects: &[(Source, &Value)], earlier: Option<&CompiledMesh>) -> CompiledMesh {
    let mut snapshot = earlier.map_or(Snapshot::empty(Revision::FIRST), |earlier| earlier.snapshot.clone());
    for &(source, object) in objects {
        state.apply(update(source, object));
        snapshot.replace(StoredResource::new(resource(source, object), Revision::FIRST, Revision::FIRST));
    }
    CompiledMesh::new(snapshot, &TrustDomain::parse("cluster.local").unwrap(), earlier)
}

/// A reconciliation once `objects` are compiled at revision 1.
fn reconcile(objects: &[(Source, &Value)], acknowledged: i64, now: &str) -> Reconciliation {
    let mut state = listed();
    let compiled = compile(&mut state, objects, None);
    let progress = |_: &ObjectKey, _: &[i64]| if acknowledged > 0 { Progress::Complete } else { Progress::Pending };
    let mut all = Reconciliation::default();
    for plan in plan_all(&compiled, &state.take_status_view([]).unwrap(), &progress, now) {
        all.writes.extend(plan.write);
        all.events.extend(plan.events);
        all.awaits_proxies |= plan.awaits_proxies;
    }
    all
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    items(&status["conditions"]).iter().find(|one| one["type"] == kind).unwrap()
}

fn gateway(name: &str, class: &str) -> Value {
    object(name, &json!({"gatewayClassName": class, "listeners": [{"name": "a", "port": 80, "protocol": "HTTP"}]}))
}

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
    assert!(idle.writes.is_empty() && !idle.awaits_proxies, "{idle:?}");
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
fn a_change_plans_only_the_statuses_that_depend_on_it() {
    let mut state = listed();
    let mut outdated = Collection::default();
    let mut compiled = None;
    let mut planned_after = |source, object: &Value| {
        let next = compile(&mut state, &[(source, object)], compiled.as_ref());
        let view = state.take_status_view(outdated.advance_to(&next.changes)).unwrap();
        for ((name, _), plan) in view.entries.iter().zip(plan_all(&next, &view, &|_, _| Progress::Complete, "")) {
            outdated.insert(name.clone(), (), &plan.reads);
        }
        compiled = Some(next);
        view.entries.into_iter().map(|(name, _)| name.name).collect::<Vec<_>>()
    };
    let route = |name: &str| {
        let rules = json!([{"backendRefs": [{"name": format!("{name}-backend"), "port": 80}]}]);
        object(name, &json!({"parentRefs": [{"name": "edge"}], "rules": rules}))
    };
    let routes = Source::Kind(Kind::HttpRoute);
    assert_eq!(planned_after(GATEWAY, &gateway("edge", "meshstore")), ["edge"]);
    assert_eq!(planned_after(routes, &route("a")), ["edge", "a"]);
    assert_eq!(planned_after(routes, &route("b")), ["edge", "b"]);
    assert_eq!(
        planned_after(Source::Kind(Kind::Service), &object("a-backend", &json!({"ports": [{"port": 80}]}))),
        ["a"]
    );
    assert_eq!(planned_after(Source::Pod, &pod("a", &json!({}))), [""; 0]);
    assert_eq!(planned_after(GATEWAY, &gateway("edge", "other")), ["edge", "a", "b"]);
}

#[test]
fn an_overdue_change_is_programmed_and_names_its_proxies_until_they_have_it() {
    let source = Source::Kind(Kind::PeerAuthentication);
    let mut policy = object("a", &json!({}));
    let overdue = || Progress::Overdue("shop/stuck".to_owned());
    let steps: [(&dyn Fn() -> Progress, _); 3] =
        [(&overdue, true), (&|| Progress::Pending, true), (&|| Progress::Complete, false)];
    for (progress, is_named) in steps {
        let mut state = listed();
        let compiled = compile(&mut state, &[(source, &policy)], None);
        let plan = plan_all(&compiled, &state.take_status_view([]).unwrap(), &|_, _| progress(), "").remove(0);
        if let Some(write) = plan.write {
            policy["status"] = write.merged;
        }
        let programmed = condition(&policy["status"], "Programmed");
        assert_eq!(programmed["status"], "True");
        assert_eq!([programmed.to_string().contains("shop/stuck"), plan.awaits_proxies], [is_named; 2]);
    }
}

#[test]
fn a_secret_outside_the_listed_namespaces_gets_an_event() {
    let tls = json!({"mode": "MUTUAL", "credentialName": "client"});
    let selector = json!({"matchLabels": {"app": "web"}});
    let rule = object("a", &json!({"host": "db", "workloadSelector": selector, "trafficPolicy": {"tls": tls}}));
    for (namespaces, is_reported) in [(json!([]), false), (json!(["shop"]), false), (json!(["edge"]), true)] {
        let proxies = serde_json::from_value(json!({"rbac": {"namespaces": namespaces}})).unwrap();
        let scope = NamespaceScope::of(&crate::Settings { proxies, ..crate::Settings::default() });
        let mut state = listed();
        let compiled = compile(&mut state, &[(Source::Kind(Kind::DestinationRule), &rule)], None);
        let view = StatusView { scope, ..state.take_status_view([]).unwrap() };
        let plans = plan_all(&compiled, &view, &|_: &ObjectKey, _: &[i64]| Progress::Complete, "now");
        assert_eq!(format!("{:?}", plans[0].events).contains("rbac.namespaces"), is_reported, "{namespaces}");
    }
}

/// A reconciliation in a cluster with istiod, where the namespace `shop` has these labels.
fn reconcile_beside_istiod(labels: &Value, objects: &[(Source, &Value)]) -> Reconciliation {
    let namespace = |name: &str, labels: &Value| json!({"metadata": {"name": name, "uid": name, "labels": labels}});
    let namespaces = [namespace("kube-system", &json!({})), namespace("shop", labels)];
    let mut istiod = object("istiod-1-32", &json!({"ports": [{"port": 15_012}]}));
    istiod["metadata"]["namespace"] = json!("istio-system");
    let namespaces = namespaces.iter().map(|one| (Source::Kind(Kind::Namespace), one));
    let all: Vec<_> = namespaces.chain([(Source::Kind(Kind::Service), &istiod)]).chain(objects.to_vec()).collect();
    reconcile(&all, 1, "now")
}

#[test]
fn a_namespace_of_istio_gets_no_status_until_it_has_our_label_or_our_pod() {
    let policy = object("policy", &json!({"mtls": {"mode": "STRICT"}}));
    let route = object("route", &json!({"parentRefs": [{"group": "", "kind": "Service", "name": "web"}]}));
    let edge = gateway("edge", "meshstore");
    let of_istio = pod("theirs", &json!({"containers": [{"name": "istio-proxy", "image": "proxyv2"}]}));
    let ours = pod("ours", &json!({"initContainers": [{"name": types::pod::CONTAINER}]}));
    for (labels, pod, expected) in [
        (json!({"istio-injection": "enabled"}), &of_istio, 0),
        (json!({"istio-injection": "enabled"}), &ours, 3),
        (json!({"meshstore.io/inject": "enabled"}), &of_istio, 3),
    ] {
        let objects = [
            (Source::Kind(Kind::PeerAuthentication), &policy),
            (Source::Kind(Kind::HttpRoute), &route),
            (GATEWAY, &edge),
            (Source::Pod, pod),
        ];
        let Reconciliation { writes, events, .. } = reconcile_beside_istiod(&labels, &objects);
        assert_eq!(writes.len(), expected, "{labels} {pod}");
        assert!(expected > 0 || events.is_empty(), "{events:?}");
    }
}

#[test]
fn a_namespace_that_has_moved_back_loses_only_our_status() {
    let source = Source::Kind(Kind::PeerAuthentication);
    let mut policy = object("a", &json!({"mtls": {"mode": "STRICT"}}));
    let of_istiod = json!({"conditions": [{"type": "PassedAnalysis", "status": "True"}]});
    policy["status"] = of_istiod.clone();
    policy["status"] = reconcile(&[(source, &policy)], 1, "now").writes.remove(0).merged;
    policy["status"] = reconcile_beside_istiod(&json!({}), &[(source, &policy)]).writes.remove(0).merged;
    assert_eq!(policy["status"], of_istiod);
    assert!(reconcile_beside_istiod(&json!({}), &[(source, &policy)]).writes.is_empty());
}

#[test]
fn a_route_in_a_namespace_of_istio_gets_the_status_of_our_gateway() {
    let mut edge = gateway("edge", "meshstore");
    edge["metadata"]["namespace"] = json!("istio-system");
    let route = object("route", &json!({"parentRefs": [{"name": "edge", "namespace": "istio-system"}]}));
    let plan = reconcile_beside_istiod(&json!({}), &[(GATEWAY, &edge), (Source::Kind(Kind::HttpRoute), &route)]);
    assert!(plan.writes.iter().any(|write| write.name.name == "route"), "{plan:?}");
}

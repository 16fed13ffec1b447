//! Members record calls to `web`, and exchange their tables.

use compiler::testing::{mesh, sidecar, trust_domain};

use super::*;
use crate::history::{HOUR, file};

const DAY: u64 = 24 * HOUR;

fn compiled() -> CompiledMesh {
    selecting("web")
}

/// A mesh whose Service `web` selects this value of the label `app`.
fn selecting(app: &str) -> CompiledMesh {
    let service =
        "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: APP}, ports: [{port: 80}]}}";
    CompiledMesh::new(mesh(&service.replace("APP", app)), &trust_domain(), None)
}

fn call(principal: &str) -> ReportedCall {
    let cluster = "inbound|8080||".to_owned();
    ReportedCall { inbound: true, principal: principal.to_owned(), port: 15100, cluster, ..ReportedCall::default() }
}

fn uses(member: &LastUses, from: u64) -> Vec<String> {
    let calls = member.table().clone().into_calls(from).flat_map(|callee| callee.calls);
    calls.map(|call| format!("{} {} {}", call.principal, call.port, call.last_seen)).collect()
}

fn saved(member: &LastUses) -> UseTable {
    file::decode(&file::encode(member.table()).unwrap()).unwrap()
}

fn reporting(minutes: impl IntoIterator<Item = u64>) -> LastUses {
    let mut member = LastUses::new(10, 10);
    for minute in minutes {
        member.record_reporting(minute * MINUTE);
    }
    member
}

#[test]
fn only_accepted_inbound_calls_are_uses() {
    let mut member = LastUses::new(10, 10);
    let calls = [
        call("shop"),
        ReportedCall { rejected: true, ..call("denied") },
        ReportedCall { inbound: false, ..call("outbound") },
        ReportedCall { cluster: String::new(), port: u32::MAX, ..call("no-port") },
    ];
    member.record(&compiled(), &sidecar("web"), &calls, 5);
    member.record(&compiled(), &sidecar("web"), &[ReportedCall { rejected: true, ..call("shop") }], 9);
    assert_eq!(uses(&member, 0), ["shop 8080 5"]);
}

#[test]
fn the_uses_of_a_service_follow_its_selector() {
    let [mut member, other] = [("blue", "nightly", 1), ("green", "shop", 2)].map(|(app, caller, time)| {
        let mut proxy = sidecar("web");
        proxy.labels.insert("app".to_owned(), app.to_owned());
        let mut member = LastUses::new(10, 10);
        member.record(&selecting(app), &proxy, &[call(caller)], time);
        member
    });
    let outdated = saved(&member);
    member.merge(saved(&other));
    member.merge(outdated);
    let callee = saved(&member).into_calls(0).next().unwrap();
    assert_eq!((callee.proxy.unwrap().labels["app"].as_str(), callee.calls.len()), ("green", 2));
}

#[test]
fn new_versions_of_a_workload_share_its_uses() {
    let compiled = compiled();
    let mut member = LastUses::new(1, 1);
    for version in 1..=3 {
        let mut proxy = sidecar("web");
        proxy.labels.insert("version".to_owned(), format!("v{version}"));
        member.record(&compiled, &proxy, &[call("shop")], version);
    }
    assert_eq!(uses(&member, 0), ["shop 8080 3"]);
    let callee = saved(&member).into_calls(0).next().unwrap();
    let labels = callee.proxy.unwrap().labels;
    assert_eq!(
        (labels.get("version"), labels["app"].as_str()),
        (None, "web"),
        "a canary's Service does not take the uses"
    );
}

#[test]
fn a_member_that_was_down_gets_the_uses_of_the_others_and_keeps_them_for_30_days() {
    let [mut first, mut second, mut restarted] = [(); 3].map(|()| LastUses::new(10, 10));
    first.record(&compiled(), &sidecar("web"), &[call("nightly"), call("shop")], 100);
    second.record(&compiled(), &sidecar("web"), &[call("shop")], DAY);
    for table in [saved(&second), saved(&first), saved(&second)] {
        restarted.merge(table);
    }
    restarted.expire(30 * DAY);
    assert_eq!(uses(&restarted, 0), ["nightly 8080 100", "shop 8080 86400"]);
    assert_eq!(uses(&restarted, 101), ["shop 8080 86400"]);
    restarted.expire(30 * DAY + 101);
    assert_eq!(uses(&restarted, 0), ["shop 8080 86400"]);
}

#[test]
fn a_flood_evicts_nothing_and_harms_only_its_namespace() {
    let compiled = compiled();
    let mut member = LastUses::new(10, 2);
    let mut flooded = sidecar("other");
    flooded.namespace = "tenant".to_owned();
    member.record(&compiled, &flooded, &[call(&"a".repeat(1000))], 1);
    assert!(member.table().callees.is_empty());
    member.record(&compiled, &flooded, &["b", "c", "a", "d"].map(call), 2);
    member.record(&compiled, &sidecar("web"), &[call("shop")], 3);
    assert_eq!(uses(&member, 0), ["shop 8080 3", "b 8080 2", "c 8080 2"]);
    let has_dropped = |(namespace, from)| saved(&member).has_dropped(namespace, from);
    assert_eq!([("tenant", 0), ("", 0), ("default", 0), ("tenant", 3)].map(has_dropped), [true, true, false, false]);

    member.expire(31 * DAY);
    member.record(&compiled, &flooded, &[call("d")], 31 * DAY);
    assert_eq!((uses(&member, 0).len(), member.table().has_dropped("", 0)), (1, false));
}

#[test]
fn a_gap_is_more_than_five_minutes_in_which_no_member_has_received_reports() {
    let gaps = |member: &LastUses, from: u64, until: u64| -> Vec<_> {
        let gaps = member.table().gaps(&(from * MINUTE..until * MINUTE));
        gaps.iter().map(|gap| (gap.start / MINUTE, gap.end / MINUTE)).collect()
    };
    let mut member = reporting([10, 15, 30, 31]);
    assert_eq!(gaps(&member, 10, 36), [(15, 30)]);
    assert_eq!(gaps(&member, 0, 40), [(0, 10), (15, 30), (31, 40)]);
    assert!(gaps(&member, 25, 31).is_empty());
    member.merge(saved(&reporting(18..=27)));
    assert!(gaps(&member, 10, 36).is_empty());
    assert_eq!(gaps(&reporting([]), 0, 6), [(0, 6)]);
}

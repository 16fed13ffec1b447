//! The problems of the members, the store, the configuration, peers and telemetry backends.

use std::collections::BTreeSet;

use compiler::{
    ResourceFault,
    istio_namespaces::{is_left_to_istio, namespace_of},
};
use proto::mesh::{BackendState, ObservedMember};
use resources::kinds::rollout::Phase;
use types::store_grant::DATA_LOST_ERROR;

use super::{
    kinds::{self, Kind},
    list::Problems,
    observations::Observations,
};
use crate::{diagnosis::enumerate, proxies::RECONNECT_TIME, states::PeeringState};

/// How long a backend has a problem after it has dropped something.
const DROPPED_SECONDS: u64 = 60;
/// The kinds that depend on the reports of all members.
const FROM_REPORTS: [&Kind; 19] = [
    kinds::GATEWAY_WITHOUT_PROXY,
    kinds::TRAFFIC_STOPPED,
    kinds::HOST_UNHEALTHY,
    kinds::NO_ENDPOINTS,
    kinds::SERVICE_FAILING,
    kinds::SERVICE_DEGRADED,
    kinds::HANDSHAKES_FAILING,
    kinds::PROXY_DISCONNECTED,
    kinds::PROXY_UNHEALTHY,
    kinds::ENDPOINT_UNHEALTHY,
    kinds::CONFIG_REJECTED,
    kinds::PROXY_CERTIFICATE,
    kinds::BACKEND_FAILING,
    kinds::TELEMETRY_DROPPED,
    kinds::DISK_FULL,
    kinds::STATE_DAMAGED,
    kinds::STORE_NEARLY_FULL,
    kinds::TASK_DOWN,
    kinds::KUBERNETES_STALE,
];

pub(super) fn check(observed: &Observations, previous: &Problems, found: &mut Problems) {
    if are_reports_missing(observed, previous) {
        found.mark_unknown(&FROM_REPORTS);
    }
    check_quorum(observed, found);
    for member in observed.members.values() {
        check_member(member, observed, found);
    }
    check_configuration(observed, found);
    check_resources(observed, found);
    check_rollbacks(observed, found);
    check_peers(observed, previous, found);
    for backend in &observed.view.proxies.backends {
        check_backend(backend, previous, found);
    }
}

/// Whether a running proxy may be missing: its member does not respond, or it is on its way to another member.
fn are_reports_missing(observed: &Observations, previous: &Problems) -> bool {
    let has_just_left = |member: &ObservedMember| {
        let since = previous.first_seen(kinds::MEMBER_DOWN, &[("member", &member.name)]).unwrap_or(observed.now);
        !member.problem.is_empty() && observed.now < since + RECONNECT_TIME.as_secs()
    };
    let mut queried = observed.view.proxies.members.iter().chain(&observed.view.traffic.members);
    queried.any(|member| member.starting || !member.problem.is_empty()) || observed.members.values().any(has_just_left)
}

fn check_quorum(observed: &Observations, found: &mut Problems) {
    let all = observed.members.len();
    let down: Vec<_> = observed.members.values().filter(|member| !member.problem.is_empty()).collect();
    if down.len() < all || all == 0 {
        for ObservedMember { name, problem, .. } in &down {
            let description = format!("It {problem}. {} of {all} members are working.", all - down.len());
            found
                .add(kinds::MEMBER_DOWN, &[("member", name)], &format!("The member {name} is down."))
                .describe(&description);
        }
        return;
    }
    let silent = down.iter().filter(|member| member.version.is_empty()).map(|member| member.name.clone());
    let cause = match enumerate(silent.collect::<BTreeSet<_>>(), "and") {
        Some(silent) => format!("there is no response from {silent}"),
        None => "all members respond, but they have no leader".to_owned(),
    };
    found
        .add(kinds::NO_QUORUM, &[], &format!("The control plane has no quorum: {cause}."))
        .describe("The members that respond accept no changes, and issue no certificates. In a network partition, the others may still work.");
    found.mark_unknown(&[kinds::MEMBER_DOWN]);
}

fn check_member(member: &ObservedMember, observed: &Observations, found: &mut Problems) {
    let ObservedMember { name, database_bytes, quota_bytes, .. } = member;
    let subject = [("member", name.as_str())];
    // The status of etcd's API has these as texts. Each member reports all alarms, as "memberID:7 alarm:NOSPACE".
    for error in &member.store_errors {
        if let Some(what) = error.strip_prefix("etcdserver: damaged state: ") {
            let summary = format!("The state of the member {name} was found damaged.");
            found.add(kinds::STATE_DAMAGED, &subject, &summary).describe(&format!("Cause: {what}."));
        } else if let Some((raised_by, alarm)) = error.trim().split_once("alarm:") {
            let id = raised_by.trim().strip_prefix("memberID:").and_then(|id| id.parse().ok());
            let name = id.and_then(|id| observed.members.get(&id)).map_or("", |member| &member.name);
            let place = if name.is_empty() { String::new() } else { format!(" for the member {name}") };
            let summary = format!("The store has the alarm {alarm}{place}, and rejects writes.");
            found.add(kinds::STORE_ALARM, &[("member", name), ("alarm", alarm)], &summary);
        } else if error == DATA_LOST_ERROR {
            found.add(kinds::STORE_LOST, &[], "The store has lost the keys of applications, and refuses their calls.");
        } else if error.ends_with("the disk is nearly full") {
            found.add(kinds::DISK_FULL, &subject, &format!("At the member {name}, the disk is nearly full."));
        }
    }
    if let Some(percent @ 80..) = database_bytes.saturating_mul(100).checked_div(*quota_bytes) {
        let summary = format!("The database of the member {name} has used {percent} % of its quota.");
        found.add(kinds::STORE_NEARLY_FULL, &subject, &summary);
    }
    if let Some(tasks) = enumerate(member.failed_tasks.clone(), "and") {
        found.add(kinds::TASK_DOWN, &subject, &format!("The member {name} has crashed tasks: {tasks}."));
    }
    if !member.kubernetes_error.is_empty() {
        let summary = format!("The member {name} has stale watches of Kubernetes.");
        found.add(kinds::KUBERNETES_STALE, &subject, &summary).describe(&member.kubernetes_error);
    }
    if let Some(callers) = enumerate(member.refused_callers.clone(), "and") {
        found.add(kinds::CALLER_SHED, &subject, &format!("The member {name} has shed calls of {callers}."));
    }
}

fn check_configuration(observed: &Observations, found: &mut Problems) {
    let Some(configuration) = &observed.configuration else {
        return found.mark_unknown(&[
            kinds::ROLLOUT_ROLLED_BACK,
            kinds::CONFIG_UNREADABLE,
            kinds::ISTIO_RESOURCE_REJECTED,
        ]);
    };
    // A resource in a namespace of Istio is still in effect for Istio's proxies.
    let (of_istio, own): (Vec<_>, _) =
        configuration.unreadable().partition(|one| is_left_to_istio(configuration, namespace_of(&one.resource)));
    for (kind, summary, unreadable) in [
        (kinds::CONFIG_UNREADABLE, "Stored resources cannot be decoded, and fail closed", own),
        (kinds::ISTIO_RESOURCE_REJECTED, "Resources in Istio's namespaces are not applied by this mesh", of_istio),
    ] {
        found.add_group(kind, summary, unreadable.iter().map(|one| format!("{}: {}", one.resource, one.message)));
    }
    for rollout in observed.rollouts.iter().filter(|rollout| rollout.state.phase == Phase::RolledBack) {
        let [namespace, name, canary] = [&rollout.id.namespace, &rollout.id.name, &rollout.state.canary];
        let summary = format!("The rollout of {namespace}/{name} to {canary} is rolled back.");
        let subject = [("namespace", namespace.as_str()), ("service", name), ("version", canary)];
        let problem = found.add(kinds::ROLLOUT_ROLLED_BACK, &subject, &summary).describe(&rollout.state.reason);
        problem.onset = Some(rollout.state.since);
    }
}

fn check_resources(observed: &Observations, found: &mut Problems) {
    let Some(faults) = observed.faults.as_ref().filter(|_| observed.configuration.is_some()) else {
        return found.mark_unknown(&[
            kinds::ROUTE_CLOSED,
            kinds::PROTECTION_WITHOUT_TARGET,
            kinds::PROTECTION_UNENFORCED,
        ]);
    };
    for (id, fault) in faults {
        let resource = format!("{}/{}", id.kind.name(), id.name);
        let subject = [("namespace", id.namespace.as_str()), ("resource", &resource)];
        match fault {
            ResourceFault::ClosedRoutes(causes) => {
                found.add(kinds::ROUTE_CLOSED, &subject, &format!("{id} has closed routes.")).describe(causes);
            }
            ResourceFault::Unenforced(causes) => {
                let summary = format!("{id} does not protect its routes as it should.");
                found.add(kinds::PROTECTION_UNENFORCED, &subject, &summary).describe(causes);
            }
            ResourceFault::NoTarget => {
                let summary = format!("{id} protects nothing, because none of its targets exists.");
                found.add(kinds::PROTECTION_WITHOUT_TARGET, &subject, &summary);
            }
        }
    }
}

fn check_rollbacks(observed: &Observations, found: &mut Problems) {
    let Some(changes) = &observed.recent_changes else { return found.mark_unknown(&[kinds::CONFIG_ROLLED_BACK]) };
    for entry in changes.iter().filter(|entry| entry.source == "rollback") {
        let revision = entry.revision.to_string();
        let summary = format!("{} has rolled the configuration back, in revision {revision}.", entry.author);
        let changes = enumerate(entry.changes.iter().map(ToString::to_string), "and").unwrap_or_default();
        let problem = found.add(kinds::CONFIG_ROLLED_BACK, &[("revision", &revision)], &summary);
        problem.describe(&format!("{} ({changes})", entry.message));
        problem.onset = u64::try_from(entry.time / 1_000_000).ok();
    }
}

fn check_peers(observed: &Observations, previous: &Problems, found: &mut Problems) {
    let Some(peers) = &observed.peers else {
        return found.keep_previous(previous, &[kinds::PEER_UNREACHABLE, kinds::PEER_UNHEALTHY]);
    };
    for peer in peers {
        let subject = [("peer", peer.name.as_str())];
        let details = peer.problems.join("; ");
        if peer.state == PeeringState::Unreachable {
            let problem =
                found.add(kinds::PEER_UNREACHABLE, &subject, &format!("The peer {} is unreachable.", peer.name));
            problem.describe(&format!("Its services keep their last known endpoints. {details}"));
        } else if !details.is_empty() {
            found.add(kinds::PEER_UNHEALTHY, &subject, &format!("The peer {} has a problem: {details}.", peer.name));
        }
    }
}

fn check_backend(backend: &BackendState, previous: &Problems, found: &mut Problems) {
    let BackendState { name, member, error, dropped, .. } = backend;
    let subject = [("backend", name.as_str())];
    if !error.is_empty() {
        let problem = found.add(kinds::BACKEND_FAILING, &subject, &format!("The TelemetryBackend {name} is failing."));
        problem.describe(&format!("At the member {member}: {error}"));
    }
    let key = (name.clone(), member.clone());
    let before = previous.dropped.get(&key);
    let last_drop = before.and_then(|(total, last_drop)| if dropped > total { Some(found.now) } else { *last_drop });
    found.dropped.insert(key, (*dropped, last_drop));
    if last_drop.is_some_and(|time| found.now < time + DROPPED_SECONDS) {
        found
            .add(kinds::TELEMETRY_DROPPED, &subject, &format!("Telemetry for the backend {name} is being dropped."))
            .describe(&format!("The member {member} has dropped {dropped} spans, log records or data points in all."));
    }
}

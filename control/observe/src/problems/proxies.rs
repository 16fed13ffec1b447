//! The problems of gateways and proxies.

use std::collections::{BTreeMap, BTreeSet};

use compiler::{Snapshot, TLS_MODE_LABEL};
use proto::mesh::{Handshakes, ObservedProxy, ProxiesResponse, UnhealthyEndpoint};
use resources::{Id, Kind, kinds::workload_entry::WorkloadEntry};
use types::pod::{ISTIO_MODE_LABEL, MODE_LABEL};

use super::{kinds, list::Problems, observations::Observations};
use crate::{
    ProxyNode, SyncStatus,
    diagnosis::{MeshView, NodeKey, Symptom, enumerate},
    proxies::{RECONNECT_TIME, is_lost},
    proxy_problems,
};

/// A sidecar's application fails its probes until it has started. That is no problem for this long.
const STARTUP_SECONDS: u64 = 60;
/// Within this time, a proxy has noticed that its member is dead, and has connected to another one.
const FAILOVER_SECONDS: u64 = 30;
/// Within this time, the node agent has started the proxy of a new pod.
const POD_START_SECONDS: u64 = 30;
/// Fewer failed handshakes in a minute are normal on the internet.
const FAILED_HANDSHAKES_MIN: u32 = 10;

fn name(proxy: &ObservedProxy) -> String {
    ProxyNode::of_proxy(proxy).full_name()
}

fn is_gateway(proxy: &ObservedProxy) -> bool {
    ProxyNode::of_proxy(proxy).kind == "gateway"
}

pub(super) fn check_gateways(observed: &Observations, previous: &Problems, found: &mut Problems) {
    let proxies = &observed.view.proxies;
    let is_moving = |proxy: &ObservedProxy| is_gateway(proxy) && proxy.disconnected_seconds > 0 && !is_lost(proxy);
    // The proxy of a Gateway may only be changing its member. Without a quorum, it may be with a member that this one
    // cannot reach.
    let wait_seconds = if found.of_kind(kinds::NO_QUORUM).next().is_some() {
        u64::MAX
    } else if found.is_unknown(kinds::GATEWAY_WITHOUT_PROXY) {
        FAILOVER_SECONDS
    } else if proxies.proxies.iter().any(is_moving) {
        RECONNECT_TIME.as_secs()
    } else {
        0
    };
    for (namespace, name) in proxies.unserved_gateways.iter().filter_map(|gateway| gateway.split_once('/')) {
        let subject = [("namespace", namespace), ("gateway", name)];
        if !found.confirm(previous, kinds::GATEWAY_WITHOUT_PROXY, &subject, wait_seconds) {
            continue;
        }
        let problem =
            found.add(kinds::GATEWAY_WITHOUT_PROXY, &subject, &format!("The Gateway {namespace}/{name} has no proxy."));
        problem.node = NodeKey::Gateway((namespace.to_owned(), name.to_owned())).id();
    }
    for (id @ Id { namespace, name, .. }, reason) in &observed.broken_gateways {
        let subject = [("namespace", namespace.as_str()), ("gateway", name)];
        if proxies.unserved_gateways.binary_search(&format!("{namespace}/{name}")).is_ok() {
            found.supersede(kinds::LISTENER_DOWN, &subject);
        } else {
            let summary = format!("A listener of the {id} is down: {reason}.");
            found.add(kinds::LISTENER_DOWN, &subject, &summary);
        }
    }
    check_handshakes(&observed.view, found);
}

fn check_handshakes(MeshView { catalog, proxies, .. }: &MeshView, found: &mut Problems) {
    for proxy in proxies.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0) {
        let Some(Handshakes { succeeded, failed, error }) = &proxy.handshakes else { continue };
        if *failed < FAILED_HANDSHAKES_MIN || failed <= succeeded {
            continue;
        }
        let node = catalog.node_of(proxy);
        let all = failed.saturating_add(*succeeded);
        let summary = format!("{failed} of {all} TLS handshakes with {} have failed: {error}.", name(proxy));
        let expired = found
            .active
            .iter_mut()
            .find(|problem| problem.kind == kinds::SECRET_EXPIRED && problem.labels["namespace"] == node.namespace());
        let problem = match expired.filter(|_| error.ends_with("CertificateExpired")) {
            Some(expired) => expired.describe(&summary),
            None => found.add(kinds::HANDSHAKES_FAILING, &node.subject(), &summary),
        };
        problem.node = node.id();
    }
}

pub(super) fn check(observed: &Observations, previous: &Problems, found: &mut Problems) {
    if let Some(configuration) = &observed.configuration {
        check_pods(configuration, &observed.view.proxies, previous, found);
    }
    let view = &*observed.view;
    let causes: BTreeSet<_> = view.diagnosis.incidents.iter().map(|incident| &incident.cause.id).collect();
    let lacks_gateway = found.of_kind(kinds::GATEWAY_WITHOUT_PROXY).next().is_some();
    let is_explained = |proxy: &ObservedProxy| {
        causes.contains(&NodeKey::Host(proxy.host.clone()).id())
            || view.diagnosis.node(&view.catalog.node_of(proxy)).symptom == Symptom::Endpoints
            || (lacks_gateway && is_gateway(proxy) && is_lost(proxy))
    };
    let proxies = view.current_proxies();
    let connected = proxies.iter().copied().filter(|proxy| proxy.disconnected_seconds == 0);
    let describe = |proxy| format!("{}: {}", name(proxy), proxy_problems(proxy).join(", "));
    let rejecting =
        connected.clone().filter(|proxy| SyncStatus::of(proxy, &view.proxies.revisions) == SyncStatus::Rejected);
    found.add_group(kinds::CONFIG_REJECTED, "Proxies reject their configuration", rejecting.map(describe));
    if found.is_unknown(kinds::PROXY_UNHEALTHY) {
        // While members are missing, healthy proxies lose their connections, and report that they cannot register.
        found.keep_previous(previous, &[kinds::PROXY_DISCONNECTED, kinds::PROXY_UNHEALTHY]);
    } else {
        check_lost(proxies.iter().copied().filter(|proxy| is_lost(proxy) && !is_explained(proxy)), found);
        let started = connected.clone().filter(|proxy| is_gateway(proxy) || proxy.age_seconds >= STARTUP_SECONDS);
        for proxy in started.filter(|proxy| !proxy.problems.is_empty() && !is_explained(proxy)) {
            let summary = format!("The proxy {} reports: {}.", name(proxy), proxy.problems.join("; "));
            found.add(kinds::PROXY_UNHEALTHY, &view.catalog.node_of(proxy).subject(), &summary);
        }
    }
    for proxy in connected.filter(|proxy| !proxy.unhealthy.is_empty() && !is_explained(proxy)) {
        for endpoint in &proxy.unhealthy {
            check_endpoint(view, proxy, endpoint, found);
        }
    }
}

/// Compares the pods in node mode with the proxies. A node without an agent reports nothing, and the conditions of its
/// pods stay as they were.
fn check_pods(configuration: &Snapshot, all: &ProxiesResponse, previous: &Problems, found: &mut Problems) {
    let knows_all = all.members.iter().all(|member| member.problem.is_empty() && !member.starting);
    let known: BTreeSet<_> =
        all.proxies.iter().map(ProxyNode::of_proxy).map(|node| (node.namespace, node.name)).collect();
    let mut unprotected = Vec::new();
    for (namespace, pod, has_joined) in pods_in_node_mode(configuration) {
        let subject = [("namespace", namespace), ("service", pod)];
        let is_missing = knows_all && !known.contains(&(namespace, pod));
        if !has_joined || (is_missing && found.confirm(previous, kinds::POD_UNPROTECTED, &subject, POD_START_SECONDS)) {
            unprotected.push(format!("{namespace}/{pod}"));
        }
    }
    found.add_group(
        kinds::POD_UNPROTECTED,
        "Pods are labelled for the mesh, but have no proxy",
        unprotected.into_iter(),
    );
}

/// The namespace and the name of each pod that should have a proxy of the node agent, and whether it counts as a part
/// of the mesh.
fn pods_in_node_mode(configuration: &Snapshot) -> impl Iterator<Item = (&str, &str, bool)> {
    let has_mode = |labels: &BTreeMap<String, String>, modes: &[&str]| {
        [MODE_LABEL, ISTIO_MODE_LABEL]
            .iter()
            .filter_map(|key| labels.get(*key))
            .any(|mode| modes.contains(&mode.as_str()))
    };
    configuration.all::<WorkloadEntry>().filter(|(_, entry)| entry.is_pod()).filter_map(move |(stored, entry)| {
        let Id { namespace, name, .. } = stored.id();
        let of_namespace = &configuration.get(&Id::new(Kind::Namespace, "", namespace))?.resource.labels;
        let is_selected = [&entry.labels, of_namespace].iter().any(|labels| has_mode(labels, &["node", "ambient"]));
        let pod = name.strip_suffix(&format!(".{}", entry.service_account)).unwrap_or(name);
        (is_selected && !has_mode(&entry.labels, &["none"]))
            .then(|| (namespace.as_str(), pod, entry.labels.contains_key(TLS_MODE_LABEL)))
    })
}

/// The lost proxies of one host are one problem.
fn check_lost<'a>(lost: impl Iterator<Item = &'a ObservedProxy>, found: &mut Problems) {
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    for proxy in lost {
        by_host.entry(proxy.host.as_str()).or_default().push(proxy);
    }
    for (host, proxies) in by_host {
        let names = enumerate(proxies.iter().copied().map(name), "and").unwrap_or_default();
        let place = if host.is_empty() { String::new() } else { format!(" on the host {host}") };
        let onset = proxies.iter().map(|proxy| found.now.saturating_sub(proxy.disconnected_seconds)).min();
        let summary = format!("The control plane has lost its connection to {names}{place}.");
        found.add(kinds::PROXY_DISCONNECTED, &[("host", host)], &summary).onset = onset;
    }
}

/// Only a registered endpoint counts, since a workload can invent others. An unhealthy service is already in an
/// incident.
fn check_endpoint(view: &MeshView, caller: &ObservedProxy, endpoint: &UnhealthyEndpoint, found: &mut Problems) {
    let UnhealthyEndpoint { service, address, reason } = endpoint;
    let Some(service) = view.catalog.service_at(service) else { return };
    let mut endpoints = view.catalog.description(&service).into_iter().flat_map(|service| &service.endpoints);
    let node = NodeKey::Service(service.clone());
    if endpoints.any(|endpoint| endpoint.addresses.contains(address)) && !view.diagnosis.node(&node).is_unhealthy() {
        let summary = format!(
            "The endpoint {address} of {} gets no calls from {}: {reason}.",
            node.qualified_name(),
            name(caller)
        );
        found.add(kinds::ENDPOINT_UNHEALTHY, &node.subject(), &summary).node = node.id();
    }
}

//! Warns of rules that are valid, but decide something else than they seem to.

use std::ops::Not;

use super::{Action, AuthorizationPolicy, Port, Rule, rule_conditions};
use crate::{
    mesh::{Host, Snapshot, Source, Stored},
    model::Id,
    validate::{Check, MeshIndex, References},
};

pub(super) fn check(policy: &AuthorizationPolicy, check: &mut Check) {
    for (index, pair) in policy.rules.windows(2).enumerate() {
        let [first, second] = pair else { continue };
        if first.from.is_some() && first.to.is_none() && second.from.is_none() && second.to.is_some() {
            let message = "this rule holds for every caller: \"from\" belongs to the rule before";
            let suggestion = "if both belong together, remove the \"-\" before \"to\"";
            check.warn(format_args!("spec.rules[{}].to", index + 1), message, suggestion);
        }
    }
    for (index, rule) in policy.rules.iter().enumerate() {
        let sources = rule.from.iter().flatten().enumerate();
        for (at, source) in sources.filter_map(|(at, from)| Some((at, from.source.as_ref()?))) {
            for (name, ids) in [("principals", &source.principals), ("notPrincipals", &source.not_principals)] {
                let may_exist = |id: &str| id.contains('*') || id.contains("/ns/") && id.contains("/sa/");
                for (place, id) in ids.iter().enumerate().filter(|(_, id)| !may_exist(id)) {
                    let field = format!("spec.rules[{index}].from[{at}].source.{name}[{place}]");
                    let message = format!("no workload has the identity {id:?}");
                    check.warn(field, message, "write cluster.local/ns/NAMESPACE/sa/ACCOUNT, or use serviceAccounts");
                }
            }
        }
        let operations = rule.to.iter().flatten().enumerate();
        for (at, operation) in operations.filter_map(|(at, to)| Some((at, to.operation.as_ref()?))) {
            // A host that is missing in these lists opens something.
            let (name, hosts) = match policy.action {
                Action::Deny => ("hosts", &operation.hosts),
                _ => ("notHosts", &operation.not_hosts),
            };
            let is_alone = |host: &str| !host.contains(['*', ':']) && !hosts.contains(&format!("{host}:*"));
            for (place, host) in hosts.iter().enumerate().filter(|(_, host)| is_alone(host)) {
                let field = format!("spec.rules[{index}].to[{at}].operation.{name}[{place}]");
                let message = format!("{host:?} does not match requests that name a port, such as {host}:8080");
                check.warn(field, message, format!("add \"{host}:*\""));
            }
        }
    }
}

/// Finds `DENY` rules that refuse every connection to a port without HTTP, since they ask only for properties of requests.
pub(super) fn check_references(
    stored: &Stored,
    policy: &AuthorizationPolicy,
    mesh: &MeshIndex<'_>,
    references: &mut References,
) {
    let rules = policy.rules.iter().enumerate().filter(|_| policy.action == Action::Deny);
    for (index, rule) in rules {
        let hosts = mesh.catalog.all().filter(|host| holds_for(stored, policy, host, mesh.snapshot));
        let mut ports = hosts.flat_map(|host| host.ports.iter().map(move |port| (host, port)));
        let closed = ports.find(|(_, port)| !port.protocol.is_http() && refuses_all(rule, stored.id(), port.number));
        if let Some((host, port)) = closed {
            let message =
                format!("this refuses every connection to port {} of {}: it is not HTTP", port.number, host.name);
            let suggestion = "name the HTTP ports in operation.ports";
            references.warn(stored.id(), format_args!("spec.rules[{index}]"), message, suggestion);
        }
    }
}

/// Whether a policy certainly holds for the workloads of a Service.
fn holds_for(policy: &Stored, spec: &AuthorizationPolicy, host: &Host, snapshot: &Snapshot) -> bool {
    let Source::Selector(labels) = &host.source else { return false };
    spec.scope().holds_for(policy, snapshot, host.namespace(), labels)
}

fn refuses_all(rule: &Rule, policy: &Id, port: u16) -> bool {
    let refuses_all = |is_http| {
        let port = Port { numbers: &[port], is_http, trust_domains: &[], federated: &[] };
        let conditions = rule_conditions(rule, &policy.namespace, port, false);
        conditions.is_some_and(|both| both.caller.is_always() && both.request.is_always())
    };
    refuses_all(false) && refuses_all(true).not()
}

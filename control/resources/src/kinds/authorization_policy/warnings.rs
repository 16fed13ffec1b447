//! Warns of rules that are valid, but do not match what they appear to.

use std::net::Ipv6Addr;

use types::{Namespace, names::is_api_header};

use super::{Action, AuthorizationPolicy, Operation};
use crate::kinds::{GATEWAY_LABELS, check::ResourceCheck};

/// The key of a condition that means the same as `hosts`.
const AUTHORITY: &str = "request.headers[:authority]";

pub(super) fn check(policy: &AuthorizationPolicy, check: &mut ResourceCheck) {
    for (index, pair) in policy.rules.windows(2).enumerate() {
        let [first, second] = pair else { continue };
        if first.from.is_some() && first.to.is_none() && second.from.is_none() && second.to.is_some() {
            let message = "this rule applies to every client: \"from\" belongs to the previous rule";
            let suggestion = "if both belong together, remove the \"-\" before \"to\"";
            check.warn(format_args!("spec.rules[{}].to", index + 1), message, suggestion);
        }
    }
    for (index, rule) in policy.rules.iter().enumerate() {
        for (at, _) in
            rule.when.iter().enumerate().filter(|(_, when)| is_api_header(&when.key) && may_select_gateway(policy))
        {
            let message =
                "a gateway applies policies before it identifies the API client, so there the header is absent";
            let suggestion = "select the workload behind the gateway, or use the operations of an ApiProduct";
            check.warn(format_args!("spec.rules[{index}].when[{at}].key"), message, suggestion);
        }
        let sources = rule.from.iter().flatten().enumerate();
        for (at, source) in sources.filter_map(|(at, from)| Some((at, from.source.as_ref()?))) {
            for (name, key, values) in [
                ("principals", "source.principal", &source.principals),
                ("notPrincipals", "source.principal", &source.not_principals),
                ("namespaces", "source.namespace", &source.namespaces),
                ("notNamespaces", "source.namespace", &source.not_namespaces),
                ("ipBlocks", "source.ip", &source.ip_blocks),
                ("notIpBlocks", "source.ip", &source.not_ip_blocks),
                ("remoteIpBlocks", "remote.ip", &source.remote_ip_blocks),
                ("notRemoteIpBlocks", "remote.ip", &source.not_remote_ip_blocks),
            ] {
                impossible_values(key, values, &format!("spec.rules[{index}].from[{at}].source.{name}"), check);
            }
        }
        for (at, when) in rule.when.iter().enumerate() {
            for (name, values) in [("values", &when.values), ("notValues", &when.not_values)] {
                impossible_values(&when.key, values, &format!("spec.rules[{index}].when[{at}].{name}"), check);
            }
        }
        let operations = rule.to.iter().flatten().enumerate();
        for (at, operation) in operations.filter_map(|(at, to)| Some((at, to.operation.as_ref()?))) {
            let field = format!("spec.rules[{index}].to[{at}].operation");
            methods_and_paths(operation, &field, check);
            for (name, hosts) in [("hosts", &operation.hosts), ("notHosts", &operation.not_hosts)] {
                impossible_values(AUTHORITY, hosts, &format!("{field}.{name}"), check);
            }
            // Check the list in which a failure to match lets a request through: `hosts` of a DENY, else `notHosts`.
            let (name, hosts) = match policy.action {
                Action::Deny => ("hosts", &operation.hosts),
                _ => ("notHosts", &operation.not_hosts),
            };
            let lacks_port_wildcard =
                |host: &str| !host.contains(['*', ':', '/']) && !hosts.contains(&format!("{host}:*"));
            for (position, host) in hosts.iter().enumerate().filter(|(_, host)| lacks_port_wildcard(host)) {
                let field = format!("{field}.{name}[{position}]");
                let message = format!("{host:?} does not match requests that name a port, such as {host}:8080");
                check.warn(field, message, format!("add \"{host}:*\""));
            }
        }
    }
}

/// Warns of the values that the attribute `key` never has.
fn impossible_values(key: &str, values: &[String], field: &str, check: &mut ResourceCheck) {
    // Empty values need no warning, because validation rejects them.
    for (position, value) in values.iter().enumerate().filter(|(_, value)| !value.is_empty()) {
        let (message, suggestion) = match key {
            "source.principal" if !may_be_principal(value) => (
                format!("no workload has the identity {value:?}"),
                "write cluster.local/ns/NAMESPACE/sa/SERVICE_ACCOUNT, or use serviceAccounts",
            ),
            "source.namespace" if Namespace::parse(&value.replace('*', "a")).is_err() => (
                format!("no namespace has the name {value:?}"),
                "use lower-case letters, digits and hyphens, and one entry for each namespace",
            ),
            "source.ip" | "remote.ip" | "destination.ip" if is_ipv4_mapped(value) => {
                (format!("{value:?} is an IPv4-mapped address, which policies never see"), "write the IPv4 address")
            }
            AUTHORITY if value.contains('/') => {
                (format!("no request has the host {value:?}"), "leave out the scheme and the path")
            }
            _ => continue,
        };
        check.warn(format_args!("{field}[{position}]"), message, suggestion);
    }
}

fn may_be_principal(id: &str) -> bool {
    let is_whole = id.contains('*') || id.contains("/ns/") && id.contains("/sa/");
    is_whole && !id.starts_with("spiffe://") && !has_inner_wildcard(id)
}

fn is_ipv4_mapped(block: &str) -> bool {
    let address = block.split_once('/').map_or(block, |(address, _)| address);
    address.parse::<Ipv6Addr>().is_ok_and(|address| address.to_ipv4_mapped().is_some())
}

fn may_select_gateway(policy: &AuthorizationPolicy) -> bool {
    let scope = policy.scope();
    match scope.selector {
        Some(selector) => GATEWAY_LABELS.iter().any(|key| selector.match_labels.contains_key(*key)),
        None => !scope.has_targets() || scope.targets().any(|target| target.kind != "Service"),
    }
}

fn methods_and_paths(operation: &Operation, field: &str, check: &mut ResourceCheck) {
    for (name, methods) in [("methods", &operation.methods), ("notMethods", &operation.not_methods)] {
        for (position, method) in methods.iter().enumerate().filter(|(_, method)| **method != method.to_uppercase()) {
            let message = format!("no request has the method {method:?}");
            check.warn(format_args!("{field}.{name}[{position}]"), message, format!("write {}", method.to_uppercase()));
        }
    }
    for (name, paths) in [("paths", &operation.paths), ("notPaths", &operation.not_paths)] {
        for (position, path) in paths.iter().enumerate() {
            let suggestion = if !path.starts_with(['/', '*']) {
                "start it with /"
            } else if path.contains('?') {
                "leave out the query, which policies do not see"
            } else if has_inner_wildcard(path) && !path.contains('{') {
                "use * at one end only, or {*} for a whole segment"
            } else {
                continue;
            };
            check.warn(
                format_args!("{field}.{name}[{position}]"),
                format!("{path:?} is unlikely to match any path"),
                suggestion,
            );
        }
    }
}

/// Whether `pattern` has a `*` that is matched literally. Only one `*`, at the start or the end, is a wildcard.
fn has_inner_wildcard(pattern: &str) -> bool {
    pattern.strip_prefix('*').or(pattern.strip_suffix('*')).unwrap_or(pattern).contains('*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_on_the_api_client_gets_a_warning_for_a_gateway() {
        for (scope, expected) in
            [("", 1), ("selector: {matchLabels: {istio: edge}},", 1), ("selector: {matchLabels: {app: a}},", 0)]
        {
            let text = format!(
                "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: a}},
                  spec: {{{scope} rules: [{{when: [{{key: 'request.headers[X-API-Client]', values: [a]}}]}}]}}}}"
            );
            let documents = crate::Documents::parse(&[crate::SourceText { name: "a.yaml".into(), text }], "default");
            assert_eq!(documents.parsed[0].validate().map(|found| found.len()), [0, expected], "{scope}");
        }
    }

    #[test]
    fn a_wildcard_is_at_one_end() {
        for (pattern, expected) in [("*", false), ("/a*", false), ("*/a", false), ("/a*n", true), ("*/a/*", true)] {
            assert_eq!(has_inner_wildcard(pattern), expected, "{pattern}");
        }
    }
}

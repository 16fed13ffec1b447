//! Validates one `AuthorizationPolicy`. Source: Istio's `ValidateAuthorizationPolicy`.

use std::net::IpAddr;

use super::{Action, AuthorizationPolicy, From, Operation, Rule, Source, To, When, provider};
use crate::{document::did_you_mean, kinds::check::ResourceCheck};

/// The keys of `when`, besides `request.headers[NAME]` and `request.auth.claims[NAME]`.
const KEYS: [&str; 12] = [
    "connection.sni",
    "destination.ip",
    "destination.port",
    "remote.ip",
    "request.auth.audiences",
    "request.auth.presenter",
    "request.auth.principal",
    "source.ip",
    "source.namespace",
    "source.principal",
    "source.serviceAccount",
    "source.trustDomain",
];

pub(super) fn validate(policy: &AuthorizationPolicy, check: &mut ResourceCheck) {
    policy.scope().validate(check);
    if policy.action == Action::Deny && policy.rules.is_empty() {
        check.error(
            "spec.rules",
            "a DENY policy without rules denies nothing",
            "add \"rules: [{}]\" to deny everything",
        );
    }
    if policy.action == Action::Custom {
        provider::validate(policy, check);
    } else if policy.provider.is_some() {
        check.error("spec.provider", "only the action CUSTOM has a provider", "write \"action: CUSTOM\"");
    }
    for (index, rule) in policy.rules.iter().enumerate() {
        self::rule(rule, &format!("spec.rules[{index}]"), check);
    }
}

pub(in crate::kinds) fn rule(rule: &Rule, field: &str, check: &mut ResourceCheck) {
    for (name, is_empty) in
        [("from", rule.from.as_ref().map(Vec::is_empty)), ("to", rule.to.as_ref().map(Vec::is_empty))]
    {
        if is_empty == Some(true) {
            check.error(
                format_args!("{field}.{name}"),
                "an empty list matches nothing",
                format!("leave out \"{name}\" to match everything"),
            );
        }
    }
    for (index, From { source }) in rule.from.iter().flatten().enumerate() {
        let field = format!("{field}.from[{index}].source");
        match source {
            Some(given) if *given != Source::default() => self::source(given, &field, check),
            _ => check.error(field, "a source needs at least one field", "leave out \"from\" to match every client"),
        }
    }
    for (index, To { operation }) in rule.to.iter().flatten().enumerate() {
        let field = format!("{field}.to[{index}].operation");
        match operation {
            Some(given) if *given != Operation::default() => self::operation(given, &field, check),
            _ => check.error(field, "an operation needs at least one field", "leave out \"to\" to match every request"),
        }
    }
    for (index, when) in rule.when.iter().enumerate() {
        self::when(when, &format!("{field}.when[{index}]"), check);
    }
}

fn source(source: &Source, field: &str, check: &mut ResourceCheck) {
    each(check, field, &[("principals", &source.principals), ("notPrincipals", &source.not_principals)], text);
    let users =
        [("requestPrincipals", &source.request_principals), ("notRequestPrincipals", &source.not_request_principals)];
    each(check, field, &users, text);
    each(check, field, &[("namespaces", &source.namespaces), ("notNamespaces", &source.not_namespaces)], text);
    for (name, service_accounts) in
        [("serviceAccounts", &source.service_accounts), ("notServiceAccounts", &source.not_service_accounts)]
    {
        each(check, field, &[(name, service_accounts)], service_account);
        let others = [&source.principals, &source.not_principals, &source.namespaces, &source.not_namespaces];
        if !service_accounts.is_empty() && others.iter().any(|other| !other.is_empty()) {
            let message = format!("{name} cannot be combined with principals or namespaces");
            check.error(format_args!("{field}.{name}"), message, "write two sources");
        }
    }
    let domains = [("trustDomains", &source.trust_domains), ("notTrustDomains", &source.not_trust_domains)];
    each(check, field, &domains, trust_domain);
    let blocks = [
        ("ipBlocks", &source.ip_blocks),
        ("notIpBlocks", &source.not_ip_blocks),
        ("remoteIpBlocks", &source.remote_ip_blocks),
        ("notRemoteIpBlocks", &source.not_remote_ip_blocks),
    ];
    each(check, field, &blocks, ip_block);
}

fn operation(operation: &Operation, field: &str, check: &mut ResourceCheck) {
    each(check, field, &[("hosts", &operation.hosts), ("notHosts", &operation.not_hosts)], text);
    each(check, field, &[("methods", &operation.methods), ("notMethods", &operation.not_methods)], text);
    each(check, field, &[("ports", &operation.ports), ("notPorts", &operation.not_ports)], port);
    each(check, field, &[("paths", &operation.paths), ("notPaths", &operation.not_paths)], path);
}

fn when(when: &When, field: &str, check: &mut ResourceCheck) {
    if when.values.is_empty() && when.not_values.is_empty() {
        check.error(format_args!("{field}.values"), "a condition needs values or notValues", "");
    }
    let key = when.key.as_str();
    let test: fn(&str) -> Result<(), ValueError> = match key {
        "source.ip" | "remote.ip" | "destination.ip" => ip_block,
        "destination.port" => port,
        "source.serviceAccount" => service_account,
        "source.trustDomain" => trust_domain,
        _ => text,
    };
    each(check, field, &[("values", &when.values), ("notValues", &when.not_values)], test);
    let field = format!("{field}.key");
    if key.starts_with("request.auth.claims") {
        if claim_path(key).is_none() {
            check.error(field, format!("{key:?} names no claim"), "write request.auth.claims[NAME]");
        }
    } else if let Some(header) = header_name(key) {
        check.matched_header(field, header);
    } else if key.starts_with("experimental.") {
        check.error(field, format!("{key:?} is not supported: proxies have none of Envoy's filters for databases"), "");
    } else if !KEYS.contains(&key) {
        let similar = did_you_mean(key, KEYS);
        let known = format!("use request.headers[NAME], request.auth.claims[NAME], {}", KEYS.join(", "));
        check.error(field, format!("there is no key {key:?}"), if similar.is_empty() { known } else { similar });
    }
}

/// Records an error for each value of the named `lists` that `test` rejects.
fn each(
    check: &mut ResourceCheck,
    field: &str,
    lists: &[(&str, &Vec<String>)],
    test: fn(&str) -> Result<(), ValueError>,
) {
    for (name, values) in lists {
        for (index, value) in values.iter().enumerate() {
            if let Err(error) = test(value) {
                check.error(format_args!("{field}.{name}[{index}]"), error.to_string(), "");
            }
        }
    }
}

/// Why a value in a rule is invalid.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("an empty string matches nothing: use \"*\" for any")]
    Empty,
    #[error("{0:?} is not an IP address or a CIDR range such as 10.0.0.0/8")]
    Cidr(String),
    #[error("{0:?} is not a port: use 0 to 65535")]
    Port(String),
    #[error("{0:?} is not a trust domain: write example.org, \"example.*\" or \"*.org\"")]
    TrustDomain(String),
    #[error("{0:?} is not a service account: write NAME or NAMESPACE/NAME, without \"*\"")]
    ServiceAccount(String),
    #[error("{0:?}: {{**}} must be the last operator")]
    OperatorOrder(String),
    #[error("{path:?}: {segment:?} must be {{*}}, {{**}} or text without braces and \"*\"")]
    Segment { path: String, segment: String },
}

fn text(value: &str) -> Result<(), ValueError> {
    if value.is_empty() { Err(ValueError::Empty) } else { Ok(()) }
}

fn ip_block(value: &str) -> Result<(), ValueError> {
    cidr(value).map(drop).ok_or_else(|| ValueError::Cidr(value.to_owned()))
}

fn port(value: &str) -> Result<(), ValueError> {
    value.parse::<u16>().map(drop).map_err(|_| ValueError::Port(value.to_owned()))
}

fn trust_domain(value: &str) -> Result<(), ValueError> {
    text(value)?;
    let name = value.strip_prefix('*').or_else(|| value.strip_suffix('*')).unwrap_or(value);
    if name.contains(['*', '/']) {
        return Err(ValueError::TrustDomain(value.to_owned()));
    }
    Ok(())
}

fn service_account(value: &str) -> Result<(), ValueError> {
    let parts: Vec<_> = value.split('/').collect();
    if parts.len() > 2 || parts.iter().any(|part| part.is_empty() || part.contains('*')) {
        return Err(ValueError::ServiceAccount(value.to_owned()));
    }
    text(value)
}

/// A string, or a template whose operators are whole segments, `{**}` only as the last one.
fn path(value: &str) -> Result<(), ValueError> {
    if !value.contains(['{', '}']) {
        return text(value);
    }
    text(value)?;
    let mut after_any = false;
    for segment in value.split('/') {
        let is_operator = matches!(segment, "{*}" | "{**}");
        if after_any && is_operator {
            return Err(ValueError::OperatorOrder(value.to_owned()));
        }
        if !is_operator && segment.contains(['{', '}', '*']) {
            return Err(ValueError::Segment { path: value.to_owned(), segment: segment.to_owned() });
        }
        after_any |= segment == "{**}";
    }
    Ok(())
}

/// The names in `request.auth.claims[NAME][NAME]`.
pub fn claim_path(key: &str) -> Option<Vec<&str>> {
    let names = key.strip_prefix("request.auth.claims[")?.strip_suffix(']')?;
    let names: Vec<_> = names.split("][").collect();
    names.iter().all(|name| !name.is_empty() && !name.contains(['[', ']'])).then_some(names)
}

/// The name in `request.headers[NAME]`.
pub fn header_name(key: &str) -> Option<&str> {
    key.strip_prefix("request.headers[")?.strip_suffix(']').filter(|name| !name.is_empty())
}

/// An IP address or a CIDR range, as the address and the length of its prefix. `None` if it is neither.
pub fn cidr(block: &str) -> Option<(IpAddr, u32)> {
    let (address, length) = block.split_once('/').map_or((block, None), |(address, length)| (address, Some(length)));
    let address: IpAddr = address.parse().ok()?;
    let longest = if address.is_ipv4() { 32 } else { 128 };
    let length = length.map_or(Some(longest), |length| length.parse().ok()).filter(|length| *length <= longest)?;
    Some((address, length))
}

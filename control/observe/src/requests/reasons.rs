//! Descriptions of Envoy's response flags.

use proto::mesh::AccessLogEntry;

/// Source: Envoy's documentation of `%RESPONSE_FLAGS%`.
const FLAGS: [(&str, &str); 21] = [
    ("UH", "no healthy upstream"),
    ("UF", "upstream connection failure"),
    ("UO", "upstream overflow: a circuit breaker is open"),
    ("NR", "no route configured"),
    ("NC", "the route names a missing service or subset"),
    ("NFCF", "the service is not known yet"),
    ("FI", "a VirtualService injects this fault"),
    ("DI", "a VirtualService injects a delay"),
    ("UT", "upstream request timeout"),
    ("UC", "upstream connection termination"),
    ("UR", "upstream remote reset"),
    ("URX", "upstream retry limit exceeded"),
    ("DC", "downstream connection termination"),
    ("DPE", "downstream protocol error"),
    ("UPE", "upstream protocol error"),
    ("DF", "DNS resolution failed"),
    ("OM", "the proxy is overloaded"),
    ("UAEX", "denied by external authorization"),
    ("RL", "rate limited"),
    ("SI", "stream idle timeout"),
    ("DT", "the max connection duration was reached"),
];

/// Fills in the details of an access log entry from its response flags, if its proxy gave none.
pub(super) fn explained(mut request: AccessLogEntry) -> AccessLogEntry {
    if request.details.is_empty() {
        let descriptions =
            request.response_flags.split(',').filter_map(|flag| FLAGS.iter().find(|(name, _)| *name == flag));
        request.details = descriptions.map(|(_, descriptions)| *descriptions).collect::<Vec<_>>().join(", ");
    }
    request
}

/// Why a request or connection has failed, in words. `None` if the workload itself has responded with an error.
pub(super) fn reason(request: &AccessLogEntry) -> Option<String> {
    let Some(rule) = request.details.strip_prefix("rbac_access_denied_matched_policy[") else {
        return Some(explained(request.clone()).details).filter(|details| !details.is_empty());
    };
    // Istio names a rule `ns[NAMESPACE]-policy[NAME]-rule[INDEX]`.
    let part = |name: &str| Some(rule.split_once(name)?.1.split_once(']')?.0);
    Some(match part("ns[").zip(part("-policy[")) {
        Some((namespace, name)) => format!("denied by AuthorizationPolicy {namespace}/{name}"),
        None if rule == "none]" => "no ALLOW rule of an AuthorizationPolicy matches".to_owned(),
        None => request.details.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_explained_if_there_is_no_reason() {
        let reason = |flags: &str, details: &str| {
            let response_flags = flags.to_owned();
            let details = details.to_owned();
            explained(AccessLogEntry { response_flags, details, ..AccessLogEntry::default() }).details
        };
        assert_eq!(reason("UH,URX", ""), "no healthy upstream, upstream retry limit exceeded");
        assert_eq!(reason("UAEX", "denied by default/opa"), "denied by default/opa");
        assert_eq!(reason("-", ""), "");
    }
}

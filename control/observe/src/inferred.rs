//! Infers outcomes for the sources that record none: Envoy, and the proxies and the history of release 0.4.0.
//!
//! - Each source is converted where it enters. No later code reads response flags or the old counters of denials.
//! - A failure without evidence of its stage is [`Outcome::Unknown`]. It stays in the counters of errors.

use std::mem;

use proto::mesh::{AccessLogEntry, Outcome, Responses, Traffic};

use crate::counts::{remove_rejected_connections, remove_rejected_requests};

/// Outcomes by the start of the response code details. Source: Envoy's `%RESPONSE_CODE_DETAILS%`, and release 0.4.0.
const DETAILS: [(&[&str], Outcome); 7] = [
    (&["jwt_authn_access_denied{Jwt_is_"], Outcome::Unauthenticated),
    (&["rbac_access_denied", "ext_authz_denied", "source_range_denied", "jwt_authn_"], Outcome::Denied),
    (&["ext_authz_", "lua_error", "login_failed{the_identity_provider_is_unavailable"], Outcome::ProviderFailed),
    (&["login_redirect"], Outcome::Redirected),
    (&["basic_auth_", "api_key_", "client_certificate_", "login_"], Outcome::Unauthenticated),
    (&["request_payload_too_large"], Outcome::Limited),
    (&["cors_response"], Outcome::Responded),
];

/// Outcomes by response flags. The first match counts, because `UO` also marks a failed attempt that was not retried.
const FLAGS: [(&[&str], Outcome); 11] = [
    (&["UH"], Outcome::NoEndpoint),
    (&["DF"], Outcome::DnsFailed),
    (&["UF"], Outcome::Unknown),
    (&["UT"], Outcome::ResponseTimeout),
    (&["UC", "UR", "UPE"], Outcome::Reset),
    (&["UAEX"], Outcome::Denied),
    (&["RL"], Outcome::Limited),
    (&["FI"], Outcome::Aborted),
    (&["NR", "NC"], Outcome::NoRoute),
    (&["UO", "OM"], Outcome::Overloaded),
    (&["DPE"], Outcome::BadRequest),
];

/// The outcome of an access log entry that has none.
pub(crate) fn entry_outcome(entry: &AccessLogEntry) -> Outcome {
    let AccessLogEntry { response_code, response_flags, details, .. } = entry;
    if let Some((_, outcome)) = DETAILS.iter().find(|(starts, _)| starts.iter().any(|start| details.starts_with(start)))
    {
        return *outcome;
    }
    match (details.as_str(), *response_code) {
        ("direct_response", 300..400) => Outcome::Redirected,
        ("direct_response", ..500) | ("lua_response", ..400) => Outcome::Responded,
        ("lua_response", _) => Outcome::Denied,
        // A direct response with status 5xx may come from a closed route, so its outcome is unknown.
        ("direct_response", _) => Outcome::Unknown,
        // No filter chain accepts plaintext under STRICT mTLS.
        _ if entry.protocol == "TCP" && entry.inbound && response_flags == "NR" => Outcome::Denied,
        _ if entry.protocol == "TCP" => flags_outcome(response_flags).unwrap_or(Outcome::Answered),
        _ => response_outcome(*response_code, response_flags),
    }
}

fn flags_outcome(flags: &str) -> Option<Outcome> {
    let found = FLAGS.iter().find(|(names, _)| flags.split(',').any(|flag| names.contains(&flag)));
    found.map(|(_, outcome)| *outcome)
}

fn response_outcome(status: u32, flags: &str) -> Outcome {
    flags_outcome(flags).unwrap_or(if status == 0 { Outcome::ClientLeft } else { Outcome::Answered })
}

/// Converts an edge that a proxy of release 0.4.0 has reported, up to the counters of [`convert_denials`]. It does not
/// change an edge that has outcomes.
pub(crate) fn convert_report(traffic: &mut Traffic, responses: &mut [Responses]) {
    if !traffic.outcomes.is_empty() {
        return;
    }
    traffic.add_outcome(Outcome::Unknown, traffic.failed_connections);
    for response in responses.iter_mut().filter(|response| response.outcome() == Outcome::Unknown) {
        let outcome = response_outcome(response.code, &response.flags);
        response.set_outcome(outcome);
        traffic.add_outcome(outcome, response.count);
        if outcome.is_reply() {
            let class =
                traffic.class_mut(response.code, response.grpc.then_some(response.grpc_status), &response.flags);
            *class = class.saturating_sub(response.count);
        }
    }
    // The denials of an external authorizer were counted above by their response flag. They are also in the old counter
    // of denials, so they are subtracted there.
    traffic.legacy_denied_requests = traffic.legacy_denied_requests.saturating_sub(traffic.count(Outcome::Denied));
}

/// Turns the denials that release 0.4.0 has counted for the backend into replies of the mesh.
pub(crate) fn convert_denials(traffic: &mut Traffic) {
    let requests = mem::take(&mut traffic.legacy_denied_requests);
    let connections = mem::take(&mut traffic.legacy_denied_connections);
    traffic.add_outcome(Outcome::Denied, requests.saturating_add(connections));
    remove_rejected_requests(traffic, requests);
    remove_rejected_connections(traffic, connections);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_without_an_outcome_is_classified_by_its_details_and_flags() {
        for (protocol, response_code, flags, details, expected) in [
            ("HTTP/1.1", 503, "-", "", Outcome::Answered),
            ("HTTP/1.1", 200, "DI", "", Outcome::Answered),
            ("HTTP/1.1", 0, "DC", "", Outcome::ClientLeft),
            ("HTTP/1.1", 403, "-", "rbac_access_denied_matched_policy[none]", Outcome::Denied),
            ("HTTP/1.1", 403, "UAEX", "ext_authz_error", Outcome::ProviderFailed),
            ("HTTP/1.1", 302, "-", "login_redirect", Outcome::Redirected),
            ("HTTP/1.1", 301, "-", "direct_response", Outcome::Redirected),
            ("HTTP/1.1", 500, "-", "direct_response", Outcome::Unknown),
            ("HTTP/1.1", 429, "RL", "local_rate_limited", Outcome::Limited),
            ("HTTP/1.1", 503, "UO,UC", "", Outcome::Reset),
            ("HTTP/1.1", 503, "UF,URX", "", Outcome::Unknown),
            ("TCP", 0, "-", "", Outcome::Answered),
            ("TCP", 0, "NR", "", Outcome::Denied),
        ] {
            let entry = AccessLogEntry {
                inbound: true,
                protocol: protocol.into(),
                response_code,
                response_flags: flags.into(),
                details: details.into(),
                ..AccessLogEntry::default()
            };
            assert_eq!(entry_outcome(&entry), expected, "{response_code} {flags} {details}");
        }
    }
}

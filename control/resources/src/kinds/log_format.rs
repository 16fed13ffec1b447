//! Checks texts in Envoy's format language for access logs and headers.
//!
//! A proxy refuses the whole configuration of a listener if a format names something that it does not have.

use std::fmt::Display;

use super::check::Check;
use crate::document::did_you_mean;

/// What a proxy can tell of a request: the names that our proxy and an Envoy have in common.
const NAMES: [&str; 47] = [
    "ACCESS_LOG_TYPE",
    "BYTES_RECEIVED",
    "BYTES_SENT",
    "CONNECTION_TERMINATION_DETAILS",
    "DOWNSTREAM_DIRECT_REMOTE_ADDRESS",
    "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT",
    "DOWNSTREAM_DIRECT_REMOTE_PORT",
    "DOWNSTREAM_LOCAL_ADDRESS",
    "DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT",
    "DOWNSTREAM_LOCAL_PORT",
    "DOWNSTREAM_PEER_CERT",
    "DOWNSTREAM_PEER_DNS_SAN",
    "DOWNSTREAM_PEER_FINGERPRINT_256",
    "DOWNSTREAM_PEER_ISSUER",
    "DOWNSTREAM_PEER_SERIAL",
    "DOWNSTREAM_PEER_SUBJECT",
    "DOWNSTREAM_PEER_URI_SAN",
    "DOWNSTREAM_REMOTE_ADDRESS",
    "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
    "DOWNSTREAM_REMOTE_PORT",
    "DURATION",
    "GRPC_STATUS",
    "GRPC_STATUS_NUMBER",
    "HOSTNAME",
    "PROTOCOL",
    "REQUESTED_SERVER_NAME",
    "REQUEST_HEADERS_BYTES",
    "RESPONSE_CODE",
    "RESPONSE_CODE_DETAILS",
    "RESPONSE_DURATION",
    "RESPONSE_FLAGS",
    "RESPONSE_HEADERS_BYTES",
    "RESPONSE_TX_DURATION",
    "ROUTE_NAME",
    "SPAN_ID",
    "STREAM_ID",
    "TRACE_ID",
    "UPSTREAM_CLUSTER",
    "UPSTREAM_CLUSTER_RAW",
    "UPSTREAM_HOST",
    "UPSTREAM_LOCAL_ADDRESS",
    "UPSTREAM_PEER_URI_SAN",
    "UPSTREAM_REMOTE_ADDRESS",
    "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
    "UPSTREAM_REMOTE_PORT",
    "UPSTREAM_REQUEST_ATTEMPT_COUNT",
    "UPSTREAM_TRANSPORT_FAILURE_REASON",
];
/// Those that need a name in brackets, after which a length may follow: `%REQ(USER-AGENT):20%`.
const WITH_NAME: [&str; 5] = ["ENVIRONMENT", "QUERY_PARAM", "REQ", "RESP", "TRAILER"];
/// Those that may have a format in brackets.
const TIMES: [&str; 2] = ["EMIT_TIME", "START_TIME"];

impl Check {
    /// A text in Envoy's format language, such as `%RESPONSE_CODE% %REQ(USER-AGENT)%`.
    pub(crate) fn log_format(&mut self, field: impl Display, text: &str) {
        let mut rest = text;
        while let Some((_, after)) = rest.split_once('%') {
            rest = match command(after) {
                Ok(rest) => rest,
                Err((message, suggestion)) => return self.issue(field, message, suggestion),
            };
        }
    }
}

/// Reads a command without its first `%`, and returns what follows it.
fn command(text: &str) -> Result<&str, (String, String)> {
    if let Some(rest) = text.strip_prefix('%') {
        return Ok(rest);
    }
    let end = text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len());
    let (name, after) = text.split_at(end);
    let known = || NAMES.into_iter().chain(WITH_NAME).chain(TIMES);
    if !known().any(|known| known == name) {
        let meant = did_you_mean(name, known());
        let hint = if meant.is_empty() { "write %% for a percent sign".to_owned() } else { meant };
        return Err((format!("proxies do not know %{name}%"), hint));
    }
    let unfinished = || (format!("%{name} is not finished"), format!("for example %{name}{}%", example(name)));
    let Some(inner) = after.strip_prefix('(') else {
        let rest = after.strip_prefix('%').filter(|_| !WITH_NAME.contains(&name));
        return rest.ok_or_else(unfinished);
    };
    if NAMES.contains(&name) {
        return Err((format!("%{name}% has nothing in brackets"), format!("write %{name}%")));
    }
    // Formats of times have percent signs and colons, but no closing bracket.
    let (inner, after) = inner.split_once(')').ok_or_else(unfinished)?;
    if !inner.is_empty() && matches!(name, "REQ" | "RESP" | "TRAILER") && !inner.splitn(2, '?').all(is_header) {
        return Err((
            format!("{inner:?} is not the name of a header"),
            format!("write %{name}(NAME)% or %{name}(NAME?OTHER)%"),
        ));
    }
    let length = after.strip_prefix(':').filter(|_| WITH_NAME.contains(&name));
    let after = length.map_or(after, |length| length.trim_start_matches(|digit: char| digit.is_ascii_digit()));
    after.strip_prefix('%').filter(|_| !inner.is_empty()).ok_or_else(unfinished)
}

fn is_header(name: &str) -> bool {
    let is_pseudo = [":authority", ":method", ":path", ":scheme"].iter().any(|known| known.eq_ignore_ascii_case(name));
    is_pseudo || name.parse::<http::HeaderName>().is_ok()
}

fn example(name: &str) -> &'static str {
    if WITH_NAME.contains(&name) { "(NAME)" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{Kind, resource::Id};

    #[test]
    fn formats_name_what_every_proxy_has() {
        for (text, wrong) in [
            ("", ""),
            ("100 %% of %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %REQ(USER-AGENT):20%\n", ""),
            ("[%START_TIME%] %START_TIME(%Y-%m-%dT%H:%M:%S%z)% %PROTOCOL%", ""),
            ("%RESPONSE_CODES%", "do not know %RESPONSE_CODES%"),
            ("50 % off", "do not know %%"),
            ("%REQ%", "not finished"),
            ("%REQ(a b)%", "not the name of a header"),
            ("%REQ(a", "not finished"),
            ("%REQ()%", "not finished"),
            ("%PROTOCOL:3%", "not finished"),
            ("%PROTOCOL(a)%", "nothing in brackets"),
        ] {
            let id = Id { kind: Kind::Telemetry, namespace: "default".to_owned(), name: "a".to_owned() };
            let mut check = Check::new(&id);
            check.log_format("field", text);
            let [issues, _] = check.into_issues();
            let found = issues.first().map(|issue| issue.message.clone()).unwrap_or_default();
            assert!(found.contains(wrong) && found.is_empty() == wrong.is_empty(), "{text}: {found}");
        }
    }
}

//! Formats identities, times and labels for the cells of a table.

use std::collections::BTreeMap;

use ca::Time;
use types::SpiffeId;

/// `NAMESPACE/SERVICE_ACCOUNT` of a SPIFFE ID.
pub(crate) fn short_identity(spiffe_id: &str) -> String {
    let id = SpiffeId::parse(spiffe_id).ok();
    let service_account = id.as_ref().and_then(SpiffeId::service_account);
    service_account
        .map_or_else(|| spiffe_id.to_owned(), |(namespace, service_account)| format!("{namespace}/{service_account}"))
}

fn time(seconds: i64) -> Option<Time> {
    u64::try_from(seconds).ok().and_then(Time::new)
}

pub(crate) fn timestamp(seconds: i64) -> String {
    time(seconds).map_or_else(|| "-".to_owned(), Time::rfc3339)
}

/// Formats `2026-11-24T14:12:00Z (23 h)`.
pub(crate) fn expiry(seconds: i64, now: Time) -> String {
    match time(seconds) {
        Some(expiry) if expiry > now => {
            format!("{} ({})", expiry.rfc3339(), types::rounded_duration(expiry.since(now)))
        }
        _ => format!("{} (EXPIRED)", timestamp(seconds)),
    }
}

/// Joins strings by commas; `-` for none.
pub(crate) fn joined(texts: impl IntoIterator<Item = String>) -> String {
    let texts: Vec<_> = texts.into_iter().collect();
    if texts.is_empty() { "-".to_owned() } else { texts.join(",") }
}

/// Labels as `KEY=VALUE,…`, in the order of their keys.
pub(crate) fn labels<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let labels: BTreeMap<_, _> = labels.into_iter().collect();
    joined(labels.into_iter().map(|(key, value)| format!("{key}={value}")))
}

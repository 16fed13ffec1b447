//! Merges the log entries that the caller's and the callee's proxy send for one request.
//!
//! - Only the callee's proxy knows why it rejected a request; only the caller's knows the whole duration.
//! - An entry waits for that of the other proxy for a short time, and is then emitted unpaired.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use proto::mesh::{AccessLogEntry, Outcome, TrafficPeer};

/// How long an entry waits for the other proxy's entry of the same request. Proxies send their entries every 100 ms.
const WAIT: Duration = Duration::from_millis(700);
/// Entries that wait at the same time. More are emitted unpaired.
const WAITING_MAX: usize = 10_000;

/// Requests that only one proxy has logged so far.
#[derive(Default)]
pub(super) struct RequestCorrelator {
    /// The entries that wait for the other proxy's entry, in the order of their arrival.
    waiting: VecDeque<UnpairedRequest>,
}

struct UnpairedRequest {
    since: Instant,
    request: AccessLogEntry,
    /// Whether this entry has been merged with the other proxy's. It then stays, for further attempts of the caller's
    /// proxy.
    is_paired: bool,
}

impl RequestCorrelator {
    /// Adds one proxy's entry. Returns an entry that is ready to be sent.
    pub(super) fn add(&mut self, request: AccessLogEntry, now: Instant) -> Option<AccessLogEntry> {
        // Without mutual TLS, no second proxy logs the request, so the entry does not wait.
        if !request.mutual_tls || request.request_id.is_empty() {
            return Some(request);
        }
        let is_full = self.waiting.len() >= WAITING_MAX;
        let Some(other) = self.waiting.iter_mut().find(|waiting| is_same(&waiting.request, &request)) else {
            if is_full {
                return Some(request);
            }
            self.waiting.push_back(UnpairedRequest { since: now, request, is_paired: false });
            return None;
        };
        if std::mem::replace(&mut other.is_paired, true) {
            return None;
        }
        let other = other.request.clone();
        Some(if request.inbound { merged_entry(other, request) } else { merged_entry(request, other) })
    }

    /// The deadline of the oldest unpaired entry.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.waiting.front().map(|waiting| waiting.since + WAIT)
    }

    /// The entries whose deadline has passed.
    pub(super) fn due(&mut self, now: Instant) -> Vec<AccessLogEntry> {
        let count = self.waiting.iter().take_while(|waiting| waiting.since + WAIT <= now).count();
        self.waiting.drain(..count).filter(|waiting| !waiting.is_paired).map(|waiting| waiting.request).collect()
    }
}

/// Merges the entries of each request that both its proxies have logged.
pub(super) fn paired(entries: Vec<AccessLogEntry>) -> Vec<AccessLogEntry> {
    let now = Instant::now();
    let mut correlator = RequestCorrelator::default();
    let mut all: Vec<_> = entries.into_iter().filter_map(|entry| correlator.add(entry, now)).collect();
    all.extend(correlator.due(now + WAIT));
    all
}

/// Whether both entries belong to one request. An application propagates its request's ID, so the called service has to
/// be the same.
fn is_same(one: &AccessLogEntry, other: &AccessLogEntry) -> bool {
    let service =
        |request: &AccessLogEntry| request.destination.as_ref().map(|traffic_peer| traffic_peer.service.clone());
    one.inbound != other.inbound && one.request_id == other.request_id && service(one) == service(other)
}

/// The entry of the caller's proxy, merged with that of the destination's proxy.
fn merged_entry(sent: AccessLogEntry, received: AccessLogEntry) -> AccessLogEntry {
    let rejected = received.response_code >= 400 && !received.details.is_empty();
    // Only a built-in proxy signals its outcome to its caller.
    let is_unsignalled = sent.outcome() == Outcome::Answered && sent.response_code == received.response_code;
    AccessLogEntry {
        outcome: if is_unsignalled { received.outcome } else { sent.outcome },
        source: merged_peer(sent.source, received.source),
        destination: merged_peer(received.destination, sent.destination),
        details: if rejected { received.details } else { sent.details },
        denial_reason: if rejected { received.denial_reason } else { sent.denial_reason },
        denial_source: if rejected { received.denial_source } else { sent.denial_source },
        response_flags: match sent.response_flags.as_str() {
            "" | "-" => received.response_flags,
            _ => sent.response_flags,
        },
        trace_id: if sent.trace_id.is_empty() { received.trace_id } else { sent.trace_id },
        ..sent
    }
}

/// The workload as its own proxy describes it, completed by the other one.
fn merged_peer(own: Option<TrafficPeer>, other: Option<TrafficPeer>) -> Option<TrafficPeer> {
    let (Some(own), Some(other)) = (own.clone(), other.clone()) else { return own.or(other) };
    let first = |own: String, other: String| if own.is_empty() { other } else { own };
    Some(TrafficPeer {
        namespace: first(own.namespace, other.namespace),
        service_account: first(own.service_account, other.service_account),
        app: first(own.app, other.app),
        version: first(own.version, other.version),
        service: first(own.service, other.service),
        workload: first(own.workload, other.workload),
        owner: first(own.owner, other.owner),
        canonical_service: first(own.canonical_service, other.canonical_service),
        canonical_revision: first(own.canonical_revision, other.canonical_revision),
        cluster: own.cluster,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: &str, service: &str, inbound: bool) -> AccessLogEntry {
        let destination = Some(TrafficPeer { service: service.into(), ..TrafficPeer::default() });
        AccessLogEntry { request_id: id.into(), destination, inbound, mutual_tls: true, ..AccessLogEntry::default() }
    }

    #[test]
    fn both_sides_of_a_request_become_one() {
        let mut correlator = RequestCorrelator::default();
        let now = Instant::now();
        let sent = AccessLogEntry { duration_micros: 900, response_code: 403, ..request("1", "ratings", false) };
        let received = AccessLogEntry {
            duration_micros: 100,
            response_code: 403,
            details: "rbac_access_denied".into(),
            ..request("1", "ratings", true)
        };
        for (first, second) in [(&sent, &received), (&received, &sent)] {
            assert_eq!(correlator.add(first.clone(), now), None);
            let paired = correlator.add(second.clone(), now).expect("both sides");
            assert_eq!(
                (paired.duration_micros, paired.details.as_str(), paired.inbound),
                (900, "rbac_access_denied", false)
            );
            assert_eq!(correlator.due(now + WAIT), []);
        }
    }

    #[test]
    fn a_request_with_one_proxy_is_sent_unpaired() {
        let mut correlator = RequestCorrelator::default();
        let now = Instant::now();
        assert_eq!(correlator.add(request("1", "reviews", false), now), None);
        assert_eq!(correlator.add(request("1", "ratings", true), now), None, "the same ID, and another service");
        assert_eq!(correlator.due(now), []);
        assert_eq!(correlator.due(now + WAIT).len(), 2);
        let plain = AccessLogEntry { mutual_tls: false, ..request("2", "ratings", true) };
        assert_eq!(correlator.add(plain.clone(), now), Some(plain));
    }
}

//! How requests are selected and classified. Proxies and the control plane must agree on it.

use std::{collections::BTreeMap, sync::LazyLock};

use hdrhistogram::Histogram;

use crate::mesh::{AccessLogEntry, Outcome, ReportedCall, TapFilter, Traffic, TrafficPeer};

/// The highest recorded latency, about 38 hours. A longer request counts as this long.
const LATENCY_MICROS_MAX: u64 = 1 << 37;
/// An empty histogram that only defines the latency buckets. With one significant digit, the middle of a bucket is
/// within 3.2 % of all its values. The counts are kept elsewhere, because an edge uses few of the 550 buckets.
static LATENCY_BUCKETS: LazyLock<Histogram<u8>> = LazyLock::new(|| Histogram::new(1).expect("the precision is valid"));

/// The key in [`Traffic::latencies`] of a duration in microseconds.
pub fn latency_bucket(micros: u64) -> u64 {
    LATENCY_BUCKETS.median_equivalent(micros.min(LATENCY_MICROS_MAX))
}

/// Adds `count` requests that took `micros` to the [`Traffic::latencies`].
pub fn add_latency(latencies: &mut BTreeMap<u64, u64>, micros: u64, count: u64) {
    let sum = latencies.entry(latency_bucket(micros)).or_default();
    *sum = sum.saturating_add(count);
}

/// The fields of a [`Traffic`] of one kind, as an array of references. The order is that of the stored history: only
/// append.
#[macro_export]
macro_rules! traffic_fields {
    (counters: $($access:tt)+) => {
        [
            $($access)+.succeeded, $($access)+.client_errors, $($access)+.server_errors, $($access)+.no_response,
            $($access)+.request_bytes, $($access)+.response_bytes, $($access)+.duration_micros, $($access)+.retried_attempts,
            $($access)+.legacy_denied_requests, $($access)+.connections, $($access)+.closed_connections,
            $($access)+.failed_connections, $($access)+.legacy_denied_connections, $($access)+.tcp_received_bytes,
            $($access)+.tcp_sent_bytes,
        ]
    };
    (gauges: $($access:tt)+) => {
        [$($access)+.open_connections, $($access)+.active_requests, $($access)+.hung_requests, $($access)+.longest_wait_micros]
    };
    (maps: $($access:tt)+) => {
        [$($access)+.latencies, $($access)+.statuses, $($access)+.grpc_statuses, $($access)+.outcomes]
    };
    (histograms: $($access:tt)+) => {
        [$($access)+.durations, $($access)+.request_sizes, $($access)+.response_sizes]
    };
}

impl Outcome {
    /// Whether a proxy has replied in place of the application. Such a reply says nothing about the backend.
    pub fn is_reply(self) -> bool {
        (Self::Denied..Self::NoEndpoint).contains(&self)
    }

    /// Whether a proxy has tried to reach the application, and has failed. That counts against the backend.
    pub fn is_failed_attempt(self) -> bool {
        self >= Self::NoEndpoint
    }

    /// The outcome's key in [`Traffic::outcomes`], and in the `reply_sources` of an edge.
    pub fn key(self) -> u64 {
        self as u64
    }

    /// The outcome with this [`Self::key`]. `None` if this release does not know it.
    pub fn from_key(key: u64) -> Option<Self> {
        Self::try_from(i32::try_from(key).ok()?).ok()
    }

    /// The outcome's name in logs, spans and JSON, such as `connect_refused`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("OUTCOME_").to_ascii_lowercase()
    }
}

impl Traffic {
    /// The requests and connections with this outcome. It is 0 for [`Outcome::Answered`], which has other counters.
    pub fn count(&self, outcome: Outcome) -> u64 {
        self.outcomes.get(&outcome.key()).copied().unwrap_or_default()
    }

    /// The requests and connections that a proxy has replied to.
    pub fn replies(&self) -> u64 {
        self.replies_by_outcome().map(|(_, count)| count).fold(0, u64::saturating_add)
    }

    /// Each kind of reply that has occurred, with its count.
    pub fn replies_by_outcome(&self) -> impl Iterator<Item = (Outcome, u64)> {
        let known = self.outcomes.iter().filter_map(|(key, count)| Some((Outcome::from_key(*key)?, *count)));
        known.filter(|(outcome, _)| outcome.is_reply())
    }

    /// Counts requests or connections in [`Self::outcomes`], unless the application has answered them.
    pub fn add_outcome(&mut self, outcome: Outcome, count: u64) {
        if count > 0 && outcome != Outcome::Answered {
            let sum = self.outcomes.entry(outcome.key()).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    /// Adds the traffic of another edge in the same time window.
    pub fn add(&mut self, more: &Self) {
        let add = |(sum, more): (&mut u64, &u64)| *sum = sum.saturating_add(*more);
        let longest_wait = self.longest_wait_micros.max(more.longest_wait_micros);
        traffic_fields!(counters: &mut self).into_iter().zip(traffic_fields!(counters: &more)).for_each(add);
        traffic_fields!(gauges: &mut self).into_iter().zip(traffic_fields!(gauges: &more)).for_each(add);
        self.longest_wait_micros = longest_wait;
        for (sums, more) in traffic_fields!(maps: &mut self).into_iter().zip(traffic_fields!(maps: &more)) {
            for (key, count) in more {
                add((sums.entry(*key).or_default(), count));
            }
        }
        for (sums, more) in traffic_fields!(histograms: &mut self).into_iter().zip(traffic_fields!(histograms: &more)) {
            sums.resize(sums.len().max(more.len()), 0);
            sums.iter_mut().zip(more).for_each(add);
        }
    }

    /// The counter of this response's status class. 0 means no response. `flags`: Envoy's response flags, as text.
    pub fn class_mut(&mut self, status: u32, grpc_status: Option<u32>, flags: &str) -> &mut u64 {
        match (status, grpc_status) {
            (0, _) => &mut self.no_response,
            (500.., _) => &mut self.server_errors,
            (400.., _) => &mut self.client_errors,
            // Source: OpenTelemetry's semantic conventions for the spans of gRPC servers.
            (_, Some(2 | 4 | 12..=15 | 17..)) => &mut self.server_errors,
            (_, Some(1..)) => &mut self.client_errors,
            (200.., None) if is_reset_by_upstream(flags) => &mut self.server_errors,
            _ => &mut self.succeeded,
        }
    }
}

/// Whether the upstream has failed or timed out. After the status has been sent, only the response flags show that.
fn is_reset_by_upstream(flags: &str) -> bool {
    flags.split(',').any(|flag| matches!(flag, "UC" | "UR" | "UPE" | "UT"))
}

impl ReportedCall {
    /// The longest text in a call, in bytes. A request with a longer one is recorded without its details.
    pub const TEXT_BYTES_MAX: usize = 320;

    /// The segments of a path, with `None` for each ID: a number, a UUID, or a long hexadecimal number. Paths that
    /// differ only in IDs are one call.
    pub fn segments(path: &str) -> impl Iterator<Item = Option<&str>> {
        const HEX_DIGITS_MIN: usize = 16;
        let is_id = |segment: &str| {
            let is_hex = || segment.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
            let is_number = !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_digit());
            is_number || (segment.len() >= HEX_DIGITS_MIN && is_hex())
        };
        path.split('/').map(move |segment| (!is_id(segment)).then_some(segment))
    }

    /// Whether this call stands for requests whose method, authority and path are unknown.
    pub fn lacks_details(&self) -> bool {
        self.http && self.method.is_empty()
    }
}

impl TapFilter {
    /// Whether all given fields of the filter match.
    pub fn matches(&self, request: &AccessLogEntry) -> bool {
        let Self { service, workload, method, path_prefix, failed } = self;
        let is_of = |peer: &Option<TrafficPeer>| {
            peer.as_ref().is_some_and(|peer| [&peer.workload, &peer.owner, &peer.app].contains(&workload))
        };
        let called = request.destination.as_ref().map(|peer| peer.service.as_str());
        (service.is_empty() || called == Some(service))
            && (workload.is_empty() || is_of(&request.source) || is_of(&request.destination))
            && (method.is_empty() || request.method.eq_ignore_ascii_case(method))
            && request.path.starts_with(path_prefix.as_str())
            && (!failed || request.has_failed())
    }
}

impl AccessLogEntry {
    /// The duration without the lifetime of a stream, such as a WebSocket.
    pub fn latency_micros(&self) -> u64 {
        self.stream_latency_micros.unwrap_or(self.duration_micros)
    }

    /// Whether the request has no complete response, a status from 400, or a gRPC status other than OK. A TCP
    /// connection has no status: its outcome and its flags say whether it failed.
    pub fn has_failed(&self) -> bool {
        if self.protocol == "TCP" {
            return self.outcome().is_reply() || !matches!(self.response_flags.as_str(), "" | "-");
        }
        self.classified().succeeded == 0
    }

    /// Whether the request has a 4xx status, or a gRPC status that is a client error.
    pub fn is_client_error(&self) -> bool {
        self.classified().client_errors > 0
    }

    fn classified(&self) -> Traffic {
        let mut traffic = Traffic::default();
        *traffic.class_mut(self.response_code, self.grpc_status, &self.response_flags) = 1;
        traffic
    }

    /// Whether a proxy has denied the request.
    pub fn is_denied(&self) -> bool {
        self.outcome() == Outcome::Denied
    }

    /// Removes what may be confidential: the query, path parameters such as `;jsessionid=`, the userinfo in the
    /// authority, and the user agent.
    pub fn redact(&mut self) {
        self.path.truncate(self.path.find(['?', '#']).unwrap_or(self.path.len()));
        // A request to an HTTP proxy has a URL in place of the path.
        if let Some(at) = self.path.find("://").filter(|_| !self.path.starts_with('/')) {
            let path = self.path[at + 3..].find('/').map_or(self.path.len(), |start| at + 3 + start);
            self.path.drain(..path);
        }
        if self.path.contains(';') {
            let segments =
                self.path.split('/').map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name));
            self.path = segments.collect::<Vec<_>>().join("/");
        }
        self.authority.drain(..self.authority.rfind('@').map_or(0, |at| at + 1));
        self.user_agent.clear();
    }
}

/// Whether a gRPC status shows that the server has the method. Any client can make up others, which must not become
/// labels.
pub fn method_exists(grpc_status: u32) -> bool {
    // PERMISSION_DENIED, UNIMPLEMENTED and UNAUTHENTICATED.
    !matches!(grpc_status, 7 | 12 | 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_counted_within_four_percent() {
        for micros in (0..37_000).map(|step| 1 + (1 << (step / 1000)) * (1000 + step % 1000) / 1000) {
            let mut latencies = BTreeMap::new();
            add_latency(&mut latencies, micros, 1);
            let counted = *latencies.keys().next().expect("a bucket");
            assert!(counted.abs_diff(micros) * 25 <= micros, "{micros} is counted as {counted}");
            add_latency(&mut latencies, counted, 1);
            assert_eq!(latencies.len(), 1, "the control plane puts {counted} into the same bucket again");
        }
    }

    #[test]
    fn an_outcome_is_a_reply_or_a_failed_attempt_by_its_number() {
        for (key, outcome) in (0..100).filter_map(|key| Some((key, Outcome::from_key(key)?))) {
            assert_eq!((outcome.is_reply(), outcome.is_failed_attempt()), ((10..30).contains(&key), key >= 30));
            assert_eq!(outcome.key(), key);
        }
        assert_eq!(Outcome::ConnectRefused.name(), "connect_refused");
    }

    #[test]
    fn a_redacted_request_has_no_query_and_no_user() {
        for (path, expected) in [
            ("/a?key=1", "/a"),
            ("/a;id=1;b/c;jsessionid=2", "/a/c"),
            ("http://me:secret@shop/a://b?c", "/a://b"),
            ("/a://b", "/a://b"),
        ] {
            let mut request =
                AccessLogEntry { path: path.into(), authority: "me:secret@shop".into(), ..Default::default() };
            request.redact();
            assert_eq!((&*request.path, &*request.authority), (expected, "shop"));
        }
    }

    #[test]
    fn a_truncated_response_is_a_server_error() {
        for (status, grpc_status, flags, is_error) in [
            (200, None, "UC", true),
            (200, None, "DI,UT", true),
            (200, None, "URX", false),
            (200, None, "DC", false),
            (200, Some(0), "UR", false),
            (200, Some(5), "-", false),
            (200, Some(14), "-", true),
            (101, None, "UC", false),
        ] {
            let mut traffic = Traffic::default();
            *traffic.class_mut(status, grpc_status, flags) = 1;
            assert_eq!(traffic.server_errors == 1, is_error, "{status} {flags}");
        }
    }

    #[test]
    fn all_given_fields_have_to_match() {
        let peer = |workload: &str, service: &str| {
            Some(TrafficPeer { workload: workload.into(), service: service.into(), ..TrafficPeer::default() })
        };
        let request = AccessLogEntry {
            source: peer("shop-v1", ""),
            destination: peer("orders-v2", "orders.default.svc.cluster.local"),
            method: "GET".into(),
            path: "/orders/7".into(),
            response_code: 200,
            ..AccessLogEntry::default()
        };
        let all = TapFilter::default();
        let cases = [
            (all.clone(), true),
            (TapFilter { service: "orders.default.svc.cluster.local".into(), ..all.clone() }, true),
            (TapFilter { service: "shop.default.svc.cluster.local".into(), ..all.clone() }, false),
            (TapFilter { workload: "shop-v1".into(), method: "get".into(), ..all.clone() }, true),
            (TapFilter { workload: "shop-v1".into(), method: "PUT".into(), ..all.clone() }, false),
            (TapFilter { path_prefix: "/orders/".into(), ..all.clone() }, true),
            (TapFilter { path_prefix: "/users/".into(), ..all.clone() }, false),
            (TapFilter { failed: true, ..all }, false),
        ];
        for (filter, expected) in cases {
            assert_eq!(filter.matches(&request), expected, "{filter:?}");
        }
    }

    #[test]
    fn a_request_without_success_has_failed() {
        let request = |response_code, grpc_status| AccessLogEntry { response_code, grpc_status, ..Default::default() };
        let cases =
            [(200, None, false), (0, None, true), (403, None, true), (200, Some(0), false), (200, Some(7), true)];
        for (code, grpc_status, expected) in cases {
            assert_eq!(request(code, grpc_status).has_failed(), expected, "{code} {grpc_status:?}");
        }
        let connection = |flags: &str| AccessLogEntry {
            protocol: "TCP".into(),
            response_flags: flags.into(),
            ..AccessLogEntry::default()
        };
        assert_eq!([connection("-").has_failed(), connection("UF").has_failed()], [false, true]);
    }
}

//! How requests are selected and classified. Proxies and members must agree on it.

use crate::mesh::{LoggedRequest, ReportedCall, TapFilter, Traffic, TrafficPeer};

impl Traffic {
    /// The counter of this response's status class. 0 stands for no response. `flags`: Envoy's response flags, as text.
    pub fn class_mut(&mut self, status: u32, grpc_status: Option<u32>, flags: &str) -> &mut u64 {
        match (status, grpc_status) {
            (0, _) => &mut self.no_response,
            (500.., _) => &mut self.server_errors,
            (400.., _) => &mut self.client_errors,
            (_, Some(1..)) => &mut self.server_errors,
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

    /// The segments of a path, with `None` for each ID: a number, a UUID, or a long hexadecimal number. Paths that differ only in
    /// IDs are one call.
    pub fn segments(path: &str) -> impl Iterator<Item = Option<&str>> {
        const HEX_DIGITS_MIN: usize = 16;
        let is_id = |segment: &str| {
            let is_hex = || segment.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
            let is_number = !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_digit());
            is_number || (segment.len() >= HEX_DIGITS_MIN && is_hex())
        };
        path.split('/').map(move |segment| (!is_id(segment)).then_some(segment))
    }

    /// Whether it stands for requests whose method, authority and path are unknown.
    pub fn lacks_details(&self) -> bool {
        self.http && self.method.is_empty()
    }
}

impl TapFilter {
    /// Whether all given fields of the filter match.
    pub fn matches(&self, request: &LoggedRequest) -> bool {
        let Self { service, workload, method, path_prefix, failed } = self;
        let is_of = |peer: &Option<TrafficPeer>| {
            peer.as_ref().is_some_and(|peer| peer.workload == *workload || peer.app == *workload)
        };
        let called = request.destination.as_ref().map(|peer| peer.service.as_str());
        (service.is_empty() || called == Some(service))
            && (workload.is_empty() || is_of(&request.source) || is_of(&request.destination))
            && (method.is_empty() || request.method.eq_ignore_ascii_case(method))
            && request.path.starts_with(path_prefix.as_str())
            && (!failed || has_failed(request))
    }
}

/// Without a complete response, with a status from 400, or with a gRPC status other than OK. A TCP connection has no status: its flags
/// say whether it failed.
fn has_failed(request: &LoggedRequest) -> bool {
    if request.protocol == "TCP" {
        return !matches!(request.response_flags.as_str(), "" | "-");
    }
    let mut traffic = Traffic::default();
    *traffic.class_mut(request.response_code, request.grpc_status, &request.response_flags) = 1;
    traffic.succeeded == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_response_is_a_server_error() {
        for (status, grpc_status, flags, is_error) in [
            (200, None, "UC", true),
            (200, None, "DI,UT", true),
            (200, None, "URX", false),
            (200, None, "DC", false),
            (200, Some(0), "UR", false),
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
        let request = LoggedRequest {
            source: peer("shop-v1", ""),
            destination: peer("orders-v2", "orders.default.svc.cluster.local"),
            method: "GET".into(),
            path: "/orders/7".into(),
            response_code: 200,
            ..LoggedRequest::default()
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
        let request = |response_code, grpc_status| LoggedRequest { response_code, grpc_status, ..Default::default() };
        let cases =
            [(200, None, false), (0, None, true), (403, None, true), (200, Some(0), false), (200, Some(7), true)];
        for (code, grpc_status, expected) in cases {
            assert_eq!(has_failed(&request(code, grpc_status)), expected, "{code} {grpc_status:?}");
        }
        let connection = |flags: &str| LoggedRequest {
            protocol: "TCP".into(),
            response_flags: flags.into(),
            ..LoggedRequest::default()
        };
        assert_eq!([has_failed(&connection("-")), has_failed(&connection("UF"))], [false, true]);
    }
}

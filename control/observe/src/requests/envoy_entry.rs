//! Parses the entries of Envoy's access logs.
//!
//! - The configuration of the mesh adds tags for what Envoy does not log: the direction, the called service, and the
//!   workload behind the endpoint.

use std::time::Duration;

use proto::{
    envoy::{
        config::core::v3::{Address, Node, RequestMethod, address, socket_address::PortSpecifier},
        data::accesslog::v3::{
            AccessLogCommon, AccessLogType, ConnectionProperties, HttpAccessLogEntry, HttpRequestProperties,
            HttpResponseProperties, ResponseFlags, TcpAccessLogEntry,
            http_access_log_entry::HttpVersion,
            tls_properties::certificate_properties::{SubjectAltName, subject_alt_name::San},
        },
    },
    google::protobuf::{self as pb, value::Kind},
    mesh::{AccessLogEntry, TrafficPeer},
};
use types::{SpiffeId, names::ClusterName};

/// `inbound` or `outbound`.
const DIRECTION: &str = "direction";
/// The host name of the called service.
const SERVICE: &str = "service";
/// `NAME;NAMESPACE;APP;VERSION;CLUSTER` of the endpoint's workload.
const DESTINATION: &str = "destination";

/// The workload of an Envoy, as its xDS node describes it.
pub(super) fn workload(node: &Node) -> TrafficPeer {
    let name = node.id.split('~').nth(2).and_then(|name| name.rsplit_once('.')).map(|(name, _)| name.to_owned());
    let labels = node.metadata.as_ref().and_then(|metadata| match metadata.fields.get("LABELS")?.kind.as_ref()? {
        Kind::StructValue(labels) => Some(labels),
        _ => None,
    });
    let label = |label: &str| match labels.and_then(|labels| labels.fields.get(label)?.kind.as_ref()) {
        Some(Kind::StringValue(text)) => text.clone(),
        _ => String::new(),
    };
    let workload = name.unwrap_or_default();
    let app = label("app");
    let app = if app.is_empty() { workload.clone() } else { app };
    TrafficPeer { workload, app, version: label("version"), ..TrafficPeer::default() }
}

/// An HTTP request. `own`: the workload of the Envoy.
pub(super) fn http(entry: HttpAccessLogEntry, own: &TrafficPeer) -> AccessLogEntry {
    let HttpAccessLogEntry { common_properties, protocol_version, request, response } = entry;
    let request = request.unwrap_or_default();
    let response = response.unwrap_or_default();
    let method = RequestMethod::try_from(request.request_method).unwrap_or_default();
    let protocol = match HttpVersion::try_from(protocol_version).unwrap_or_default() {
        HttpVersion::Http10 => "HTTP/1.0",
        HttpVersion::Http2 => "HTTP/2",
        HttpVersion::Http3 => "HTTP/3",
        HttpVersion::Http11 | HttpVersion::ProtocolUnspecified => "HTTP/1.1",
    };
    let properties = common_properties.unwrap_or_default();
    let response_code = response.response_code.as_ref().map_or(0, |code| code.value);
    let is_tunnel = response_code == 101 || method == RequestMethod::Connect;
    AccessLogEntry {
        method: if method == RequestMethod::MethodUnspecified { "" } else { method.as_str_name() }.to_owned(),
        protocol: protocol.to_owned(),
        response_code,
        grpc_status: grpc_status(&response),
        request_bytes: request.request_body_bytes,
        response_bytes: response.response_body_bytes,
        details: reason(response.response_code_details),
        trace_id: trace_id(&request),
        authority: request.authority,
        path: without_credentials(if request.original_path.is_empty() { request.path } else { request.original_path }),
        request_id: request.request_id,
        user_agent: request.user_agent,
        stream_latency_micros: properties.time_to_first_downstream_tx_byte.as_ref().filter(|_| is_tunnel).map(micros),
        ..common(properties, own)
    }
}

/// A TCP connection. `None` for the entries that Envoy logs while it is still open.
pub(super) fn tcp(entry: TcpAccessLogEntry, own: &TrafficPeer) -> Option<AccessLogEntry> {
    let properties = entry.common_properties.unwrap_or_default();
    let kind = AccessLogType::try_from(properties.access_log_type).unwrap_or_default();
    if !matches!(kind, AccessLogType::NotSet | AccessLogType::TcpConnectionEnd) {
        return None;
    }
    let ConnectionProperties { received_bytes, sent_bytes } = entry.connection_properties.unwrap_or_default();
    let details = reason(properties.connection_termination_details.clone());
    Some(AccessLogEntry {
        protocol: "TCP".to_owned(),
        request_bytes: received_bytes,
        response_bytes: sent_bytes,
        details,
        ..common(properties, own)
    })
}

/// The fields that HTTP and TCP entries share.
fn common(properties: AccessLogCommon, own: &TrafficPeer) -> AccessLogEntry {
    let tag = |name: &str| properties.custom_tags.get(name).cloned().unwrap_or_default();
    let cluster = ClusterName::parse(&properties.upstream_cluster);
    let inbound = tag(DIRECTION) == "inbound" || matches!(cluster, Some(ClusterName::Inbound(_)));
    let service = match cluster.and_then(ClusterName::host) {
        Some(host) => host.to_owned(),
        None if inbound => tag(SERVICE),
        None => properties.upstream_cluster.clone(),
    };
    let caller = properties.tls_properties.as_ref().and_then(|tls| tls.peer_certificate_properties.as_ref());
    let caller = caller.and_then(|caller| caller.subject_alt_name.iter().find_map(peer_from_san));
    let endpoint = endpoint(&tag(DESTINATION));
    let (source, destination, mutual_tls) = if inbound {
        let mutual_tls = caller.is_some();
        (caller.unwrap_or_default(), own.clone(), mutual_tls)
    } else {
        let mutual_tls = !endpoint.workload.is_empty();
        (own.clone(), endpoint, mutual_tls)
    };
    let time = properties.start_time.map_or(0, |time| time.seconds * 1_000_000 + i64::from(time.nanos) / 1000);
    let duration = properties.duration.or(properties.time_to_last_downstream_tx_byte).unwrap_or_default();
    AccessLogEntry {
        time,
        source: Some(source),
        destination: Some(TrafficPeer { service, ..destination }),
        mutual_tls,
        inbound,
        response_flags: flags(&properties.response_flags.unwrap_or_default()),
        duration_micros: micros(&duration),
        route: properties.route_name,
        upstream: properties.upstream_remote_address.and_then(socket).unwrap_or_default(),
        attempts: properties.upstream_request_attempt_count,
        ..AccessLogEntry::default()
    }
}

fn peer_from_san(name: &SubjectAltName) -> Option<TrafficPeer> {
    let Some(San::Uri(uri)) = &name.san else { return None };
    let id = SpiffeId::parse(uri).ok()?;
    let (namespace, service_account) = id.service_account()?;
    let namespace = namespace.to_string();
    let service_account = service_account.to_string();
    Some(TrafficPeer { namespace, service_account, cluster: id.trust_domain().to_string(), ..TrafficPeer::default() })
}

/// The workload behind an endpoint. Its service account is not known.
fn endpoint(tag: &str) -> TrafficPeer {
    let mut parts = tag.split(';').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    let workload = next();
    let namespace = next();
    let app = next();
    let version = next();
    let owner = types::pod::WorkloadNames::of_endpoint(tag).map_or_default(|names| names.workload);
    TrafficPeer { namespace, app, version, workload, owner, ..TrafficPeer::default() }
}

fn socket(address: Address) -> Option<String> {
    let address::Address::SocketAddress(socket) = address.address? else { return None };
    let PortSpecifier::PortValue(port) = socket.port_specifier? else { return None };
    Some(if socket.address.contains(':') {
        format!("[{}]:{port}", socket.address)
    } else {
        format!("{}:{port}", socket.address)
    })
}

fn micros(duration: &pb::Duration) -> u64 {
    let duration =
        Duration::new(u64::try_from(duration.seconds).unwrap_or(0), u32::try_from(duration.nanos).unwrap_or(0));
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Envoy logs `via_upstream` when the response came from the workload.
fn reason(details: String) -> String {
    if details == "via_upstream" { String::new() } else { details }
}

fn grpc_status(response: &HttpResponseProperties) -> Option<u32> {
    let found = response.response_trailers.get("grpc-status").or_else(|| response.response_headers.get("grpc-status"));
    found?.parse().ok()
}

/// The trace ID of the `traceparent` header.
fn trace_id(request: &HttpRequestProperties) -> String {
    let parent = request.request_headers.get("traceparent").and_then(|parent| parent.split('-').nth(1));
    parent.filter(|id| id.len() == 32).unwrap_or_default().to_owned()
}

/// Envoy's response flags; `-` for none.
fn flags(flags: &ResponseFlags) -> String {
    let all = [
        (flags.failed_local_healthcheck, "LH"),
        (flags.no_healthy_upstream, "UH"),
        (flags.upstream_request_timeout, "UT"),
        (flags.local_reset, "LR"),
        (flags.upstream_remote_reset, "UR"),
        (flags.upstream_connection_failure, "UF"),
        (flags.upstream_connection_termination, "UC"),
        (flags.upstream_overflow, "UO"),
        (flags.no_route_found, "NR"),
        (flags.delay_injected, "DI"),
        (flags.fault_injected, "FI"),
        (flags.rate_limited, "RL"),
        (flags.unauthorized_details.is_some(), "UAEX"),
        (flags.rate_limit_service_error, "RLSE"),
        (flags.downstream_connection_termination, "DC"),
        (flags.upstream_retry_limit_exceeded, "URX"),
        (flags.stream_idle_timeout, "SI"),
        (flags.invalid_envoy_request_headers, "IH"),
        (flags.downstream_protocol_error, "DPE"),
        (flags.upstream_max_stream_duration_reached, "UMSDR"),
        (flags.response_from_cache_filter, "RFCF"),
        (flags.no_filter_config_found, "NFCF"),
        (flags.duration_timeout, "DT"),
        (flags.upstream_protocol_error, "UPE"),
        (flags.no_cluster_found, "NC"),
        (flags.overload_manager, "OM"),
        (flags.dns_resolution_failure, "DF"),
        (flags.downstream_remote_reset, "DR"),
    ];
    let names: Vec<_> = all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect();
    if names.is_empty() { "-".to_owned() } else { names.join(",") }
}

fn without_credentials(mut target: String) -> String {
    types::secrets::redact_query(&mut target);
    target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_of_a_tunnel_is_not_its_latency() {
        use RequestMethod::{Connect, Get};
        for (method, value, expected) in [(Get, 200, 60_000_000), (Get, 101, 5), (Connect, 200, 5)] {
            let mut entry = HttpAccessLogEntry::default();
            entry.request.get_or_insert_default().request_method = method.into();
            entry.response.get_or_insert_default().response_code = Some(pb::UInt32Value { value });
            let properties = entry.common_properties.get_or_insert_default();
            properties.duration = Some(pb::Duration { seconds: 60, nanos: 0 });
            properties.time_to_first_downstream_tx_byte = Some(pb::Duration { seconds: 0, nanos: 5000 });
            let traffic = crate::requests::envoy::edge(&http(entry, &TrafficPeer::default())).traffic.expect("set");
            assert_eq!(traffic.duration_micros, expected);
            assert_eq!(traffic.latencies, [(proto::latency_bucket(expected), 1)].into());
        }
    }

    #[test]
    fn an_outbound_request_names_the_destination_workload() {
        let own = TrafficPeer { app: "productpage".into(), ..TrafficPeer::default() };
        let tags = [(DIRECTION, "outbound"), (DESTINATION, "reviews-v3;default;reviews;v3;")];
        let common = AccessLogCommon {
            upstream_cluster: "outbound|9080||reviews.default.svc.cluster.local".into(),
            custom_tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            duration: Some(pb::Duration { seconds: 1, nanos: 5000 }),
            response_flags: Some(ResponseFlags { upstream_request_timeout: true, ..ResponseFlags::default() }),
            ..AccessLogCommon::default()
        };
        let entry = HttpAccessLogEntry { common_properties: Some(common), ..HttpAccessLogEntry::default() };
        let found = http(entry, &own);
        let destination = found.destination.expect("set");
        assert_eq!(
            [destination.service, destination.workload, destination.version],
            ["reviews.default.svc.cluster.local", "reviews-v3", "v3"]
        );
        assert_eq!((found.source, found.inbound, found.mutual_tls), (Some(own), false, true));
        assert_eq!((found.duration_micros, found.response_flags.as_str()), (1_000_005, "UT"));
    }
}

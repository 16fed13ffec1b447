use std::net::Ipv4Addr;

use prost::Message;
use proto::envoy::config::trace::v3::tracing;

use super::*;
use crate::{
    compile::{CompiledMesh, ResourceType},
    proxy::{Inbound, TcpOutbound},
    testing::{BOOKINFO, gateway, mesh, sidecar, trust_domain},
};

const TELEMETRY: &str = "---
apiVersion: meshstore.io/v1
kind: TelemetryBackend
metadata: {name: otel}
spec: {otlp: {endpoint: 'http://otel:4317'}}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh, namespace: istio-system}
spec:
  tracing:
  - randomSamplingPercentage: 50
    useRequestIdForTraceSampling: false
    customTags: {agent: {header: {name: user-agent}}, region: {literal: {value: eu}}, path: {formatter: {value: '%REQ(:PATH)%'}}, host: {environment: {name: HOSTNAME, defaultValue: x}}}
  accessLogging:
  - providers: [{name: otel}]
    filter: {expression: response.code >= 400}
  - providers: [{name: envoy}]
    match: {mode: SERVER}
  metrics:
  - overrides:
    - {match: {metric: REQUEST_COUNT, mode: SERVER}, tagOverrides: {operation: {value: request.url_path}, version: {operation: REMOVE}}}
";

fn ratings() -> Proxy {
    let inbound = |name: &str, port, app_port| Inbound {
        name: name.to_owned(),
        protocol: String::new(),
        bind: Ipv4Addr::LOCALHOST.into(),
        port,
        app_port,
    };
    let outbound =
        TcpOutbound { bind: Ipv4Addr::LOCALHOST.into(), port: 3000, host: "ratings".to_owned(), service_port: 27017 };
    Proxy {
        inbound: vec![inbound("http", 20001, 9080), inbound("tcp-db", 20002, 27017)],
        tcp_outbound: vec![outbound],
        ..sidecar("ratings")
    }
}

fn listeners(text: &str, proxy: &Proxy) -> Vec<Listener> {
    let config = CompiledMesh::new(mesh(text), &trust_domain(), None).for_proxy(proxy, None);
    let resources = config.resources(ResourceType::Listener).iter();
    resources.map(|resource| Listener::decode(&resource.body.value[..]).expect("a listener")).collect()
}

/// The packed message, if it is of this type.
fn unpack<M: prost::Name + Default>(packed: &Any) -> Option<M> {
    (packed.type_url == M::type_url()).then(|| M::decode(&packed.value[..]).expect("what was encoded"))
}

/// The tracing of a listener, and the names and files of its logs.
fn reported(listener: &Listener) -> (Option<Tracing>, Vec<String>) {
    let log = |log: &AccessLog| {
        let Some(access_log::ConfigType::TypedConfig(config)) = &log.config_type else { panic!("{log:?}") };
        let common = if let Some(http) = unpack::<HttpGrpcAccessLogConfig>(config) {
            http.common_config
        } else if let Some(tcp) = unpack::<TcpGrpcAccessLogConfig>(config) {
            tcp.common_config
        } else {
            return unpack::<FileAccessLog>(config).expect("a file").path;
        };
        common.expect("set").log_name
    };
    let filters = listener.filter_chains.iter().flat_map(|chain| &chain.filters);
    let mut found = filters.filter_map(|filter| {
        let Some(filter::ConfigType::TypedConfig(config)) = &filter.config_type else { return None };
        if let Some(manager) = unpack::<HttpConnectionManager>(config) {
            return Some((manager.tracing, manager.access_log));
        }
        unpack::<TcpProxy>(config).map(|proxy| (None, proxy.access_log))
    });
    let (tracing, logs) = found.next_back().expect("a filter");
    (tracing, logs.iter().map(log).collect())
}

#[test]
fn our_proxy_has_access_logs_only_if_a_resource_configures_them() {
    let logs = |text: &str, proxy: &Proxy| {
        listeners(text, proxy).iter().map(|listener| reported(listener).1.join(",")).collect::<Vec<_>>()
    };
    assert_eq!(logs(BOOKINFO, &ratings()), [""; 4]);
    assert_eq!(logs(BOOKINFO, &Proxy { client: crate::Client::Envoy, ..ratings() }), ["meshstore"; 4]);
    let text = format!("{BOOKINFO}{TELEMETRY}");
    // The HTTP proxy, the port 3000 to a database, and the ports of the workload.
    assert_eq!(logs(&text, &ratings()), ["otel", "/dev/stdout,otel", "/dev/stdout,otel", "otel"]);
    assert_eq!(logs(&text, &Proxy { client: crate::Client::Envoy, ..gateway() }), ["otel,meshstore"]);
}

#[test]
fn spans_go_to_the_control_plane_with_the_name_of_their_backend() {
    let text = format!("{BOOKINFO}{TELEMETRY}");
    let listeners = listeners(&text, &gateway());
    let (tracing, _) = reported(&listeners[0]);
    let tracing = tracing.expect("traced");
    assert_eq!(tracing.random_sampling, Some(Percent { value: 50.0 }));
    let tags: Vec<_> = tracing.custom_tags.iter().map(|tag| &*tag.tag).collect();
    assert_eq!(tags[..4], ["agent", "host", "istio.canonical_revision", "istio.canonical_service"]);
    let Some(tracing::http::ConfigType::TypedConfig(config)) = tracing.provider.expect("a tracer").config_type else {
        panic!()
    };
    let tracer: OpenTelemetryConfig = unpack(&config).expect("OpenTelemetry");
    let service = tracer.grpc_service.expect("a gRPC service");
    assert_eq!((&*service.initial_metadata[0].key, &*service.initial_metadata[0].value), (BACKENDS, "otel"));
    // Without a backend, spans would have no destination.
    let without = TELEMETRY
        .replace("{otlp: {endpoint: 'http://otel:4317'}}", "{otlp: {endpoint: 'http://otel:4317'}, signals: [logs]}");
    assert_eq!(reported(&self::listeners(&format!("{BOOKINFO}{without}"), &gateway())[0]).0, None);
}

use std::net::Ipv4Addr;

use prost::Message;
use proto::{
    envoy::{
        config::{
            accesslog::v3::{AccessLog, access_log},
            listener::v3::{Listener, filter},
        },
        extensions::{
            access_loggers::{
                file::v3::FileAccessLog,
                grpc::v3::{HttpGrpcAccessLogConfig, TcpGrpcAccessLogConfig},
            },
            filters::network::{
                http_connection_manager::v3::{HttpConnectionManager, http_connection_manager::Tracing},
                tcp_proxy::v3::TcpProxy,
            },
        },
    },
    google::protobuf::Any,
};

use crate::{
    compile::{CompiledMesh, ResourceType},
    proxy::{Inbound, Proxy, TcpOutbound},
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
fn requests_are_traced_only_if_a_backend_accepts_spans() {
    let is_traced =
        |telemetry: &str| reported(&listeners(&format!("{BOOKINFO}{telemetry}"), &gateway())[0]).0.is_some();
    assert!(is_traced(TELEMETRY));
    assert!(!is_traced(&TELEMETRY.replace("4317'}}", "4317'}, signals: [logs]}")));
}

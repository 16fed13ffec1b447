//! Traces, access logs and taps.

use std::sync::atomic::Ordering::Relaxed;

use http::Response;
use proto::{
    envoy::{
        config::{
            accesslog::v3::{
                AccessLog, AccessLogFilter, ExtensionFilter, access_log, access_log_filter, extension_filter,
            },
            core::v3::{
                GrpcService, HeaderValue, Metadata, SubstitutionFormatString, TrafficDirection,
                grpc_service::{EnvoyGrpc, TargetSpecifier},
                substitution_format_string,
            },
            listener::v3::Listener,
            route::v3::{RetryPolicy, RouteAction},
            trace::v3::{
                OpenTelemetryConfig,
                tracing::{Http, http::ConfigType},
            },
        },
        extensions::{
            access_loggers::{
                file::v3::{FileAccessLog, file_access_log::AccessLogFormat},
                filters::cel::v3::ExpressionFilter,
                grpc::v3::{CommonGrpcAccessLogConfig, HttpGrpcAccessLogConfig},
            },
            filters::network::http_connection_manager::v3::{HttpConnectionManager, http_connection_manager::Tracing},
        },
        r#type::v3::Percent,
    },
    google::protobuf::{ListValue, Struct, Value, value::Kind},
    mesh::{TapConfig, TapFilter},
    opentelemetry::trace::v1::{Span, span::SpanKind},
};
use tempfile::tempdir;

use crate::{
    app::{App, free_port, full, get, local},
    mesh::{Mesh, Proxy, eventually},
    observer::attribute,
    resources::{any, assignment, cluster, forward, http_listener, manager, on_prefix, route_to, strings, table},
    routing::Fixture,
};

fn control_plane_grpc_service() -> GrpcService {
    let grpc = EnvoyGrpc { cluster_name: "mesh".to_owned(), ..Default::default() };
    let metadata = HeaderValue { key: "x-to".to_owned(), value: "tempo".to_owned(), ..Default::default() };
    let initial_metadata = vec![metadata];
    GrpcService { target_specifier: Some(TargetSpecifier::EnvoyGrpc(grpc)), initial_metadata, ..Default::default() }
}

/// A connection manager that samples this percentage of new traces.
fn traced(routes: &str, percent: f64) -> HttpConnectionManager {
    let config = OpenTelemetryConfig { grpc_service: Some(control_plane_grpc_service()), ..Default::default() };
    let provider = Http { name: "otel".to_owned(), config_type: Some(ConfigType::TypedConfig(any(&config))) };
    let random_sampling = Some(Percent { value: percent });
    let tracing = Tracing { provider: Some(provider), random_sampling, ..Default::default() };
    HttpConnectionManager { tracing: Some(tracing), ..manager(routes) }
}

/// An application that calls another one by the port of its sidecar, and propagates one header.
async fn forwarding(header: &'static str, port: u16) -> App {
    App::start(move |request, _| {
        Box::pin(async move {
            let value = request.headers().get(header).map(|value| value.to_str().unwrap().to_owned());
            let headers: Vec<_> = value.iter().map(|value| (header, value.as_str())).collect();
            let response = get(local(port), "/leaf", &headers).await.unwrap();
            Response::builder().status(response.status).body(full(response.body)).unwrap()
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_through_several_services_is_one_trace() {
    for header in ["traceparent", "b3"] {
        let mesh = Mesh::start();
        let dir = tempdir().unwrap();
        let leaf = App::echo("leaf").await;
        let [first, inbound, second] = [free_port(), free_port(), free_port()];
        let middle = forwarding(header, second).await;
        let state = &mesh.state;
        for (proxy, name, address) in [
            ("client", "middle", local(inbound)),
            ("server", "local", middle.address),
            ("server", "leaf", leaf.address),
        ] {
            state.put_for(proxy, name, &cluster(name));
            state.put_for(proxy, name, &assignment(name, &[address]));
            state.put_for(proxy, name, &table(name, vec![route_to(name)]));
        }
        state.put_for("client", "out", &http_listener("out", first, &traced("middle", 100.0)));
        // Only the first proxy makes the sampling decision.
        let inbound_listener = http_listener("in", inbound, &traced("local", 0.0));
        let inbound_listener = Listener { traffic_direction: TrafficDirection::Inbound.into(), ..inbound_listener };
        state.put_for("server", "in", &inbound_listener);
        state.put_for("server", "out-2", &http_listener("out-2", second, &traced("leaf", 0.0)));
        let proxies =
            [Proxy::ready(mesh.config("client", &dir)).await, Proxy::ready(mesh.config("server", &dir)).await];

        assert_eq!(get(local(first), "/page?x=1", &[]).await.unwrap().status, 200);
        eventually("three spans", async || state.observed.spans.lock().unwrap().len() == 3).await;
        let mut spans = state.observed.spans.lock().unwrap().clone();
        spans.sort_by_key(|(_, _, span)| span.start_time_unix_nano);
        let [one, two, three] = <[_; 3]>::try_from(spans).unwrap();
        let kinds = [&one, &two, &three].map(|(service, _, span)| (service.as_str(), span.kind()));
        let expected = [
            ("client.default", SpanKind::Client),
            ("server.default", SpanKind::Server),
            ("server.default", SpanKind::Client),
        ];
        assert_eq!(kinds, expected);
        assert_eq!(one.1.get("x-to").unwrap(), "tempo");
        let [one, two, three] = [one.2, two.2, three.2];
        assert!(one.parent_span_id.is_empty() && one.trace_id == two.trace_id && one.trace_id == three.trace_id);
        assert_eq!((&two.parent_span_id, &three.parent_span_id), (&one.span_id, &two.span_id), "{header}");
        let has = |span: &Span, name, value| assert_eq!(attribute(&span.attributes, name), value, "{name}");
        has(&two, "url.path", "/page");
        has(&two, "http.response.status_code", "200");
        has(&three, "upstream_cluster", "leaf");
        for proxy in proxies {
            proxy.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_attempt_is_a_span() {
    let failing = App::start(|_, earlier| {
        let status = if earlier == 0 { 503 } else { 200 };
        Box::pin(async move { Response::builder().status(status).body(full("")).unwrap() })
    });
    let policy = RetryPolicy { retry_on: "5xx".to_owned(), ..Default::default() };
    let route = on_prefix("/", RouteAction { retry_policy: Some(policy), ..forward("a") });
    let fixture = Fixture::with(vec![route], failing.await, App::echo("b").await).await;
    let state = &fixture.mesh.state;
    state.put("http", &http_listener("http", fixture.port, &traced("routes", 100.0)));
    let spans = || state.observed.spans.lock().unwrap().iter().map(|(_, _, span)| span.clone()).collect::<Vec<_>>();
    eventually("a request is traced", async || {
        fixture.a.hits.store(0, Relaxed);
        get(local(fixture.port), "/", &[]).await.unwrap().status == 200 && spans().len() > 1
    })
    .await;
    let spans = spans();
    let seen = |span: &Span| {
        let text = |name| attribute(&span.attributes, name);
        (text("http.response.status_code"), text("http.request.resend_count"), span.status.is_some())
    };
    assert_eq!(seen(&spans[0]), ("503".to_owned(), String::new(), true));
    assert_eq!(seen(&spans[1]), ("200".to_owned(), "1".to_owned(), false));
    assert_eq!(spans[0].trace_id, spans[1].trace_id);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unsampled_flag_is_propagated_and_other_requests_keep_their_headers() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let sent = async |name: &str| {
        let response = get(local(fixture.port), "/", &[]).await.unwrap();
        response.body.lines().find_map(|line| Some(line.strip_prefix(&format!("{name}: "))?.to_owned()))
    };
    assert_eq!(sent("traceparent").await, None, "without tracing, headers pass as they are");
    state.put("http", &http_listener("http", fixture.port, &traced("routes", 0.0)));
    eventually("no trace is sampled", async || sent("traceparent").await.is_some_and(|text| text.ends_with("-00")))
        .await;
    assert_eq!(sent("b3").await.as_deref(), Some("0"));
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_logged_to_the_configured_sinks() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let path = fixture.dir.path().join("access.log");
    let fields = strings(&[("path", "%REQ(:PATH)%"), ("code", "%RESPONSE_CODE%"), ("trace", "%TRACE_ID%")]);
    let format = substitution_format_string::Format::JsonFormat(fields);
    let format = SubstitutionFormatString { format: Some(format), ..Default::default() };
    let file = FileAccessLog {
        path: path.to_str().unwrap().to_owned(),
        access_log_format: Some(AccessLogFormat::LogFormat(format)),
    };
    let filter = ExpressionFilter { expression: "request.path != '/quiet'".to_owned(), ..Default::default() };
    let filter = ExtensionFilter {
        name: "cel".to_owned(),
        config_type: Some(extension_filter::ConfigType::TypedConfig(any(&filter))),
    };
    let filter = access_log_filter::FilterSpecifier::ExtensionFilter(filter);
    let common = CommonGrpcAccessLogConfig {
        log_name: "loki".to_owned(),
        grpc_service: Some(control_plane_grpc_service()),
        ..Default::default()
    };
    let backend = HttpGrpcAccessLogConfig { common_config: Some(common), ..Default::default() };
    let log =
        |config| AccessLog { config_type: Some(access_log::ConfigType::TypedConfig(config)), ..Default::default() };
    let filtered = AccessLog { filter: Some(AccessLogFilter { filter_specifier: Some(filter) }), ..log(any(&file)) };
    let manager = HttpConnectionManager { access_log: vec![filtered, log(any(&backend))], ..manager("routes") };
    state.put("http", &http_listener("http", fixture.port, &manager));

    let logged = || state.observed.requests.lock().unwrap().clone();
    eventually("the log is in use", async || {
        get(local(fixture.port), "/quiet", &[]).await.unwrap();
        !logged().is_empty()
    })
    .await;
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    get(local(fixture.port), "/loud", &[("traceparent", &format!("00-{trace}-00f067aa0ba902b7-00"))]).await.unwrap();
    let line = format!("{{\"code\":200,\"path\":\"/loud\",\"trace\":\"{trace}\"}}\n");
    eventually("only one request passes the filter", async || {
        std::fs::read_to_string(&path).is_ok_and(|text| text == line)
    })
    .await;
    eventually("the backend gets all", async || logged().iter().any(|request| request.path == "/loud")).await;
    let request = logged().pop().unwrap();
    assert_eq!((request.providers, request.trace_id.as_str()), (vec!["loki".to_owned()], trace));
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_tapped_requests_are_sent() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let filters = vec![TapFilter { path_prefix: "/seen".to_owned(), ..Default::default() }];
    state.observed.taps.send_replace(TapConfig { filters, rate_max: 1_000 });
    let seen = || state.observed.requests.lock().unwrap().clone();
    eventually("the request is sent", async || {
        get(local(fixture.port), "/unseen", &[]).await.unwrap();
        get(local(fixture.port), "/seen", &[("user-agent", "curl")]).await.unwrap();
        !seen().is_empty()
    })
    .await;
    let requests = seen();
    assert!(requests.iter().all(|request| request.path == "/seen" && request.providers.is_empty()), "{requests:?}");
    let first = &requests[0];
    assert_eq!((first.response_code, first.user_agent.as_str(), first.method.as_str()), (200, "curl", "GET"));
    state.observed.taps.send_replace(TapConfig::default());
    let admin = fixture.proxy.admin.to_string();
    eventually("a report has the metrics address", async || {
        state.observed.reports.lock().unwrap().iter().any(|report| report.metrics_address == admin)
    })
    .await;
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_applies_metric_and_tag_overrides() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let operation = "request.url_path.startsWith('/v1/') ? 'v1' : 'other'";
    let mut count = strings(&[("metric", "REQUEST_COUNT")]);
    let mut tags = strings(&[("request_operation", operation)]);
    tags.fields.insert("response_flags".to_owned(), Value { kind: Some(Kind::NullValue(0)) });
    count.fields.insert("tags".to_owned(), Value { kind: Some(Kind::StructValue(tags)) });
    let mut size = strings(&[("metric", "REQUEST_SIZE")]);
    size.fields.insert("disabled".to_owned(), Value { kind: Some(Kind::BoolValue(true)) });
    let values = [count, size].map(|fields| Value { kind: Some(Kind::StructValue(fields)) }).to_vec();
    let metrics = Value { kind: Some(Kind::ListValue(ListValue { values })) };
    let stats_config = Struct { fields: [("metrics".to_owned(), metrics)].into() };
    let metadata = Metadata { filter_metadata: [("meshstore".to_owned(), stats_config)].into(), ..Default::default() };
    let listener = http_listener("http", fixture.port, &manager("routes"));
    fixture.mesh.state.put("http", &Listener { metadata: Some(metadata), ..listener });

    let counted = async |name: &str, label: &str| {
        let metrics = fixture.proxy.metrics().await;
        metrics
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(label))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let name = "istio_requests_total";
    eventually("the label is there", async || {
        get(local(fixture.port), "/v1/books", &[]).await.unwrap();
        !counted(name, "request_operation=\"v1\"").await.is_empty()
    })
    .await;
    get(local(fixture.port), "/v2/books", &[]).await.unwrap();
    let other = counted(name, "request_operation=\"other\"").await;
    assert!(other.len() == 1 && other[0].ends_with(" 1") && !other[0].contains("response_flags"), "{other:?}");
    // Requests before the change keep their labels, and their sizes.
    let sizes = counted("istio_request_bytes_count", "").await;
    let durations = counted("istio_request_duration_milliseconds_count", "response_flags").await;
    assert!(sizes.len() <= 1 && durations.len() == 1, "{sizes:?} {durations:?}");
    fixture.proxy.stop().await;
}

//! The HTTP API: JSON gateway, health, version and metrics.
//!
//! All expected responses come from etcd 3.5.30. `harness/server.rs` says how to run these tests against etcd itself.
//! IDs and terms are ignored, since they differ between clusters.

mod tls;

use std::{future::poll_fn, time::Duration};

use bytes::Bytes;
use harness::{Server, free_port, listening};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(20);

struct HttpClient {
    endpoint: String,
    client: Client<HttpConnector, Full<Bytes>>,
}

struct HttpResponse {
    status: StatusCode,
    headers: HeaderMap,
    text: String,
}

impl HttpClient {
    fn new(endpoint: String) -> Self {
        Self { endpoint, client: Client::builder(TokioExecutor::new()).build_http() }
    }

    /// A client for HTTP/2 in plaintext (h2c).
    fn http2(endpoint: String) -> Self {
        Self { endpoint, client: Client::builder(TokioExecutor::new()).http2_only(true).build_http() }
    }

    async fn open(&self, method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> http::Response<Incoming> {
        let mut request = Request::builder().method(method).uri(format!("http://{}{path}", self.endpoint));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).unwrap();
        timeout(TIMEOUT, self.client.request(request)).await.expect("in time").unwrap()
    }

    async fn send(&self, method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> HttpResponse {
        let (head, body) = self.open(method, path, headers, body).await.into_parts();
        let body = timeout(TIMEOUT, body.collect()).await.expect("in time").unwrap().to_bytes();
        HttpResponse { status: head.status, headers: head.headers, text: String::from_utf8(body.to_vec()).unwrap() }
    }

    async fn get(&self, path: &str) -> HttpResponse {
        self.send(Method::GET, path, &[], "").await
    }

    async fn post(&self, path: &str, body: &str) -> HttpResponse {
        self.send(Method::POST, path, &[], body).await
    }
}

impl HttpResponse {
    /// The JSON without IDs, terms and fields that only meshstore has.
    fn json(&self) -> Value {
        let mut value: Value = serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {:?}", self.text));
        mask(&mut value);
        value
    }
}

fn mask(value: &mut Value) {
    let Value::Object(fields) = value else { return };
    if let Some(Value::Object(header)) = fields.get_mut("header") {
        header.retain(|name, _| name == "revision");
    }
    // etcd 3.5 repeats `message` in this field; 3.6 does not.
    if fields.contains_key("code") {
        fields.remove("error");
    }
    for inner in fields.values_mut() {
        mask(inner);
    }
}

fn at(revision: i64) -> Value {
    json!({ "revision": revision.to_string() })
}

/// Requests in order, with the expected responses: path, body, status, response body.
fn requests() -> Vec<(&'static str, &'static str, u16, Value)> {
    let pair = |revision: &str, version: &str, value: &str| json!({ "key": "Zm9v", "create_revision": "2", "mod_revision": revision, "version": version, "value": value });
    let error = |code: i32, message: &str| json!({ "code": code, "message": message });
    vec![
        ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#, 200, json!({ "header": at(2) })),
        (
            "kv/range",
            r#"{"key":"Zm9v"}"#,
            200,
            json!({ "header": at(2), "kvs": [pair("2", "1", "YmFy")], "count": "1" }),
        ),
        ("kv/range", r#"{"key":"bm9wZQ=="}"#, 200, json!({ "header": at(2) })),
        ("kv/range", "", 400, error(3, "etcdserver: key is not provided")),
        ("kv/range", r#"{"key":null}"#, 400, error(3, "etcdserver: key is not provided")),
        ("kv/range", "{", 400, error(3, "unexpected EOF")),
        (
            "kv/range",
            r#"{"key":"Zm9v","revision":"99"}"#,
            400,
            error(11, "etcdserver: mvcc: required revision is a future revision"),
        ),
        (
            "kv/range",
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","sortOrder":"DESCEND","sort_target":1,"colour":1}"#,
            200,
            json!({ "header": at(2), "kvs": [pair("2", "1", "YmFy")], "count": "1" }),
        ),
        (
            "kv/put",
            r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#,
            200,
            json!({ "header": at(3), "prev_kv": pair("2", "1", "YmFy") }),
        ),
        (
            "kv/txn",
            r#"{"compare":[{"key":"Zm9v","result":"EQUAL","target":"VALUE","value":"YmF6"}],
                "success":[{"request_put":{"key":"Zm9v","value":"MQ=="}},{"requestRange":{"key":"Zm9v","countOnly":true}}]}"#,
            200,
            json!({ "header": at(4), "succeeded": true, "responses": [
                { "response_put": { "header": at(4) } },
                { "response_range": { "header": at(4), "count": "1" } },
            ] }),
        ),
        ("kv/deleterange", r#"{"key":"Zm9v"}"#, 200, json!({ "header": at(5), "deleted": "1" })),
        ("kv/deleterange", r#"{"key":"Zm9v"}"#, 200, json!({ "header": at(5) })),
        ("kv/compaction", r#"{"revision":3}"#, 200, json!({ "header": at(5) })),
        (
            "kv/compaction",
            r#"{"revision":"3"}"#,
            400,
            error(11, "etcdserver: mvcc: required revision has been compacted"),
        ),
        ("lease/grant", r#"{"ID":"77","TTL":60}"#, 200, json!({ "header": at(5), "ID": "77", "TTL": "60" })),
        ("lease/grant", r#"{"ID":"77","TTL":60}"#, 400, error(9, "etcdserver: lease already exists")),
        ("lease/leases", "{}", 200, json!({ "header": at(5), "leases": [{ "ID": "77" }] })),
        ("kv/lease/leases", "", 200, json!({ "header": at(5), "leases": [{ "ID": "77" }] })),
        ("kv/put", r#"{"key":"bA==","lease":78}"#, 404, error(5, "etcdserver: requested lease not found")),
        ("lease/timetolive", r#"{"ID":"78"}"#, 200, json!({ "header": at(5), "ID": "78", "TTL": "-1" })),
        ("kv/lease/revoke", r#"{"ID":77}"#, 200, json!({ "header": at(5) })),
        ("lease/revoke", r#"{"ID":77}"#, 404, error(5, "etcdserver: requested lease not found")),
        ("kv/nothing", "{}", 404, error(5, "Not Found")),
    ]
}

#[tokio::test]
async fn the_gateway_responds_as_etcd_does() {
    let server = Server::start_with(&["--cors", "*"]).await;
    for (http, prefix) in
        [(HttpClient::new(server.endpoint()), "/v3/"), (HttpClient::http2(server.endpoint()), "/v3beta/")]
    {
        let is_first = prefix == "/v3/";
        for (path, body, status, expected) in requests() {
            // In the second round only requests without side effects have the same response, and lease 77 no longer
            // exists.
            if !is_first && (status == 200 || path == "lease/grant") {
                continue;
            }
            let response = http.post(&format!("{prefix}{path}"), body).await;
            assert_eq!((response.status.as_u16(), response.json()), (status, expected), "{path} {body}");
            assert_eq!(response.headers["content-type"], "application/json", "{path} {body}");
            assert_eq!(response.headers["access-control-allow-origin"], "*", "{path} {body}");
        }
        if std::env::var("MESHSTORE_TEST_ETCD").is_ok() {
            break; // etcd has no HTTP/2 without TLS
        }
    }
}

#[tokio::test]
async fn only_post_is_allowed() {
    let server = Server::start_with(&["--cors", "*"]).await;
    let http = HttpClient::new(server.endpoint());
    let response = http.get("/v3/kv/range").await;
    assert_eq!(
        (response.status.as_u16(), response.json()),
        (501, json!({ "code": 12, "message": "Method Not Allowed" }))
    );
    let preflight = http.send(Method::OPTIONS, "/v3/kv/range", &[("origin", "https://a")], "").await;
    assert_eq!((preflight.status.as_u16(), preflight.text.as_str()), (200, ""));
    assert_eq!(preflight.headers["access-control-allow-methods"], "POST, GET, OPTIONS, PUT, DELETE");
    for (path, status) in [("/", 404), ("/v3alpha/kv/range", 404), ("/readyz/nothing", 404)] {
        let response = http.get(path).await;
        assert_eq!((response.status.as_u16(), response.text.as_str()), (status, "404 page not found\n"), "{path}");
    }
}

#[tokio::test]
async fn a_watch_sends_one_line_for_each_message() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    http.post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    let create = r#"{"create_request":{"key":"Zm9v","start_revision":"2"}}"#;
    let mut lines = Lines(http.open(Method::POST, "/v3/watch", &[], create).await.into_body(), Vec::new());
    assert_eq!(lines.next().await, json!({ "result": { "header": at(2), "created": true } }));
    let kv = json!({ "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy" });
    assert_eq!(lines.next().await, json!({ "result": { "header": at(2), "events": [{ "kv": kv }] } }));
    http.post("/v3/kv/deleterange", r#"{"key":"Zm9v"}"#).await;
    let delete_event = json!({ "type": "DELETE", "kv": { "key": "Zm9v", "mod_revision": "3" } });
    assert_eq!(lines.next().await, json!({ "result": { "header": at(3), "events": [delete_event] } }));
}

#[tokio::test]
async fn keep_alive_responses_arrive_in_order() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    http.post("/v3/lease/grant", r#"{"ID":"77","TTL":60}"#).await;
    let response = http.post("/v3/lease/keepalive", r#"{"ID":77}{"ID":"78"}"#).await;
    let lines: Vec<Value> = response
        .text
        .lines()
        .map(|line| HttpResponse { text: line.to_owned(), ..response.without_body() }.json())
        .collect();
    let renewed = json!({ "result": { "header": at(1), "ID": "77", "TTL": "60" } });
    assert_eq!(lines, [renewed, json!({ "result": { "header": at(1), "ID": "78" } })]);
    assert_eq!(http.post("/v3/lease/keepalive", "").await.text, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_range_is_one_json_object() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    // Four characters of Base64 encode three zero bytes.
    let value = "AAAA".repeat(40_000);
    for key in 1000..1030 {
        http.post("/v3/kv/put", &json!({ "key": key.to_string(), "value": value }).to_string()).await;
    }
    let cases = [("", 30, Value::Null), (r#","limit":"100""#, 30, Value::Null), (r#","limit":"20""#, 20, json!(true))];
    for (limit, keys, more) in cases {
        let response =
            http.post("/v3/kv/range", &format!(r#"{{"key":"AA==","range_end":"AA=="{limit}}}"#)).await.json();
        let kvs = response["kvs"].as_array().unwrap();
        assert!(kvs.len() == keys && kvs.iter().all(|kv| kv["value"] == value), "{limit}: {} keys", kvs.len());
        assert_eq!((&response["count"], &response["more"]), (&json!("30"), &more), "{limit}");
        assert_eq!(response["header"]["revision"], "31", "{limit}");
    }
    let newest =
        r#"{"key":"AA==","range_end":"AA==","sort_target":"MOD","sort_order":"DESCEND","min_mod_revision":"3"}"#;
    let newest = http.post("/v3/kv/range", newest).await.json();
    let written: Vec<_> = newest["kvs"].as_array().unwrap().iter().map(|kv| kv["mod_revision"].clone()).collect();
    assert_eq!(written, (3..=31).rev().map(|revision| json!(revision.to_string())).collect::<Vec<_>>());
    assert_eq!(newest["count"], "30");
    let future = http.post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","revision":"99"}"#).await;
    assert_eq!(future.status, StatusCode::BAD_REQUEST, "{}", future.text);
}

#[tokio::test]
async fn requests_before_an_invalid_one_are_served_first() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    http.post("/v3/lease/grant", r#"{"ID":"77","TTL":60}"#).await;
    let broken = json!({ "error": { "code": 3, "message": "unexpected EOF" } });
    let renewed = json!({ "result": { "header": at(1), "ID": "77", "TTL": "60" } });
    for (body, renewals) in [(r#"{"ID":77}{"ID":77}{"ID""#, 2), (r#"{"ID":77}{"ID""#, 1), (r#"{"ID""#, 0)] {
        let response = http.post("/v3/lease/keepalive", body).await;
        let lines: Vec<Value> = response
            .text
            .lines()
            .map(|line| HttpResponse { text: line.to_owned(), ..response.without_body() }.json())
            .collect();
        let expected: Vec<_> = std::iter::repeat_n(&renewed, renewals).chain([&broken]).cloned().collect();
        assert_eq!(lines, expected, "{body}");
    }
    let create = r#"{"create_request":{"key":"Zm9v"}}{"create_request":{"key":17}}"#;
    let mut lines = Lines(http.open(Method::POST, "/v3/watch", &[], create).await.into_body(), Vec::new());
    assert_eq!(lines.next().await, json!({ "result": { "header": at(1), "created": true } }));
    assert_eq!(lines.next().await["error"]["code"], 3);
}

impl HttpResponse {
    fn without_body(&self) -> Self {
        Self { status: self.status, headers: self.headers.clone(), text: String::new() }
    }
}

/// A streaming response.
struct Lines(Incoming, Vec<u8>);

impl Lines {
    async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = self.1.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.1.drain(..=end).collect();
                let mut value = serde_json::from_slice(&line).unwrap();
                mask(&mut value);
                return value;
            }
            let frame =
                timeout(TIMEOUT, self.0.frame()).await.expect("in time").expect("the stream was closed").unwrap();
            self.1.extend_from_slice(&frame.into_data().unwrap());
        }
    }
}

#[tokio::test]
async fn probes_respond_as_in_etcd() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    let healthy = r#"{"health":"true","reason":""}"#;
    for (path, status, text) in [
        ("/health", 200, healthy),
        ("/health?serializable=true", 200, healthy),
        ("/health?exclude=NOSPACE&exclude=CORRUPT", 200, healthy),
        ("/livez", 200, "ok\n"),
        ("/livez?verbose", 200, "[+]serializable_read ok\nok\n"),
        ("/livez/serializable_read", 200, "ok\n"),
        ("/readyz", 200, "ok\n"),
        ("/readyz?exclude=nothing", 200, "ok\n"),
        ("/readyz/data_corruption?verbose", 200, "[+]data_corruption ok\nok\n"),
    ] {
        let response = http.get(path).await;
        assert_eq!((response.status.as_u16(), response.text.as_str()), (status, text), "{path}");
    }
    for path in ["/health", "/version", "/livez", "/readyz/data_corruption"] {
        let response = http.post(path, "").await;
        assert_eq!((response.status.as_u16(), response.text.as_str()), (405, "Method Not Allowed\n"), "{path}");
        assert_eq!(response.headers["allow"], "GET, HEAD", "{path}");
        let head = http.send(Method::HEAD, path, &[], "").await;
        assert_eq!((head.status.as_u16(), head.text.as_str()), (200, ""), "{path}");
    }
    let verbose = http.get("/readyz?verbose&exclude=linearizable_read").await.text;
    let mut checks: Vec<_> = verbose.lines().collect();
    checks.sort_unstable();
    assert_eq!(checks, ["[+]data_corruption ok", "[+]non_learner ok", "[+]serializable_read ok", "ok"]);
    let version = http.get("/version").await.json();
    assert!(version["etcdserver"].is_string() && version["etcdcluster"].is_string(), "{version}");
}

/// Metrics that etcd's own alerts and dashboards use.
const DASHBOARDS: [&str; 17] = [
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_debugging_mvcc_watcher_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "process_resident_memory_bytes",
];

#[tokio::test]
async fn metrics_have_the_names_that_dashboards_use() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    http.post("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    http.post("/v3/kv/put", "{}").await;
    let page = http.get("/metrics").await.text;
    for name in DASHBOARDS {
        assert!(page.lines().any(|line| line.starts_with(name)), "{name} is missing in\n{page}");
    }
    let value = |name: &str, labels: &[&str]| -> String {
        let of = |line: &&str| line.starts_with(name) && labels.iter().all(|label| line.contains(label));
        let line = page.lines().find(of).unwrap_or_else(|| panic!("no {name} {labels:?} in\n{page}"));
        line.rsplit_once(' ').unwrap().1.to_owned()
    };
    let put = r#"grpc_method="Put""#;
    assert_eq!(value("grpc_server_started_total", &[put]), "2");
    assert_eq!(value("grpc_server_handled_total", &[put, r#"grpc_code="OK""#]), "1");
    assert_eq!(value("grpc_server_handled_total", &[put, r#"grpc_code="InvalidArgument""#]), "1");
    assert_eq!(value("etcd_server_has_leader", &[]), "1");
    assert_eq!(value("etcd_debugging_mvcc_current_revision", &[]), "2");
    assert!(value("etcd_disk_wal_fsync_duration_seconds_count", &[]).parse::<u64>().unwrap() >= 1);
}

#[tokio::test]
async fn http_and_metrics_can_have_separate_ports() {
    let http_port = free_port();
    let probe_port = free_port();
    let http_url = format!("http://{http_port}");
    let probe_url = format!("http://{probe_port}");
    let flags = ["--listen-client-http-urls", &http_url, "--listen-metrics-urls", &probe_url];
    let server = Server::start_with(&flags).await;
    tokio::join!(listening(http_port), listening(probe_port));
    let http = HttpClient::new(http_port.to_string());
    let probes = HttpClient::new(probe_port.to_string());
    assert_eq!(http.post("/v3/kv/put", r#"{"key":"Zm9v"}"#).await.status, 200);
    assert_eq!(probes.get("/health").await.status, 200);
    assert_eq!(probes.get("/metrics").await.status, 200);
    assert_eq!(probes.post("/v3/kv/put", r#"{"key":"Zm9v"}"#).await.status, 404);
    drop(server);
}

#[tokio::test]
async fn plaintext_requests_need_an_allowed_host() {
    let server =
        Server::start_with(&["--host-whitelist", "127.0.0.1,etcd.example", "--cors", "https://ui.example"]).await;
    let http = HttpClient::new(server.endpoint());
    for (host, status) in [("etcd.example:2379", 200), ("127.0.0.1", 200), ("evil.example", 421)] {
        let response = http.send(Method::GET, "/version", &[("host", host)], "").await;
        assert_eq!(response.status.as_u16(), status, "{host}: {}", response.text);
    }
    for (origin, allowed) in [("https://ui.example", true), ("https://evil.example", false)] {
        let response = http.send(Method::GET, "/version", &[("origin", origin)], "").await;
        assert_eq!(response.status, if allowed { StatusCode::OK } else { StatusCode::FORBIDDEN }, "{origin}");
        assert_eq!(response.headers.contains_key("access-control-allow-origin"), allowed, "{origin}");
    }
}

type Headers<'a> = &'a [(&'a str, &'a str)];

/// Sends what browsers send for a page that a user opened on the member's host.
#[tokio::test]
async fn a_web_page_cannot_use_the_store() {
    let server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    let put = r#"{"key":"Zm9v","value":"YmFy"}"#;
    let page = ("origin", "https://evil.example");
    let port = server.endpoint().rsplit_once(':').unwrap().1.to_owned();
    let rebound = ("host", format!("evil.example:{port}"));
    let rebound = (rebound.0, rebound.1.as_str());
    let own_origin = format!("http://{}", rebound.1);
    let cases: [(&str, Method, Headers<'_>, u16); 6] = [
        ("a form", Method::POST, &[page, ("content-type", "text/plain")], 403),
        ("a form in a sandbox", Method::POST, &[("origin", "null"), ("content-type", "text/plain")], 403),
        ("fetch with JSON", Method::POST, &[page, ("content-type", "application/json")], 403),
        (
            "the preflight request before it",
            Method::OPTIONS,
            &[page, ("access-control-request-method", "POST"), ("access-control-request-headers", "content-type")],
            403,
        ),
        ("DNS rebinding", Method::POST, &[rebound, ("origin", &own_origin), ("content-type", "text/plain")], 421),
        ("reading by DNS rebinding", Method::GET, &[rebound], 421),
    ];
    for (what, method, headers, status) in cases {
        let path = if method == Method::GET { "/metrics" } else { "/v3/kv/put" };
        let response = http.send(method, path, headers, put).await;
        assert_eq!(response.status.as_u16(), status, "{what}: {}", response.text);
        assert!(!response.headers.contains_key("access-control-allow-origin"), "{what}");
    }
    let grpc = HttpClient::http2(server.endpoint());
    let range = ("/etcdserverpb.KV/Range", "\0\0\0\0\x03\n\x01a");
    let content = ("content-type", "application/grpc");
    let response = grpc.send(Method::POST, range.0, &[page, content], range.1).await;
    assert_eq!(response.status, StatusCode::FORBIDDEN, "{}", response.text);
    let response = grpc.open(Method::POST, range.0, &[content], range.1).await;
    assert_eq!(
        (response.status(), &response.headers()[content.0]),
        (StatusCode::OK, &content.1.parse::<http::HeaderValue>().unwrap())
    );

    let read = http.send(Method::POST, "/v3/kv/range", &[("content-type", "text/plain")], r#"{"key":"Zm9v"}"#).await;
    assert_eq!(read.json(), json!({ "header": at(1) }), "curl can read, and no page has written");
}

#[tokio::test]
async fn monitoring_may_use_any_host_name_on_its_own_port() {
    let probe_port = free_port();
    let _server = Server::start_with(&["--listen-metrics-urls", &format!("http://{probe_port}")]).await;
    let response =
        HttpClient::new(probe_port.to_string()).send(Method::GET, "/metrics", &[("host", "node-1")], "").await;
    assert_eq!(response.status, StatusCode::OK);
}

#[tokio::test]
async fn graceful_shutdown_finishes_in_flight_requests() {
    let mut server = Server::start().await;
    let http = HttpClient::new(server.endpoint());
    let create = r#"{"create_request":{"key":"Zm9v"}}"#;
    let mut watch = Lines(http.open(Method::POST, "/v3/watch", &[], create).await.into_body(), Vec::new());
    watch.next().await;
    // The server has received the headers, but not the body.
    let mut slow = TcpStream::connect(server.endpoint()).await.unwrap();
    let body = r#"{"key":"Zm9v","value":"YmFy"}"#;
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", body.len());
    slow.write_all(head.as_bytes()).await.unwrap();
    slow.write_all(&body.as_bytes()[..5]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    server.terminate();
    tokio::time::sleep(Duration::from_millis(200)).await;
    slow.write_all(&body.as_bytes()[5..]).await.unwrap();
    let mut response = String::new();
    timeout(TIMEOUT, slow.read_to_string(&mut response)).await.expect("in time").unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response:?}");
    assert_eq!(server.exit_code().await, Some(0));
    assert!(TcpStream::connect(server.endpoint()).await.is_err());
}

/// With HTTP/2, a response before the end of the request can reset the stream. Clients would see the reset, not the
/// response.
#[tokio::test]
async fn an_early_response_is_delivered_completely() {
    let server = Server::start().await;
    let socket = TcpStream::connect(server.endpoint()).await.unwrap();
    let (requests, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    // The gateway reads until the request exceeds its limit.
    for (path, status, sent_mib) in
        [("/v3/nope", 404, 0), ("/nope", 404, 0), ("/health", 405, 0), ("/v3/kv/range", 429, 6)]
    {
        let request = Request::post(format!("http://{}{path}", server.endpoint())).body(()).unwrap();
        let (response, mut body) = requests.clone().ready().await.unwrap().send_request(request, false).unwrap();
        for _ in 0..sent_mib {
            body.send_data(Bytes::from(vec![b' '; 1 << 20]), false).unwrap();
        }
        let response = timeout(TIMEOUT, response).await.expect("in time").unwrap();
        assert_eq!(response.status(), status, "{path}");
        let mut text = response.into_body();
        while let Some(data) = text.data().await {
            data.unwrap();
        }
        let reset = timeout(Duration::from_millis(300), poll_fn(|cx| body.poll_reset(cx))).await;
        assert!(reset.is_err(), "{path}: {reset:?}");
        body.send_data(Bytes::from_static(b"{}"), true).unwrap();
    }
}

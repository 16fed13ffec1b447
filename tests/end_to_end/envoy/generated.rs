//! Generated configurations: whatever the control plane accepts, our proxy and Envoy accept, too.
//!
//! Each resource is a line of JSON, which is also YAML. The control plane names the invalid lines. All others are
//! applied.

use std::{collections::BTreeSet, fs};

use harness::{Mesh, eventually, quick_or_long};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde_json::{Map, Value, json};

use super::{Envoy, Protocol, SERVICE_ACCOUNT, get};

/// Hosts in one `apply`. Each has three resources.
const HOSTS: usize = 25;

#[tokio::test(flavor = "multi_thread")]
async fn proxies_accept_what_the_control_plane_accepts() {
    let mut mesh = Mesh::start(&["bookinfo-ratings", SERVICE_ACCOUNT]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let ours = mesh.start_pod("ratings", "bookinfo-ratings").await;
    let envoy = Envoy::start(&mut mesh, Protocol::Delta).await;
    let seed = std::env::var("MESHSTORE_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random::<u64>);
    println!("MESHSTORE_TEST_SEED={seed}");
    let mut random = Random(Xoshiro256PlusPlus::seed_from_u64(seed));
    let mut accepted = 0;
    for batch in 0..quick_or_long(4, 100) {
        let lines: Vec<_> = (0..HOSTS).flat_map(|host| random.resources(&format!("g{host}.example.com"))).collect();
        let marker = format!("batch {batch}");
        accepted += apply(&mesh, lines, &marker).await;
        for outbound in [ours.outbound, envoy.outbound] {
            eventually(&format!("the routes of {marker}, seed {seed}"), || async {
                let rejected = envoy.rejected_updates().await;
                assert!(rejected.is_empty(), "Envoy rejects resources, seed {seed}: {rejected:?}");
                (get(outbound, "marker.example.com", "/").await?.1 == marker).then_some(())
            })
            .await;
        }
    }
    assert!(accepted > HOSTS, "the control plane rejects nearly everything, seed {seed}");
    let metrics = get(ours.admin, "ratings", "/metrics").await.unwrap().1;
    let rejected = metrics.lines().find(|line| line.starts_with("meshstore_xds_rejected") && !line.ends_with(" 0"));
    assert_eq!(rejected, None, "our proxy rejects resources: see its log. Seed {seed}");
}

/// Applies the valid ones of `lines` and a route that responds with `marker`. Returns the number of valid ones.
async fn apply(mesh: &Mesh, mut lines: Vec<String>, marker: &str) -> usize {
    let response = json!([{ "directResponse": { "status": 200, "body": { "string": marker } } }]);
    lines.push(resource("VirtualService", "marker", &json!({ "hosts": ["marker.example.com"], "http": response })));
    loop {
        let path = mesh.path("generated.yaml");
        fs::write(&path, lines.join("\n---\n")).unwrap();
        let Err(problems) = mesh.mesh(&["apply", "-f", &path]).await else { return lines.len() };
        let error_lines =
            problems.lines().filter_map(|line| line.split("generated.yaml:").nth(1)?.split(':').next()?.parse().ok());
        // Every other line is a separator.
        let wrong: BTreeSet<usize> = error_lines.map(|line: usize| (line - 1) / 2).collect();
        assert!(!wrong.is_empty(), "no line is named: {problems}");
        let mut at = 0..;
        lines.retain(|_| !wrong.contains(&at.next().unwrap()));
    }
}

fn resource(kind: &str, name: &str, spec: &Value) -> String {
    json!({
        "apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": { "name": name, "namespace": "default" }, "spec": spec,
    })
    .to_string()
}

/// Makes random resources. Most of their values are valid.
struct Random(Xoshiro256PlusPlus);

const PATHS: &[&str] = &["/", "/a", "/a/", "/a b", "/%2F", "/é", "/a?b=c", "a", "//", "*", "/{id}", "/a#b", ""];
const REGEXES: &[&str] = &[
    "/v[0-9]+/.*",
    r"/\d{3}",
    r"\w+",
    "(?i)/A",
    "/(a|b)(/.*)?",
    ".*",
    "a{1000}",
    "a{1001}",
    "(a{100}){100}",
    r"\bx\b",
    "(?x) a #",
    "[a&&b]",
    r"\p{Greek}",
    r"\pL+",
    "(?P<id>.+)",
    "(?=x)",
    "(",
    "a**",
    r"[[:alpha:]]\.",
    r"\x41",
    r"\u0041",
    r"[\w.-]+@[\d]",
    "^/a$",
    "/a|/b",
    r"[^/]*\z",
    r"\w{300}",
    "(?s).",
    r"\Qa\E",
];
const STRINGS: &[&str] = &["a", "A-b_c", "a b", "é", "x:y", "100%", "a\tb", "a\nb", "", "\"q\"", "*"];
const NAMES: &[&str] =
    &["x-a", "X-B", "end-user", "cookie", "host", ":authority", ":path", "a b", "content-length", "te"];
const DURATIONS: &[&str] = &["0s", "1ms", "1s", "90s", "32767s", "32768s", "24h", "25h", "0.1ms", "1.5s"];
const NUMBERS: &[u64] = &[0, 1, 2, 10, 99, 100, 101, 127, 128, 599, 600, 65_535, 65_536, 4_294_967_295, 4_294_967_296];
const CONDITIONS: &[&str] = &[
    "5xx",
    "gateway-error",
    "reset",
    "reset-before-request",
    "connect-failure",
    "retriable-4xx",
    "refused-stream",
    "retriable-status-codes",
    "retriable-headers",
    "envoy-ratelimited",
    "http3-post-connect-failure",
    "cancelled",
    "deadline-exceeded",
    "internal",
    "resource-exhausted",
    "unavailable",
    "503",
    "99",
    "nonsense",
];

impl Random {
    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    /// One of `all`. The first half comes much more often.
    fn one<T: Copy>(&mut self, all: &[T]) -> T {
        let end = if self.chance(90) { all.len().div_ceil(2) } else { all.len() };
        all[self.0.random_range(0..end)]
    }

    /// An object with each of the fields in one of three cases, but with at least one.
    fn some(&mut self, fields: Vec<(&str, Value)>) -> Value {
        let always = self.0.random_range(0..fields.len());
        let fields = fields.into_iter().enumerate();
        let chosen = fields.filter(|(at, _)| *at == always || self.0.random_range(0..3) == 0);
        Value::Object(chosen.map(|(_, (name, value))| (name.to_owned(), value)).collect::<Map<_, _>>())
    }

    /// A host with its endpoints, its `DestinationRule`, and its `VirtualService`.
    fn resources(&mut self, host: &str) -> [String; 3] {
        let name = host.split('.').next().unwrap();
        let entry = json!({
            "hosts": [host], "resolution": "STATIC", "location": self.one(&["MESH_INTERNAL", "MESH_EXTERNAL"]),
            "ports": [{ "number": 80, "name": "http", "protocol": self.one(&["HTTP", "HTTP2", "GRPC", "TCP"]) }],
            "endpoints": [{ "address": "127.0.0.1", "labels": { "version": "v1" } }],
        });
        let policy = self.policy();
        let mut rule = self.some(vec![("trafficPolicy", policy), ("exportTo", json!(["*"]))]);
        rule["host"] = json!(host);
        rule["subsets"] = json!([{ "name": "v1", "labels": { "version": "v1" }, "trafficPolicy": self.policy() }]);
        let routes: Vec<_> = (0..self.0.random_range(1..4)).map(|_| self.route(host)).collect();
        let service = json!({ "hosts": [host, format!("*.{name}.test")], "http": routes });
        [
            resource("ServiceEntry", name, &entry),
            resource("DestinationRule", name, &rule),
            resource("VirtualService", name, &service),
        ]
    }

    fn policy(&mut self) -> Value {
        let duration = |random: &mut Self| json!(random.one(DURATIONS));
        let number = |random: &mut Self| json!(random.one(NUMBERS));
        let keepalive = vec![("probes", number(self)), ("time", duration(self)), ("interval", duration(self))];
        let keepalive = self.some(keepalive);
        let tcp =
            vec![("maxConnections", number(self)), ("connectTimeout", duration(self)), ("tcpKeepalive", keepalive)];
        let tcp = self.some(tcp);
        let http = vec![
            ("http1MaxPendingRequests", number(self)),
            ("http2MaxRequests", number(self)),
            ("maxRequestsPerConnection", number(self)),
            ("maxRetries", number(self)),
            ("idleTimeout", duration(self)),
            ("h2UpgradePolicy", json!(self.one(&["DEFAULT", "UPGRADE", "DO_NOT_UPGRADE"]))),
        ];
        let http = self.some(http);
        let outliers = vec![
            ("consecutive5xxErrors", number(self)),
            ("consecutiveGatewayErrors", number(self)),
            ("interval", duration(self)),
            ("baseEjectionTime", duration(self)),
            ("maxEjectionPercent", number(self)),
            ("minHealthPercent", number(self)),
        ];
        let outliers = self.some(outliers);
        let tls = json!({ "mode": self.one(&["DISABLE", "ISTIO_MUTUAL"]) });
        let balancer = json!({ "simple": self.one(&["RANDOM", "ROUND_ROBIN", "LEAST_REQUEST", "LEAST_CONN"]) });
        let pool = self.some(vec![("tcp", tcp), ("http", http)]);
        self.some(vec![
            ("connectionPool", pool),
            ("outlierDetection", outliers),
            ("tls", tls),
            ("loadBalancer", balancer),
        ])
    }

    fn text(&mut self) -> Value {
        if self.chance(2) { json!("x".repeat(self.one(&[1_000, 5_000, 17_000]))) } else { json!(self.one(STRINGS)) }
    }

    fn matcher(&mut self, texts: &[&str]) -> Value {
        match self.0.random_range(0..3) {
            0 => json!({ "exact": self.one(texts) }),
            1 => json!({ "prefix": self.one(texts) }),
            _ => json!({ "regex": self.one(REGEXES) }),
        }
    }

    fn route(&mut self, host: &str) -> Value {
        let mut route = match self.0.random_range(0..6) {
            0 => json!({ "redirect": self.redirect() }),
            1 => {
                let body = "x".repeat(self.one(&[0, 10, 5_000, 100_000]));
                json!({ "directResponse": { "status": self.one(&[200, 503, 404, 599, 600, 99]), "body": { "string": body } } })
            }
            _ => self.forward(host),
        };
        if self.chance(60) {
            let conditions = (0..self.0.random_range(1..3)).map(|_| self.condition()).collect::<Vec<_>>();
            route["match"] = json!(conditions);
        }
        if self.chance(30) {
            route["headers"] = self.headers();
        }
        route
    }

    fn condition(&mut self) -> Value {
        let fields = vec![
            ("uri", self.matcher(PATHS)),
            ("method", json!({ "exact": self.one(&["GET", "POST", "get"]) })),
            ("authority", self.matcher(STRINGS)),
            ("headers", json!({ self.one(NAMES): self.matcher(STRINGS) })),
            ("withoutHeaders", json!({ self.one(NAMES): {} })),
            ("queryParams", json!({ self.one(&["q", "a b", ""]): self.matcher(STRINGS) })),
            ("port", json!(self.one(NUMBERS))),
            ("ignoreUriCase", json!(true)),
        ];
        self.some(fields)
    }

    fn redirect(&mut self) -> Value {
        let path = [("uri", json!(self.one(PATHS))), ("prefixRewrite", json!(self.one(PATHS)))];
        let [uri, prefix] = path;
        let fields = vec![
            if self.chance(50) { uri } else { prefix },
            ("authority", self.text()),
            ("port", json!(self.one(NUMBERS))),
            ("scheme", json!(self.one(&["https", "http", "ftp"]))),
            ("redirectCode", json!(self.one(&[301, 308, 302, 304]))),
        ];
        self.some(fields)
    }

    fn forward(&mut self, host: &str) -> Value {
        let to = |random: &mut Self| {
            let mut to = json!({ "destination": { "host": host }, "weight": random.one(&[1, 99, 50, 0]) });
            if random.chance(50) {
                to["destination"]["subset"] = json!("v1");
            }
            if random.chance(20) {
                to["headers"] = random.headers();
            }
            to
        };
        let targets = (0..self.0.random_range(1..4)).map(|_| to(self)).collect::<Vec<_>>();
        let conditions = (0..self.0.random_range(0..4)).map(|_| self.one(CONDITIONS)).collect::<Vec<_>>().join(",");
        let retries = vec![
            ("perTryTimeout", json!(self.one(DURATIONS))),
            ("backoff", json!(self.one(DURATIONS))),
            ("retryOn", json!(conditions)),
        ];
        let mut retries = self.some(retries);
        retries["attempts"] = json!(self.one(&[1, 3, 0, 100, 101]));
        let share = json!({ "value": self.one(&[0.0, 0.01, 50.0, 100.0, 100.1]) });
        let fault = vec![
            ("delay", json!({ "fixedDelay": self.one(DURATIONS), "percentage": share })),
            ("abort", json!({ "httpStatus": self.one(&[503, 200, 600]), "percentage": share })),
        ];
        let fault = self.some(fault);
        let rewrite = if self.chance(50) {
            ("uri", json!(self.one(PATHS)))
        } else {
            let rewrite = self.one(&[r"/\1", "/x", r"\0", "$1", r"\9", r"\x"]);
            ("uriRegexRewrite", json!({ "match": self.one(REGEXES), "rewrite": rewrite }))
        };
        let rewrite = vec![rewrite, ("authority", self.text())];
        let rewrite = self.some(rewrite);
        let fields =
            vec![("timeout", json!(self.one(DURATIONS))), ("retries", retries), ("fault", fault), ("rewrite", rewrite)];
        let mut route = self.some(fields);
        route["route"] = json!(targets);
        route
    }

    fn headers(&mut self) -> Value {
        let operations = |random: &mut Self| {
            let fields = vec![
                ("set", json!({ random.one(NAMES): random.text() })),
                ("add", json!({ random.one(NAMES): random.text() })),
                ("remove", json!([random.one(NAMES)])),
            ];
            random.some(fields)
        };
        let fields = vec![("request", operations(self)), ("response", operations(self))];
        self.some(fields)
    }
}

//! The tables of cases. The first YAML document of a file has the requests, the others are the configuration:
//!
//! ```yaml
//! requests:
//! - GET shop.test/orders => 200 v1
//! - gateway POST shop.test/orders x-user:alice => 200 v2 >x-team:blue
//! - 50x GET shop.test/both => 200 v1|v2
//! - {request: GET shop.test/a => 404, difference: Why Envoy behaves differently.}
//! - {request: POST shop.test/b => 413, varies: Why the outcomes are not compared. Both must be as expected.}
//! ---
//! apiVersion: networking.istio.io/v1
//! kind: VirtualService
//! ```
//!
//! Before `=>`: `50x` repeats the request. `gateway` sends it to the gateway's port 80, `gateway:8080` to another;
//! otherwise it goes through the sidecar of a client. `NAME:VALUE` is a header, and `body:N` sends N bytes. Quotes hold
//! a value with spaces. `text:TEXT` sends this body, and `http:2` speaks HTTP/2. A URL with `https://` speaks TLS:
//! `sni:NAME` sends another SNI than the host, and `cert:alice` presents a certificate. `tls:1.2`, `cipher:AES_128` and
//! `curve:X25519` offer only what has this in its name. `connect:HOST:PORT` sends the request through a tunnel. There
//! and in the URL, `{v1}` is a backend's port.
//!
//! After `=>`: the status or `closed`, and then, as far as they matter, the backend that responds, `upstreams:v1,v2`
//! for all backends that got the request, retried or mirrored; `NAME:VALUE` for a header of the response, `>NAME:VALUE`
//! for one that the backend saw, `>NAME` for one that it did not, and `>path:PATH`. `<NAME` is a header that the
//! response lacks, `text:PART` a part of its body, and `cert:shop` and `tls:1.3` are what the gateway chose.
//! `upstreams:none` says that no backend got the request.
//!
//! The backends are in `shared.yaml`. The header `x-do:503@v1` makes v1 respond with this status, `x-do:300ms@v1`
//! delays its response, and `x-do:close@v1` makes it close the connection without a response. `x-do:once-503@v1`
//! applies to the first attempt only. With `x-do:connection@v1` the response reports the HTTP `version`, the `client`
//! certificate and the `tunnel` that v1 saw. The backends `secure` and `revoked` speak TLS. `certificates.rs` says how
//! the configuration names certificates.
//!
//! In addition to `requests`, `ready` lists requests that are repeated first, until they are as expected. `alone: true`
//! gives a file a mesh of its own, for settings that would change the other cases.
//!
//! In the configuration, `{v1}` is a backend's port. A document with `{proxy}` is applied once for each gateway, `ours`
//! and `envoy`. There `{port:8080}` is the port that requests name as `gateway:8080`. The Gateways `edge-ours` and
//! `edge-envoy` serve port 80.

use std::{
    collections::BTreeMap,
    fmt, fs,
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    path::Path,
};

use regex::Regex;
use serde::Deserialize;

use super::{Proxy, backends::Backends, outcome::Expected};

/// The words of a request that look like headers, and say how it is sent.
const OPTIONS: [&str; 9] = ["body", "cert", "cipher", "connect", "curve", "http", "sni", "text", "tls"];

/// One file of cases.
pub(super) struct CaseFile {
    pub(super) name: String,
    pub(super) cases: Vec<Case>,
    pub(super) ready: Vec<Case>,
    pub(super) is_alone: bool,
    pub(super) config: String,
}

/// One request with its expected outcome.
pub(super) struct Case {
    text: String,
    pub(super) via: Via,
    pub(super) times: usize,
    pub(super) method: String,
    /// With the port, if the request names one.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) is_https: bool,
    options: BTreeMap<String, String>,
    pub(super) expected: Expected,
    /// Why Envoy's outcome differs.
    pub(super) difference: Option<String>,
    /// Why the outcomes may or may not differ.
    pub(super) varies: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    Sidecar,
    /// A port of the gateway, as the cases name it.
    Gateway(u16),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CaseTable {
    requests: Vec<Row>,
    #[serde(default)]
    ready: Vec<Row>,
    #[serde(default)]
    alone: bool,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Row {
    Request(String),
    Different { request: String, difference: String },
    Varying { request: String, varies: String },
}

impl CaseFile {
    pub(super) fn read(path: &Path) -> Self {
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let text = fs::read_to_string(path).unwrap();
        let (table, config) = text.split_once("\n---\n").unwrap_or_else(|| panic!("{name}: no configuration"));
        let table: CaseTable = serde_saphyr::from_str(table).unwrap_or_else(|error| panic!("{name}: {error}"));
        let case = |row| match row {
            Row::Request(request) => Case::parse(&name, &request, None),
            Row::Different { request, difference } => Case::parse(&name, &request, Some(difference)),
            Row::Varying { request, varies } => Case { varies: Some(varies), ..Case::parse(&name, &request, None) },
        };
        let [cases, ready] = [table.requests, table.ready].map(|rows| rows.into_iter().map(case).collect());
        Self { cases, ready, is_alone: table.alone, config: config.to_owned(), name }
    }

    /// The ports of the gateways in this file.
    pub(super) fn gateway_ports(&self) -> Vec<u16> {
        ports().captures_iter(&self.config).map(|found| found[1].parse().unwrap()).collect()
    }
}

impl Case {
    /// A request without expectations.
    pub(super) fn get(url: &str, via: Via) -> Self {
        Self { via, ..Self::parse("", &format!("GET {url} => 200"), None) }
    }

    pub(super) fn parse(file: &str, line: &str, difference: Option<String>) -> Self {
        let text = format!("{file}: {line}");
        let (request, expected) = line.split_once("=>").unwrap_or_else(|| panic!("{text}: no `=>`"));
        let words = shlex::split(request).unwrap_or_else(|| panic!("{text}: a quote is not closed"));
        let mut words = words.into_iter().peekable();
        let times = words.next_if(|word| word.ends_with('x') && word.as_bytes()[0].is_ascii_digit());
        let via = words
            .next_if(|word| word.starts_with("gateway"))
            .map(|word| Via::Gateway(word.strip_prefix("gateway:").map_or(80, |port| port.parse().expect("a port"))));
        let method = words.next().unwrap();
        let url = words.next().unwrap_or_else(|| panic!("{text}: no URL"));
        let is_https = url.starts_with("https://");
        let url = url.trim_start_matches("https://");
        let at = url.find('/').unwrap_or_else(|| panic!("{text}: the URL has no path"));
        let (options, headers): (Vec<_>, _) =
            words.map(|word| pair(&text, &word)).partition(|(name, _)| OPTIONS.contains(&name.as_str()));
        Self {
            via: via.unwrap_or(Via::Sidecar),
            times: times.map_or(1, |word| word.trim_end_matches('x').parse().expect("a number")),
            method,
            host: url[..at].to_owned(),
            path: url[at..].to_owned(),
            headers,
            is_https,
            options: options.into_iter().collect(),
            expected: Expected::parse(expected).unwrap_or_else(|problem| panic!("{text}: {problem}")),
            difference,
            varies: None,
            text,
        }
    }

    pub(super) fn fill_in_ports(&mut self, backends: &Backends) {
        for text in self.options.get_mut("connect").into_iter().chain([&mut self.host]) {
            *text = render(text, backends, &[]);
        }
    }

    /// The value of one of [`OPTIONS`].
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub(super) fn is_http2(&self) -> bool {
        self.option("http") == Some("2")
    }

    pub(super) fn body(&self) -> String {
        let bytes = self.option("body").map_or(0, |bytes| bytes.parse().expect("a number of bytes"));
        self.option("text").map_or_else(|| "x".repeat(bytes), str::to_owned)
    }

    /// Where the request is sent.
    pub(super) fn address(&self, proxy: &Proxy) -> SocketAddr {
        match self.via {
            Via::Sidecar => proxy.sidecar,
            Via::Gateway(port) => {
                *proxy.gateway.get(&port).unwrap_or_else(|| panic!("{self}: no gateway has this port"))
            }
        }
    }

    /// Identifies a request in the backends' records.
    pub(super) fn id(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.text.hash(&mut hasher);
        hasher.finish()
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// `NAME:VALUE`
fn pair(text: &str, word: &str) -> (String, String) {
    let (name, value) = word.split_once(':').unwrap_or_else(|| panic!("{text}: {word:?} is no NAME:VALUE"));
    (name.to_owned(), value.to_owned())
}

#[expect(clippy::disallowed_methods, reason = "the expression is a constant")]
fn ports() -> Regex {
    Regex::new(r"\{port:(\d+)\}").unwrap()
}

/// Fills in the ports, and repeats the documents that are for one gateway each.
pub(super) fn render(config: &str, backends: &Backends, proxies: &[Proxy]) -> String {
    let mut documents = Vec::new();
    for document in config.split("\n---\n") {
        if !document.contains("{proxy}") {
            documents.push(document.to_owned());
            continue;
        }
        for proxy in proxies {
            let port =
                |found: &regex::Captures<'_>| proxy.gateway[&found[1].parse::<u16>().unwrap()].port().to_string();
            documents.push(ports().replace_all(document, port).replace("{proxy}", proxy.name));
        }
    }
    backends
        .ports()
        .fold(documents.join("\n---\n"), |text, (name, port)| text.replace(&format!("{{{name}}}"), &port.to_string()))
}

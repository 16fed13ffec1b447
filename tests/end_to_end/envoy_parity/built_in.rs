//! The backends and the notation of the cases, for features that only the built-in gateway has.

use std::{collections::BTreeMap, fs, net::SocketAddr, path::Path, slice};

use harness::{Mesh, eventually, free_port};

use super::{Backends, Case, Proxy, Via, case, certificates, exchange, outcome};
use crate::envoy::headers::start_proxy;

/// A gateway for the Gateway `ours` and the Ingress class `ours`. Requests go to `{port:8080}`, or with TLS to
/// `{port:8443}`.
pub(crate) struct Gateway {
    pub(crate) mesh: Mesh,
    backends: Backends,
    proxy: Proxy,
}

impl Gateway {
    pub(crate) async fn start() -> Self {
        let mut mesh = Mesh::start_with(&[], &["--open-dashboard"]).await;
        let backends = Backends::start().await;
        let proxy = Proxy {
            name: "ours",
            sidecar: free_port(),
            gateway: [80, 8080, 8443].map(|port| (port, free_port())).into(),
        };
        super::apply(&mesh, &backends, slice::from_ref(&proxy), &[]).await;
        let labels = "--labels=proxy=ours,gateway.networking.k8s.io/gateway-name=ours,meshstore.io/ingress-class=ours";
        start_proxy(&mut mesh, "gateway", proxy.name, None, &[labels.to_owned()]).await;
        let ready = Case::get("ready.test/", Via::Gateway(80));
        eventually("the gateway", || async { exchange(&ready, &ready.address(&proxy), "").await.ok() }).await;
        Self { mesh, backends, proxy }
    }

    /// The port for plain HTTP.
    pub(crate) fn address(&self) -> SocketAddr {
        self.proxy.gateway[&8080]
    }

    /// Sends all further requests for plain HTTP to another server, for a comparison.
    pub(crate) fn divert_requests(&mut self, address: SocketAddr) {
        self.proxy.gateway.insert(8080, address);
    }

    /// Writes the documents to a file, and returns its path.
    pub(crate) fn file(&self, documents: &[&str]) -> String {
        let text = case::render(&documents.join("\n---\n"), &self.backends, slice::from_ref(&self.proxy));
        let path = self.mesh.path("change.yaml");
        fs::write(&path, certificates::render(text, Path::new(&self.mesh.path("")))).unwrap();
        path
    }

    /// Returns once the gateway has the documents.
    pub(crate) async fn apply(&self, documents: &[&str]) {
        self.mesh.mesh(&["apply", "--wait", "-f", &self.file(documents)]).await.unwrap();
    }

    /// Runs one case for each line, in order.
    pub(crate) async fn expect(&self, lines: &str) {
        let mut failures = Vec::new();
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let case = parse(line);
            let found = outcome(&case, &self.backends, &self.proxy).await;
            failures.extend(found.mismatch(&case.expected).map(|problem| format!("{line}\n  {problem}\n  {found}")));
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    /// The status and the headers of the response to a request.
    pub(crate) async fn send(&self, request: &str) -> (u16, BTreeMap<String, String>) {
        let case = parse(&format!("{request} => 200"));
        let response = exchange(&case, &case.address(&self.proxy), "").await.unwrap();
        (response.status, response.headers)
    }
}

/// The random name keeps the backends' records of a repeated line apart.
fn parse(line: &str) -> Case {
    let mut case = Case::parse(&rand::random::<u64>().to_string(), line, None);
    case.via = Via::Gateway(if case.is_https { 8443 } else { 8080 });
    case
}

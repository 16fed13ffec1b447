//! Ingresses with the annotations of ingress-nginx, and the same features for other routes, by request and response.
//!
//! `envoy_parity/case.rs` describes the notation of requests. Plain Ingresses are in `envoy_parity/cases/ingress.yaml`.
//! These tests cover what the proxy enforces. `control/compiler/tests/snapshots/` has the xDS of each annotation.

mod access;
mod route_settings;
mod routing;
mod snippets;
mod tools;
mod upstreams;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use crate::envoy_parity::built_in::Gateway;

const SHARED: &str = include_str!("ingress/shared.yaml");
const CLASS: &str = "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: ours, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}
spec: {controller: meshstore.io/ingress-nginx, parameters: {kind: ConfigMap, name: ours, namespace: default, scope: Namespace}}";

/// Starts a gateway with the behaviour of ingress-nginx, for these [`ingresses`].
async fn serve(table: &str) -> Gateway {
    let gateway = Gateway::start().await;
    gateway.apply(&[SHARED, CLASS, &settings(""), &ingresses(table)]).await;
    gateway
}

/// The class's `ConfigMap` with more keys.
fn settings(keys: &str) -> String {
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: {proxy}}, data: {http-port: '{port:8080}', https-port: '{port:8443}', KEYS}}".replace("KEYS", keys)
}

/// One Ingress for each entry of a YAML map. The key is `HOST/PATH SERVICE`, and the value has the annotations without
/// their prefix. It may also have the `type` of the path, and under `tls` the name of a Secret.
fn ingresses(table: &str) -> String {
    let ingress = |(rule, mut more): (String, BTreeMap<String, String>)| {
        let (url, service) = rule.split_once(' ').unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());
        let words: Vec<_> = rule.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
        let kind = more.remove("type").unwrap_or("Prefix".to_owned());
        let tls = Vec::from_iter(more.remove("tls").map(|secret| json!({"hosts": [host], "secretName": secret})));
        let annotations: Value =
            more.into_iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value)).collect();
        let path =
            json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}});
        let metadata = json!({"name": words.join("-"), "annotations": annotations});
        let spec = json!({"tls": tls, "rules": [{"host": host, "http": {"paths": [path]}}]});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}).to_string()
    };
    let table: BTreeMap<_, _> = serde_saphyr::from_str(table).unwrap();
    table.into_iter().map(ingress).collect::<Vec<_>>().join("\n---\n")
}

/// A Service with one endpoint, at a port of this machine.
fn service(name: &str, port: &str) -> String {
    let metadata = format!("metadata: {{name: {name}, labels: {{app: {name}}}}}");
    format!(
        "{{apiVersion: v1, kind: Service, {metadata}, spec: {{selector: {{app: {name}}}, ports: [{{name: http, port: 80}}]}}}}\n---\n\
         {{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, {metadata}, spec: {{address: 127.0.0.1, ports: {{http: {port}}}}}}}"
    )
}

/// The ends of a stream to the Service `manual`, after its response's head: the client's end, and the backend's end.
async fn open_stream(gateway: &Gateway, host: &str, is_websocket: bool) -> [BufReader<TcpStream>; 2] {
    let listener = TcpListener::bind(harness::free_port()).await.unwrap();
    gateway.apply(&[&service("manual", &listener.local_addr().unwrap().port().to_string())]).await;
    let (status, headers) =
        if is_websocket { (101, "connection: upgrade\r\nupgrade: websocket\r\n") } else { (200, "") };
    let mut client = BufReader::new(TcpStream::connect(gateway.address()).await.unwrap());
    client.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n").as_bytes()).await.unwrap();
    let mut backend = BufReader::new(listener.accept().await.unwrap().0);
    assert!(receives(&mut backend, "").await);
    backend.write_all(format!("HTTP/1.1 {status} OK\r\n{headers}\r\n").as_bytes()).await.unwrap();
    assert!(receives(&mut client, "").await);
    [client, backend]
}

/// Whether this line arrives before the connection is closed.
async fn receives(stream: &mut BufReader<TcpStream>, expected: &str) -> bool {
    let mut lines = stream.lines();
    while let Ok(Some(line)) = tokio::time::timeout(harness::WAIT_TIMEOUT, lines.next_line()).await.unwrap() {
        if line == expected {
            return true;
        }
    }
    false
}

/// Checks that the cookie of a first response keeps a client at its backend. Returns the `Set-Cookie` header.
async fn sticky_cookie(gateway: &Gateway, url: &str) -> String {
    let (_, headers) = gateway.send(&format!("GET {url}")).await;
    let (cookie, _) = headers["set-cookie"].split_once(';').unwrap();
    gateway
        .expect(&format!(
            "20x GET {url} cookie:{cookie} => 200 {} <set-cookie\n40x GET {url} => 200 v1|v2",
            headers["backend"]
        ))
        .await;
    headers["set-cookie"].clone()
}

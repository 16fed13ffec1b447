//! Workloads of an Istio mesh under the same root call ours, and are called by them. An Envoy has the TLS settings that
//! istiod generates for a sidecar in `PERMISSIVE` mode, and trusts only the root.

use std::{fs, net::SocketAddr, path::Path};

use harness::{Mesh, Process, eventually, free_port};
use serde_json::{Value, json};

use super::{
    company_ca::{cacerts, issue},
    envoy_binary, get,
    headers::start_proxy,
};

const EXTENSIONS: &str = "type.googleapis.com/envoy.extensions";
const HTTP_ALPN: &[&str] = &["istio-http/1.1", "istio", "http/1.1"];
const H2_ALPN: &[&str] = &["istio-h2", "istio", "h2"];
const TCP_ALPN: &[&str] = &["istio-peer-exchange", "istio"];

/// The static configuration of an Envoy.
struct IstioSidecar<'a> {
    mesh: &'a Mesh,
    listeners: Vec<Value>,
    clusters: Vec<Value>,
}

impl IstioSidecar<'_> {
    fn tls(&self, side: &str, certificate: &str, alpn: &[&str], san: &Value) -> Value {
        let file = |name: &str| json!({"filename": self.mesh.path(name)});
        json!({"name": "envoy.transport_sockets.tls", "typed_config": {
            "@type": format!("{EXTENSIONS}.transport_sockets.tls.v3.{side}TlsContext"),
            "common_tls_context": {
                "tls_params": {"tls_minimum_protocol_version": "TLSv1_2", "tls_maximum_protocol_version": "TLSv1_3"},
                "tls_certificates": [{
                    "certificate_chain": file(&format!("{certificate}.crt")),
                    "private_key": file(&format!("{certificate}.key")),
                }],
                "validation_context": {
                    "trusted_ca": file("root.pem"),
                    "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": san}],
                },
                "alpn_protocols": alpn,
            },
        }})
    }

    /// A listener that calls a port of our service `ours`.
    fn outbound(&mut self, certificate: &str, alpn: &[&str], to: SocketAddr) -> SocketAddr {
        let mut tls =
            self.tls("Upstream", certificate, alpn, &json!({"exact": "spiffe://cluster.local/ns/default/sa/ours"}));
        tls["typed_config"]["sni"] = json!("outbound_.80_._.ours.default.svc.cluster.local");
        let cluster = json!({"transport_socket": tls, "http2_protocol_options": (alpn == H2_ALPN).then(|| json!({}))});
        self.add(json!({}), alpn != TCP_ALPN, cluster, to)
    }

    /// A listener in front of `app`. It terminates TLS only for clients with Istio's ALPN protocols.
    fn inbound(&mut self, is_http: bool, app: SocketAddr) -> SocketAddr {
        let offered = if is_http { &["istio-http/1.0", "istio-http/1.1", "istio-h2"] } else { TCP_ALPN };
        let alpn: &[_] = if is_http { &["h2", "http/1.1"] } else { &["istio-peer-exchange", "h2", "http/1.1"] };
        let mut tls = self.tls("Downstream", "theirs", alpn, &json!({"prefix": "spiffe://cluster.local/"}));
        tls["typed_config"]["require_client_certificate"] = json!(true);
        let matches = json!({"transport_protocol": "tls", "application_protocols": offered});
        self.add(json!({"filter_chain_match": matches, "transport_socket": tls}), is_http, json!({}), app)
    }

    fn add(&mut self, mut chain: Value, is_http: bool, mut cluster: Value, to: SocketAddr) -> SocketAddr {
        let listen = free_port();
        let name = listen.port().to_string();
        let address = |at: SocketAddr| json!({"socket_address": {"address": at.ip(), "port_value": at.port()}});
        let extension =
            |kind: &str| json!({"name": kind, "typed_config": {"@type": format!("{EXTENSIONS}.filters.{kind}")}});
        let filter = if is_http {
            let route = json!({"match": {"prefix": "/"}, "route": {"cluster": name}});
            json!({
                "@type": format!("{EXTENSIONS}.filters.network.http_connection_manager.v3.HttpConnectionManager"),
                "stat_prefix": name,
                "route_config": {"virtual_hosts": [{"name": name, "domains": ["*"], "routes": [route]}]},
                "http_filters": [extension("http.router.v3.Router")],
            })
        } else {
            json!({"@type": format!("{EXTENSIONS}.filters.network.tcp_proxy.v3.TcpProxy"), "stat_prefix": name, "cluster": name})
        };
        chain["filters"] = json!([{"name": name, "typed_config": filter}]);
        let inspector = extension("listener.tls_inspector.v3.TlsInspector");
        self.listeners
            .push(json!({"address": address(listen), "listener_filters": [inspector], "filter_chains": [chain]}));
        cluster["name"] = json!(name);
        cluster["load_assignment"] =
            json!({"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(to)}}]}]});
        self.clusters.push(cluster);
        listen
    }

    fn start(self) -> Process {
        let file = self.mesh.path("istio.json");
        fs::write(
            &file,
            json!({"static_resources": {"listeners": self.listeners, "clusters": self.clusters}}).to_string(),
        )
        .unwrap();
        let arguments = ["-c", &file, "--concurrency", "1", "--disable-hot-restart", "--log-level", "warning"];
        Process::start("istio", envoy_binary(), arguments, Path::new(&self.mesh.path("")))
    }
}

/// Starts a mesh with a plugged-in CA, under the same root as the intermediates `istio` and `sibling`.
async fn start_mesh() -> Mesh {
    let mesh = Mesh::start(&[]).await;
    for name in ["own", "istio", "sibling"] {
        cacerts(&mesh, name).await;
    }
    mesh.command("identity", &["rotate", "--cacerts", &mesh.path("own"), "--follow=0"]).await.unwrap();
    // The activation fails if the mesh has already activated the new CA by itself.
    let _activated = mesh.command("identity", &["rotate", "--activate-now", "--follow=0"]).await;
    mesh.command("identity", &["rotate", "--remove-now"]).await.unwrap();
    mesh
}

async fn set_mesh_config(mesh: &Mesh, mesh_config: &Value) {
    let metadata = json!({"name": "istio", "namespace": "istio-system"});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mesh": mesh_config.to_string()}});
    mesh.apply_text("mesh.yaml", &map.to_string()).await;
}

async fn status(address: SocketAddr) -> Option<u16> {
    Some(get(address, "theirs.example.com", "/ratings/0").await?.0)
}

async fn wait_for(addresses: &[SocketAddr], is_served: bool) {
    for (index, address) in addresses.iter().enumerate() {
        let check = || async { ((status(*address).await == Some(200)) == is_served).then_some(()) };
        eventually(&format!("call {index} is served: {is_served}"), check).await;
    }
}

/// `trust_domain`: that of the Istio mesh. `is_alias`: whether our configuration calls it `cluster.local`.
async fn calls_work_in_both_directions(trust_domain: &str, is_alias: bool) {
    let mut mesh = start_mesh().await;
    mesh.restart_server().await;
    let app = mesh.start_app("ratings", free_port()).await;
    let tcp_app = mesh.start_app("ratings", free_port()).await;
    let [http, tcp, http_out, tcp_out] = [(); 4].map(|()| free_port());
    for (ca, service_account, file) in
        [("istio", "theirs", "theirs"), ("istio", "denied", "denied"), ("sibling", "theirs", "forged")]
    {
        issue(&mesh, ca, &format!("{trust_domain}/ns/default/sa/{service_account}"), file).await;
    }
    let mut istio = IstioSidecar { mesh: &mesh, listeners: Vec::new(), clusters: Vec::new() };
    let ports = [(HTTP_ALPN, http), (H2_ALPN, http), (TCP_ALPN, http), (TCP_ALPN, tcp)];
    let [allowed, denied, forged] =
        ["theirs", "denied", "forged"].map(|file| ports.map(|(alpn, to)| istio.outbound(file, alpn, to)));
    let [their_http, their_tcp] = [true, false].map(|is_http| istio.inbound(is_http, app).port());
    let _envoy = istio.start();

    let principal = format!("{}/ns/default/sa/theirs", if is_alias { "cluster.local" } else { trust_domain });
    let resources = format!(
        "apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: theirs}}
spec:
  hosts: [theirs.example.com]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{{number: 80, name: http, protocol: HTTP}}, {{number: 81, name: tcp, protocol: TCP}}]
  endpoints: [{{address: 127.0.0.1, ports: {{http: {their_http}, tcp: {their_tcp}}}, labels: {{{labels}}}}}]
  subjectAltNames: ['spiffe://{principal}']
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: theirs}}
spec: {{host: theirs.example.com, trafficPolicy: {{{policy}}}}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: ours}}
spec: {{rules: [{{from: [{{source: {{principals: [{principal}]}}}}]}}]}}",
        // Auto mTLS, or an explicit mode.
        labels = if is_alias { "security.istio.io/tlsMode: istio" } else { "" },
        policy = if is_alias { "" } else { "tls: {mode: ISTIO_MUTUAL}" },
    );
    mesh.apply_text("resources.yaml", &resources).await;
    let flags = [
        format!("--inbound=http={http}:{}", app.port()),
        format!("--inbound=tcp={tcp}:{}:tcp", tcp_app.port()),
        format!("--http-outbound={}", http_out.port()),
        format!("--tcp-outbound={tcp_out}=theirs.example.com:81"),
    ];
    start_proxy(&mut mesh, "sidecar", "ours", None, &flags).await;
    eventually("their sidecar is rejected", || async { (status(http_out).await? == 503).then_some(()) }).await;

    let pem = fs::read_to_string(mesh.path("istio/ca-cert.pem")).unwrap();
    let mesh_config = if is_alias {
        json!({"trustDomainAliases": [trust_domain], "caCertificates": [{"pem": pem}]})
    } else {
        json!({"caCertificates": [{"pem": pem, "trustDomains": [trust_domain]}]})
    };
    set_mesh_config(&mesh, &mesh_config).await;
    let calls = [&allowed[..], &[http_out, tcp_out]].concat();
    wait_for(&calls, true).await;
    for (address, expected) in denied.into_iter().zip([Some(403), Some(403), Some(403), None]) {
        assert_eq!(status(address).await, expected);
    }
    for (address, expected) in forged.into_iter().zip([Some(503), Some(503), None, None]) {
        assert_eq!(status(address).await, expected);
    }
    // Removing the external CA from the MeshConfig also closes the pooled connections.
    set_mesh_config(&mesh, &json!({})).await;
    wait_for(&calls, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_with_the_same_trust_domain() {
    calls_work_in_both_directions("cluster.local", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_with_an_alias_of_the_trust_domain() {
    calls_work_in_both_directions("istio.example", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_with_another_trust_domain() {
    calls_work_in_both_directions("istio.example", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_intermediate_can_issue_an_admin_certificate() {
    let mesh = start_mesh().await;
    assert!(mesh.command("identity", &["rotate"]).await.unwrap_err().contains("--self-signed"));
    let pem = fs::read_to_string(mesh.path("istio/ca-cert.pem")).unwrap();
    set_mesh_config(&mesh, &json!({"caCertificates": [{"pem": pem}]})).await;
    for (ca, is_accepted) in [("istio", false), ("own", true)] {
        issue(&mesh, ca, "cluster.local/ns/meshstore-system/sa/admin", "credentials/admin").await;
        let listed = mesh.command("identity", &["list"]).await;
        assert_eq!(listed.is_ok(), is_accepted, "{listed:?}");
    }
}

//! How gateways determine a client's address and protocol: our proxy and Envoy follow the `MeshConfig` in the same
//! way.

use std::net::SocketAddr;

use bytes::Bytes;
use harness::{Mesh, eventually, free_port};
use http_body_util::Empty;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};

use super::{envoy_binary, headers::start_proxy};

/// `x-forwarded-for`, `x-forwarded-proto`, and the expected status.
type Probe = (&'static str, &'static str, u16);

/// The `MeshConfig`, and the status for `x-forwarded-for` and `x-forwarded-proto` of a request.
const CASES: [(&str, [Probe; 3]); 2] = [
    ("", [("203.0.113.9", "https", 301), ("198.51.100.1", "https", 301), ("198.51.100.1", "http", 301)]),
    (
        "defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}",
        [("203.0.113.9", "https", 403), ("203.0.113.9, 198.51.100.1", "https", 200), ("198.51.100.1", "http", 301)],
    ),
];

const RULES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: all}
spec: {hosts: ['*'], gateways: [ours, envoy], http: [{directResponse: {status: 200}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: blocked}
spec:
  action: DENY
  rules: [{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}]
";

fn gateway(name: &str, address: SocketAddr) -> String {
    let port = address.port();
    format!(
        "---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: {name}}}
spec:
  selector: {{gateway: {name}}}
  servers:
  - port: {{number: {port}, name: http, protocol: HTTP}}
    bind: 127.0.0.1
    hosts: ['*']
    tls: {{httpsRedirect: true}}
"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_use_forwarded_headers_of_trusted_proxies_only() {
    let mut mesh = Mesh::start(&[]).await;
    let gateways = [("ours", None), ("envoy", Some(envoy_binary()))].map(|(name, binary)| (name, binary, free_port()));
    let resources: String = gateways.iter().map(|(name, _, address)| gateway(name, *address)).collect();
    mesh.apply_text("gateways.yaml", &(resources + "---" + RULES)).await;
    for (name, binary, _) in &gateways {
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[format!("--labels=istio=gateway,gateway={name}")])
            .await;
    }
    for (mesh_config, expected) in CASES {
        let map = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, \
             data: {{mesh: '{mesh_config}'}}}}"
        );
        mesh.apply_text("settings.yaml", &map).await;
        for (name, _, address) in &gateways {
            eventually(&format!("{name} returns {expected:?} with {mesh_config:?}"), || async {
                let mut found = Vec::new();
                for (address_of_client, protocol, _) in expected {
                    let status = status(*address, address_of_client, protocol).await?;
                    found.push((address_of_client, protocol, status));
                }
                (found == expected).then_some(())
            })
            .await;
        }
    }
}

async fn status(gateway: SocketAddr, client: &str, protocol: &str) -> Option<u16> {
    let request = http::Request::get(format!("http://{gateway}/")).header("host", "shop.example.com");
    let request = request.header("x-forwarded-for", client).header("x-forwarded-proto", protocol);
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    Some(client.request(request.body(Empty::new()).ok()?).await.ok()?.status().as_u16())
}

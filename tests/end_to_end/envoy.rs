//! An unmodified Envoy as a sidecar. It accepts the same configuration as our proxy, over both xDS variants, without
//! rejecting an update. Traffic flows by mutual TLS between it and our sidecar, in both directions.

mod authorization;
mod bootstrap;
mod company_ca;
mod edge_tls;
mod ext_authz;
mod forwarded;
mod generated;
pub(crate) mod headers;
mod identity;
mod istio_sidecar;
mod jwt;
mod proxy_protocol;
pub(crate) mod revocation;
mod rotation;
mod telemetry;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use self::bootstrap::Bootstrap;
pub(crate) use self::{bootstrap::Protocol, identity::obtain};
use harness::{Mesh, Process, eventually, free_port, tools};

/// Envoy's identity.
const SERVICE_ACCOUNT: &str = "bookinfo-reviews";

#[tokio::test(flavor = "multi_thread")]
async fn envoy_accepts_our_configuration_by_delta_xds() {
    envoy_accepts_our_configuration(Protocol::Delta).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_accepts_our_configuration_by_state_of_the_world_xds() {
    envoy_accepts_our_configuration(Protocol::StateOfTheWorld).await;
}

async fn envoy_accepts_our_configuration(protocol: Protocol) {
    let mut mesh = Mesh::start(&["bookinfo-ratings", SERVICE_ACCOUNT]).await;
    mesh.apply_examples(&["services.yaml", "destination-rules.yaml", "peer-authentication.yaml"]).await;
    let ratings = mesh.start_pod("ratings", "bookinfo-ratings").await;
    let envoy = Envoy::start(&mut mesh, protocol).await;

    // From Envoy to our sidecar.
    let path = "/ratings/0";
    eventually("a request from Envoy to ratings", || async {
        (get(envoy.outbound, "ratings:9080", path).await?.0 == 200).then_some(())
    })
    .await;
    let metrics = get(ratings.admin, "ratings", "/metrics").await.expect("the sidecar's metrics").1;
    let caller = format!("source_principal=\"spiffe://cluster.local/ns/default/sa/{SERVICE_ACCOUNT}\"");
    assert!(
        metrics
            .lines()
            .any(|line| line.contains(&caller) && line.contains("connection_security_policy=\"mutual_tls\"")),
        "{metrics}"
    );

    // As nginx sends it by default.
    let url = format!("http://{}{path}", envoy.outbound);
    let mut curl = tokio::process::Command::new("curl");
    curl.args(["--silent", "--fail", "--http1.0", "--noproxy", "*", "--header", "Host: ratings:9080", &url]);
    harness::outcome(&mut curl).await.expect("Envoy accepts HTTP/1.0");

    // From our sidecar to Envoy.
    mesh.apply_text("envoy.yaml", &workload_entry(envoy.inbound.port())).await;
    eventually("a request from our sidecar to Envoy", || async {
        let (status, body) = get(ratings.outbound, "reviews:9080", "/reviews/0").await?;
        (status == 200 && body.contains("reviews-v1")).then_some(())
    })
    .await;

    // From both to an external service with DNS resolution.
    let details = mesh.start_app("details", envoy.outbound).await;
    mesh.apply_text("external.yaml", &service_entry(details.port())).await;
    for outbound in [envoy.outbound, ratings.outbound] {
        eventually("a request to the external service", || async {
            (get(outbound, "details.example.com", "/details/0").await?.0 == 200).then_some(())
        })
        .await;
    }

    // From both to a registered workload, as an external service. The workload accepts mutual TLS only.
    mesh.apply_text("selected.yaml", SELECTED).await;
    for outbound in [envoy.outbound, ratings.outbound] {
        eventually("a request to the selected workload", || async {
            (get(outbound, "ratings.example.com", path).await?.0 == 200).then_some(())
        })
        .await;
    }

    // A changed route with an injected fault for one user.
    mesh.apply_examples(&["routes/all-v1.yaml"]).await;
    mesh.apply_examples(&["routes/ratings-abort.yaml"]).await;
    eventually("the fault for user jason", || async {
        (as_jason(envoy.outbound, "ratings:9080", path).await? == 500).then_some(())
    })
    .await;
    assert_eq!(get(envoy.outbound, "ratings:9080", path).await.map(|(status, _)| status), Some(200));

    envoy.assert_no_update_rejected().await;
}

/// A `ServiceEntry` that selects a workload with a sidecar.
const SELECTED: &str = "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: ratings-external, namespace: default}
spec:
  hosts: [ratings.example.com]
  location: MESH_EXTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  workloadSelector: {labels: {app: ratings}}
";

/// An external service whose endpoint is a host name.
fn service_entry(port: u16) -> String {
    format!(
        "apiVersion: networking.istio.io/v1\n\
         kind: ServiceEntry\n\
         metadata: {{name: details-external, namespace: default}}\n\
         spec:\n\
         \x20 hosts: [details.example.com]\n\
         \x20 location: MESH_EXTERNAL\n\
         \x20 resolution: DNS\n\
         \x20 ports: [{{number: 80, name: http, protocol: HTTP}}]\n\
         \x20 endpoints: [{{address: localhost, ports: {{http: {port}}}}}]\n"
    )
}

/// Registers Envoy as a workload of reviews.
fn workload_entry(port: u16) -> String {
    format!(
        "apiVersion: networking.istio.io/v1\n\
         kind: WorkloadEntry\n\
         metadata:\n  name: envoy\n  namespace: default\n\
         spec:\n  address: 127.0.0.1\n  ports: {{http: {port}}}\n  serviceAccount: {SERVICE_ACCOUNT}\n  \
         labels: {{app: reviews, version: v1, security.istio.io/tlsMode: istio}}\n"
    )
}

pub(crate) struct Envoy {
    /// The outbound listener of the app's proxy.
    pub(crate) outbound: SocketAddr,
    inbound: SocketAddr,
    admin: SocketAddr,
}

impl Envoy {
    /// Starts Envoy as the sidecar of the app reviews, and waits until it has its listeners.
    pub(crate) async fn start(mesh: &mut Mesh, protocol: Protocol) -> Self {
        let envoy = Self { outbound: free_port(), inbound: free_port(), admin: free_port() };
        let app = mesh.start_app("reviews", envoy.outbound).await;
        let token = mesh.create_token(&format!("default/{SERVICE_ACCOUNT}"), &["--labels=app=reviews"]).await;
        let token = std::fs::read_to_string(token).unwrap();
        let svid = obtain(mesh.address(), &mesh.trust_bundle(), token.trim()).await;
        let bootstrap = Bootstrap { protocol, server: mesh.address(), app, envoy: &envoy, svid: &svid };
        let file = mesh.path("envoy.json");
        std::fs::write(&file, bootstrap.json().to_string()).unwrap();
        let arguments = ["-c", &file, "--concurrency", "1", "--disable-hot-restart", "--log-level", "warning"];
        let dir = PathBuf::from(mesh.path(""));
        mesh.adopt(Process::start("envoy", envoy_binary(), arguments, &dir));
        let ready = || async { (get(envoy.admin, "envoy", "/ready").await?.0 == 200).then_some(()) };
        eventually("Envoy's readiness", ready).await;
        envoy
    }

    /// The names of the counters of rejected updates, if they are not 0.
    async fn rejected_updates(&self) -> Vec<String> {
        let text = get(self.admin, "envoy", "/stats?filter=update_rejected").await.expect("Envoy's stats").1;
        text.lines().filter(|line| !line.ends_with(": 0")).map(str::to_owned).collect()
    }

    /// Fails if Envoy rejected an update, or never accepted one of some kind.
    async fn assert_no_update_rejected(&self) {
        assert_eq!(self.rejected_updates().await, Vec::<String>::new());
        let text = get(self.admin, "envoy", "/stats?filter=update_success").await.expect("Envoy's stats").1;
        let stats: BTreeMap<&str, u64> = text
            .lines()
            .filter_map(|line| line.rsplit_once(": "))
            .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
            .collect();
        for kind in ["cluster_manager.cds.update_success", "listener_manager.lds.update_success"] {
            assert!(stats[kind] > 0, "{kind} in {text}");
        }
        for kind in [".rds.", "ratings.default.svc.cluster.local.update_success"] {
            let is_accepted =
                stats.iter().any(|(name, count)| name.contains(kind) && name.ends_with("success") && *count > 0);
            assert!(is_accepted, "{kind} in {text}");
        }
    }
}

/// The Envoy that `scripts/setup.sh test` installed, or the one that `MESHSTORE_ENVOY` names.
pub(crate) fn envoy_binary() -> PathBuf {
    std::env::var("MESHSTORE_ENVOY").map_or_else(|_| tools().join("envoy"), PathBuf::from)
}

/// The status and body, or `None` without a response.
pub(crate) async fn get(to: SocketAddr, host: &str, path: &str) -> Option<(u16, String)> {
    request(to, host, path, None).await
}

async fn as_jason(to: SocketAddr, host: &str, path: &str) -> Option<u16> {
    Some(request(to, host, path, Some("jason")).await?.0)
}

async fn request(to: SocketAddr, host: &str, path: &str, user: Option<&str>) -> Option<(u16, String)> {
    use http_body_util::{BodyExt, Empty};
    use hyper_util::{client::legacy::Client, rt::TokioExecutor};

    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<bytes::Bytes>>();
    let request = http::Request::get(format!("http://{to}{path}")).header(http::header::HOST, host);
    let request = user.into_iter().fold(request, |request, user| request.header("end-user", user));
    let response = client.request(request.body(Empty::new()).unwrap()).await.ok()?;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.ok()?.to_bytes();
    Some((status, String::from_utf8_lossy(&body).into_owned()))
}

//! Progressive rollouts on a cluster of three, with our proxy and an Envoy as callers.

use std::{
    convert::Infallible,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use harness::{Cluster, Process, eventually, free_port, meshstore};
use http::header::{COOKIE, HOST, SET_COOKIE};
use http_body_util::{BodyExt, Empty, Full};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
};
use serde_json::Value;
use tokio::{net::TcpListener, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::envoy::{envoy_binary, get};

const SERVICES: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: http}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{name: http, port: 80, targetPort: http}]}}
";

struct Testbed {
    cluster: Cluster,
    proxies: Vec<Process>,
}

impl Testbed {
    fn servers(&self) -> String {
        (0..3).map(|at| self.cluster.member(at).mesh.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Runs an administrator's command at any member.
    async fn run(&self, command: &str) -> Result<String, String> {
        let flags =
            [format!("--credentials={}", self.cluster.path("credentials")), format!("--server={}", self.servers())];
        self.cluster.run(&command.split(' ').chain(flags.iter().map(String::as_str)).collect::<Vec<_>>()).await
    }

    async fn start_sidecar(&mut self, app: &str, version: &str, more: &[String]) {
        let name = format!("{app}-{version}");
        let labels = format!("--labels=app={app},version={version}");
        let token = self.run(&format!("cluster token create default/{app} {labels}")).await.unwrap();
        std::fs::write(self.cluster.path(&format!("{name}.token")), token).unwrap();
        let flags = [
            format!("--server={}", self.servers()),
            format!("--trust-bundle={}", self.cluster.path("credentials/ca.crt")),
            format!("--token-file={}", self.cluster.path(&format!("{name}.token"))),
            format!("--state-dir={}", self.cluster.path(&name)),
            format!("--name={name}"),
            format!("--service-account={app}"),
            format!("--admin={}", free_port()),
            "--address=127.0.0.1".to_owned(),
            labels,
        ];
        let args = ["proxy", "sidecar"].map(str::to_owned).into_iter().chain(flags).chain(more.iter().cloned());
        self.proxies.push(Process::start(&name, meshstore(), args, Path::new(&self.cluster.path(""))));
    }

    /// Starts an application that responds with its version. Returns the status of its responses, which may be changed.
    async fn start_app(&mut self, app: &str, version: &'static str, status: u16) -> Arc<AtomicU16> {
        let status = Arc::new(AtomicU16::new(status));
        let address = free_port();
        tokio::spawn(serve(TcpListener::bind(address).await.unwrap(), version, Arc::clone(&status)));
        self.start_sidecar(app, version, &[format!("--inbound=http={}:{}", free_port(), address.port())]).await;
        status
    }

    /// Starts a sidecar that keeps calling both services. Returns its outbound address.
    async fn start_caller(&mut self, app: &str, envoy: Option<&Path>) -> (SocketAddr, AbortOnDropHandle<()>) {
        let outbound = free_port();
        let mut flags = vec![format!("--http-outbound={}", outbound.port())];
        flags.extend(envoy.map(|binary| format!("--envoy={}", binary.display())));
        self.start_sidecar(app, "v1", &flags).await;
        let calling = async move {
            loop {
                for host in ["web", "web", "web", "web", "db"] {
                    get(outbound, host, "/").await;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        (outbound, AbortOnDropHandle::new(tokio::spawn(calling)))
    }

    async fn wait_for(&self, phase: &str, weight: u32) -> Value {
        eventually(&format!("{phase} at {weight} %"), || async {
            let status: Value = serde_json::from_str(&self.run("mesh rollout status web -o json").await.ok()?).ok()?;
            (status["phase"] == phase && status["canary"]["weight"] == weight).then_some(status)
        })
        .await
    }
}

async fn serve(listener: TcpListener, version: &'static str, status: Arc<AtomicU16>) {
    while let Ok((stream, _)) = listener.accept().await {
        let status = Arc::clone(&status);
        let respond = service_fn(move |_| {
            let response = http::Response::builder().status(status.load(Relaxed)).body(Full::new(Bytes::from(version)));
            async { Ok::<_, Infallible>(response.unwrap()) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), respond));
    }
}

/// Waits until exactly these versions serve 40 requests in a row, from each caller.
async fn served_by(callers: [SocketAddr; 2], expected: &[&str]) {
    for caller in callers {
        eventually(&format!("{expected:?} serve {caller}"), || async {
            let mut seen = std::collections::BTreeSet::new();
            for _ in 0..40 {
                seen.insert(get(caller, "web", "/").await?.1);
            }
            seen.iter().eq(expected).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_rollouts_are_rolled_back_and_a_good_one_is_promoted_while_members_die() {
    let mut testbed = Testbed { cluster: Cluster::of_three().await, proxies: Vec::new() };
    // The machine's load decides the latencies here.
    let rollout = "{apiVersion: meshstore.io/v1, kind: Rollout, metadata: {name: web}, spec: {stable: v1, canary: v2, \
                   steps: [{weight: 50, duration: 1h}], analysis: {minRequests: 20, maxLatencyIncrease: 100000}}}";
    std::fs::write(testbed.cluster.path("mesh.yaml"), format!("{SERVICES}---\n{rollout}")).unwrap();
    testbed.run(&format!("mesh apply -f {}", testbed.cluster.path("mesh.yaml"))).await.unwrap();
    testbed.start_app("db", "v1", 500).await;
    testbed.start_app("web", "v1", 200).await;
    let (ours, _calling) = testbed.start_caller("shop", None).await;
    let (envoy, _calling) = testbed.start_caller("blog", Some(&envoy_binary())).await;
    let callers = [ours, envoy];
    testbed.wait_for("Pending", 0).await;
    served_by(callers, &["v1"]).await;

    let canary = testbed.start_app("web", "v2", 500).await;
    for attempt in 0..2 {
        testbed.wait_for("RolledBack", 0).await;
        served_by(callers, &["v1"]).await;
        if attempt == 1 {
            canary.store(200, Relaxed);
        }
        testbed.run("mesh rollout retry web").await.unwrap();
    }
    testbed.wait_for("Progressing", 50).await;
    testbed.run("mesh rollout pause web").await.unwrap();
    testbed.run("mesh rollout start web --to v2 --steps 50,60,70,80 --step-duration 5s").await.unwrap();
    served_by(callers, &["v1", "v2"]).await;
    testbed.wait_for("Paused", 50).await;
    eventually("both versions have a mean latency", || async {
        let status = testbed.wait_for("Paused", 50).await;
        ["stable", "canary"].iter().all(|version| status[version]["meanMs"].as_f64() > Some(0.0)).then_some(())
    })
    .await;
    let waited = testbed.run("mesh rollout status web --wait --timeout 1s").await.unwrap_err();
    assert!(waited.contains("has not finished in 1s"), "{waited}");

    // One of the members is the controller, and each has to be replaced in the middle of a step.
    for (at, weight) in [60, 70, 80].into_iter().enumerate() {
        testbed.cluster.kill(at);
        eventually("the resume", || async { testbed.run("mesh rollout resume web").await.ok() }).await;
        testbed.wait_for("Progressing", weight).await;
        testbed.run("mesh rollout pause web").await.unwrap();
        testbed.cluster.start(at).await;
    }
    testbed.run("mesh rollout resume web").await.unwrap();
    testbed.wait_for("Promoted", 100).await;
    served_by(callers, &["v2"]).await;

    testbed.run("mesh rollout pause web").await.unwrap_err();
    testbed.run("mesh rollout abort web").await.unwrap();
    served_by(callers, &["v1"]).await;
    assert_eq!(testbed.run("mesh history --limit 100").await.unwrap().matches("v2 is rolled back").count(), 3);
    testbed.run("mesh delete rollout web").await.unwrap();
    served_by(callers, &["v1", "v2"]).await;
    eventually("the state is deleted", || async { testbed.run("mesh get rolloutstate web").await.err() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_stays_on_its_version_until_a_canary_that_responds_with_404_is_rolled_back() {
    let mut testbed = Testbed { cluster: Cluster::of_three().await, proxies: Vec::new() };
    let more = "---\n{apiVersion: meshstore.io/v1, kind: Rollout, metadata: {name: web}, spec: {stable: v1, canary: v2, \
                steps: [{weight: 50, duration: 1h}], analysis: {maxLatencyIncrease: 100000}}}\n\
                ---\n{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: web}, spec: {host: web, \
                trafficPolicy: {loadBalancer: {consistentHash: {httpCookie: {name: session, ttl: 1h}}}}}}";
    std::fs::write(testbed.cluster.path("mesh.yaml"), [SERVICES, more].concat()).unwrap();
    testbed.run(&format!("mesh apply -f {}", testbed.cluster.path("mesh.yaml"))).await.unwrap();
    testbed.start_app("web", "v1", 200).await;
    let canary = testbed.start_app("web", "v2", 200).await;
    let (caller, _calling) = testbed.start_caller("shop", None).await;
    served_by([caller; 2], &["v1", "v2"]).await;

    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let call = async |cookie: &str| {
        let request = http::Request::get(format!("http://{caller}/")).header(HOST, "web").header(COOKIE, cookie);
        let (head, body) = client.request(request.body(Empty::new()).unwrap()).await.unwrap().into_parts();
        (head.headers, body.collect().await.unwrap().to_bytes())
    };
    for _ in 0..20 {
        let (headers, version) = call("other=1").await;
        assert_eq!(call(headers[SET_COOKIE].to_str().unwrap()).await.1, version);
    }

    canary.store(404, Relaxed);
    testbed.wait_for("RolledBack", 0).await;
}

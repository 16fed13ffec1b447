//! The CA is rotated under constant load, between our proxies and an Envoy: to a plugged-in CA, to the next one, and
//! back to a self-signed root. No request fails.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use harness::{Mesh, eventually, free_port};
use serde_json::Value;

use super::{company_ca::cacerts, envoy_binary, get, headers::start_proxy};

const ROUTES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: ratings}
spec:
  hosts: ['*']
  gateways: [ours, envoy]
  http:
  - route:
    - destination: {host: ratings}
";

fn gateway(name: &str, address: SocketAddr) -> String {
    format!(
        "apiVersion: networking.istio.io/v1\nkind: Gateway\nmetadata: {{name: {name}}}\nspec:\n  selector: {{gateway: {name}}}\n  \
         servers:\n  - port: {{number: {}, name: http, protocol: HTTP}}\n    bind: 127.0.0.1\n    hosts: ['*']\n",
        address.port()
    )
}

/// Requests that continue until the end of the test.
pub(super) struct Load {
    running: Arc<AtomicBool>,
    pub(super) sent: Arc<AtomicUsize>,
    failures: Arc<Mutex<Vec<String>>>,
    senders: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    /// Each request has a connection of its own to the gateway.
    fn start(gateways: &[(&'static str, SocketAddr)]) -> Self {
        Self::start_with(
            gateways,
            |address| async move { Some(get(address, "shop.example.com", "/ratings/0").await?.0) },
        )
    }

    /// `request` returns the status of the response.
    pub(super) fn start_with<F: Future<Output = Option<u16>> + Send>(
        servers: &[(&'static str, SocketAddr)],
        request: impl Fn(SocketAddr) -> F + Clone + Send + Sync + 'static,
    ) -> Self {
        let running = Arc::new(AtomicBool::new(true));
        let sent = Arc::default();
        let failures = Arc::default();
        let mut load = Self { running, sent, failures, senders: Vec::new() };
        for (name, address) in servers.iter().copied() {
            let running = load.running.clone();
            let sent = load.sent.clone();
            let failures = load.failures.clone();
            let request = request.clone();
            load.senders.push(tokio::spawn(async move {
                while running.load(Ordering::Relaxed) {
                    let response = request(address).await;
                    if response != Some(200) {
                        failures.lock().unwrap().push(format!("{name}: {response:?}"));
                    }
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
        load
    }

    /// Stops the load. Returns how many requests were sent, and those that failed.
    pub(super) async fn stop(self) -> (usize, Vec<String>) {
        self.running.store(false, Ordering::Relaxed);
        for sender in self.senders {
            sender.await.unwrap();
        }
        (self.sent.load(Ordering::Relaxed), std::mem::take(&mut *self.failures.lock().unwrap()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_during_a_ca_rotation() {
    let mut mesh = Mesh::start(&["bookinfo-ratings", "ours", "envoy"]).await;
    mesh.apply_examples(&["services.yaml", "destination-rules.yaml", "peer-authentication.yaml"]).await;
    mesh.start_pod("ratings", "bookinfo-ratings").await;
    let gateways = [("ours", None, free_port()), ("envoy", Some(envoy_binary()), free_port())];
    for (name, binary, address) in &gateways {
        mesh.apply_text("gateway.yaml", &gateway(name, *address)).await;
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[format!("--labels=istio=gateway,gateway={name}")])
            .await;
    }
    mesh.apply_text("routes.yaml", ROUTES).await;
    let gateways = gateways.map(|(name, _, address)| (name, address));
    for (name, address) in gateways {
        eventually(&format!("{name} has its route"), || async {
            (get(address, "shop.example.com", "/ratings/0").await?.0 == 200).then_some(())
        })
        .await;
    }

    let load = Load::start(&gateways);
    let list_cas = async || -> Vec<(String, String)> {
        let status = mesh.json("identity", &["rotate", "--status"]).await;
        let text = |one: &Value, name| one[name].as_str().unwrap().to_owned();
        status["cas"].as_array().unwrap().iter().map(|one| (text(one, "key"), text(one, "phase"))).collect()
    };
    let before = list_cas().await;
    let first = format!("--cacerts={}", cacerts(&mesh, "first").await);
    let second = format!("--cacerts={}", cacerts(&mesh, "second").await);
    for next in [&first, &second, "--self-signed"] {
        // From the first revocation on, Envoy needs a CRL of each CA.
        mesh.command("identity", &["issue", "default/batch", "--out", &mesh.path("batch")]).await.unwrap();
        mesh.command("identity", &["revoke", "default/batch", "--reason=test"]).await.unwrap();
        std::fs::remove_dir_all(mesh.path("batch")).unwrap();
        let followed = mesh.command("identity", &["rotate", next, "--follow=90"]).await.unwrap();
        assert!(followed.contains("is removed: it is no longer trusted"), "{followed}");
    }
    eventually("only the last CA is left", || async {
        let now = list_cas().await;
        (now.len() == 1 && now[0].1 == "active" && now[0].0 != before[0].0).then_some(())
    })
    .await;
    let at_the_end = load.sent.load(Ordering::Relaxed);
    eventually("more requests with the last CA alone", || async {
        (load.sent.load(Ordering::Relaxed) > at_the_end + 100).then_some(())
    })
    .await;
    let (sent, failures) = load.stop().await;
    assert!(
        failures.is_empty(),
        "{} of {sent} requests failed: {:?}",
        failures.len(),
        &failures[..failures.len().min(5)]
    );
}

//! Lua scripts in real proxies: their limits, and their authority.
//!
//! `envoy_parity/cases/lua.yaml` compares each method with Envoy, and `book::tasks::lua` runs the book's examples.

use std::{fs, net::SocketAddr};

use axum::{Router, body::Body};
use harness::{Mesh, WAIT_TIMEOUT, eventually, free_port, repository};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use crate::envoy::{envoy_binary, get, headers::start_proxy};

/// A sidecar in front of an application that streams each request's body back.
struct Workload {
    mesh: Mesh,
    inbound: SocketAddr,
    admin: SocketAddr,
}

impl Workload {
    /// Applies a file of the directory `lua`, in which `{app}` is the application's port.
    async fn start(file: &str, flags: &[String]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let app = listener.local_addr().unwrap().port();
        let router = Router::new().fallback(|body: Body| async { body });
        tokio::spawn(async { axum::serve(listener, router).await });

        let mut mesh = Mesh::start(&[]).await;
        let resources = fs::read_to_string(repository().join("tests/end_to_end/lua").join(file)).unwrap();
        mesh.apply_text(file, &resources.replace("{app}", &app.to_string())).await;
        let inbound = free_port();
        let mut flags = flags.to_vec();
        flags.push(format!("--inbound=http={inbound}:{app}"));
        flags.push(format!("--http-outbound={}", free_port().port()));
        flags.push("--health=none".to_owned());
        let admin = start_proxy(&mut mesh, "sidecar", "web", None, &flags).await;
        let workload = Self { mesh, inbound, admin };
        workload.wait_for("/", 200).await;
        workload
    }

    async fn status(&self, path: &str) -> Option<u16> {
        Some(get(self.inbound, "web", path).await?.0)
    }

    async fn wait_for(&self, path: &str, status: u16) {
        let has_status = || async { self.status(path).await.filter(|found| *found == status) };
        eventually(&format!("status {status} for {path}"), has_status).await;
    }

    /// Applies a policy that denies a path, and waits until the sidecar enforces it.
    async fn deny(&self, path: &str) {
        let policy = json!({
            "apiVersion": "security.istio.io/v1",
            "kind": "AuthorizationPolicy",
            "metadata": {"name": "denied"},
            "spec": {"action": "DENY", "rules": [{"to": [{"operation": {"paths": [path]}}]}]},
        });
        self.mesh.apply_text("denied.json", &policy.to_string()).await;
        self.wait_for(path, 403).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runaway_script_fails_only_its_own_request() {
    let workload = Workload::start("runaway.yaml", &[]).await;
    let (status, body) = get(workload.inbound, "web", "/loop").await.unwrap();
    assert_eq!(status, 500);
    assert!(!body.contains("runaway"), "the client learns nothing about the script: {body}");
    eventually("a problem that names the resource and the line", || async {
        let status = workload.mesh.json("mesh", &["status"]).await.to_string();
        status.contains("TrafficExtension default/runaway failed: line 2: ").then_some(())
    })
    .await;

    for path in ["/pcall", "/pattern", "/recursion", "/string"] {
        assert_eq!(tokio::join!(workload.status(path), workload.status("/")), (Some(500), Some(200)), "{path}");
        assert_eq!(workload.status("/").await, Some(200), "after {path}");
    }
    let metrics = get(workload.admin, "web", "/metrics").await.unwrap().1;
    let errors = metrics.lines().find(|line| line.starts_with("meshstore_proxy_script_errors_total"));
    assert!(errors.is_some_and(|line| line.ends_with(" 5")), "{errors:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_proxies_write_a_scripts_messages_to_their_log() {
    for flags in [Vec::new(), vec![format!("--envoy={}", envoy_binary().display())]] {
        let workload = Workload::start("logging.yaml", &flags).await;
        let log = eventually(&format!("the last message, with {flags:?}"), || async {
            let log = fs::read_to_string(workload.mesh.path("web-sidecar.log")).ok();
            log.filter(|log| log.contains("message-Critical"))
        })
        .await;
        let is_logged =
            ["Trace", "Debug", "Info", "Warn", "Err"].map(|level| log.contains(&format!("message-{level}")));
        assert_eq!(is_logged, [false, false, true, true, true], "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_has_no_more_authority_than_its_workload() {
    let workload = Workload::start("authority.yaml", &[]).await;
    workload.deny("/admin").await;
    let expected = [
        ("/set?x-harmless", 200),
        ("/set?x-forwarded-client-cert", 500),
        ("/public?/other", 200),
        ("/public?/admin", 403),
        ("/public?/other/../admin", 403),
        ("/call?imported.test", 200),
        ("/call?hidden.test", 500),
    ];
    let mut found = Vec::new();
    for (path, _) in expected {
        found.push((path, workload.status(path).await.unwrap()));
    }
    assert_eq!(found, expected);

    workload.mesh.mesh(&["delete", "sidecar", "scope"]).await.unwrap();
    workload.wait_for("/call?hidden.test", 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_with_a_token_from_a_cookie_stays_open_until_a_policy_denies_it() {
    let workload = Workload::start("cookie.yaml", &[]).await;
    assert_eq!(workload.status("/stream").await, Some(403));
    let key = EncodingKey::from_secret(b"secret").unwrap();
    let token = encode(&Header::default(), &json!({"iss": "id", "sub": "alice"}), &key).unwrap();
    let mut stream = BufReader::new(TcpStream::connect(workload.inbound).await.unwrap());
    let head =
        format!("POST /stream HTTP/1.1\r\nhost: web\r\ncookie: token={token}\r\ntransfer-encoding: chunked\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    assert!(echoes(&mut stream).await);

    // The proxy rechecks open streams in the background. The second change gives it time for the first.
    for path in ["/unrelated", "/other"] {
        workload.deny(path).await;
        assert!(echoes(&mut stream).await, "after a policy for {path}");
    }
    workload.deny("/stream").await;
    let closed = async { while echoes(&mut stream).await {} };
    tokio::time::timeout(WAIT_TIMEOUT, closed).await.expect("the denied stream is closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_stream_through_a_script_until_it_responds() {
    let workload = Workload::start("chunks.yaml", &[]).await;
    workload.wait_for("/ready", 204).await;
    let mut stream = BufReader::new(TcpStream::connect(workload.inbound).await.unwrap());
    stream.write_all(b"POST / HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
    for _ in 0..3 {
        assert!(echoes(&mut stream).await);
    }
    stream.write_all(b"1\r\n!\r\n").await.unwrap();
    assert!(!echoes(&mut stream).await);
}

/// Sends one chunk of a request's body. Returns whether it comes back before the connection closes.
async fn echoes(stream: &mut BufReader<TcpStream>) -> bool {
    let round_trip = async {
        stream.write_all(b"4\r\nping\r\n").await.ok()?;
        let mut lines = stream.lines();
        while lines.next_line().await.ok()?? != "ping" {}
        Some(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, round_trip).await.expect("an echo, or a closed connection").is_some()
}

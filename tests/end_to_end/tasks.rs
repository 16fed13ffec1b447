//! A server detects a task that has panicked, and so does the harness. Only debug builds can inject the panic.

#![cfg(debug_assertions)]

use std::{net::SocketAddr, path::Path};

use harness::{Process, eventually, free_port, meshstore};
use tokio::process::Command;

/// A server with a mesh, in which `task` panics whenever it starts. Returns its client port, too.
async fn server_with_panic(task: &str, dir: &Path) -> (Process, SocketAddr) {
    let bootstrap = ["cluster", "bootstrap", "--data-dir", "data"];
    harness::outcome(Command::new(meshstore()).args(bootstrap).current_dir(dir)).await.unwrap();
    let clients = free_port();
    let args = [
        format!("MESHSTORE_PANIC_IN_TASK={task}"),
        meshstore().to_owned(),
        "server".to_owned(),
        format!("--data-dir={}", dir.join("data").display()),
        format!("--listen-client-urls=http://{clients}"),
        format!("--advertise-client-urls=http://{clients}"),
        format!("--listen-peer-urls=https://{}", free_port()),
        format!("--listen-mesh-addr={}", free_port()),
    ];
    (Process::start("server", "env", args, dir), clients)
}

/// Waits until the response for `path` has `text`.
async fn wait_for_response(address: SocketAddr, path: &str, text: &str) -> String {
    let url = format!("http://{address}{path}");
    let response = || async {
        let response =
            harness::outcome(Command::new("curl").args(["--silent", "--include", "--noproxy", "*", &url])).await;
        response.ok().filter(|response| response.contains(text))
    };
    eventually(&format!("{text} in {path}"), response).await
}

#[tokio::test]
async fn a_task_that_panics_is_restarted_and_shows_in_health_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let (server, clients) = server_with_panic("ca-rotation", dir.path()).await;
    let server = server.expecting_panic();
    let health = wait_for_response(clients, "/health", r#"{"health":"false","reason":"TASK DOWN: ca-rotation"}"#).await;
    assert!(health.starts_with("HTTP/1.1 503"), "{health}");
    let metrics = wait_for_response(clients, "/metrics", r#"meshstore_task_up{task="ca-rotation"} 0"#).await;
    assert!(metrics.contains(r#"meshstore_task_up{task="lease-expiry"} 1"#), "{metrics}");
    assert!(metrics.contains(r#"meshstore_task_failures_total{task="ca-rotation"} "#), "{metrics}");
    let restarted = || async { (server.log().matches("restarting a failed task").count() > 1).then_some(()) };
    eventually("a second failure", restarted).await;
    wait_for_response(clients, "/readyz", "200 OK").await;
}

#[tokio::test]
async fn a_critical_task_that_panics_stops_the_server() {
    for task in ["lease-expiry", "revocations", "server-certificate", "mesh-listener", "peer-listener"] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = server_with_panic(task, dir.path()).await.0.expecting_panic();
        assert_eq!(server.wait().code(), Some(1), "{task}");
        assert!(server.log().contains(&format!("Error: task {task} panicked: injected panic")), "{task}");
    }
}

#[tokio::test]
#[should_panic(expected = "a process has logged a panic")]
async fn a_test_fails_if_its_server_has_panicked() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, clients) = server_with_panic("disk-space", dir.path()).await;
    wait_for_response(clients, "/health", "disk-space").await;
}

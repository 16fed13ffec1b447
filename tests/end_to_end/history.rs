//! `mesh history`, `diff`, `rollback` and `--wait` with a real server and real proxies.

use std::fs;

use harness::{Mesh, eventually, free_port, meshstore, outcome, quick_or_long};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::envoy::{envoy_binary, headers::start_proxy};

fn route(timeout: &str) -> String {
    format!(
        "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: ratings}}, \
         spec: {{hosts: [ratings], http: [{{route: [{{destination: {{host: ratings}}}}], timeout: {timeout}}}]}}}}"
    )
}

async fn json_of(mesh: &Mesh, args: &[&str]) -> Value {
    serde_json::from_str(&mesh.mesh(&[args, &["-o", "json"]].concat()).await.unwrap()).unwrap()
}

/// Waits until this many proxies have the newest configuration.
async fn synced(mesh: &Mesh, count: usize) {
    eventually("all proxies", || async {
        let status = json_of(mesh, &["status"]).await;
        (status["proxies"].as_array()?.iter().filter(|proxy| proxy["config"] == "synced").count() == count)
            .then_some(())
    })
    .await;
}

/// The newest revision in the history.
pub(crate) async fn latest(mesh: &Mesh) -> String {
    json_of(mesh, &["history"]).await["entries"][0]["revision"].to_string()
}

/// Applies a document. Returns its revision.
async fn apply(mesh: &Mesh, text: &str) -> String {
    mesh.apply_text("change.yaml", text).await;
    latest(mesh).await
}

/// Runs a command of the key-value store.
async fn store(mesh: &Mesh, args: &[&str]) -> String {
    let endpoints = format!("--endpoints=http://{}", mesh.client_address());
    outcome(Command::new(meshstore()).args(args).arg(endpoints)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_revision_can_be_restored_after_compaction_and_a_restart() {
    let mut mesh = Mesh::start(&[]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let routes = async |mesh: &Mesh, more: &[&str]| {
        let found = json_of(mesh, &[&["get", "virtualservices"], more].concat()).await;
        found["items"].as_array().unwrap().iter().map(|item| item["spec"].clone()).collect::<Vec<_>>()
    };
    let mut states = vec![(latest(&mesh).await, Vec::new())];
    for timeout in [Some("1s"), Some("2s"), None, Some("3s")] {
        match timeout {
            Some(timeout) => mesh.apply_text("route.yaml", &route(timeout)).await,
            None => drop(mesh.mesh(&["delete", "vs", "ratings", "-m", "not needed"]).await.unwrap()),
        }
        states.push((latest(&mesh).await, routes(&mesh, &[]).await));
    }
    store(&mesh, &["store", "compaction", &latest(&mesh).await]).await;
    mesh.restart_server().await;

    let deletion = &json_of(&mesh, &["history", "--only", "vs/ratings"]).await["entries"][1];
    let metadata = ["author", "source", "message"].map(|field| deletion[field].as_str().unwrap());
    assert_eq!(metadata, ["admin", "api", "not needed"]);
    let diff = json_of(&mesh, &["diff", &states[4].0, &states[1].0]).await;
    assert_eq!(diff["diffs"][0]["fields"], json!([{"field": "spec.http[0].timeout", "before": "3s", "after": "1s"}]));
    for (revision, expected) in states.iter().chain(states.iter().rev()) {
        assert_eq!(routes(&mesh, &["--revision", revision]).await, *expected, "at {revision}");
        mesh.mesh(&["rollback", "--to", revision]).await.unwrap();
        assert_eq!(routes(&mesh, &[]).await, *expected, "rolled back to {revision}");
    }
    for (revision, error) in [("1", "is not in the history"), ("99999", "there is no revision")] {
        assert!(mesh.mesh(&["rollback", "--to", revision]).await.unwrap_err().contains(error), "{revision}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_restores_which_route_is_the_older() {
    let mesh = Mesh::start(&[]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let expect_timeout = async |timeout: &str| {
        // The call fails for its lack of endpoints, after the step for its route.
        let steps = String::from_utf8(mesh.mesh_output(&["explain", "shop", "ratings"]).await.stdout).unwrap();
        assert!(steps.contains(&format!("with a timeout of {timeout}")), "{steps}");
    };
    apply(&mesh, &route("1s")).await;
    let good = apply(&mesh, &route("2s").replace("name: ratings", "name: newer")).await;
    for is_created_again in [false, true] {
        mesh.mesh(&["delete", "vs", "ratings"]).await.unwrap();
        if is_created_again {
            apply(&mesh, &route("1s")).await;
        }
        expect_timeout("2s").await;
        mesh.mesh(&["rollback", "--to", &good]).await.unwrap();
        expect_timeout("1s").await;
    }
    apply(&mesh, &route("3s")).await;
    expect_timeout("3s").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_overwrites_no_unseen_change_and_restores_no_access() {
    let mesh = Mesh::start(&[]).await;
    mesh.command("host", &["add", "vm", "--service-accounts", "web"]).await.unwrap();
    let good = apply(&mesh, &route("1s")).await;
    let seen = apply(&mesh, &route("2s")).await;
    apply(&mesh, &route("3s")).await;
    mesh.command("host", &["remove", "vm", "--reason", "stolen"]).await.unwrap();
    let of_run = "{apiVersion: v1, kind: Service, metadata: {name: new, annotations: {meshstore.io/created-by: meshstore run}}, \
                  spec: {selector: {app: new}, ports: [{port: 80}]}}";
    apply(&mesh, of_run).await;

    let refused = mesh.mesh(&["rollback", "--to", &good, "--unchanged-since", &seen]).await.unwrap_err();
    assert!(refused.contains("changed meanwhile"), "{refused}");
    let result = json_of(&mesh, &["rollback", "--to", &good]).await;
    assert_eq!(result["changes"].as_array().unwrap().len(), 1, "{result}");
    assert!(result["warnings"].to_string().contains("HostGrant default/vm"), "{result}");
    mesh.mesh(&["get", "hostgrant", "vm"]).await.unwrap_err();
    mesh.mesh(&["get", "service", "new"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_has_each_event_once_and_no_secret() {
    let mut mesh = Mesh::start(&[]).await;
    let backend = |token: &str| {
        format!(
            "{{apiVersion: meshstore.io/v1, kind: TelemetryBackend, metadata: {{name: unused}}, \
             spec: {{signals: [traces], otlp: {{endpoint: 'http://127.0.0.1:1', headers: {{authorization: {token}}}}}}}}}"
        )
    };
    let first = apply(&mesh, &backend("s3cret-one")).await;
    let second = apply(&mesh, &backend("s3cret-two")).await;
    let token = fs::read_to_string(mesh.create_token("default/web", &[]).await).unwrap();
    let sink = "{apiVersion: meshstore.io/v1, kind: TelemetryBackend, metadata: {name: audit}, \
                spec: {signals: [audit], file: {path: audit.json}}}";
    apply(&mesh, sink).await;
    let file = mesh.path("data/telemetry/audit.json");
    let exported = async |text: &str| {
        eventually(text, || async { fs::read_to_string(&file).ok().filter(|all| all.contains(text)) }).await
    };
    exported("TelemetryBackend default/audit created").await;
    mesh.command("identity", &["revoke", "default/web", "--reason", "leaked"]).await.unwrap();
    exported("revoked the certificates of").await;
    mesh.restart_server().await;
    mesh.mesh(&["rollback", "--to", &first, "--only", "telemetrybackend/unused"]).await.unwrap();
    let log = exported("to revision").await;
    assert_eq!(log.matches("created a join token for").count(), 1, "{log}");

    let diff = mesh.mesh(&["diff", &second]).await.unwrap();
    assert!(diff.contains("only redacted values differ"), "{diff}");
    let stored = store(&mesh, &["get", "--prefix", "/mesh/history/"]).await;
    let history = mesh.mesh(&["history", "-o", "yaml"]).await.unwrap();
    for text in [log, diff, stored, history, mesh.mesh(&["diff", &first]).await.unwrap()] {
        assert!(!text.contains("s3cret") && !text.contains(token.trim()), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_names_a_paused_proxy_and_an_envoy_that_rejects() {
    let mut mesh = Mesh::start(&[]).await;
    mesh.apply_examples(&["services.yaml"]).await;
    let count = quick_or_long(3, 50);
    for index in 0..count {
        let outbound = format!("--http-outbound={}", free_port().port());
        start_proxy(&mut mesh, "sidecar", &format!("app{index}"), None, &[outbound]).await;
    }
    let labels = "--labels=istio=ingressgateway".to_owned();
    start_proxy(&mut mesh, "gateway", "edge", Some(&envoy_binary()), &[labels]).await;
    synced(&mesh, count + 1).await;
    let file = mesh.path("change.yaml");
    let apply = async |text: &str, timeout: &str| {
        fs::write(&file, text).unwrap();
        let output = mesh.mesh_output(&["apply", "-f", &file, "--wait", "--timeout", timeout, "-o", "json"]).await;
        let result: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.success(), result["proxies"]["synced"] == count + 1, "{result}");
        result
    };
    assert_eq!(apply(&route("1s"), "1m").await["proxies"]["synced"], count + 1);

    mesh.signal("app1-sidecar", Signal::STOP);
    let lagging = apply(&route("2s"), "2s").await;
    mesh.signal("app1-sidecar", Signal::CONT);
    assert_eq!(lagging["proxies"]["lagging"][0]["name"], "default/app1-sidecar", "{lagging}");
    let retried = apply(&route("2s"), "1m").await;
    assert!(retried["changes"][0]["action"] == "unchanged" && retried["proxies"]["synced"] == count + 1, "{retried}");

    let good = latest(&mesh).await;
    let gateway = format!(
        "{{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {{name: edge}}, \
         spec: {{selector: {{istio: ingressgateway}}, servers: [{{hosts: ['*'], port: {{number: {}, name: https, protocol: HTTPS}}, \
         tls: {{mode: SIMPLE, serverCertificate: /missing.crt, privateKey: /missing.key}}}}]}}}}",
        free_port().port()
    );
    let rejecting = &apply(&gateway, "1m").await["proxies"]["rejecting"][0];
    assert!(
        rejecting["name"] == "default/edge-gateway" && rejecting["reason"].to_string().contains("/missing"),
        "{rejecting}"
    );
    assert_eq!(json_of(&mesh, &["rollback", "--to", &good, "--wait"]).await["proxies"]["synced"], count + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_outlasts_a_restart_and_names_a_port_in_use() {
    let mut mesh = Mesh::start(&[]).await;
    start_proxy(&mut mesh, "gateway", "edge", None, &["--labels=istio=ingressgateway".to_owned()]).await;
    synced(&mesh, 1).await;
    mesh.restart_server().await;
    let file = mesh.path("change.yaml");
    fs::write(&file, route("1s")).unwrap();
    assert_eq!(json_of(&mesh, &["apply", "-f", &file, "--wait"]).await["proxies"]["synced"], 1);

    let port_in_use = std::net::TcpListener::bind(("0.0.0.0", free_port().port())).unwrap();
    let gateway = format!(
        "{{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {{name: edge}}, spec: {{selector: {{istio: ingressgateway}}, \
         servers: [{{hosts: ['*'], port: {{number: {}, name: http, protocol: HTTP}}}}]}}}}",
        port_in_use.local_addr().unwrap().port()
    );
    fs::write(&file, gateway).unwrap();
    eventually("the failure", || async {
        mesh.mesh(&["apply", "-f", &file, "--wait"]).await.err().filter(|error| error.contains("cannot listen on"))
    })
    .await;
}

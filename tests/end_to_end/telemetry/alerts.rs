//! Alerts reach a real Alertmanager and webhooks, and the shipped Prometheus rules work.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use axum::{Json, Router, routing::post};
use harness::{Cluster, Process, eventually, free_port, outcome, repository};
use regex::Regex;
use serde_json::Value;
use tokio::{net::TcpListener, process::Command};

use super::{backend, cluster::mesh};
use crate::envoy::get;

const ALERT: &str = "MeshRolloutRolledBack";

#[tokio::test(flavor = "multi_thread")]
async fn each_receiver_gets_an_alert_and_its_resolution_once_although_the_evaluator_is_killed() {
    let mut cluster = Cluster::of_three().await;
    let alertmanager = free_port();
    let _alertmanager = start_alertmanager(&cluster, &alertmanager.to_string());
    let bodies = Arc::<Mutex<Vec<Value>>>::default();
    let received = Arc::clone(&bodies);
    let receive = move |Json(body): Json<Value>| async move { received.lock().unwrap().push(body) };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hooks = listener.local_addr().unwrap();
    // The error response has the secret path.
    let echo = |uri: http::Uri| async move { (http::StatusCode::NOT_FOUND, format!("no {uri}")) };
    let router = Router::new().route("/s3cret-hook", post(receive)).fallback(echo);
    let _hooks = tokio::spawn(async { axum::serve(listener, router).await });

    let mut resources = ["ads", "orders", "web"].map(rollout).concat();
    resources += &backend("alertmanager", &format!("alertmanager: {{url: 'http://{alertmanager}'}}"));
    resources += &backend("hook", &format!("webhook: {{url: 'http://{hooks}/s3cret-hook'}}"));
    resources += &backend("wrong", &format!("webhook: {{url: 'http://{hooks}/s3cret-typo'}}"));
    resources += &backend("slack", "webhook: {urlSecretName: slack, format: Slack}");
    let secret = format!(
        "{{apiVersion: v1, kind: Secret, metadata: {{name: slack, namespace: istio-system}}, stringData: {{webhook-url: 'http://{hooks}/s3cret-hook'}}}}"
    );
    std::fs::write(cluster.path("alerts.yaml"), resources + &secret).unwrap();
    mesh(&cluster, 0, &["apply", "-f", &cluster.path("alerts.yaml")]).await.unwrap();
    // No receiver may get the silenced alert.
    mesh(&cluster, 0, &["alerts", "silence", "service=ads", "-m", "later"]).await.unwrap();
    mesh(&cluster, 0, &["rollout", "abort", "ads"]).await.unwrap();
    mesh(&cluster, 0, &["rollout", "abort", "web"]).await.unwrap();

    let in_alertmanager = |expected: &'static [&'static str]| {
        eventually("the alerts in Alertmanager", move || async move {
            let alerts: Vec<Value> =
                serde_json::from_str(&get(alertmanager, "localhost", "/api/v2/alerts").await?.1).ok()?;
            let alerts = alerts.iter().filter(|alert| alert["labels"]["alertname"] == ALERT);
            alerts.map(|alert| alert["labels"]["service"].as_str().unwrap()).eq(expected.iter().copied()).then_some(())
        })
    };
    in_alertmanager(&["web"]).await;
    let store = cluster.client();
    eventually("the deliveries in the store", || async {
        let stored = store.get(client::Get::prefix("/mesh/alerts/")).await.ok()?.kvs.pop()?;
        String::from_utf8_lossy(&stored.value).contains(r#"["alertmanager","hook","slack"]"#).then_some(())
    })
    .await;
    let status = eventually("the failing receiver in the status", || async {
        let text = mesh(&cluster, 0, &["status", "-o", "json"]).await.ok()?;
        let status: Value = serde_json::from_str(&text).ok()?;
        status["backends"]
            .as_array()?
            .iter()
            .any(|one| one["name"] == "wrong" && one["error"].is_string())
            .then_some(text)
    })
    .await;
    let conditions = get(cluster.member(0).etcd, "127.0.0.1", "/v1/prometheus/conditions").await.unwrap().1;
    assert!(conditions.contains(r#"namespace="default",service="web",version="v2"} 1"#), "{conditions}");
    let logs: Vec<_> = (0..3).map(|at| cluster.member_mut(at).process().unwrap().log()).collect();
    assert!(!status.contains("s3cret") && !logs.concat().contains("s3cret"), "{status} {logs:?}");

    let evaluator = logs.iter().position(|log| log.contains("alert is firing")).unwrap();
    cluster.kill(evaluator);
    let change = |action: &'static str, name: &'static str| {
        let cluster = &cluster;
        eventually("a change", move || async move {
            mesh(cluster, (evaluator + 1) % 3, &["rollout", action, name]).await.ok()
        })
    };
    // The successor evaluates the first alert while it still fires.
    change("abort", "orders").await;
    let notified = |count| {
        let bodies = &bodies;
        eventually("the notifications", move || async move {
            let (hook, slack) = notifications(&bodies.lock().unwrap());
            (hook.len() >= count && slack.len() >= count).then_some((hook, slack))
        })
    };
    notified(2).await;
    change("retry", "web").await;
    let (hook, slack) = notified(3).await;
    assert_eq!(hook, ["firing web", "firing orders", "resolved web"]);
    assert_eq!(slack, ["[FIRING]", "[FIRING]", "[RESOLVED]"]);
    in_alertmanager(&["orders"]).await;
}

/// A Service with a rollout.
fn rollout(name: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {name}}}, ports: [{{name: http, port: 80}}]}}}}\n---\n\
         {{apiVersion: meshstore.io/v1, kind: Rollout, metadata: {{name: {name}}}, spec: {{stable: v1, canary: v2}}}}\n---\n"
    )
}

/// What the webhook and Slack have got about rollouts.
fn notifications(bodies: &[Value]) -> (Vec<String>, Vec<String>) {
    let all = |field: &'static str| bodies.iter().filter_map(move |body| body[field].as_array()).flatten();
    let alerts = all("alerts").filter(|alert| alert["labels"]["alertname"] == ALERT);
    let hook = alerts
        .map(|alert| [&alert["status"], &alert["labels"]["service"]].map(|text| text.as_str().unwrap()).join(" "));
    let slack =
        all("attachments").filter_map(|one| Some(one["title"].as_str()?.split_once(ALERT)?.0.trim().to_owned()));
    (hook.collect(), slack.collect())
}

fn start_alertmanager(cluster: &Cluster, address: &str) -> Process {
    std::fs::write(cluster.path("alertmanager.yml"), "{route: {receiver: none}, receivers: [{name: none}]}").unwrap();
    let flags = [
        format!("--config.file={}", cluster.path("alertmanager.yml")),
        format!("--storage.path={}", cluster.path("alertmanager")),
        format!("--web.listen-address={address}"),
        "--cluster.listen-address=".to_owned(),
    ];
    // Debian installs Alertmanager under another name.
    let debian = "/usr/bin/prometheus-alertmanager";
    let program = if Path::new(debian).exists() { debian } else { "alertmanager" };
    Process::start("alertmanager", program, flags, Path::new(&cluster.path("")))
}

#[tokio::test]
async fn promtool_accepts_the_rules_and_their_tests() {
    for args in [["check", "rules", "rules.yaml"], ["test", "rules", "rules_test.yaml"]] {
        outcome(Command::new("promtool").args(args).current_dir(repository().join("deploy/prometheus"))).await.unwrap();
    }
}

/// `book::metrics` compares the reference with what real processes expose.
#[test]
fn the_rules_use_only_metrics_that_exist() {
    let rules = include_str!("../../../deploy/prometheus/rules.yaml");
    let reference = std::fs::read_to_string(repository().join("docs/reference/metrics.md")).unwrap();
    #[expect(clippy::disallowed_methods, reason = "the expression is a constant")]
    let metric = Regex::new(r"\b(meshstore|etcd|istio|pilot|galley|grpc|process)_\w+").unwrap();
    let names: Vec<_> = metric.find_iter(rules).map(|name| name.as_str()).collect();
    assert!(names.contains(&"meshstore_problem"), "{names:?}");
    for name in names {
        assert!(reference.contains(&format!("| `{name}` |")), "{name} is not in docs/reference/metrics.md");
    }
}

//! A gateway that stops, or that a hot restart replaces, loses no request.

use std::time::Duration;

use super::host::{Host, User, exited};

/// Two gateways share the host. Each has its port as its name and its label.
const PORTS: [u16; 2] = [8001, 8002];

const DRAIN_FOR_AN_HOUR: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system},
 data: {mesh: 'defaultConfig: {terminationDrainDuration: 1h}'}}";

/// Begins a request, and never sends its body.
const UNFINISHED_POST: &str = r"import signal, socket
client = socket.create_connection(('127.0.0.1', 8001))
client.sendall(b'POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n')
print('sent', flush=True)
signal.pause()";

/// A host with a server, the service `web`, and the configuration and the token of each gateway.
async fn mesh() -> Option<Host> {
    let mut host = Host::new(User::Root)?;
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 web.py").await;
    for port in PORTS {
        host.apply(&format!(
            "{{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {{name: edge-{port}}},
 spec: {{selector: {{istio: edge-{port}}}, servers: [{{port: {{number: {port}, name: http, protocol: HTTP}}, hosts: ['*']}}]}}}}
---
{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: edge-{port}}},
 spec: {{hosts: ['*'], gateways: [edge-{port}], http: [{{route: [{{destination: {{host: web}}}}]}}]}}}}"
        ))
        .await;
        let token = format!("meshstore cluster token create default/edge --labels istio=edge-{port} > {port}.token");
        host.run(&token).await.unwrap();
    }
    Some(host)
}

/// Starts a gateway. When it serves, it gets the new connections of `distant_users.py`.
async fn start_gateway(host: &mut Host, port: u16) {
    let identity = format!("--trust-bundle credentials/ca.crt --token-file {port}.token --service-account edge");
    let instance = format!("--name edge-{port} --state-dir edge-{port} --labels istio=edge-{port}");
    host.start(&port.to_string(), &format!("meshstore proxy gateway {identity} {instance}"));
    host.expect(&format!("curl --silent http://127.0.0.1:{port}/"), "python, called by edge").await;
    host.run(&format!("echo {port} > next && mv next port")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_restarts_and_ten_hot_restarts_lose_no_post_of_distant_users() {
    let Some(mut host) = mesh().await else { return };
    let [mut current, mut next] = PORTS;
    start_gateway(&mut host, current).await;
    host.start("users", "python3 distant_users.py");
    for _ in 0..10 {
        start_gateway(&mut host, next).await;
        host.served("users").await;
        host.terminate(&current.to_string()).await;
        std::mem::swap(&mut current, &mut next);
    }
    let mut process = host.pid(&current.to_string());
    for _ in 0..10 {
        host.served("users").await;
        let old = process;
        process = host.reload(old).await;
        exited(old).await;
    }
    host.served("users").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_has_the_drain_time_of_the_mesh_and_a_second_signal_ends_it() {
    let Some(mut host) = mesh().await else { return };
    host.apply(DRAIN_FOR_AN_HOUR).await;
    start_gateway(&mut host, 8001).await;
    host.write("post.py", UNFINISHED_POST);
    host.start("post", "python3 post.py");
    host.printed("post", "sent").await;
    host.process("8001").terminate();
    host.printed("8001", "drain_time=3600s").await;
    // A signal that follows the first too closely counts as its duplicate.
    while host.process("8001").exit_status().is_none() {
        host.process("8001").terminate();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(host.log("8001").contains("stopped by a second signal"), "{}", host.log("8001"));
}

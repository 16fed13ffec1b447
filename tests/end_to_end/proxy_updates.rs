//! Neither one resource nor the size of the whole configuration stops the updates of a proxy.

use std::{fs, net::SocketAddr, process::Command};

use harness::{Mesh, eventually, free_port, listening};

use crate::{
    envoy::headers::start_proxy,
    large_mesh::setup::{Sidecar, get, route, services, workloads},
};

/// Less than the routes of [`large_routes`] take.
const MESSAGE_LIMIT: &str = "xds-message-bytes-max=3MiB";
const HOSTS: usize = 16;

async fn expect(address: SocketAddr, host: &str, start: &str) {
    let matches = || async { get(address, host, "/").await.starts_with(start).then_some(()) };
    eventually(&format!("{host} returns {start}"), matches).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_blocks_fails_only_the_calls_that_need_it() {
    let mesh = Mesh::start(&["caller"]).await;
    mesh.apply_text("mesh.yaml", &(services(3) + &workloads(3).await)).await;
    let sidecar = Sidecar::start(&mesh, &[]).await;
    expect(sidecar.outbound, "s0", "200 v1").await;
    let fifo = mesh.path("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let blocking = [("s1", fifo.as_str()), ("s2", "/dev/ptmx")];
    for (host, path) in blocking {
        let rule = format!(
            "{{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {{name: {host}}}, spec: {{host: \
             {host}, subsets: [{{name: v1}}, {{name: v2}}], trafficPolicy: {{tls: {{mode: SIMPLE, caCertificates: \
             '{path}'}}}}}}}}"
        );
        mesh.apply_text("rule.yaml", &rule).await;
    }
    mesh.apply_text("route.yaml", &route(0, 0)).await;
    expect(sidecar.outbound, "s0", "200 v2").await;
    for (host, path) in blocking {
        expect(sidecar.outbound, host, "503").await;
        let reason = format!("cannot read {path}: it must be a regular file");
        eventually(&reason, || async { sidecar.process.log().contains(&reason).then_some(()) }).await;
    }
}

/// Routes of 8 MiB for gateways and sidecars, whose responses begin with `text`.
fn large_routes(text: &str) -> String {
    let hosts: Vec<_> = (0..HOSTS).map(|number| format!("s{number}.default.svc.cluster.local")).collect();
    let body = text.to_owned() + &"x".repeat(512 << 10);
    format!(
        "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: large}}, spec: {{hosts: \
         {hosts:?}, gateways: [edge, mesh], http: [{{directResponse: {{status: 200, body: {{string: {body}}}}}}}]}}}}"
    )
}

/// A gateway gets each virtual host as a resource, and a sidecar gets one route table with all of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_beyond_one_message_reaches_running_and_new_proxies() {
    let mut mesh = Mesh::start(&["caller"]).await;
    let edge = free_port();
    let service = |number| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{number}}}, spec: {{ports: [{{name: http, port: \
             80}}]}}}}\n"
        )
    };
    let gateway = format!(
        "{{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {{name: edge}}, spec: {{selector: {{istio: \
         ingressgateway}}, servers: [{{hosts: ['*'], port: {{number: {}, name: http, protocol: HTTP}}}}]}}}}\n",
        edge.port()
    );
    mesh.apply_text("mesh.yaml", &(gateway + &(0..HOSTS).map(service).collect::<String>())).await;
    mesh.apply_text("routes.yaml", &large_routes("first")).await;
    let flags = ["--labels=istio=ingressgateway".to_owned(), format!("--limit={MESSAGE_LIMIT}")];
    start_proxy(&mut mesh, "gateway", "edge", None, &flags).await;
    let sidecar = Sidecar::start(&mesh, &[MESSAGE_LIMIT]).await;
    listening(edge).await;
    let expect_everywhere = async |start| {
        for address in [edge, sidecar.outbound] {
            expect(address, "s0.default.svc.cluster.local", start).await;
            // The hosts of one update change together.
            for number in 1..HOSTS {
                let response = get(address, &format!("s{number}.default.svc.cluster.local"), "/").await;
                assert!(response.starts_with(start) && response.len() > 512 << 10, "s{number}: {response:.40}");
            }
        }
    };
    expect_everywhere("200 first").await;

    // It succeeds only if both proxies acknowledge the update.
    let file = mesh.path("routes.yaml");
    fs::write(&file, large_routes("second")).unwrap();
    mesh.mesh(&["apply", "-f", &file, "--wait"]).await.unwrap();
    expect_everywhere("200 second").await;
}

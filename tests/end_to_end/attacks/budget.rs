//! Floods each kind of listener of a proxy that has 128 MiB, while another client keeps using its open connection.

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use clap::ValueEnum;
use harness::{Mesh, Process, eventually, free_port};
use serde_json::json;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::attackers::{Flood, backend, call, raise_file_limit};

const GROWTH_MAX_MIB: u64 = 160;
const FLOOD_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Listener {
    Gateway,
    Inbound,
    Outbound,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_proxy_keeps_its_budget_and_its_other_client_under_each_flood() {
    raise_file_limit();
    let mut failed = Vec::new();
    for listener in [Listener::Gateway, Listener::Inbound, Listener::Outbound] {
        for &flood in Flood::value_variants() {
            // No VirtualService applies to an inbound port.
            let applies = !matches!((listener, flood), (Listener::Inbound, Flood::MultipliedHeader));
            if applies && !Box::pin(withstands(listener, flood)).await {
                failed.push((listener, flood));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

async fn withstands(listener: Listener, flood: Flood) -> bool {
    let [port, app, admin] = std::array::from_fn(|_| free_port());
    let mut tasks = JoinSet::new();
    tasks.spawn(backend(app));
    let mesh = Mesh::start(&["target"]).await;
    configure(&mesh, port, app).await;
    let proxy = start(&mesh, listener, [port, app, admin]).await;
    let mut client = eventually("the proxy", || async {
        let mut client = TcpStream::connect(port).await.ok()?;
        call(&mut client, "stalled.test").await.ok()?;
        Some(client)
    })
    .await;

    let before = memory_mib(&proxy, "RssAnon:");
    let attacker = flood.start(port, FLOOD_TIME);
    let mut lost = None;
    while !attacker.is_finished() {
        let start = Instant::now();
        if let Err(error) =
            timeout(Duration::from_mins(1), call(&mut client, "stalled.test")).await.expect("a response")
        {
            lost.get_or_insert_with(|| format!("{error} after {:?}", start.elapsed()));
        }
        sleep(Duration::from_millis(10)).await;
    }
    // The kernel records only the peak of all resident memory, which includes the program's file.
    let growth = memory_mib(&proxy, "VmHWM:").saturating_sub(memory_mib(&proxy, "RssFile:") + before);

    let metrics = crate::envoy::get(admin, "localhost", "/stats/prometheus").await.unwrap().1;
    let has_shed = metrics.lines().any(|line| line.starts_with("meshstore_proxy_shed_total") && !line.ends_with(" 0"));
    eprintln!("{listener:?} {flood:?}: grew by {growth} MiB, first lost request: {lost:?}, has shed: {has_shed}");
    if has_shed && matches!(flood, Flood::Cookies) {
        eventually("the problem", || async {
            String::from_utf8_lossy(&mesh.mesh_output(&["status"]).await.stdout).contains("overloaded").then_some(())
        })
        .await;
    }
    growth < GROWTH_MAX_MIB && lost.is_none() && has_shed
}

/// Routes `stalled.test` to `app`, in sidecars and on the gateway's `port`.
async fn configure(mesh: &Mesh, port: SocketAddr, app: SocketAddr) {
    let http = |number: u16| json!({"number": number, "protocol": "HTTP", "name": "http"});
    let hosts = ["stalled.test"];
    let endpoints = json!([{"address": app.ip(), "ports": {"http": app.port()}}]);
    let route = json!([{"destination": {"host": "stalled.test"}}]);
    let copies: serde_json::Map<_, _> =
        (0..10).map(|index| (format!("x-{index}"), json!("%REQ(x)%".repeat(50)))).collect();
    let multiply =
        json!({"match": [{"uri": {"exact": "/multiply"}}], "headers": {"request": {"set": copies}}, "route": route});
    for (kind, spec) in [
        (
            "Gateway",
            json!({"selector": {"istio": "ingressgateway"}, "servers": [{"port": http(port.port()), "hosts": hosts}]}),
        ),
        ("ServiceEntry", json!({"hosts": hosts, "resolution": "STATIC", "ports": [http(80)], "endpoints": endpoints})),
        ("VirtualService", json!({"hosts": hosts, "gateways": ["edge", "mesh"], "http": [multiply, {"route": route}]})),
    ] {
        let resource =
            json!({"apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": {"name": "edge"}, "spec": spec});
        mesh.apply_text("flood.yaml", &resource.to_string()).await;
    }
}

async fn start(mesh: &Mesh, listener: Listener, [port, app, admin]: [SocketAddr; 3]) -> Process {
    const GATEWAY_LABELS: &str = "--labels=istio=ingressgateway";
    let role = match listener {
        Listener::Gateway => format!("gateway {GATEWAY_LABELS}"),
        Listener::Inbound => format!("sidecar --health=none --inbound=http={port}:{}", app.port()),
        Listener::Outbound => format!("sidecar --http-outbound={}", port.port()),
    };
    let token = if listener == Listener::Gateway {
        mesh.create_token("default/target", &[GATEWAY_LABELS]).await
    } else {
        mesh.token_file("target")
    };
    let command = format!(
        "proxy {role} --server={} --trust-bundle={} --token-file={} --state-dir={} --admin={admin} \
         --service-account=target --limit=memory-bytes=128MiB,workers=2",
        mesh.address(),
        mesh.trust_bundle().display(),
        token.display(),
        mesh.path("target"),
    );
    Process::start("target", mesh.program(), command.split(' '), Path::new(&mesh.path("")))
}

/// A field of the process's status. Source: proc(5).
pub(super) fn memory_mib(process: &Process, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let kib = status.split_whitespace().skip_while(|word| *word != field).nth(1).expect("the proxy is alive");
    kib.parse::<u64>().unwrap() >> 10
}

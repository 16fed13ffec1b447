//! A gateway with 256 MiB, at which the namespace `shop` controls both its clients and its backend. The namespace
//! `bank` must still get all its new clients.

mod hostile_provider;

use std::{future::pending, io, net::SocketAddr, path::Path, time::Duration};

use futures_util::FutureExt;
use harness::{Mesh, Process, WAIT_TIMEOUT, eventually, free_port, listening};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    attackers::{COMPLETE_REQUEST, backend, call, http2, raise_file_limit, small_socket},
    budget::memory_mib,
};

const LIMIT_MIB: u64 = 256;

#[derive(Clone, Copy, Debug)]
enum Attack {
    /// The backend sends large 103 responses, which clients of HTTP/2 do not read.
    EarlyHints,
    /// The authorization service sends all but one byte of 1 MiB.
    Authorizer,
    /// 16 mirrors never read a head that the route has multiplied. The clients have left.
    Mirrors,
    /// Twelve addresses send large heads, to which the backend never responds.
    SilentBackend,
}

#[tokio::test(flavor = "multi_thread")]
async fn early_hints_stay_within_the_limit() {
    withstands(Attack::EarlyHints).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bodies_of_an_authorizer_stay_within_the_limit() {
    withstands(Attack::Authorizer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_without_a_client_stay_within_the_limit() {
    withstands(Attack::Mirrors).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_backend_takes_only_the_share_of_its_namespace() {
    withstands(Attack::SilentBackend).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_that_wait_for_their_provider_keep_no_jwks() {
    // The most logins that a gateway has in progress with one OIDC provider.
    const LOGINS: usize = 16;
    let mut shared = SharedGateway::start().await;
    let (counter, mut hanging) = watch::channel(0);
    shared.tasks.spawn(hostile_provider::serve(shared.provider, counter));
    listening(shared.provider).await;
    let before = shared.peak_mib();
    for _ in 0..2 * LOGINS {
        shared.tasks.spawn(hostile_provider::log_in(shared.port).map(drop));
    }
    timeout(WAIT_TIMEOUT, hanging.wait_for(|count| *count >= LOGINS)).await.expect("the logins arrive").unwrap();
    shared.serves_the_bank().await;
    assert!(shared.peak_mib() - before < 96);
}

async fn withstands(attack: Attack) {
    let mut shared = SharedGateway::start().await;
    let (clients, request) = attack.load();
    for number in 0..clients {
        let request = request.clone();
        shared.tasks.spawn(async move {
            loop {
                let _closed = attack.connection(shared.port, number, &request).await;
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
    eventually("shedding", || async {
        let metrics = crate::envoy::get(shared.admin, "localhost", "/stats/prometheus").await?.1;
        metrics.contains("meshstore_proxy_namespace_shed_total{namespace=\"shop\"").then_some(())
    })
    .await;
    shared.serves_the_bank().await;
    assert!(shared.peak_mib() < LIMIT_MIB - 32);
    eventually("the problem", || async {
        let status = shared.mesh.mesh_output(&["status"]).await.stdout;
        String::from_utf8_lossy(&status).contains("has shed load of the namespace shop to").then_some(())
    })
    .await;
}

struct SharedGateway {
    mesh: Mesh,
    gateway: Process,
    port: SocketAddr,
    admin: SocketAddr,
    /// The OIDC issuer of the shop's route `/login`.
    provider: SocketAddr,
    /// The backends, and the attackers.
    tasks: JoinSet<()>,
}

impl SharedGateway {
    async fn start() -> Self {
        raise_file_limit();
        let [port, shop, bank, admin, provider] = std::array::from_fn(|_| free_port());
        let mut tasks = JoinSet::new();
        tasks.spawn(backend(bank));
        tasks.spawn(hostile_backend(shop));
        let mesh = Mesh::start(&[]).await;
        mesh.apply_text("gateway.yaml", &configuration(port, shop, bank, provider)).await;
        let gateway = start_gateway(&mesh, admin).await;
        let shared = Self { mesh, gateway, port, admin, provider, tasks };
        eventually("the gateway", || async { shared.call_bank().await.ok() }).await;
        shared
    }

    async fn call_bank(&self) -> anyhow::Result<()> {
        call(&mut TcpStream::connect(self.port).await?, "bank.test").await
    }

    async fn serves_the_bank(&self) {
        for _ in 0..20 {
            self.call_bank().await.expect("the bank is served");
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// The peak of resident memory without the program's file, which is far larger in a debug build than in a release.
    fn peak_mib(&self) -> u64 {
        let peak = memory_mib(&self.gateway, "VmHWM:");
        let of_file = memory_mib(&self.gateway, "RssFile:");
        eprintln!("a peak of {peak} MiB, of which the program's file has {of_file}");
        peak - of_file
    }
}

impl Attack {
    /// The number of clients, and what each sends.
    fn load(self) -> (u16, Vec<u8>) {
        let http1 = |path: &str, padding: usize| {
            format!("GET {path} HTTP/1.1\r\nhost: shop.test\r\nx: {}\r\n\r\n", "a".repeat(padding)).into_bytes()
        };
        match self {
            Self::EarlyHints => (3, http2(COMPLETE_REQUEST, 100, b"\x82\x86\x04\x06/hints\x01\x09shop.test")),
            Self::Authorizer => (500, http1("/protected", 1)),
            Self::Mirrors => (32, http1("/mirrored", 1_000)),
            Self::SilentBackend => (1_200, http1("/silent", 50_000)),
        }
    }

    async fn connection(self, gateway: SocketAddr, number: u16, request: &[u8]) -> io::Result<()> {
        let socket = small_socket()?;
        socket.bind(([127, 0, 1, u8::try_from(number % 12).unwrap() + 1], 0).into())?;
        let mut stream = socket.connect(gateway).await?;
        stream.write_all(request).await?;
        if matches!(self, Self::EarlyHints) { pending().await } else { stream.read(&mut [0]).await.map(drop) }
    }
}

async fn hostile_backend(address: SocketAddr) {
    let socket = small_socket().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener: TcpListener = socket.listen(4_096).unwrap();
    let mut tasks = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        tasks.spawn(respond(stream));
    }
}

async fn respond(mut stream: TcpStream) -> io::Result<()> {
    let mut start = [0; "GET /hints".len()];
    stream.read_exact(&mut start).await?;
    match &start {
        b"GET /hints" => {
            let hint = format!("HTTP/1.1 103 Early Hints\r\nlink: {}\r\n\r\n", "~".repeat(55_000));
            for _ in 0..32 {
                stream.write_all(hint.as_bytes()).await?;
                sleep(Duration::from_millis(20)).await;
            }
        }
        b"GET /prote" => {
            stream.write_all(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 1048576\r\n\r\n").await?;
            stream.write_all(&vec![0; (1 << 20) - 1]).await?;
        }
        _ => {}
    }
    pending().await
}

fn configuration(port: SocketAddr, shop: SocketAddr, bank: SocketAddr, provider: SocketAddr) -> String {
    let resource = |version: &str, kind: &str, namespace: &str, spec: Value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "web", "namespace": namespace}, "spec": spec});
    let istio = |kind, namespace, spec| resource("networking.istio.io/v1", kind, namespace, spec);
    let http = |number: u16| json!({"number": number, "protocol": "HTTP", "name": "http"});
    let service = |namespace, app: SocketAddr| {
        let endpoints = json!([{"address": app.ip(), "ports": {"http": app.port()}}]);
        let hosts = [format!("{namespace}.test")];
        let spec = json!({"hosts": hosts, "resolution": "STATIC", "ports": [http(80)], "endpoints": endpoints});
        istio("ServiceEntry", namespace, spec)
    };
    let routes = |namespace, http: Value| {
        let spec = json!({"hosts": [format!("{namespace}.test")], "gateways": ["default/web"], "http": http});
        istio("VirtualService", namespace, spec)
    };
    let to = |host: &str| json!({"destination": {"host": host}});
    let copies: serde_json::Map<_, _> =
        (0..10).map(|index| (format!("x-{index}"), json!("%REQ(x)%".repeat(50)))).collect();
    let of_shop = json!([
        {"name": "protected", "match": [{"uri": {"exact": "/protected"}}], "route": [to("shop.test")]},
        {"name": "login", "match": [{"uri": {"exact": "/login"}}], "route": [to("shop.test")]},
        {
            "match": [{"uri": {"exact": "/mirrored"}}],
            "headers": {"request": {"set": copies}},
            "mirrors": vec![to("shop.test"); 16],
            "route": [to("bank.test")],
            "rewrite": {"uri": "/ok"},
        },
        {"route": [to("shop.test")]},
    ]);
    let settings = json!({
        "targetRefs": [{"kind": "VirtualService", "name": "web", "sectionName": "protected"}],
        "externalAuth": {"backendRef": {"group": "networking.istio.io", "kind": "Hostname", "name": "shop.test", "port": 80}},
    });
    let mut login = resource(
        "meshstore.io/v1",
        "RouteSettings",
        "shop",
        json!({
            "targetRefs": [{"kind": "VirtualService", "name": "web", "sectionName": "login"}],
            "oidc": {"issuer": format!("http://{provider}"), "clientId": hostile_provider::CLIENT_ID, "secretName": "login"},
        }),
    );
    login["metadata"]["name"] = "login".into();
    let secrets = json!({"client-secret": "a", "cookie-secret": "a".repeat(44)});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": login["metadata"], "stringData": secrets});
    let servers = json!([{"port": http(port.port()), "hosts": ["*"]}]);
    let all = [
        istio("Gateway", "default", json!({"selector": {"istio": "ingressgateway"}, "servers": servers})),
        service("shop", shop),
        service("bank", bank),
        routes("shop", of_shop),
        routes("bank", json!([{"route": [to("bank.test")]}])),
        resource("meshstore.io/v1", "RouteSettings", "shop", settings),
        login,
        secret,
    ];
    all.map(|resource| resource.to_string()).join("\n---\n")
}

async fn start_gateway(mesh: &Mesh, admin: SocketAddr) -> Process {
    const LABELS: &str = "--labels=istio=ingressgateway";
    let command = format!(
        "proxy gateway {LABELS} --server={} --trust-bundle={} --token-file={} --state-dir={} --admin={admin} \
         --service-account=gateway --limit=memory-bytes={LIMIT_MIB}MiB,workers=2",
        mesh.address(),
        mesh.trust_bundle().display(),
        mesh.create_token("default/gateway", &[LABELS]).await.display(),
        mesh.path("gateway"),
    );
    Process::start("gateway", mesh.program(), command.split(' '), Path::new(&mesh.path("")))
}

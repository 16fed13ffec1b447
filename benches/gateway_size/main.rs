//! Measures whether a new host costs the same at a small gateway and at a large one.
//!
//! Load: one member and one of our gateways. Each host has a Service and a workload, and either an `HTTPRoute` or an
//! Ingress with a certificate of its own. A namespace has 100 hosts. Further routes or Ingresses are then applied one
//! by one, and a client sends requests until each of them works.
//! Unit: milliseconds for each new host, and MiB. Linux only.
//!
//! `cargo bench --bench gateway_size -- ingress --hosts 100,20000`

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

#[expect(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../xds/lib.rs"]
mod xds;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use harness::{Mesh, Process, free_port};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsConnector, rustls::pki_types::CertificateDer};
use xds::{
    apply, milliseconds, percentiles,
    usage::{CpuClock, memory_mib},
};

const HOSTS_PER_NAMESPACE: usize = 100;
/// The time between two requests for a host that does not work yet.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The time after each new host in which the server and the gateway finish their work. It includes the gateway's save.
const PAUSE: Duration = Duration::from_millis(300);
/// The time after which the allocators have returned their free memory.
const SETTLING_TIME: Duration = Duration::from_secs(12);

/// Measures what one new host costs at gateways of several sizes.
#[derive(Debug, Parser)]
struct Args {
    /// The APIs to measure. By default, both.
    apis: Vec<Api>,
    /// The meshstore binary to measure.
    #[arg(long, default_value = harness::meshstore())]
    binary: PathBuf,
    /// Hosts of each gateway, ascending.
    #[arg(long, value_delimiter = ',', default_value = "100,5000")]
    hosts: Vec<usize>,
    /// New hosts at each size.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    changes: u32,
    /// Given by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Api {
    /// An `HTTPRoute` of the Gateway API, in plaintext.
    Route,
    /// An Ingress with a Secret of its own, over TLS.
    Ingress,
}

/// A server, its gateway, and the backend of all hosts.
struct Bench {
    api: Api,
    mesh: Mesh,
    gateway: Process,
    http: SocketAddr,
    https: SocketAddr,
    backend: SocketAddr,
}

/// The route of one host, and the certificate that the gateway has to present for it.
struct Host {
    name: String,
    documents: String,
    certificate: Option<CertificateDer<'static>>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    println!(
        "| API | hosts | first 200, p50 / p90 | server CPU | gateway CPU | private memory, server / gateway |\n{}|",
        "|---".repeat(6)
    );
    for &api in if args.apis.is_empty() { Api::value_variants() } else { &args.apis } {
        let bench = Bench::start(api, args.binary.canonicalize().context("--binary")?).await?;
        let mut count = 0;
        for &hosts in &args.hosts {
            ensure!(hosts > count, "--hosts must ascend by more than --changes");
            bench.grow(count..hosts).await?;
            println!("| {api:?} | {hosts} | {} |", bench.measure(hosts, args.changes).await?.join(" | "));
            count = hosts + args.changes as usize;
        }
    }
    Ok(())
}

impl Bench {
    async fn start(api: Api, program: PathBuf) -> anyhow::Result<Self> {
        let [http, https, backend, admin] = std::array::from_fn(|_| free_port());
        let listener = TcpListener::bind(backend).await?;
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(async || ())).into_future());
        let mesh = Mesh::start_program(program, &[], &[]).await;
        let (label, parent) = api.parent(http.port(), https.port());
        apply(&mesh.administrator(), parent).await?;
        let label = format!("--labels={label}");
        let flags = [
            format!("--server={}", mesh.address()),
            format!("--trust-bundle={}", mesh.trust_bundle().display()),
            format!("--token-file={}", mesh.create_token("default/gateway", &[&label]).await.display()),
            format!("--state-dir={}", mesh.path("gateway")),
            format!("--admin={admin}"),
            label,
        ];
        let args = ["proxy", "gateway", "--service-account=gateway"].map(str::to_owned).into_iter().chain(flags);
        let gateway = Process::start("gateway", mesh.program(), args, Path::new(&mesh.path("")));
        Ok(Self { api, mesh, gateway, http, https, backend })
    }

    /// Adds hosts, as many at once as a namespace has.
    async fn grow(&self, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
        let admin = self.mesh.administrator();
        for numbers in numbers.collect::<Vec<_>>().chunks(HOSTS_PER_NAMESPACE) {
            let hosts = numbers.iter().map(|number| self.api.host(*number)).collect::<anyhow::Result<Vec<_>>>()?;
            let services = numbers.iter().map(|number| service(*number, self.backend));
            apply(&admin, services.chain(hosts.iter().map(|host| host.documents.clone())).collect()).await?;
            self.until_served(hosts.last().context("a chunk is not empty")?).await?;
        }
        Ok(())
    }

    /// The cells of one row. The times are from sending a route until its first response with status 200.
    async fn measure(&self, first: usize, changes: u32) -> anyhow::Result<[String; 4]> {
        let processes = [self.mesh.server_pid(), self.gateway.id()];
        sleep(SETTLING_TIME).await;
        let [server_memory, gateway_memory] = processes.map(|process| memory_mib(process, "RssAnon:"));
        let (admin, numbers) = (self.mesh.administrator(), first..first + changes as usize);
        apply(&admin, numbers.clone().map(|number| service(number, self.backend)).collect()).await?;
        let hosts = numbers.map(|number| self.api.host(number)).collect::<anyhow::Result<Vec<_>>>()?;
        sleep(PAUSE).await;
        let [mut server_cpu, mut gateway_cpu] = processes.map(CpuClock::new);
        let (server_before, gateway_before) = (server_cpu.read()?, gateway_cpu.read()?);
        let mut times = Vec::new();
        for host in hosts {
            let sent = Instant::now();
            apply(&admin, host.documents.clone()).await?;
            self.until_served(&host).await?;
            times.push(sent.elapsed());
            sleep(PAUSE).await;
        }
        Ok([
            percentiles(times, &[50, 90]),
            milliseconds(server_cpu.read()?.saturating_sub(server_before) / changes),
            milliseconds(gateway_cpu.read()?.saturating_sub(gateway_before) / changes),
            format!("{} / {} MiB", server_memory?, gateway_memory?),
        ])
    }

    async fn until_served(&self, host: &Host) -> anyhow::Result<()> {
        let polling = async {
            while self.call(host).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(Duration::from_mins(2), polling).await.with_context(|| format!("{} is not served", host.name))
    }

    async fn call(&self, host: &Host) -> anyhow::Result<()> {
        let Some(certificate) = &host.certificate else { return get(connect(self.http).await?, &host.name).await };
        let config = tls::web::client_config_for(&[], &tls::web::ServerVerification::Insecure, None, &[])?;
        let stream =
            TlsConnector::from(config).connect(host.name.clone().try_into()?, connect(self.https).await?).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        ensure!(presented == Some(certificate), "the gateway presents another certificate");
        get(stream, &host.name).await
    }
}

impl Api {
    /// The label of the gateway, and the Gateway or the class that the routes name.
    fn parent(self, http: u16, https: u16) -> (&'static str, String) {
        let metadata = json!({"name": "edge"});
        match self {
            Self::Route => {
                let open = json!({"namespaces": {"from": "All"}});
                let listener = json!({"name": "http", "port": http, "protocol": "HTTP", "allowedRoutes": open});
                let spec = json!({"gatewayClassName": "meshstore", "listeners": [listener]});
                let gateway = document("gateway.networking.k8s.io/v1", "Gateway", &metadata, ("spec", spec));
                ("gateway.networking.k8s.io/gateway-name=edge", gateway)
            }
            Self::Ingress => {
                let parameters =
                    json!({"kind": "ConfigMap", "name": "edge", "namespace": "default", "scope": "Namespace"});
                let spec = json!({"controller": "meshstore.io/ingress-nginx", "parameters": parameters});
                let ports = json!({"http-port": http.to_string(), "https-port": https.to_string()});
                let class = document("networking.k8s.io/v1", "IngressClass", &metadata, ("spec", spec));
                ("meshstore.io/ingress-class=edge", class + &document("v1", "ConfigMap", &metadata, ("data", ports)))
            }
        }
    }

    fn host(self, number: usize) -> anyhow::Result<Host> {
        let (name, metadata) = (format!("app-{number}.example.com"), metadata(number));
        let own = &metadata["name"];
        if matches!(self, Self::Route) {
            let rule = json!({"backendRefs": [{"name": own, "port": 80}]});
            let parent = json!({"name": "edge", "namespace": "default"});
            let spec = json!({"parentRefs": [parent], "hostnames": [name], "rules": [rule]});
            let documents = document("gateway.networking.k8s.io/v1", "HTTPRoute", &metadata, ("spec", spec));
            return Ok(Host { name, documents, certificate: None });
        }
        let certified = rcgen::generate_simple_self_signed([name.clone()])?;
        let data = json!({"tls.crt": certified.cert.pem(), "tls.key": certified.signing_key.serialize_pem()});
        let backend = json!({"service": {"name": own, "port": {"number": 80}}});
        let rule = json!({"host": name, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
        let spec = json!({"ingressClassName": "edge", "tls": [{"hosts": [name], "secretName": own}], "rules": [rule]});
        let documents = document("v1", "Secret", &metadata, ("stringData", data))
            + &document("networking.k8s.io/v1", "Ingress", &metadata, ("spec", spec));
        Ok(Host { name, documents, certificate: Some(certified.cert.der().clone()) })
    }
}

fn metadata(number: usize) -> Value {
    json!({"name": format!("app-{number}"), "namespace": format!("team-{}", number / HOSTS_PER_NAMESPACE)})
}

/// The Service of a host, and its workload, which has no sidecar.
fn service(number: usize, backend: SocketAddr) -> String {
    let metadata = metadata(number);
    let labels = json!({"app": metadata["name"]});
    let service = json!({"selector": labels, "ports": [{"name": "http", "port": 80, "targetPort": backend.port()}]});
    let workload = json!({"address": backend.ip(), "labels": labels, "serviceAccount": "default"});
    document("v1", "Service", &metadata, ("spec", service))
        + &document("networking.istio.io/v1", "WorkloadEntry", &metadata, ("spec", workload))
}

fn document(api: &str, kind: &str, metadata: &Value, (field, content): (&str, Value)) -> String {
    format!("---\n{}\n", json!({"apiVersion": api, "kind": kind, "metadata": metadata, field: content}))
}

async fn connect(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Fails unless a request for `host` gets status 200.
async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> anyhow::Result<()> {
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
    let mut status = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut status).await?;
    ensure!(status.ends_with(b"200"), "{}", status.escape_ascii());
    Ok(())
}

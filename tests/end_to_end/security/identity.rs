//! Certificates are renewed, expire and are reissued; hosts are drained and removed; labels and names are verified.

use std::{
    cell::RefCell,
    fs,
    net::{SocketAddr, TcpListener},
    path::Path,
};

use harness::{Mesh, Process, eventually, free_port, meshstore};
use net::Connector;
use proto::{
    envoy::{
        config::core::v3::Node,
        service::discovery::v3::{
            DeltaDiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::protobuf::{Struct, Value, value::Kind},
    istio_ca::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient},
    mesh::{RegisterRequest, Workload, register_request, workloads_client::WorkloadsClient},
};
use rustix::process::Signal;
use tls::{Credentials, ExpectedPeer, H2, Svid, TrustBundle};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use crate::envoy::{envoy_binary, headers::start_proxy, obtain};

fn credentials(mesh: &Mesh, svid: &Svid) -> Credentials {
    Credentials::new(TrustBundle::from_file(&mesh.trust_bundle()).unwrap(), Some(svid.clone())).unwrap()
}

fn connect(mesh: &Mesh, svid: &Svid) -> Channel {
    let connector = Connector::tls(tls::client_config(&credentials(mesh, svid), ExpectedPeer::OwnTrustDomain, H2));
    Endpoint::from_shared(format!("https://{}", mesh.address())).unwrap().connect_with_connector_lazy(connector)
}

/// A certificate by a new token of `default/SERVICE_ACCOUNT` with these flags.
async fn joined(mesh: &Mesh, service_account: &str, flags: &[&str]) -> Svid {
    let token = fs::read_to_string(mesh.create_token(&format!("default/{service_account}"), flags).await).unwrap();
    let files = obtain(mesh.address(), &mesh.trust_bundle(), token.trim()).await;
    Svid::from_pem(files.chain.as_bytes(), files.key.as_bytes()).unwrap()
}

async fn renew(mesh: &Mesh, svid: &Svid) -> Result<Svid, Status> {
    let key = rcgen::KeyPair::generate().unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let request = IstioCertificateRequest { csr, ..Default::default() };
    let response = IstioCertificateServiceClient::new(connect(mesh, svid)).create_certificate(request).await?;
    Ok(Svid::from_pem(response.into_inner().cert_chain[..2].concat().as_bytes(), key.serialize_pem().as_bytes())
        .unwrap())
}

/// Registers a workload of `default/blog`, and closes the stream.
async fn register(mesh: &Mesh, svid: &Svid, labels: &[(&str, &str)]) -> Result<(), Status> {
    let workload = Workload {
        name: "w".to_owned(),
        namespace: "default".to_owned(),
        service_account: "blog".to_owned(),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        address: "127.0.0.1".to_owned(),
        ..Workload::default()
    };
    let request = RegisterRequest { request: Some(register_request::Request::Workload(workload)) };
    let responses = WorkloadsClient::new(connect(mesh, svid)).register(tokio_stream::iter([request])).await?;
    responses.into_inner().message().await.map(drop)
}

/// Requests the configuration of a node of `default/blog`.
async fn discover(mesh: &Mesh, svid: &Svid, id: &str, labels: &[(&str, &str)]) -> Result<(), Status> {
    let field =
        |(key, value): (&str, &str)| (key.to_owned(), Value { kind: Some(Kind::StringValue(value.to_owned())) });
    let labels = Struct { fields: labels.iter().copied().map(field).collect() };
    let mut metadata = Struct { fields: [("NAMESPACE", "default"), ("SERVICE_ACCOUNT", "blog")].map(field).into() };
    metadata.fields.insert("LABELS".to_owned(), Value { kind: Some(Kind::StructValue(labels)) });
    let request = DeltaDiscoveryRequest {
        node: Some(Node { id: id.to_owned(), metadata: Some(metadata), ..Node::default() }),
        type_url: "type.googleapis.com/envoy.config.cluster.v3.Cluster".to_owned(),
        ..DeltaDiscoveryRequest::default()
    };
    let mut api = AggregatedDiscoveryServiceClient::new(connect(mesh, svid));
    api.delta_aggregated_resources(tokio_stream::iter([request])).await?.into_inner().message().await.map(drop)
}

/// Adds and joins a host. Returns its certificate.
async fn join_host(mesh: &Mesh, host: &str, flags: &[&str]) -> Svid {
    let printed = mesh.command("host", &[&["add", host], flags].concat()).await.unwrap();
    let mut join = Command::new(meshstore());
    harness::outcome(join.args(printed.split_whitespace().skip(1)).args(["--host-dir", &mesh.path(host)]))
        .await
        .unwrap();
    let pem = fs::read(mesh.path(&format!("{host}/identity.pem"))).unwrap();
    Svid::from_pem(&pem, &pem).unwrap()
}

/// A sidecar in front of an open port.
struct Sidecar {
    process: RefCell<Process>,
    _app: TcpListener,
}

impl Sidecar {
    fn on_host(mesh: &Mesh, host: &str, service_account: &str, flags: &[&str]) -> Self {
        Self::start(mesh, host, service_account, &[&["--host-dir", &mesh.path(host)], flags].concat())
    }

    fn start(mesh: &Mesh, name: &str, service_account: &str, flags: &[&str]) -> Self {
        let app = TcpListener::bind("127.0.0.1:0").unwrap();
        let inbound = format!("--inbound=http={}:{}", free_port(), app.local_addr().unwrap().port());
        let state = mesh.path(&format!("{name}-{service_account}"));
        let base_args =
            ["proxy", "sidecar", "--admin=127.0.0.1:0", "--name", name, "--service-account", service_account];
        let args = [&base_args[..], &[&inbound, "--state-dir", &state], flags].concat();
        let process =
            Process::start(&format!("{name}-{service_account}"), meshstore(), args, Path::new(&mesh.path("")));
        Self { process: process.into(), _app: app }
    }

    async fn logs(&self, text: &str) {
        eventually(text, || async { self.process.borrow().log().contains(text).then_some(()) }).await;
    }

    /// Its log, after it has failed.
    async fn fails(&self) -> String {
        let status = eventually("the sidecar exits", || async { self.process.borrow_mut().exit_status() }).await;
        assert!(!status.success());
        self.process.borrow().log()
    }
}

async fn is_registered(mesh: &Mesh, name: &str) -> bool {
    mesh.mesh(&["get", "workloadentries"]).await.unwrap().contains(name)
}

async fn wait_for_registration(mesh: &Mesh, name: &str, wanted: bool) {
    eventually(name, || async { (is_registered(mesh, name).await == wanted).then_some(()) }).await;
}

/// Leases outlast each test, so only an eviction removes a registration.
const LONG_LEASES: [&str; 2] = ["--limit", "workload-ttl=1h"];

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_covers_renewals_and_deregisters_their_workloads() {
    let mut mesh = Mesh::start_with(&[], &LONG_LEASES).await;
    let stolen = joined(&mesh, "blog", &[]).await;
    let other = joined(&mesh, "blog", &[]).await;
    let renewed = renew(&mesh, &renew(&mesh, &stolen).await.unwrap()).await.unwrap();
    register(&mesh, &renewed, &[]).await.unwrap();
    mesh.restart_server().await;
    assert!(is_registered(&mesh, "w.blog").await);

    let serial = const_hex::encode(stolen.serial().unwrap());
    let printed = mesh.command("identity", &["revoke", "--serial", &serial, "--reason", "stolen"]).await.unwrap();
    assert!(printed.starts_with("Revoked: 3 certificates"), "{printed}");
    assert!(renew(&mesh, &renewed).await.is_err());
    renew(&mesh, &other).await.unwrap();
    wait_for_registration(&mesh, "w.blog", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issued_certificate_does_not_renew_itself() {
    let mesh = Mesh::start(&[]).await;
    mesh.command("identity", &["issue", "default/batch", "--out", "batch", "--ttl", "5m"]).await.unwrap();
    let [chain, key] = ["batch/tls.crt", "batch/tls.key"].map(|name| mesh.path(name));
    let rejection = renew(&mesh, &Svid::from_files(chain.as_ref(), key.as_ref()).unwrap()).await.unwrap_err();
    assert_eq!(rejection.code(), Code::PermissionDenied, "{rejection}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_host_is_drained_and_removed() {
    let mesh = Mesh::start(&[]).await;
    let one = join_host(&mesh, "one", &["--service-accounts=web"]).await;
    join_host(&mesh, "two", &["--service-accounts=web"]).await;
    let [first, _second] = ["one", "two"].map(|host| Sidecar::on_host(&mesh, host, "web", &[]));
    wait_for_registration(&mesh, "one.web", true).await;
    wait_for_registration(&mesh, "two.web", true).await;

    mesh.command("host", &["drain", "one"]).await.unwrap();
    assert!(!is_registered(&mesh, "one.web").await);
    first.logs("the host one is drained").await;
    let listed = mesh.command("host", &["list", "-o", "json"]).await.unwrap();
    let hosts = &serde_json::from_str::<serde_json::Value>(&listed).unwrap()["hosts"];
    assert!(hosts[0]["state"] == "drained" && hosts[1]["workloads"][0] == "default/two.web", "{listed}");
    mesh.command("host", &["uncordon", "one"]).await.unwrap();
    wait_for_registration(&mesh, "one.web", true).await;

    let removed = mesh.json("host", &["remove", "one"]).await;
    assert_eq!(removed["revokedCertificates"], 2, "{removed}");
    assert!(!is_registered(&mesh, "one.web").await && is_registered(&mesh, "two.web").await);
    assert!(first.fails().await.contains("revoked"));
    assert!(renew(&mesh, &one).await.is_err());
    assert!(Sidecar::on_host(&mesh, "one", "web", &[]).fails().await.contains("this host was removed"));
    assert!(mesh.command("host", &["remove", "one"]).await.unwrap_err().contains("has no host"));
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_revoked_with_their_grant() {
    let mesh = Mesh::start_with(&[], &LONG_LEASES).await;
    let host = join_host(&mesh, "vm", &["--service-accounts=web,db"]).await;
    let [web, db] = ["web", "db"].map(|service_account| Sidecar::on_host(&mesh, "vm", service_account, &[]));
    wait_for_registration(&mesh, "vm.web", true).await;
    wait_for_registration(&mesh, "vm.db", true).await;
    mesh.command("host", &["add", "vm", "--service-accounts=web", "--replace"]).await.unwrap();
    db.fails().await;
    wait_for_registration(&mesh, "vm.db", false).await;
    assert!(is_registered(&mesh, "vm.web").await);

    mesh.mesh(&["delete", "hostgrant", "vm"]).await.unwrap();
    web.fails().await;
    assert!(renew(&mesh, &host).await.is_err());
}

/// Whether the holder of `svid` gets any HTTP response from an inbound port.
async fn is_served(mesh: &Mesh, svid: &Svid, inbound: SocketAddr) -> bool {
    let config = tls::client_config(&credentials(mesh, svid), ExpectedPeer::OwnTrustDomain, &[b"http/1.1"]);
    let exchange = async {
        let stream = TcpStream::connect(inbound).await?;
        let mut stream = tokio_rustls::TlsConnector::from(config).connect("web".try_into().unwrap(), stream).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n").await?;
        stream.read_u8().await
    };
    exchange.await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_and_administrators_cannot_call_workloads() {
    let mut mesh = Mesh::start(&[]).await;
    let workload = joined(&mesh, "blog", &[]).await;
    let host = join_host(&mesh, "vm", &["--service-accounts=web"]).await;
    let [chain, key] = ["admin.crt", "admin.key"].map(|name| mesh.path(&format!("credentials/{name}")));
    let administrator = Svid::from_files(chain.as_ref(), key.as_ref()).unwrap();
    for (name, envoy) in [("ours", None), ("envoy", Some(envoy_binary()))] {
        let inbound = free_port();
        let flags = [format!("--inbound=http={inbound}:{}", free_port().port()), "--health=none".to_owned()];
        start_proxy(&mut mesh, "sidecar", name, envoy.as_deref(), &flags).await;
        eventually("a workload is served", || async { is_served(&mesh, &workload, inbound).await.then_some(()) }).await;
        assert!(!is_served(&mesh, &host, inbound).await && !is_served(&mesh, &administrator, inbound).await, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn claimed_labels_roles_and_names_are_verified() {
    const SIDECAR: &str = "sidecar~127.0.0.1~w.default~default.svc.cluster.local";
    const ROUTER: &str = "router~127.0.0.1~w.default~default.svc.cluster.local";
    let mesh = Mesh::start(&[]).await;
    let blog = joined(&mesh, "blog", &["--labels=app=blog"]).await;
    let bound_label = ("app", "blog");
    let is_denied = |outcome: Result<(), Status>| outcome.is_err_and(|status| status.code() == Code::PermissionDenied);
    for claimed in
        [("app.kubernetes.io/name", "pay"), ("security.istio.io/tlsMode", "disabled"), ("istio", "ingressgateway")]
    {
        assert!(is_denied(register(&mesh, &blog, &[bound_label, claimed]).await), "{claimed:?}");
        assert!(is_denied(discover(&mesh, &blog, SIDECAR, &[bound_label, claimed]).await), "{claimed:?}");
    }
    assert!(is_denied(discover(&mesh, &blog, ROUTER, &[bound_label]).await));
    assert!(is_denied(
        discover(&mesh, &blog, "sidecar~127.0.0.1~pay.bank~bank.svc.cluster.local", &[bound_label]).await
    ));
    assert!(is_denied(register(&mesh, &joined(&mesh, "blog", &[]).await, &[("app", "unused")]).await));
    register(&mesh, &blog, &[bound_label, ("version", "v2")]).await.unwrap();
    discover(&mesh, &blog, SIDECAR, &[bound_label]).await.unwrap();
    let gateway = joined(&mesh, "blog", &["--labels=istio=ingressgateway"]).await;
    discover(&mesh, &renew(&mesh, &gateway).await.unwrap(), ROUTER, &[("istio", "ingressgateway")]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_binds_labels_and_the_limits_count_the_host() {
    let mesh = Mesh::start_with(&[], &["--limit", "account-workloads-max=1"]).await;
    join_host(&mesh, "vm", &["--service-accounts=*", "--labels=tier=gold"]).await;
    let log = Sidecar::on_host(&mesh, "vm", "a", &["--labels=team=red"]).fails().await;
    assert!(log.contains(r#"add vm --namespace default --service-accounts "*" --labels team=red,tier=gold"#), "{log}");
    let _first = Sidecar::on_host(&mesh, "vm", "b", &["--labels=tier=gold"]);
    wait_for_registration(&mesh, "vm.b", true).await;
    Sidecar::on_host(&mesh, "vm", "c", &[]).logs("meshstore-hosts/sa/vm has 1 workloads").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_exits_when_its_label_is_no_longer_bound() {
    let mesh = Mesh::start(&[]).await;
    join_host(&mesh, "vm", &["--service-accounts=web", "--labels=tier=gold"]).await;
    let sidecar = Sidecar::on_host(&mesh, "vm", "web", &["--labels=tier=gold"]);
    sidecar.logs("workload registered").await;
    mesh.command("host", &["add", "vm", "--service-accounts=web", "--labels=tier=silver", "--replace"]).await.unwrap();
    let log = sidecar.fails().await;
    assert!(log.contains("refused this proxy: no administrator has bound the label tier=gold"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_reissued_or_the_proxy_exits() {
    let mut mesh = Mesh::start_with(&[], &["--limit", "svid-ttl=1m"]).await;
    join_host(&mesh, "vm", &["--service-accounts=web"]).await;
    let token = mesh.create_token("default/db", &[]).await;
    let flags = [
        format!("--server={}", mesh.address()),
        format!("--trust-bundle={}", mesh.trust_bundle().display()),
        format!("--token-file={}", token.display()),
    ];
    let by_token = Sidecar::start(&mesh, "alone", "db", &flags.each_ref().map(String::as_str));
    let by_host = Sidecar::on_host(&mesh, "vm", "web", &[]);
    by_token.logs("workload registered").await;
    by_host.logs("workload registered").await;
    mesh.kill_server();
    // Both certificates are issued by now, for a minute.
    tokio::time::sleep(std::time::Duration::from_secs(61)).await;
    let issued = || by_host.process.borrow().log().matches("workload registered").count();
    let before = issued();
    mesh.restart_server().await;
    eventually("the workload is registered again", || async { (issued() > before).then_some(()) }).await;
    let log = by_token.fails().await;
    assert!(log.contains("the certificate of this proxy expired at") && log.contains("make another"), "{log}");
}

/// Replaces the CA without waiting for anything. The administrator keeps its access.
pub(super) async fn remove_ca_now(mesh: &Mesh) {
    mesh.command("identity", &["rotate", "--follow=0"]).await.unwrap();
    // The activation fails if the mesh has already activated the new CA by itself. `--remove-now` then checks that the
    // CA is active either way.
    let _activated = mesh.command("identity", &["rotate", "--activate-now", "--follow=0"]).await;
    mesh.command("identity", &["rotate", "--remove-now", "--force", "--follow=0"]).await.unwrap();
    eventually("the administrator is accepted", || async { mesh.mesh(&["status"]).await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_ca_closes_its_connections_to_the_control_plane_port() {
    let mesh = Mesh::start(&[]).await;
    let stolen = joined(&mesh, "blog", &[]).await;
    let mut client = WorkloadsClient::new(connect(&mesh, &stolen));
    let mut servers = client.servers(proto::mesh::ServersRequest {}).await.unwrap().into_inner();
    remove_ca_now(&mesh).await;
    while let Ok(Some(_)) = servers.message().await {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_exits_when_its_ca_is_removed_before_it_renews() {
    let mesh = Mesh::start(&[]).await;
    join_host(&mesh, "vm", &["--service-accounts=web"]).await;
    let sidecar = Sidecar::on_host(&mesh, "vm", "web", &[]);
    sidecar.logs("workload registered").await;
    mesh.command("identity", &["rotate", "--follow=0"]).await.unwrap();
    eventually("the sidecar has the new root", || async {
        let roots = fs::read_to_string(mesh.path("vm-web/roots.pem")).ok()?;
        (roots.matches("BEGIN CERTIFICATE").count() == 2).then_some(())
    })
    .await;
    sidecar.process.borrow().signal(Signal::STOP);
    let _activated = mesh.command("identity", &["rotate", "--activate-now", "--follow=0"]).await;
    mesh.command("identity", &["rotate", "--remove-now", "--force", "--follow=0"]).await.unwrap();
    sidecar.process.borrow().signal(Signal::CONT);
    let log = sidecar.fails().await;
    assert!(log.contains("the CA of this proxy's certificate was removed") && log.contains("host add"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_renews_busy_hosts_and_names_those_that_it_would_lock_out() {
    let mesh = Mesh::start(&[]).await;
    for host in ["busy", "idle", "off"] {
        join_host(&mesh, host, &["--service-accounts=web,job"]).await;
    }
    mesh.command("cluster", &["credential", "create", "alice", "--credentials-dir", &mesh.path("alice")])
        .await
        .unwrap();
    Sidecar::on_host(&mesh, "busy", "job", &[]).logs("workload registered").await;
    let web = Sidecar::on_host(&mesh, "busy", "web", &[]);
    web.logs("workload registered").await;

    crate::envoy::get(mesh.client_address(), "localhost", "/.well-known/spiffe/bundle").await.unwrap();
    let printed = mesh.command("identity", &["rotate"]).await.unwrap();
    assert!(
        printed.contains("Clients of the SPIFFE bundle endpoint have until") && !printed.contains("is active"),
        "{printed}"
    );
    mesh.command("identity", &["rotate", "--activate-now", "--follow=0"]).await.unwrap();
    eventually("the busy host has renewed", || async {
        let cas = mesh.json("identity", &["rotate", "--status"]).await;
        let idle = serde_json::json!(["host idle", "host off", "user admin-alice"]);
        cas["cas"].as_array()?.iter().any(|ca| ca["locksOut"] == idle).then_some(())
    })
    .await;

    let run = async |args: &[&str]| harness::outcome(Command::new(meshstore()).args(args)).await.unwrap();
    run(&["host", "renew", "--host-dir", &mesh.path("idle")]).await;
    run(&["identity", "renew", "--credentials", &mesh.path("alice"), "--server", &mesh.address().to_string()]).await;
    let refusal = mesh.command("identity", &["rotate", "--remove-now"]).await.unwrap_err();
    assert!(refusal.contains("lock out: host off\n") && refusal.contains("--force"), "{refusal}");
    mesh.command("identity", &["rotate", "--remove-now", "--force"]).await.unwrap();
    let states = async || {
        let listed = mesh.command("host", &["list", "-o", "json"]).await.unwrap();
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
        [0, 1, 2].map(|index| listed["hosts"][index]["state"].clone())
    };
    assert_eq!(states().await, ["joined", "joined", "locked out"]);
    join_host(&mesh, "off", &["--service-accounts=web,job"]).await;
    assert_eq!(states().await, ["joined"; 3]);

    eventually("the busy host drops the old root", || async {
        (TrustBundle::from_file(mesh.path("busy/roots.pem").as_ref()).unwrap().roots().len() == 1).then_some(())
    })
    .await;
    Sidecar::on_host(&mesh, "busy", "job", &[]).logs("workload registered").await;
}

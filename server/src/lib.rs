//! Runs a member: the store, and its client, control plane and peer ports.
//!
//! Owns: the listeners, the services behind each of them, and the order of the shutdown.
//!
//! - The client port serves etcd's v3 API and the dashboard, in plaintext on loopback or by TLS. With a certificate of
//!   the mesh's CA, the table in `types::access` decides what each client may request.
//! - The control plane port serves xDS, the CA and the mesh API, always by mTLS. Proxies also forward the store calls
//!   of their applications to it. It opens once the cluster has a trust domain.
//! - The dashboard port is for a gateway that publishes the dashboard or OIDC discovery. It serves nothing else, and
//!   opens with the control plane port.
//! - The peer port serves other members, always by mTLS. It opens if the member has a certificate for it. It closes
//!   last, because the member needs it to transfer its leadership.
//! - The member's supervisor is that of the process: every long-running task is spawned in one of its groups.
//! - All ports are opened before the store starts, so that a port in use is reported immediately.

mod admin_credentials;
mod audit_log;
pub mod backup;
pub mod bootstrap;
mod budgets;
mod ca_renewal;
mod certificate_log;
mod certificate_names;
mod client_port_certificate;
mod control_plane_port;
mod dashboard_site;
mod dispatch;
pub mod first_start;
mod job;
mod kubernetes_cluster;
mod lagging_proxies;
mod logins;
mod observe_service;
mod oidc_discovery;
mod raft_thread;
mod reflection;
#[cfg(test)]
mod release_tests;
pub mod stateful_set;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use anyhow::{anyhow, bail};
use dashboard_site::DashboardSite;
use dispatch::Services;
use member::{GrpcService, HttpAccess, HttpEndpoints, Member, PeerPort};
use net::{CallerLimits, Http2Config, HttpServer, RequestLimits, Security};
use tasks::systemd::{self, NotifyState};
use tls::{Policy, web::ServerFiles};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use self::{ca_renewal::UpstreamCa, kubernetes_cluster::KubernetesSettings};
use self::{
    client_port_certificate::MeshCertificate, control_plane_port::ControlPlanePort,
    kubernetes_cluster::KubernetesCluster, raft_thread::RaftThread,
};

/// How long requests and streams may take to finish at a shutdown.
const DRAIN: Duration = Duration::from_secs(5);
/// Directory of the self-signed certificate in the data directory, the same as etcd's.
const SELF_SIGNED: &str = "fixtures/client";

/// The configuration of a member and its ports.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct Settings {
    /// The store and the cluster.
    pub member: member::Config,
    /// Ports for etcd clients, health checks and metrics.
    pub listeners: Vec<Listener>,
    /// Addresses of the peer port.
    pub listen_peers: Vec<SocketAddr>,
    /// The operator configured a peer port. Without a certificate for it, the member does not start.
    pub requires_peer_port: bool,
    /// Certificate and TLS policy of the listeners with [`Listener::secure`].
    pub client_tls: Option<(ClientPortCertificate, Policy)>,
    /// CORS origins and host names allowed for HTTP on the client port.
    pub access: HttpAccess,
    /// Serve etcd's JSON gateway.
    pub gateway: bool,
    /// HTTP/2 limits of the client port.
    pub http2: Http2Config,
    /// Allow plaintext on addresses other than loopback, and in a mesh for every user of this host.
    pub insecure_plaintext: bool,
    /// Address of the control plane port, for proxies and administrators.
    pub listen_mesh: SocketAddr,
    /// `HOST:PORT` at which proxies and other members reach the control plane port.
    pub advertise_mesh: String,
    /// Address of the dashboard port, if there is one.
    pub listen_dashboard: Option<SocketAddr>,
    /// Every user of this host may use the dashboard without signing in.
    pub open_dashboard: bool,
    /// Every client may read the metrics that the alerting rules need.
    pub open_alert_metrics: bool,
    /// The settings for Kubernetes, if this member syncs a cluster.
    pub kubernetes: Option<KubernetesSettings>,
    /// The company's PKI, if the mesh's CA renews itself from one.
    pub upstream_ca: Option<UpstreamCa>,
    /// The URL at which others find the keys of JWT-SVIDs, if those are to be OIDC tokens.
    pub jwt_issuer: Option<String>,
    /// The schedule of backups, if there is one.
    pub backups: Option<backup::Schedule>,
    /// Resource limits for clients.
    pub limits: ServerLimits,
}

/// All limits of a server that have no flag of their own.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    ports: net::Limits,
    requests: RequestLimits,
    callers: CallerLimits,
    issuing: ca::Limits,
    control: control::Limits,
    observe: observe::Limits,
    login: login::Limits,
    federation: federation::Limits,
    rate_limits: ratelimit::Limits,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            // Two members serve 10,000 proxies. An Envoy needs a connection for xDS, one for its agent, and some for
            // telemetry.
            ports: net::Limits { connections_max: 30_000, ..net::Limits::default() },
            requests: RequestLimits::default(),
            callers: CallerLimits::default(),
            issuing: ca::Limits::default(),
            control: control::Limits::default(),
            observe: observe::Limits::default(),
            login: login::Limits::default(),
            federation: federation::Limits::default(),
            rate_limits: ratelimit::Limits::default(),
        }
    }
}

impl ServerLimits {
    /// A port with these limits.
    fn http_server(&self, security: Security) -> HttpServer {
        HttpServer { limits: self.ports, request_limits: Some(self.requests), ..HttpServer::new(security) }
    }

    /// Lowers the totals of the mesh to their shares of a small quota, so that tenants cannot fill the store.
    fn within_quota(mut self, quota_bytes: Option<u64>) -> Self {
        let quota = quota_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        let totals = &mut self.control;
        totals.configuration_bytes_max = totals.configuration_bytes_max.min(quota / 4);
        totals.change_history_bytes_max = totals.change_history_bytes_max.min(quota / 8);
        totals.namespace_bytes_max = totals.namespace_bytes_max.min(quota / 16);
        self
    }

    /// Each set of limits, for `--limit` and for the reference.
    pub fn sets(&mut self) -> [&mut dyn types::Limits; 9] {
        [
            &mut self.ports,
            &mut self.requests,
            &mut self.callers,
            &mut self.issuing,
            &mut self.control,
            &mut self.observe,
            &mut self.login,
            &mut self.federation,
            &mut self.rate_limits,
        ]
    }
}

/// The certificate of the client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientPortCertificate {
    /// Certificate and key from files.
    Files(ServerFiles),
    /// Generated by the member, and stored in the data directory.
    SelfSigned {
        /// The certificate's lifetime.
        validity: Duration,
    },
    /// Issued by the mesh's CA, which also authenticates the clients.
    MeshCa,
}

/// One address of the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The address to listen on.
    pub address: SocketAddr,
    /// Serves TLS.
    pub secure: bool,
    /// What the listener serves.
    pub kind: ListenerKind,
}

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// etcd's API by gRPC and by HTTP, health and metrics.
    Clients,
    /// etcd's API by gRPC.
    Grpc,
    /// etcd's API by HTTP, health and metrics.
    Http,
    /// Health and metrics.
    Metrics,
}

/// Runs a member until `stop`, or until its disk or a task fails that cannot be restarted. A state that is marked as
/// damaged is repaired first. If [`needs_repair`] holds for the error, run this again in a new process.
pub async fn run(settings: Settings, stop: CancellationToken) -> anyhow::Result<()> {
    // Opening a port may write a certificate into the data directory. A directory of another format must fail first.
    member::last_boot(&settings.member.data_dir)?;
    // The ports stay closed meanwhile, so that clients and proxies go to other members.
    let Some(repaired) = stop.run_until_cancelled(Box::pin(member::repair(&settings.member))).await else {
        return Ok(());
    };
    repaired?;
    let has_mesh = settings.member.workload_ca_keys().exists();
    if !has_mesh {
        reject_mesh_flags(&settings)?;
    }
    let ports = open_ports(&settings)?;
    let peer_ports = open_peer_ports(&settings)?;
    let kubernetes = KubernetesCluster::open(&settings).await?;
    let raft_thread = RaftThread::start()?;
    let advertise_mesh_address = has_mesh.then(|| settings.advertise_mesh.clone());
    let config = member::Config { advertise_mesh_address, ..settings.member.clone() };
    let member = raft_thread.runtime.spawn(Member::start(config)).await??;
    let listeners = member.supervisor().group(stop.clone());
    serve_peers(&member, peer_ports, &raft_thread)?;
    if let Some(cluster) = &kubernetes {
        cluster.supervise(&member, &listeners);
    }
    let services = client_services(&member).await;
    let mesh =
        ControlPlanePort::open(&member, &settings, kubernetes.as_ref().and_then(KubernetesCluster::member_attestor))?;
    let services = services.with_audit_log(mesh.as_ref().map(ControlPlanePort::audit_log));
    let issuer = mesh.as_ref().map(ControlPlanePort::issuer);
    let metrics = mesh.as_ref().map(ControlPlanePort::metrics);
    let dashboard = DashboardSite::default();
    let mesh_certificate = matches!(settings.client_tls, Some((ClientPortCertificate::MeshCa, _)))
        .then(|| MeshCertificate::start(&member, issuer.clone(), &settings, &listeners))
        .transpose()?;
    for (listener, security, Listener { secure, kind, .. }) in ports {
        info!(address = %listener.local_addr()?, ?kind, "client port is open");
        let services = services_for(&member, &services, &settings, kind);
        let site = if kind == ListenerKind::Metrics { dashboard.for_monitoring() } else { dashboard.clone() };
        let http = services
            .http
            .map(|http| http.with_bundle(issuer.clone()).with_web_ui(Arc::new(site)).with_metrics(metrics.clone()))
            .map(|http| http.with_readiness(kubernetes.as_ref().map(KubernetesCluster::readiness)));
        let server = HttpServer { http2: settings.http2, ..settings.limits.http_server(security) };
        let budgets = mesh.as_ref().map(ControlPlanePort::budgets);
        let oidc_issuer = issuer.clone().filter(|_| matches!(kind, ListenerKind::Clients | ListenerKind::Http));
        let ca_log = issuer.clone().map(certificate_log::of);
        let admits_all_users = settings.insecure_plaintext;
        let services = Services { http, oidc_issuer, ca_log, budgets, admits_all_users, ..services };
        match mesh_certificate.clone().filter(|_| secure) {
            Some(certificate) => {
                listeners
                    .spawn_fallible("client-listener", certificate.serve(server, services, listener, stop.clone()));
            }
            None => listeners.spawn_fallible("client-listener", server.serve(services, listener, stop.clone())),
        }
    }
    if let Some(mesh) = mesh {
        let store = services_for(&member, &services, &settings, ListenerKind::Clients);
        listeners.spawn_fallible("control-plane-port", mesh.serve(dashboard, store, kubernetes, stop.clone()));
    } else {
        info!("control plane port is closed: to run a mesh, stop this server and run 'meshstore cluster bootstrap'");
    }
    systemd::notify(NotifyState::Ready);
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(()),
        failure = member.fatal() => Err(failure.into()),
    };
    // New connections are refused and streams are closed. Other requests are drained, as long as the store runs.
    if !outcome.as_ref().is_err_and(needs_repair) {
        systemd::notify(NotifyState::Stopping);
    }
    stop.cancel();
    member.close_streams();
    if timeout(DRAIN, listeners.shutdown()).await.is_err() {
        warn!("closing connections that did not finish in time");
    }
    let stopped = member.shutdown().await;
    outcome.and(stopped.map_err(Into::into))
}

/// Whether [`run`] has ended because the member's state is damaged, and the next one will repair it.
pub fn needs_repair(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(member::ServerError::NeedsRepair(_)))
}

/// Rejects the flags that a store without a mesh would ignore.
fn reject_mesh_flags(settings: &Settings) -> anyhow::Result<()> {
    let flags = [
        ("--kubernetes", settings.kubernetes.is_some()),
        ("--kek-file", !settings.member.keks.is_empty()),
        ("--backup-url", settings.backups.is_some()),
        ("--ca-command", settings.upstream_ca.is_some()),
        ("--jwt-issuer", settings.jwt_issuer.is_some()),
        ("--listen-dashboard-addr", settings.listen_dashboard.is_some()),
    ];
    let Some((flag, _)) = flags.into_iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
    bail!(
        "{flag} needs a mesh, and the data directory {} has none. Is its disk mounted? Run 'meshstore cluster bootstrap' \
         for a new mesh, or remove the flag",
        settings.member.data_dir.display()
    )
}

/// Opens the peer ports, if the member has a certificate for them.
fn open_peer_ports(settings: &Settings) -> anyhow::Result<Vec<TcpListener>> {
    let data_dir = &settings.member.data_dir;
    if settings.member.peer_files.is_some() || settings.member.member_ca_keys().exists() {
        return settings.listen_peers.iter().map(|address| bind(*address, "--listen-peer-urls")).collect();
    }
    if settings.requires_peer_port {
        bail!(
            "the peer port needs a certificate, and the data directory {} has none. Is its disk mounted? Run 'meshstore \
             cluster bootstrap' for a new cluster, 'meshstore cluster join' for a new member, or give --peer-cert-file, \
             --peer-key-file and --peer-trusted-ca-file",
            data_dir.display()
        );
    }
    Ok(Vec::new())
}

/// Serves other members on the Raft thread, until that thread exits.
fn serve_peers(member: &Member, ports: Vec<TcpListener>, raft_thread: &RaftThread) -> anyhow::Result<()> {
    let Some(PeerPort { tls, routes, has_spiffe_ids }) = member.peer_port()? else { return Ok(()) };
    let tasks = member.supervisor().group(CancellationToken::new());
    let _on_raft_thread = raft_thread.runtime.enter();
    for listener in ports {
        info!(address = %listener.local_addr()?, "peer port is open");
        let security = if has_spiffe_ids { Security::Mesh(tls.clone()) } else { Security::Tls(tls.clone()) };
        let services = Services::new(Some(GrpcService::uncounted(routes.clone())), None);
        let serve = HttpServer::new(security).serve_on_this_thread(services, listener, CancellationToken::new());
        tasks.spawn_fallible("peer-listener", serve);
    }
    Ok(())
}

/// etcd's services, and gRPC's own health and reflection services.
async fn client_services(member: &Member) -> GrpcService {
    let (health, service) = tonic_health::server::health_reporter();
    health.set_service_status("", tonic_health::ServingStatus::Serving).await;
    member.grpc(reflection::add(member.routes().add_service(service), reflection::CLIENT_PORT))
}

/// The services of a listener of this kind.
fn services_for(member: &Member, services: &GrpcService, settings: &Settings, kind: ListenerKind) -> Services {
    let http = |serves| {
        let mut access = settings.access.clone();
        if serves == HttpEndpoints::HealthAndMetrics {
            // Any host name is allowed here. Monitoring may use any name of this host, and this listener serves no keys
            // that DNS rebinding could expose.
            access.host_whitelist = vec!["*".to_owned()];
        }
        Some(member.http(services.clone(), Arc::new(access), serves))
    };
    let clients = HttpEndpoints::All { gateway: settings.gateway };
    match kind {
        ListenerKind::Clients => Services::new(Some(services.clone()), http(clients)),
        ListenerKind::Grpc => Services::new(Some(services.clone()), None),
        ListenerKind::Http => Services::new(None, http(clients)),
        ListenerKind::Metrics => Services::new(None, http(HttpEndpoints::HealthAndMetrics)),
    }
}

/// Opens all addresses of the client port. A [`MeshCertificate`] adds its TLS later.
fn open_ports(settings: &Settings) -> anyhow::Result<Vec<(TcpListener, Security, Listener)>> {
    let tls = settings.client_tls.as_ref().map(|(certificate, policy)| {
        let files = match certificate {
            ClientPortCertificate::Files(files) => files.clone(),
            ClientPortCertificate::SelfSigned { validity } => tls::web::self_signed(
                &settings.member.data_dir.join(SELF_SIGNED),
                &certificate_names::hosts(settings),
                *validity,
            )?,
            ClientPortCertificate::MeshCa => return Ok(None),
        };
        tls::web::server_config(files, policy, tls::H2_AND_HTTP1).map(Some)
    });
    let tls = tls.transpose()?.flatten();
    let open = |listener: &Listener| {
        let security = match &tls {
            Some(tls) if listener.secure => Security::Tls(tls.clone()),
            _ => Security::Plain,
        };
        if !listener.secure && listener.kind != ListenerKind::Metrics {
            check_plaintext(listener.address, settings.insecure_plaintext)?;
        }
        let flag = match listener.kind {
            ListenerKind::Clients | ListenerKind::Grpc => "--listen-client-urls",
            ListenerKind::Http => "--listen-client-http-urls",
            ListenerKind::Metrics => "--listen-metrics-urls",
        };
        Ok((bind(listener.address, flag)?, security, *listener))
    };
    settings.listeners.iter().map(open).collect()
}

/// Allows plaintext on loopback. On other addresses it needs `--insecure-plaintext`.
fn check_plaintext(address: SocketAddr, is_allowed: bool) -> anyhow::Result<()> {
    if address.ip().is_loopback() {
        return Ok(());
    }
    if !is_allowed {
        bail!(
            "refusing to serve plaintext on {address}, which is not loopback: give --cert-file and --key-file, or \
             --insecure-plaintext to let any client that reaches this address read and write all data"
        );
    }
    warn!(%address, "PLAINTEXT BEYOND LOOPBACK: any client that reaches this address can read and write all data");
    Ok(())
}

/// Opens a port. `flag` is the flag that gave its address, for the error.
fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    // The standard library's backlog is 128. When thousands of clients fail over, the kernel would drop their SYNs.
    const BACKLOG: i32 = 4096;
    net::listen(address, BACKLOG).map_err(|error| anyhow!(bind_error(address, flag, &error)))
}

fn bind_error(address: SocketAddr, flag: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("{address} is in use by another process: stop it, or give another {flag}"),
        io::ErrorKind::AddrNotAvailable => format!("{} is no address of this host: give another {flag}", address.ip()),
        io::ErrorKind::PermissionDenied => {
            format!("port {} needs root or CAP_NET_BIND_SERVICE: give another {flag}", address.port())
        }
        _ => format!("cannot listen on {address}, given by {flag}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_on_a_non_loopback_address_needs_a_flag() {
        let cases = [
            ("127.0.0.1:1", false, true),
            ("[::1]:1", false, true),
            ("0.0.0.0:1", false, false),
            ("0.0.0.0:1", true, true),
        ];
        for (address, is_allowed, expected) in cases {
            let address = address.parse().expect("an address");
            assert_eq!(check_plaintext(address, is_allowed).is_ok(), expected, "{address} {is_allowed}");
        }
    }

    #[test]
    fn a_port_that_cannot_be_opened_is_reported_with_its_flag() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let listener = TcpListener::bind(taken).unwrap();
        let error = bind(taken, "--listen-mesh-addr").unwrap_err().to_string();
        assert_eq!(error, format!("{taken} is in use by another process: stop it, or give another --listen-mesh-addr"));
        drop(listener);
        let denied =
            bind_error("0.0.0.0:79".parse().unwrap(), "--listen-mesh-addr", &io::ErrorKind::PermissionDenied.into());
        assert_eq!(denied, "port 79 needs root or CAP_NET_BIND_SERVICE: give another --listen-mesh-addr");
    }
}

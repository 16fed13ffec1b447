//! Runs a member: the store, and its client, mesh and peer ports.
//!
//! Owns: the listeners, the services behind each of them, and the order of the shutdown.
//!
//! - The client port serves etcd's v3 API and the dashboard, in plaintext on loopback or by TLS.
//! - The mesh port serves xDS, the CA and the mesh API, always by mTLS. It opens once the cluster has
//!   a trust domain.
//! - The peer port serves other members, always by mTLS. It opens if the member has a certificate for it. It closes last,
//!   because the member needs it to transfer its leadership.
//! - The member's supervisor is that of the process: every long-running task is spawned in one of its groups.
//! - All ports are opened before the store starts, so that a port in use is reported at once.

mod certificate_ledger;
mod dashboard;
mod dispatch;
mod lagging_proxies;
mod mesh_port;
mod raft_thread;

use std::{
    collections::BTreeSet,
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use anyhow::{anyhow, bail};
use dashboard::DashboardSite;
use dispatch::Services;
use net::{Http2Config, HttpServer, RequestLimits, Security};
use server::{GrpcService, HttpAccess, HttpEndpoints, Member, PeerPort, member_ca_keys};
use tasks::systemd::{self, NotifyState};
use tls::{Policy, web::ServerFiles};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::{mesh_port::MeshPort, raft_thread::RaftThread};

/// How long requests and streams may take to finish at a shutdown.
const DRAIN: Duration = Duration::from_secs(5);
/// Directory of the self-signed certificate in the data directory, the same as etcd's.
const SELF_SIGNED: &str = "fixtures/client";

/// The configuration of a member and its ports.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Settings {
    /// The store and the cluster.
    pub(crate) member: server::Config,
    /// Ports for etcd clients, health checks and metrics.
    pub(crate) listeners: Vec<Listener>,
    /// Addresses of the peer port.
    pub(crate) listen_peers: Vec<SocketAddr>,
    /// The operator configured a peer port. Without a certificate for it, the member does not start.
    pub(crate) requires_peer_port: bool,
    /// Certificate and TLS policy of the listeners with [`Listener::secure`].
    pub(crate) client_tls: Option<(ClientCertificate, Policy)>,
    /// CORS origins and host names allowed for HTTP on the client port.
    pub(crate) access: HttpAccess,
    /// Serve etcd's JSON gateway.
    pub(crate) gateway: bool,
    /// HTTP/2 limits of the client port.
    pub(crate) http2: Http2Config,
    /// Allow plaintext on addresses other than loopback.
    pub(crate) insecure_plaintext: bool,
    /// Address of the mesh port, for proxies and administrators.
    pub(crate) listen_mesh: SocketAddr,
    /// `HOST:PORT` at which proxies and other members reach the mesh port.
    pub(crate) advertise_mesh: String,
    /// Every user of this host may use the dashboard without signing in.
    pub(crate) open_dashboard: bool,
    /// Resource limits for clients.
    pub(crate) limits: ServerLimits,
}

/// All limits of a server that have no flag of their own.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerLimits {
    ports: net::Limits,
    requests: RequestLimits,
    issuing: ca::Limits,
    control: control::Limits,
    observe: observe::Limits,
    federation: federation::Limits,
    rate_limits: ratelimit::Limits,
}

impl ServerLimits {
    /// A port with these limits.
    fn http_server(&self, security: Security) -> HttpServer {
        HttpServer { limits: self.ports, request_limits: Some(self.requests), ..HttpServer::new(security) }
    }

    pub(crate) fn sets(&mut self) -> [&mut dyn types::Limits; 7] {
        [
            &mut self.ports,
            &mut self.requests,
            &mut self.issuing,
            &mut self.control,
            &mut self.observe,
            &mut self.federation,
            &mut self.rate_limits,
        ]
    }
}

/// The certificate of the client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientCertificate {
    /// Certificate and key from files.
    Files(ServerFiles),
    /// Made by the member, and kept in the data directory.
    SelfSigned { validity: Duration },
}

/// One address of the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) address: SocketAddr,
    /// Serves TLS.
    pub(crate) secure: bool,
    pub(crate) purpose: Purpose,
}

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// etcd's API by gRPC and by HTTP, health and metrics.
    Clients,
    /// etcd's API by gRPC.
    Grpc,
    /// etcd's API by HTTP, health and metrics.
    Http,
    /// Health and metrics.
    Metrics,
}

/// Runs a member until `stop`, or until its disk or a task fails that cannot be restarted.
pub(crate) async fn run(settings: Settings, stop: CancellationToken) -> anyhow::Result<()> {
    let ports = open_ports(&settings)?;
    let peer_ports = open_peer_ports(&settings)?;
    let raft_thread = RaftThread::start()?;
    let member = raft_thread.runtime.spawn(Member::start(settings.member.clone())).await??;
    let listeners = member.supervisor().group(stop.clone());
    serve_peers(&member, peer_ports, &raft_thread)?;
    let services = client_services(&member).await;
    let mesh = MeshPort::open(&member, &settings)?;
    let issuer = mesh.as_ref().map(MeshPort::issuer);
    let metrics = mesh.as_ref().map(MeshPort::metrics);
    let dashboard = DashboardSite::default();
    for (listener, security, purpose) in ports {
        info!(address = %listener.local_addr()?, ?purpose, "client port is open");
        let services = services_for(&member, &services, &settings, purpose);
        let site = if purpose == Purpose::Metrics { dashboard.for_monitoring() } else { dashboard.clone() };
        let http = services
            .http
            .map(|http| http.with_bundle(issuer.clone()).with_web_ui(Arc::new(site)).with_metrics(metrics.clone()));
        let server = HttpServer { http2: settings.http2, ..settings.limits.http_server(security) };
        listeners
            .spawn_fallible("client-listener", server.serve(Services { http, ..services }, listener, stop.clone()));
    }
    if let Some(mesh) = mesh {
        listeners.spawn_fallible("mesh-port", mesh.serve(dashboard, stop.clone()));
    } else {
        info!("mesh port is closed: to run a mesh, stop this server and run 'meshstore cluster bootstrap'");
    }
    systemd::notify(NotifyState::Ready);
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(()),
        failure = member.fatal() => Err(failure.into()),
    };
    // New connections are refused and streams end. Other requests are finished, as long as the store runs.
    systemd::notify(NotifyState::Stopping);
    stop.cancel();
    member.end_streams();
    if timeout(DRAIN, listeners.shutdown()).await.is_err() {
        warn!("closing connections that did not finish in time");
    }
    let stopped = member.shutdown().await;
    outcome.and(stopped.map_err(Into::into))
}

/// Opens the peer ports, if the member has a certificate for them.
fn open_peer_ports(settings: &Settings) -> anyhow::Result<Vec<TcpListener>> {
    let data_dir = &settings.member.data_dir;
    if settings.member.peer_files.is_some() || member_ca_keys(data_dir).exists() {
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
        let security = if has_spiffe_ids { Security::Mesh(tls.clone()) } else { Security::Web(tls.clone()) };
        let services = Services::new(Some(GrpcService::uncounted(routes.clone())), None);
        let serve = HttpServer::new(security).serve_on_this_thread(services, listener, CancellationToken::new());
        tasks.spawn_fallible("peer-listener", serve);
    }
    Ok(())
}

/// etcd's services and gRPC's own health service.
async fn client_services(member: &Member) -> GrpcService {
    let (health, service) = tonic_health::server::health_reporter();
    health.set_service_status("", tonic_health::ServingStatus::Serving).await;
    member.grpc(member.routes().add_service(service))
}

/// The services of a listener with this purpose.
fn services_for(member: &Member, services: &GrpcService, settings: &Settings, purpose: Purpose) -> Services {
    let http = |serves| {
        let mut access = settings.access.clone();
        if serves == HttpEndpoints::HealthAndMetrics {
            // Monitoring may use any name of this host, and finds no keys there.
            access.host_whitelist = vec!["*".to_owned()];
        }
        Some(member.http(services.clone(), Arc::new(access), serves))
    };
    let clients = HttpEndpoints::All { gateway: settings.gateway };
    match purpose {
        Purpose::Clients => Services::new(Some(services.clone()), http(clients)),
        Purpose::Grpc => Services::new(Some(services.clone()), None),
        Purpose::Http => Services::new(None, http(clients)),
        Purpose::Metrics => Services::new(None, http(HttpEndpoints::HealthAndMetrics)),
    }
}

/// SANs of the self-signed certificate: all addresses of TLS listeners and of advertised URLs.
fn certificate_hosts(settings: &Settings) -> Vec<String> {
    let secure = settings.listeners.iter().filter(|listener| listener.secure).map(|listener| listener.address.ip());
    let addresses: Vec<_> = secure.collect();
    let is_local = addresses.iter().any(|address| address.is_loopback() || address.is_unspecified());
    let loopback = is_local.then(|| ["localhost", "127.0.0.1", "::1"].map(str::to_owned)).into_iter().flatten();
    let urls = settings.member.advertise_client_urls.iter().filter_map(|url| url.parse::<http::Uri>().ok());
    let advertised = urls.filter_map(|url| Some(url.host()?.trim_matches(['[', ']']).to_owned()));
    let listened = addresses.iter().filter(|address| !address.is_unspecified()).map(ToString::to_string);
    loopback.chain(listened).chain(advertised).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Opens all addresses of the client port.
fn open_ports(settings: &Settings) -> anyhow::Result<Vec<(TcpListener, Security, Purpose)>> {
    let tls = settings.client_tls.as_ref().map(|(certificate, policy)| {
        let files = match certificate {
            ClientCertificate::Files(files) => files.clone(),
            ClientCertificate::SelfSigned { validity } => tls::web::self_signed(
                &settings.member.data_dir.join(SELF_SIGNED),
                &certificate_hosts(settings),
                *validity,
            )?,
        };
        tls::web::server_config(files, policy, tls::H2_AND_HTTP1)
    });
    let tls = tls.transpose()?;
    let open = |listener: &Listener| {
        let security = match &tls {
            Some(tls) if listener.secure => Security::Web(tls.clone()),
            _ => Security::Plain,
        };
        if !listener.secure && listener.purpose != Purpose::Metrics {
            check_plaintext(listener.address, settings.insecure_plaintext)?;
        }
        let flag = match listener.purpose {
            Purpose::Clients | Purpose::Grpc => "--listen-client-urls",
            Purpose::Http => "--listen-client-http-urls",
            Purpose::Metrics => "--listen-metrics-urls",
        };
        Ok((bind(listener.address, flag)?, security, listener.purpose))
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
    TcpListener::bind(address).map_err(|error| anyhow!(bind_error(address, flag, &error)))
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

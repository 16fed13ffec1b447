//! The control plane: the members of the cluster, as the proxy sees them.
//!
//! Owns: the addresses of all members, in memory and on disk, and the connection that the proxy's streams share.
//! In:   the configured addresses, and the list that the connected member sends.
//! Out:  [`Servers::connect`] for single requests, and [`ServerConnections`] for streams.
//!
//! - One address is enough to discover all members.
//! - If a member does not respond quickly, the next one is tried in parallel (Happy Eyeballs). The first to respond is
//!   used.
//! - The member whose connection failed last is tried last.
//! - A host name is resolved again for each attempt.
//! - A proxy of the node agent gets its sockets from that agent. If that fails, the proxy dials by itself.

mod connection;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use net::Connector;
use net::ServerAddress;
use parking_lot::Mutex;
use proto::mesh::{AwaitProxiesRequest, AwaitTerminationRequest, workloads_client::WorkloadsClient};
use rand::seq::SliceRandom;
use tls::{Credentials, ExpectedPeer};
use tokio::time::timeout;
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};
use types::SpiffeId;

use crate::{node_agent::NodeAgent, settings::Config, state_dir::StateDir, trusted_directory};

pub use connection::{ServerConnection, ServerConnections, keep_connected};

/// The addresses of all members, one in each line.
const FILE: &str = "servers";
/// Maximum number of members that are persisted.
const SERVERS_MAX: usize = 64;
/// Timeout of a DNS lookup, and of each connection with its TLS handshake.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// An idle connection is pinged after this time, and closed if the ping times out. Traffic does not wait for a server,
/// so the proxy can afford patience. A short timeout would take a busy member for a dead one, and reconnecting adds to
/// the load.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);

/// No server can be reached. The message has the reason for each address.
#[derive(Debug, thiserror::Error)]
#[error("the control plane is unreachable: {}", .0.join("; "))]
pub struct ServersUnreachable(Vec<String>);

/// Why one server cannot be reached.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("{0}: the DNS lookup timed out")]
    DnsTimeout(ServerAddress),
    #[error("{server}: {source}")]
    Dns { server: ServerAddress, source: io::Error },
    #[error("{0}: the name has no address")]
    NoAddress(ServerAddress),
    #[error("{}", net::connect_error(.0))]
    Transport(#[from] tonic::transport::Error),
    #[error("{0} does not respond")]
    Timeout(SocketAddr),
    #[error("{direct}, and the node agent cannot connect either: {by_agent}")]
    NodeAgent { by_agent: io::Error, direct: Box<Self> },
}

/// The known servers. Clones share them.
#[derive(Clone)]
pub struct Servers(Arc<Inner>);

struct Inner {
    configured: Vec<ServerAddress>,
    host_dir: Option<PathBuf>,
    node_agent: Option<Arc<NodeAgent>>,
    last_error: Arc<Mutex<Option<String>>>,
    known: Mutex<KnownServers>,
    credentials: Credentials,
    connector: Connector,
    dir: StateDir,
    certificate_unrecorded: tokio::sync::Notify,
}

#[derive(Default)]
struct KnownServers {
    /// The list that a member sent.
    discovered: Vec<ServerAddress>,
    /// The server whose connection failed last.
    failed: Option<ServerAddress>,
}

/// A connection to a server.
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    /// The configured or discovered address.
    pub(crate) server: ServerAddress,
    pub(crate) address: SocketAddr,
    /// When the certificate expires that this side has presented.
    pub(crate) expires: Option<SystemTime>,
}

/// The control plane addresses that an earlier run with this state directory has discovered. Empty if their file cannot
/// be read.
pub fn saved_servers(state_dir: &Path) -> Vec<ServerAddress> {
    let saved = trusted_directory::check(state_dir).and_then(|()| std::fs::read(state_dir.join(FILE)));
    parse_saved(&saved.unwrap_or_default())
}

/// Saves the members' addresses in the host's directory. The host's next workload has no state yet, and the members in
/// the host's join token may all have been replaced.
fn save_for_host(host_dir: &Path, lines: &str) -> io::Result<()> {
    // The lock is needed because all proxies of the host write this file at the same moment.
    let lock = std::fs::File::open(host_dir)?;
    lock.lock()?;
    tls::write_private(&host_dir.join(FILE), lines.as_bytes())
}

fn parse_saved(saved: &[u8]) -> Vec<ServerAddress> {
    String::from_utf8_lossy(saved).lines().filter_map(|line| line.parse().ok()).collect()
}

impl Servers {
    /// The configured servers, and those that an earlier run discovered. `proxy`: the settings of the proxy, if its
    /// streams will use these servers.
    pub fn load(
        configured: &[ServerAddress],
        credentials: &Credentials,
        dir: StateDir,
        proxy: Option<&Config>,
    ) -> io::Result<Self> {
        let discovered = parse_saved(&dir.read(FILE)?.unwrap_or_default());
        let expect = ExpectedPeer::OneOf(vec![SpiffeId::server(credentials.trust_domain())]);
        Ok(Self(Arc::new(Inner {
            configured: configured.to_vec(),
            host_dir: proxy.and_then(|config| config.host_dir.clone()),
            node_agent: proxy.and_then(|config| config.node_agent.clone()),
            last_error: proxy.map_or_default(|config| config.last_error.clone()),
            known: Mutex::new(KnownServers { discovered, failed: None }),
            credentials: credentials.clone(),
            connector: Connector::mesh(credentials, expect),
            dir,
            certificate_unrecorded: tokio::sync::Notify::new(),
        })))
    }

    /// Waits until a member reports that its CA log lacks the certificate which the proxy has presented.
    pub(crate) async fn certificate_unrecorded(&self) {
        self.0.certificate_unrecorded.notified().await;
    }

    /// Succeeds if any server accepts a connection.
    pub async fn check(&self) -> Result<(), ServersUnreachable> {
        self.connect().await.map(drop)
    }

    /// Connects to the server that accepts first.
    pub(crate) async fn connect(&self) -> Result<Connection, ServersUnreachable> {
        let connected = net::happy_eyeballs(self.all(), |server| self.try_server(server)).await;
        connected.map_err(|failures| ServersUnreachable(failures.iter().map(ConnectError::to_string).collect()))
    }

    /// All known servers in random order, which spreads proxies over the members. The one that failed last is the last.
    pub(crate) fn all(&self) -> Vec<ServerAddress> {
        let known = self.0.known.lock();
        let mut servers = self.0.configured.clone();
        servers.extend(known.discovered.iter().filter(|server| !self.0.configured.contains(server)).cloned());
        servers.shuffle(&mut rand::rng());
        servers.sort_by_key(|server| known.failed.as_ref() == Some(server));
        servers
    }

    async fn try_server(&self, server: ServerAddress) -> Result<Connection, ConnectError> {
        let Some(agent) = &self.0.node_agent else { return self.dial(server).await };
        match agent.connect(server.to_string()).await.and_then(|socket| Ok((socket.peer_addr()?, socket))) {
            Ok((address, socket)) => self.open(server, address, self.0.connector.clone().with_socket(socket)).await,
            Err(by_agent) => {
                self.dial(server).await.map_err(|direct| ConnectError::NodeAgent { by_agent, direct: direct.into() })
            }
        }
    }

    async fn dial(&self, server: ServerAddress) -> Result<Connection, ConnectError> {
        let found = timeout(STEP_TIMEOUT, tokio::net::lookup_host((server.host.as_str(), server.port))).await;
        let found = found.map_err(|_| ConnectError::DnsTimeout(server.clone()))?;
        let mut addresses: Vec<_> =
            found.map_err(|source| ConnectError::Dns { server: server.clone(), source })?.collect();
        addresses.shuffle(&mut rand::rng());
        let mut failure = ConnectError::NoAddress(server.clone());
        for address in addresses {
            match self.open(server.clone(), address, self.0.connector.clone()).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn open(
        &self,
        server: ServerAddress,
        address: SocketAddr,
        connector: Connector,
    ) -> Result<Connection, ConnectError> {
        let expires = self.0.credentials.svid().map(|svid| svid.validity().not_after);
        let endpoint = Endpoint::from_shared(format!("https://{address}"))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        let opened = timeout(STEP_TIMEOUT, endpoint.connect_with_connector(connector)).await;
        let channel = opened.map_err(|_| ConnectError::Timeout(address))??;
        Ok(Connection { channel, server, address, expires })
    }

    /// Waits until the proxies of all members have the endpoints of this revision. Members that do not respond are
    /// skipped.
    pub(crate) async fn await_proxies(&self, revision: i64) {
        let await_member = |server| async move {
            let connection = self.try_server(server).await.map_err(|error| error.to_string())?;
            let response =
                WorkloadsClient::new(connection.channel).await_proxies(AwaitProxiesRequest { revision }).await;
            response.map(drop).map_err(|status| net::call_error(&status))
        };
        let mut responses: FuturesUnordered<_> = self.all().into_iter().map(await_member).collect();
        while let Some(response) = responses.next().await {
            if let Err(error) = response {
                tracing::debug!(error, "a member did not confirm that its proxies acknowledged the change");
            }
        }
    }

    /// Waits until the proxies of all members know that this proxy's pod is terminating. Returns whether a member has
    /// confirmed that, and none has timed out. Members that cannot be reached are skipped.
    pub async fn await_termination(&self) -> bool {
        let await_member = |server| async move {
            let Ok(connection) = self.try_server(server).await else { return Code::Unavailable };
            let response = WorkloadsClient::new(connection.channel).await_termination(AwaitTerminationRequest {}).await;
            response.map_or_else(|status| status.code(), |_| Code::Ok)
        };
        let codes = join_all(self.all().into_iter().map(await_member)).await;
        codes.contains(&Code::Ok) && !codes.contains(&Code::DeadlineExceeded)
    }

    /// Other servers are tried before this one from now on.
    fn mark_failed(&self, server: ServerAddress) {
        self.0.known.lock().failed = Some(server);
    }

    /// Persists the member list from the server at `source`.
    async fn update_members(&self, source: SocketAddr, members: &[proto::mesh::Server]) {
        let discovered: Vec<ServerAddress> =
            members.iter().filter_map(|member| member.address.parse().ok()).take(SERVERS_MAX).collect();
        // The loopback address of another host's member is no use here.
        let discovered: Vec<_> =
            discovered.into_iter().filter(|server| source.ip().is_loopback() || !server.is_loopback()).collect();
        if discovered.is_empty() {
            return;
        }
        let lines = discovered.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        let previous = std::mem::replace(&mut self.0.known.lock().discovered, discovered.clone());
        let host_dir = self.0.host_dir.clone();
        let dir = self.0.dir.clone();
        let saved = tokio::task::spawn_blocking(move || {
            if previous != discovered {
                dir.write(FILE, lines.as_bytes())?;
            }
            let outdated = host_dir.filter(|host_dir| saved_servers(host_dir) != discovered);
            outdated.map_or(Ok(()), |host_dir| save_for_host(&host_dir, &lines))
        })
        .await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "cannot save the control plane's addresses to the state directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::mesh::Server;

    fn servers(dir: &Path) -> Servers {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut root = rcgen::CertificateParams::default();
        root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        root.subject_alt_names =
            vec![rcgen::SanType::URI("spiffe://cluster.local".try_into().expect("an ASCII string"))];
        let pem = root.self_signed(&key).expect("signed").pem();
        let credentials = Credentials::new(tls::TrustBundle::from_pem(pem.as_bytes()).expect("a bundle"), None);
        let configured = ["10.0.0.1:15012".parse().expect("an address")];
        let dir = StateDir::open(dir, &crate::HotRestart::default()).expect("a directory");
        Servers::load(&configured, &credentials.expect("credentials"), dir, None).expect("loaded")
    }

    fn sorted(servers: &Servers) -> Vec<String> {
        let mut all: Vec<_> = servers.all().iter().map(ToString::to_string).collect();
        all.sort();
        all
    }

    #[tokio::test]
    async fn discovered_servers_survive_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = servers(dir.path());
        let member = |address: &str| Server { name: String::new(), address: address.to_owned() };
        let members = [member("10.0.0.1:15012"), member("mesh-2.example:15012"), member("127.0.0.1:15012")];
        first.update_members("10.0.0.1:15012".parse().expect("an address"), &members).await;
        let expected = ["10.0.0.1:15012", "mesh-2.example:15012"];
        assert_eq!(sorted(&first), expected);
        drop(first);
        let first = servers(dir.path());
        assert_eq!(sorted(&first), expected);

        first.mark_failed("10.0.0.1:15012".parse().expect("an address"));
        assert_eq!(first.all()[1].to_string(), "10.0.0.1:15012");
    }
}

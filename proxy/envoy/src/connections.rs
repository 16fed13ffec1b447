//! Enforces on Envoy's connections what Envoy cannot: revocation and expiry after the handshake, and the user of a
//! local client.
//!
//! In:   one `ext_authz` check for each connection with the mesh's mTLS or to an outbound port, when its client first
//!       sends.
//! Out:  the decision; later, the sockets to reset.
//!
//! - A check without a certificate is that of an outbound port.
//! - Only processes that can read the workload's key may send checks, and a check concerns only its sender's sockets.

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    os::fd::AsRawFd,
    path::Path,
    time::{Duration, SystemTime},
};

use agent::{Config, LocalUsers, UserRejected, sock_diag};
use futures_util::{StreamExt, future::OptionFuture, stream};
use percent_encoding::percent_decode_str;
use proto::{
    envoy::{
        config::core::v3::{address::Address, socket_address::PortSpecifier},
        service::auth::v3::{
            CheckRequest, CheckResponse,
            attribute_context::Peer,
            authorization_server::{Authorization, AuthorizationServer},
        },
    },
    google::rpc,
};
use rustix::process::Pid;
use tasks::{Backoff, TaskGroup};
use tls::{Credentials, RevocationWatch};
use tokio::{net::UnixListener, sync::mpsc, task::JoinSet};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tonic::{
    Code, Request, Response, Status,
    transport::{Server, server::UdsConnectInfo},
};
use types::RateLimiter;

use super::sockets::{self, ProcessSocket};

/// The socket for checks, in the state directory.
pub(super) const SOCKET_FILE: &str = "agent.sock";
/// Allowed connections that wait to be watched. Beyond that, checks wait.
const QUEUE_MAX: usize = 1_024;
/// Envoy does not report when a connection closes. Most are short, so they are not tracked for long.
const LIVENESS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
const RESET_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

/// Serves the checks until `tasks` stop, on [`SOCKET_FILE`] in the state directory `dir`.
pub(super) fn start(config: &Config, dir: &Path, credentials: Credentials, tasks: &TaskGroup) -> io::Result<()> {
    // The directory's own path may be too long for a socket address.
    let dir = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", dir.as_raw_fd());
    // If an earlier one cannot be removed, binding reports that.
    let _removed = fs::remove_file(&path);
    let listener = UnixListener::bind(path)?;
    let (allowed, connections) = mpsc::channel(QUEUE_MAX);
    let users = LocalUsers::named(config).with_root_and_own_user();
    let warnings = RateLimiter::new(1, Duration::from_mins(1), 1).into();
    tasks.spawn("envoy-checks", serve(listener, ConnectionChecks { credentials, users, allowed, warnings }));
    tasks.spawn("envoy-connections", enforce(connections));
    Ok(())
}

async fn serve(listener: UnixListener, checks: ConnectionChecks) {
    let accept = async |listener: UnixListener| {
        let (stream, _) = net::accept_with_backoff(|| listener.accept()).await;
        Some((io::Result::Ok(stream), listener))
    };
    let server = Server::builder().add_service(AuthorizationServer::new(checks));
    if let Err(error) = server.serve_with_incoming(stream::unfold(listener, accept).boxed()).await {
        tracing::error!(%error, "cannot serve Envoy's connection checks");
    }
}

/// Why a connection is denied.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error("Envoy has sent no address, or a malformed certificate")]
    Malformed,
    #[error("the client's certificate has expired or was revoked")]
    Certificate,
    #[error("cannot look up Envoy's socket: {0}")]
    Lookup(io::Error),
    #[error(transparent)]
    User(#[from] UserRejected),
}

struct ConnectionChecks {
    credentials: Credentials,
    users: LocalUsers,
    allowed: mpsc::Sender<AllowedConnection>,
    warnings: parking_lot::Mutex<RateLimiter<()>>,
}

#[tonic::async_trait]
impl Authorization for ConnectionChecks {
    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        let sender = request.extensions().get::<UdsConnectInfo>().and_then(|info| info.peer_cred?.pid());
        let code = match self.authorize(request.get_ref(), sender.and_then(Pid::from_raw)) {
            Ok(None) => Code::Ok,
            Ok(Some(connection)) => self.allowed.send(connection).await.map_or(Code::Unavailable, |()| Code::Ok),
            Err(error) => {
                if self.warnings.lock().take(&(), 1, std::time::Instant::now()).is_ok() {
                    tracing::warn!(%error, "connection rejected, further ones are logged once a minute");
                }
                Code::PermissionDenied
            }
        };
        let status = Some(rpc::Status { code: code.into(), ..rpc::Status::default() });
        Ok(Response::new(CheckResponse { status, ..CheckResponse::default() }))
    }
}

impl ConnectionChecks {
    /// Returns the connection if it has to be watched.
    fn authorize(&self, request: &CheckRequest, envoy: Option<Pid>) -> Result<Option<AllowedConnection>, Denial> {
        let attributes = request.attributes.as_ref().ok_or(Denial::Malformed)?;
        let source = attributes.source.as_ref().ok_or(Denial::Malformed)?;
        let peer = address(source).ok_or(Denial::Malformed)?;
        let local = attributes.destination.as_ref().and_then(address).ok_or(Denial::Malformed)?;
        if source.certificate.is_empty() {
            self.users.check(peer, local)?;
            return Ok(None);
        }
        let pem: Vec<_> = percent_decode_str(&source.certificate).collect();
        let chain = [CertificateDer::from_pem_slice(&pem).map_err(|_| Denial::Malformed)?];
        let not_after = tls::not_after(&chain).ok_or(Denial::Malformed)?;
        // Only Envoy has the CRLs of federated clusters.
        let is_local_trust_domain =
            tls::peer_id(&chain).is_ok_and(|id| *id.trust_domain() == self.credentials.trust_domain());
        let revocation = is_local_trust_domain.then(|| self.credentials.watch_revocation_of_leaf(&chain[0])).flatten();
        // The client may have been idle since its handshake.
        if not_after <= SystemTime::now() || revocation.as_ref().is_some_and(RevocationWatch::is_revoked) {
            return Err(Denial::Certificate);
        }
        let found = match sock_diag::find(local, peer) {
            // Behind the PROXY protocol, the addresses are not those of the socket.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => found.map_err(Denial::Lookup)?,
        };
        let Some((process, inode)) = envoy.zip(found.map(|socket| socket.inode)) else { return Ok(None) };
        Ok(Some(AllowedConnection { socket: ProcessSocket { process, inode }, local, peer, not_after, revocation }))
    }
}

fn address(peer: &Peer) -> Option<SocketAddr> {
    let Address::SocketAddress(socket) = peer.address.as_ref()?.address.as_ref()? else { return None };
    let PortSpecifier::PortValue(port) = socket.port_specifier.as_ref()? else { return None };
    Some(SocketAddr::new(socket.address.parse().ok()?, (*port).try_into().ok()?))
}

/// A connection whose client has a certificate of the mesh.
struct AllowedConnection {
    socket: ProcessSocket,
    local: SocketAddr,
    peer: SocketAddr,
    not_after: SystemTime,
    revocation: Option<RevocationWatch>,
}

impl AllowedConnection {
    /// Waits until the certificate is no longer valid, and returns the socket. `None` if the connection closes first.
    async fn invalidated(self) -> Option<ProcessSocket> {
        tokio::select! {
            Some(()) = OptionFuture::from(self.revocation.as_ref().map(RevocationWatch::revoked)) => Some(self.socket),
            () = net::expiry(Some(self.not_after)) => Some(self.socket),
            () = self.closed() => None,
        }
    }

    async fn closed(&self) {
        let mut backoff = LIVENESS_BACKOFF;
        loop {
            backoff.sleep().await;
            match sock_diag::find(self.local, self.peer) {
                Ok(Some(socket)) if socket.inode == self.socket.inode => {}
                // A lookup that fails, as for lack of file descriptors, proves nothing.
                Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// Resets each connection when its certificate is no longer valid.
async fn enforce(mut allowed: mpsc::Receiver<AllowedConnection>) {
    let mut watches = JoinSet::new();
    loop {
        tokio::select! {
            connection = allowed.recv() => {
                let Some(connection) = connection else { return };
                watches.spawn(connection.invalidated());
            }
            Some(first) = watches.join_next() => {
                // One revocation may reset thousands, and finding a socket takes a pass over all of Envoy's.
                let closed = std::iter::once(first).chain(std::iter::from_fn(|| watches.try_join_next()));
                let invalid: Vec<_> = closed.flatten().flatten().collect();
                reset(&invalid).await;
            }
        }
    }
}

/// Retries while that may succeed. Meanwhile new connections wait for their check.
async fn reset(invalid: &[ProcessSocket]) {
    let mut backoff = RESET_BACKOFF;
    while let Err(error) = sockets::reset(invalid).await {
        if error.kind() == io::ErrorKind::PermissionDenied {
            return tracing::error!(
                "cannot close Envoy's connections with an expired or revoked certificate: restart this proxy, with CAP_SYS_PTRACE"
            );
        }
        tracing::warn!(%error, "cannot close Envoy's connections with an expired or revoked certificate, will try again");
        backoff.sleep().await;
    }
}

//! Certificates for workloads on this host that terminate TLS themselves: the SPIFFE Workload API, and Envoy's SDS.
//!
//! Owns: the Unix socket, and the mapping from callers to identities.
//! In:   the proxy's credentials; registration entries; connections of workloads, which the kernel identifies.
//! Out:  X.509-SVIDs with their keys and the trust bundle, again at each change.
//!
//! - Callers present no credentials: the kernel's peer credentials identify them.
//! - Keys go to workloads only by the Unix socket.

mod caller;
mod entries;
mod identities;
mod issued;
mod jwt_svids;
mod sds;
mod service;
mod socket;

use std::{path::Path, sync::Arc, time::Duration};

use proto::{
    envoy::service::secret::v3::secret_discovery_service_server::SecretDiscoveryServiceServer,
    spiffe::spiffe_workload_api_server::SpiffeWorkloadApiServer,
};
use tasks::TaskGroup;
use tls::Credentials;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, transport::Server};

pub(crate) use self::socket::Socket;
use self::{
    caller::Caller, entries::RegistrationEntries, identities::Identities, issued::SvidCache, jwt_svids::JwtSvids,
    sds::SecretDiscovery, service::WorkloadApi,
};
use crate::{
    counters::IssuanceCounters,
    error::{ProxyError, cannot},
    servers::{ServerConnections, Servers},
    settings::Config,
    state_dir::StateDir,
    trusted_directory,
};

/// Concurrent requests on one connection.
const STREAMS_MAX: u32 = 100;
/// Longest request, bytes.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// An idle connection is pinged after this time.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// Grace period for the last responses at shutdown.
const GRACE: Duration = Duration::from_secs(1);

/// The tasks that watch the control plane for the Workload API.
pub(crate) struct WorkloadApiTasks {
    entries: RegistrationEntries,
    jwt_svids: Arc<JwtSvids>,
    own: Credentials,
}

impl WorkloadApiTasks {
    /// Binds the socket, if the proxy has one, and serves on it until `tasks` stop.
    pub(crate) fn open(
        config: &Config,
        own: &Credentials,
        servers: &Servers,
        dir: &StateDir,
        counters: Arc<IssuanceCounters>,
        tasks: &TaskGroup,
    ) -> Result<Option<Self>, ProxyError> {
        let Some(path) = &config.workload_api else { return Ok(None) };
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let socket = trusted_directory::create_for_proxy(config, directory, 0o755, "--workload-api")
            .and_then(|()| Socket::bind(path, &config.hot_restart))
            .map_err(|source| ProxyError::WorkloadApi { path: path.clone(), source })?;
        let entries = RegistrationEntries::load(dir.clone()).map_err(cannot("read the state directory"))?;
        tracing::info!(socket = %path.display(), "the Workload API is listening");
        let issued = Arc::new(SvidCache::new(servers.clone(), config.supervisor.clone()));
        let stop = tasks.stop_token();
        let application_uid = config.application.as_ref().and_then(|application| application.uid);
        let identities = Arc::new(Identities::new(own.clone(), application_uid, entries.known(), issued, stop.clone()));
        let jwt_svids = Arc::new(JwtSvids::new(counters));
        let service = WorkloadApi { identities, jwt_svids: jwt_svids.clone() };
        tasks.spawn_graceful(
            "workload-api",
            serve(socket, service, config.limits.workload_api_connections_max, stop.clone()),
        );
        Ok(Some(Self { entries, jwt_svids, own: own.clone() }))
    }

    /// Watches the control plane until `tasks` stop.
    pub(crate) fn subscribe(self, connections: ServerConnections, tasks: &TaskGroup) {
        let Self { entries, jwt_svids, own } = self;
        tasks.spawn("registration-entries", entries.subscribe(connections.clone()));
        tasks.spawn("jwt-bundle", async move { jwt_svids.subscribe(connections, &own).await });
    }
}

async fn serve(socket: Socket, service: WorkloadApi, connections_max: usize, stop: CancellationToken) {
    let sds = SecretDiscoveryServiceServer::new(SecretDiscovery(service.identities.clone()));
    let workload_api = SpiffeWorkloadApiServer::new(service);
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .add_service(workload_api.max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(sds.max_decoding_message_size(REQUEST_BYTES_MAX));
    let connections = socket.connections(connections_max);
    tokio::select! {
        ended = server.serve_with_incoming_shutdown(connections, stop.cancelled()) => {
            if let Err(error) = ended {
                tracing::error!(%error, "the Workload API has stopped");
            }
        }
        () = async { stop.cancelled().await; sleep(GRACE).await } => {}
    }
}

/// The workload that sent a request.
fn caller_of<T>(request: &Request<T>) -> Result<Caller, Status> {
    request.extensions().get::<Caller>().cloned().ok_or_else(|| Status::internal("the caller is not known"))
}

#[cfg(test)]
mod tests;

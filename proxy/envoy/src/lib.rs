//! Runs an unmodified Envoy in place of our own data plane.
//!
//! Owns: the Envoy process, its bootstrap file, and the SDS files that name its certificate.
//! In:   the proxy's identity, and a connection to the control plane.
//! Out:  the workload's registration, as with our own data plane.
//!
//! - Envoy gets its configuration from the control plane by itself. Certificate and roots are files, which it watches.
//! - Envoy verifies a certificate only in the handshake. A revocation or an expiry closes none of its connections.
//! - Envoy lets this process check the user of each local client.
//! - If Envoy exits, so does the proxy. A service manager starts both again.

mod bootstrap;
mod local_clients;

use std::{collections::BTreeSet, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use agent::{
    Agent, Config, Identity, InboundPort, Problems, ProxyError, ServerConnections, StateDir, cannot, metadata, node,
    watch_roots,
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    sync::watch,
    task::spawn_blocking,
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use types::SpiffeId;

use self::bootstrap::{Bootstrap, EDS_FILE, load_assignment};

/// How often the proxy checks whether Envoy's inbound listeners are open.
const LISTENERS_CHECK: Duration = Duration::from_millis(250);
/// Backoff after a failed write of the control plane's address.
const WRITE_RETRY: Duration = Duration::from_secs(5);

/// Runs the Envoy at `binary` until `stop`.
///
/// # Errors
/// The proxy gets no identity or registration, its state directory cannot be written, or Envoy fails to start or exits.
pub async fn run(config: Config, binary: &Path, stop: CancellationToken) -> Result<(), ProxyError> {
    let dir = StateDir::of_proxy(&config).map_err(cannot("open the state directory"))?;
    let identity = Identity::load(&config, dir.clone())?;
    let credentials = identity.credentials();
    let trust_store = identity.trust_store();
    let tasks = config.supervisor.group(CancellationToken::new());
    let _stopped = tasks.stop_token().clone().drop_guard();
    let mut agent = Agent::start(&config, &dir, identity, Arc::default(), &tasks, &tasks, &stop).await?;
    let mut connections = agent.connections.clone();
    let connection = tokio::select! {
        connection = connections.next() => connection,
        () = stop.cancelled() => return Ok(()),
        error = agent.failure() => return Err(error),
    };
    let address = config.advertise_address(connection.address);
    let node = node(&config, address);
    let path = dir.path().canonicalize().map_err(cannot("open the state directory"))?;
    let server_id = SpiffeId::server(credentials.trust_domain());
    local_clients::start(&config, &path, &tasks).map_err(cannot("open a socket for Envoy"))?;
    let bootstrap = Bootstrap {
        node: &node,
        metadata: metadata(&config, address),
        admin: config.admin,
        server_id: &server_id,
        dir: &path,
    };
    trust_store.save().map_err(cannot("write the state directory"))?;
    let load_assignment = (EDS_FILE.to_owned(), load_assignment(connection.address));
    for (name, content) in bootstrap.files().into_iter().chain([load_assignment]) {
        dir.write(&name, content.to_string().as_bytes()).map_err(cannot("write the state directory"))?;
    }
    let mut envoy = start(binary, &path)?;

    tasks.spawn("envoy-failover", watch_connection(connections.clone(), dir.clone()));
    tasks.spawn("envoy-roots", watch_roots(node, trust_store, connections, || async {}));
    let (publish, open) = watch::channel(BTreeSet::new());
    tasks.spawn("envoy-listeners", watch_listeners(config.inbound.clone(), publish));
    agent.register(open, Problems::default(), Arc::default())?;
    let outcome = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        error = agent.failure() => Err(error),
        exited = envoy.wait() => Err(exited.map_or_else(cannot("run Envoy"), ProxyError::EnvoyExited)),
    };
    if config.has_inbound() && matches!(outcome, Ok(()) | Err(ProxyError::Task(_))) {
        agent.deregister().await;
        sleep(config.limits.drain_delay).await;
    } else {
        agent.stop_without_deregistering();
    }
    envoy.kill().await.map_err(cannot("stop Envoy"))?;
    tasks.shutdown().await;
    outcome
}

fn start(binary: &Path, dir: &Path) -> Result<Child, ProxyError> {
    // The bootstrap file names the socket for checks by a relative path, which is short enough for a socket address.
    let is_on_path = binary.components().count() == 1;
    let absolute = std::path::absolute(binary).ok().filter(|_| !is_on_path);
    let mut command = Command::new(absolute.as_deref().unwrap_or(binary));
    command.current_dir(dir);
    // By default, callers would continue using connections of a replaced listener, with its old policies, for minutes.
    // Streams and TCP connections keep those policies until the drain ends. Source of its length: Istio's
    // `drainDuration`.
    command.args(["--drain-strategy", "immediate", "--drain-time-s", "45"]);
    // Hot restart would allow only one Envoy on a host. Older Envoys do not know every field. Istio sets both, too.
    command
        .args(["--disable-hot-restart", "--allow-unknown-static-fields", "--config-path"])
        .arg(dir.join("envoy.json"));
    let started = command.kill_on_drop(true).spawn();
    started.map_err(|error| {
        let text = format!("{}: {error}", binary.display());
        cannot("start Envoy")(io::Error::new(error.kind(), text))
    })
}

/// Points Envoy to each member that this process fails over to. Envoy knows neither the other members, nor which of
/// them have a leader.
async fn watch_connection(mut connections: ServerConnections, dir: StateDir) {
    loop {
        let connection = connections.next().await;
        while !connection.lost.is_cancelled() {
            let content = load_assignment(connection.address).to_string();
            let dir = dir.clone();
            let Ok(Err(error)) = spawn_blocking(move || dir.write(EDS_FILE, content.as_bytes())).await else {
                break;
            };
            tracing::warn!(%error, "cannot write the state directory, so Envoy does not fail over yet");
            sleep(WRITE_RETRY).await;
        }
        connection.lost.cancelled().await;
    }
}

/// Publishes which inbound listeners accept connections, until all do.
async fn watch_listeners(inbound: Vec<InboundPort>, publish: watch::Sender<BTreeSet<SocketAddr>>) {
    let mut open = BTreeSet::new();
    while open.len() < inbound.len() {
        for port in &inbound {
            if !open.contains(&port.bind) && TcpStream::connect(port.bind).await.is_ok() {
                open.insert(port.bind);
            }
        }
        publish.send_replace(open.clone());
        sleep(LISTENERS_CHECK).await;
    }
    // The registration watches for changes as long as the sender exists.
    std::future::pending::<()>().await;
}

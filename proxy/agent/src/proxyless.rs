//! Serves a gRPC application that gets its configuration by xDS, without a proxy. Source: Istio's `grpc-agent`.
//!
//! Owns: a directory with gRPC's bootstrap file, the workload's certificate, and a Unix socket for xDS.
//! In:   the workload's credentials, and the connection to the control plane.
//! Out:  the ports whose gRPC server has its configuration. The workload is registered only with all of them.
//!
//! - A new trust bundle is acknowledged only after gRPC has had the time to load it. A CA rotation waits for that.

mod files;
mod relay;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use serde_json::{Value, json};
use tasks::TaskGroup;
use tls::Credentials;
use tokio::{sync::watch, time::sleep};
use xds::proxyless::{CERTIFICATE_PROVIDER, SERVER_LISTENER_PREFIX};

use self::{files::GrpcFiles, relay::Relay};
use crate::{
    error::{ProxyError, cannot},
    identity::TrustStore,
    node::{metadata, node},
    roots::watch_roots,
    servers::ServerConnections,
    settings::Config,
    workload_api::Socket,
};

/// The name of the bootstrap file, to which `GRPC_XDS_BOOTSTRAP` has to point.
pub const GRPC_BOOTSTRAP_FILE: &str = "bootstrap.json";
const SOCKET_FILE: &str = "xds.sock";
/// After this time, a port without an xDS-enabled server is reported.
const SERVER_WAIT: Duration = Duration::from_secs(20);

/// Writes gRPC's files to `dir` once the control plane responds, and serves it until `tasks` stop. Returns the open
/// inbound ports.
pub async fn serve_proxyless(
    config: &Config,
    dir: &Path,
    credentials: Credentials,
    trust_store: TrustStore,
    mut connections: ServerConnections,
    tasks: &TaskGroup,
) -> Result<watch::Receiver<BTreeSet<SocketAddr>>, ProxyError> {
    let address = config.advertise_address(connections.next().await.address);
    let dir = std::path::absolute(dir).map_err(cannot("find the directory for gRPC"))?;
    let files = GrpcFiles::create(config, &dir, &bootstrap(config, address, &dir), credentials.clone());
    let files = files.map_err(cannot("write the files for gRPC"))?;
    let socket =
        Socket::bind(&dir.join(SOCKET_FILE), &config.hot_restart).map_err(cannot("open the xDS socket for gRPC"))?;

    let (publish, loaded) = watch::channel(files.roots().to_owned());
    tasks.spawn("grpc-certificates", files.keep_current(publish));
    let until_loaded = move || {
        let mut loaded = loaded.clone();
        let credentials = credentials.clone();
        async move {
            if loaded.wait_for(|roots| *roots == credentials.bundle().to_pem()).await.is_err() {
                // The agent is stopping.
                std::future::pending::<()>().await;
            }
        }
    };
    tasks.spawn("grpc-roots", watch_roots(node(config, address), trust_store, connections.clone(), until_loaded));

    let (publish, open) = watch::channel(BTreeSet::new());
    let ports: Vec<_> = config.inbound.iter().map(|port| port.bind).collect();
    tasks.spawn("grpc-servers", report_missing_servers(ports.clone(), open.clone()));
    tasks.spawn("grpc-xds", Relay { connections, address, ports, open: publish }.serve(socket, config.clone()));
    Ok(open)
}

/// The content of gRPC's xDS bootstrap file. Source: gRFC A27, A29 and A36.
fn bootstrap(config: &Config, address: IpAddr, dir: &Path) -> Value {
    let node = node(config, address);
    let mut metadata = metadata(config, address);
    metadata["GENERATOR"] = "grpc".into();
    json!({
        "xds_servers": [{
            "server_uri": format!("unix://{}", dir.join(SOCKET_FILE).display()),
            "channel_creds": [{"type": "insecure"}],
            "server_features": ["xds_v3"],
        }],
        // grpc-js needs a locality. The control plane takes it from the labels.
        "node": {"id": node.id, "cluster": node.cluster, "metadata": metadata, "locality": {}},
        "certificate_providers": {CERTIFICATE_PROVIDER: files::certificate_provider(dir)},
        "server_listener_resource_name_template": format!("{SERVER_LISTENER_PREFIX}%s"),
    })
}

async fn report_missing_servers(ports: Vec<SocketAddr>, open: watch::Receiver<BTreeSet<SocketAddr>>) {
    sleep(SERVER_WAIT).await;
    for bind in ports.iter().filter(|bind| !open.borrow().contains(bind)) {
        tracing::warn!(
            port = bind.port(),
            "the workload is not registered, because no xDS-enabled gRPC server serves this port: create the server with \
             gRPC's xDS API, or omit --proxyless"
        );
    }
    std::future::pending::<()>().await;
}

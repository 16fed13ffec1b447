//! Runs an unmodified Envoy in place of our own data plane.
//!
//! Owns: the Envoy process, its bootstrap file, and the files that tell it where its certificate is.
//! In:   the proxy's identity, and a connection to the mesh.
//! Out:  the workload's registration, as with our own data plane.
//!
//! - Envoy gets its configuration from the mesh servers by itself. Certificate and roots are files, which it watches.
//! - If Envoy ends, so does the proxy. A service manager starts both again.

mod bootstrap;
mod roots;

use std::{collections::BTreeSet, io, net::SocketAddr, path::Path, time::Duration};

use tokio::{
    net::TcpStream,
    process::{Child, Command},
    sync::{Notify, watch},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::bootstrap::Bootstrap;
use crate::{
    ads,
    health::HealthChecker,
    identity::Identity,
    register::Registration,
    run::{ProxyError, cannot, leave_mesh, lost_identity, refusal},
    servers::{Servers, keep_connected},
    settings::{Config, InboundPort, server_id},
    state_dir::StateDir,
    telemetry::{Gauges, Problems},
    workload_api::Programs,
};

/// How often the proxy looks whether Envoy's inbound listeners are open.
const LISTENERS_CHECK: Duration = Duration::from_millis(250);

/// Runs Envoy until `stop`.
pub(crate) async fn run(config: Config, program: &Path, stop: CancellationToken) -> Result<(), ProxyError> {
    let dir = StateDir::open(&config.state_dir, &config.handover).map_err(cannot("open the state directory"))?;
    let identity = Identity::load(&config, dir.clone())?;
    let credentials = identity.credentials();
    let servers =
        Servers::load(&config.servers, &credentials, dir.clone()).map_err(cannot("read the known servers"))?;
    let gauges = Gauges::default();
    let (tasks, leave, end) = (TaskTracker::new(), stop.child_token(), CancellationToken::new());
    let _ended = end.clone().drop_guard();
    let tokens_issued = gauges.tokens_issued.clone();
    let programs = Programs::open(&config, &credentials, &servers, &dir, tokens_issued, (&tasks, &end))?;
    identity.ensure(&servers, &gauges, &leave).await?;
    let (mut links, connecting) = keep_connected(servers.clone(), end.clone());
    tasks.spawn(connecting);
    if let Some(programs) = programs {
        tasks.spawn(programs.follow(links.clone(), end.clone()));
    }
    let Some(link) = stop.run_until_cancelled(links.next()).await else { return Ok(()) };

    let node = ads::node(&config, config.address_towards(link.address));
    let path = dir.path().canonicalize().map_err(cannot("open the state directory"))?;
    let server_id = server_id(&credentials.trust_domain());
    let bootstrap =
        Bootstrap { node: &node, admin: config.admin, servers: &servers.all(), server_id: &server_id, dir: &path };
    identity.trust().save().map_err(cannot("write the state directory"))?;
    for (name, content) in bootstrap.files() {
        dir.write(&name, content.to_string().as_bytes()).map_err(cannot("write the state directory"))?;
    }
    let mut envoy = start(program, &path.join("envoy.json"))?;

    tasks.spawn(roots::follow(node, identity.trust(), links.clone(), end.clone()));
    let instance = dir.instance().map_err(cannot("write the state directory"))?;
    let problems = Problems::default();
    let mut registration = config.is_called().then(|| {
        let checker = HealthChecker::new(&config, problems.clone());
        let healthy = checker.healthy();
        let check_until = end.clone();
        tasks.spawn(async move { check_until.run_until_cancelled(checker.run(&Notify::new())).await });
        let (publish, open) = watch::channel(BTreeSet::new());
        let (inbound, watch_until) = (config.inbound.clone(), end.clone());
        tasks.spawn(async move { watch_until.run_until_cancelled(watch_listeners(&inbound, &publish)).await });
        tasks.spawn(Registration { config: config.clone(), instance, links, open, healthy, problems }.run(leave))
    });
    let (renew_from, renew_until) = (servers.clone(), end.clone());
    let mut renewal = tasks.spawn(async move { identity.renew(&renew_from, &gauges, renew_until).await });

    let outcome = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        refusal = refusal(&mut registration) => Err(ProxyError::Registration(Box::new(refusal))),
        error = lost_identity(&mut renewal) => Err(error.into()),
        ended = envoy.wait() => Err(ended.map_or_else(cannot("run Envoy"), ProxyError::EnvoyEnded)),
    };
    match (registration, &outcome) {
        (Some(registration), Ok(())) => {
            leave_mesh(registration, &servers, config.limits.leave_timeout).await;
            sleep(config.limits.drain_delay).await;
        }
        (Some(registration), Err(_)) => registration.abort(),
        (None, _) => {}
    }
    envoy.kill().await.map_err(cannot("stop Envoy"))?;
    end.cancel();
    tasks.close();
    tasks.wait().await;
    outcome
}

fn start(program: &Path, bootstrap: &Path) -> Result<Child, ProxyError> {
    let mut command = Command::new(program);
    // Hot restart would allow only one Envoy on a host. Older Envoys do not know every field.
    command.args(["--disable-hot-restart", "--allow-unknown-static-fields", "--config-path"]).arg(bootstrap);
    let started = command.kill_on_drop(true).spawn();
    started.map_err(|error| {
        let text = format!("{}: {error}", program.display());
        cannot("start Envoy")(io::Error::new(error.kind(), text))
    })
}

/// Publishes which inbound listeners accept connections, until all do.
async fn watch_listeners(inbound: &[InboundPort], publish: &watch::Sender<BTreeSet<SocketAddr>>) {
    let mut open = BTreeSet::new();
    while open.len() < inbound.len() {
        for port in inbound {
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

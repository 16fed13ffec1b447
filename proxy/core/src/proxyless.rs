//! Runs only the agent, for a gRPC application that is its own data plane.

use std::{path::Path, sync::Arc};

use agent::{Agent, Config, Identity, Problems, ProxyError, StateDir, cannot, serve_proxyless};
use telemetry::SharedFlag;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::admin::StatusPort;

/// Runs until `stop`, and until the application has exited. `grpc_dir` gets the files that gRPC reads.
pub(crate) async fn run(config: Config, grpc_dir: &Path, stop: CancellationToken) -> Result<(), ProxyError> {
    let dir = StateDir::of_proxy(&config).map_err(cannot("open the state directory"))?;
    let identity = Identity::load(&config, dir.clone())?;
    let credentials = identity.credentials();
    let trust_store = identity.trust_store();
    let tasks = config.supervisor.group(CancellationToken::new());
    let _stopped = tasks.stop_token().clone().drop_guard();
    let ready = Arc::new(SharedFlag::default());
    StatusPort::start(&config, &ready, None, &tasks).map_err(cannot("open the status port"))?;
    let mut agent = Agent::start(&config, &dir, identity, Arc::default(), &tasks, &tasks, &stop).await?;
    let open = tokio::select! {
        biased;
        () = stop.cancelled() => return Ok(()),
        error = agent.failure() => return Err(error),
        open = serve_proxyless(&config, grpc_dir, credentials, trust_store, agent.connections.clone(), &tasks) => open?,
    };
    agent.register(open, Problems::default(), Arc::default())?;
    ready.set(true);
    config.ready.cancel();
    let outcome = stop.run_until_cancelled(agent.failure()).await.map_or(Ok(()), Err);
    if config.has_inbound() && matches!(outcome, Ok(()) | Err(ProxyError::Task(_))) {
        agent.deregister().await;
        sleep(config.limits.drain_delay).await;
    } else {
        agent.stop_without_deregistering();
    }
    if let Some(application) = &config.application {
        // The agent runs until the application has exited, whose last calls still need endpoints and certificates.
        application.should_exit.cancel();
        application.exited.cancelled().await;
    }
    tasks.shutdown().await;
    outcome
}

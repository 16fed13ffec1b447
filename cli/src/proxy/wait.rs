//! `proxy wait`: delays the start of a pod's application.

use std::{
    fs::File,
    io::{self, Write},
};

use crate::{failure::Failure, signals};

/// The file for the error message. The kubelet shows it in the pod's status once the container has stopped, but does
/// not show the output of a hook.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// Waits until the proxy of this Kubernetes pod is ready, for at most a minute
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: as the postStart hook of the sidecar's container; as the first init container
  meshstore proxy wait
  meshstore proxy wait --node-agent rules")]
pub(crate) struct Args {
    /// Wait for what the node agent provides, without a time limit
    #[arg(long, value_enum, value_name = "WHAT")]
    node_agent: Option<Awaited>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Awaited {
    /// The rules that redirect to the pod's sidecar
    Rules,
    /// The rules, and a proxy that is ready
    Proxy,
}

impl Args {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Some(awaited) = self.node_agent else {
            let Err(reason) = Box::pin(proxy::wait_until_ready()).await else { return Ok(()) };
            if let Ok(mut log) = File::options().write(true).open(TERMINATION_LOG) {
                log.write_all(reason.as_bytes())?;
            }
            return Err(Failure::from_text(reason));
        };
        writeln!(
            io::stderr(),
            "Waiting for the node agent. If it runs on this node, the pod's condition meshstore.io/InMesh shows any failure."
        )?;
        // The wait has no time limit, because after a failure the kubelet would back off for up to five minutes.
        let provided = async {
            match awaited {
                Awaited::Rules => run::pod::wait_for_rules().await?,
                Awaited::Proxy => while Box::pin(proxy::wait_until_ready()).await.is_err() {},
            }
            Ok(())
        };
        let stopped = || Err(Failure::error("stopped before the pod's traffic was captured"));
        signals::until_stopped(|stop| async move { stop.run_until_cancelled(provided).await.unwrap_or_else(stopped) })
            .await
    }
}

//! `proxy node-agent`: the agent on each Kubernetes node.

use std::{fs, path::PathBuf, time::Duration};

use kubernetes::{ApiClient, CONTROL_PLANE_PORT, ProxyValues, cluster_domain, node::NodeApi, server_host};
use types::ClusterDomain;

use crate::{duration, failure::Failure, logging::Logging, signals};

/// Captures the pods of a Kubernetes node, and runs the proxies of those without a sidecar
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: this runs it on every node
  meshstore install --set nodeAgent.enabled=true")]
pub(crate) struct Args {
    /// Name of this node
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Namespace of the servers
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Directory with the agent's service account token in 'token', and the trust bundle in 'ca.crt'
    #[arg(long, value_name = "DIR")]
    identity_dir: PathBuf,
    /// Image of this agent; the proxies of another image are hot-restarted
    #[arg(long)]
    image: String,
    /// For how long a STRICT port keeps the plaintext connections from before its pod joined
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    plaintext_timeout: Duration,
    /// The values 'sidecar' and 'nodeAgent' of the Helm chart
    #[arg(long, value_name = "JSON")]
    proxies: ProxyValues,
    /// DNS domain of Services [default: that of resolv.conf]
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<ClusterDomain>,
    #[command(flatten)]
    logging: Logging,
}

impl Args {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { node, namespace, identity_dir, image, plaintext_timeout, proxies, .. } = self;
        self.logging.start()?;
        let domain = self.cluster_domain.or_else(|| cluster_domain(&fs::read_to_string("/etc/resolv.conf").ok()?));
        let server = format!("{}:{CONTROL_PLANE_PORT}", server_host(&namespace));
        let api = NodeApi {
            api: ApiClient::try_default().await.map_err(Failure::error)?,
            node,
            settings: kubernetes::Settings { image, server, namespace, domain: domain.unwrap_or_default(), proxies },
        };
        let agent = node_agent::Agent::install(api, node_agent::Settings { identity_dir, plaintext_timeout })?;
        signals::until_stopped(|stop| async { Ok(Box::pin(agent.run(stop)).await?) }).await
    }
}

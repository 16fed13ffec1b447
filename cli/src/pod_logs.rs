//! `proxy logs`: the log of a Kubernetes pod's proxy.

use std::{
    io::{self, Write},
    path::PathBuf,
    pin::pin,
};

use futures_util::TryStreamExt;
use kubernetes::install::Cluster;

use crate::failure::Failure;

/// Prints the log of the proxy of a Kubernetes pod
///
/// If the node agent runs the proxy, its lines come from the log of the current agent. You then need the permission to
/// read the pods of the mesh's namespace, and their logs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  meshstore proxy logs web-0 --namespace shop --follow")]
pub(crate) struct Args {
    /// Name of the pod
    pod: String,
    /// Namespace of the pod [default: that of the kubeconfig's context]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// Kubeconfig file [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: the current one]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
}

impl Args {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let cluster = Cluster::open(self.kubeconfig.as_deref(), self.context).await?;
        let mut lines =
            pin!(cluster.proxy_log(self.namespace.as_deref(), self.pod.trim_start_matches("pod/"), self.follow).await?);
        while let Some(line) = lines.try_next().await? {
            writeln!(io::stdout(), "{line}")?;
        }
        Ok(())
    }
}

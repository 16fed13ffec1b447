//! `install` and `uninstall`: the mesh in a Kubernetes cluster.

use std::{
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use kubernetes::install::{self, Cluster, Flags, InstallError, Plan};
use serde_json::json;
use server::bootstrap::MtlsMode;

use super::{
    bool_flags,
    document::{self, Output},
    duration,
    failure::Failure,
};

/// How many pods `uninstall` names.
const PODS_SHOWN: usize = 50;

/// Installs or upgrades the mesh in a Kubernetes cluster
///
/// Running it again changes nothing. A flag that is left out keeps its installed value.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore install --image registry.example.com/meshstore:1
  meshstore install --context staging --servers 3 --istio-injection --mtls permissive
  meshstore install --dry-run > meshstore.yaml")]
pub(crate) struct InstallArgs {
    /// Image of the server, sidecars and gateways; 'make image' builds it [default: meshstore:VERSION]
    #[arg(long)]
    image: Option<String>,
    /// Number of servers; three tolerate the loss of one. It cannot be reduced later [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|count| count.parse::<u8>()))]
    servers: Option<u8>,
    /// Whether the workloads of a new mesh accept plaintext [default: permissive if pods run outside kube-*, else strict]
    #[arg(long, value_name = "MODE", value_enum)]
    mtls: Option<MtlsMode>,
    /// Also inject sidecars by Istio's labels: istio-injection, istio.io/rev and sidecar.istio.io/inject [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = bool_flags::parse)]
    istio_injection: Option<bool>,
    /// Storage class of the server's volume [default: that of the cluster]
    #[arg(long, value_name = "NAME")]
    storage_class: Option<String>,
    /// Read the cluster, and print the manifests instead of applying them
    #[arg(long)]
    dry_run: bool,
    /// Format of the manifests; implies --dry-run [default: yaml]
    #[arg(short, long, value_name = "FORMAT", value_parser = Output::one_of(&[("yaml", Output::Yaml), ("json", Output::Json)]))]
    output: Option<Output>,
    /// How long to wait until the mesh is ready
    #[arg(long, value_name = "TIME", value_parser = duration::parse, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    cluster: KubeconfigFlags,
}

/// Removes the mesh from a Kubernetes cluster
///
/// Applications, the CRDs and their resources stay. So does the server's volume, with which a later installation continues.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore uninstall
  meshstore uninstall --purge")]
pub(crate) struct UninstallArgs {
    /// Also delete the namespace meshstore-system and the server's volume, with the CA and all that 'mesh apply' has stored
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    cluster: KubeconfigFlags,
}

#[derive(Debug, clap::Args)]
struct KubeconfigFlags {
    /// Kubeconfig file [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: the current one]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
}

impl KubeconfigFlags {
    async fn open(self) -> Result<Cluster, InstallError> {
        Cluster::open(self.kubeconfig.as_deref(), self.context).await
    }
}

impl From<InstallError> for Failure {
    fn from(error: InstallError) -> Self {
        let failure = Self::error(&error);
        match error {
            InstallError::Kubeconfig(_) => failure
                .hint("this command is for Kubernetes: give --kubeconfig. Without a cluster, run 'meshstore server'"),
            InstallError::Timeout(_) => {
                failure.hint("see 'kubectl -n meshstore-system get events', then run this command again")
            }
            _ => failure,
        }
    }
}

impl InstallArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let cluster = self.cluster.open().await?;
        let flags = Flags {
            image: self.image,
            servers: self.servers,
            strict_mtls: self.mtls.map(|mode| mode == MtlsMode::Strict),
            istio_injection: self.istio_injection,
            storage_class: self.storage_class,
        };
        let plan = Plan::new(&cluster, flags).await?;
        if self.output == Some(Output::Json) {
            let list = json!({"apiVersion": "v1", "kind": "List", "items": plan.manifests()});
            return document::pretty(&list, &mut io::stdout());
        }
        if self.dry_run || self.output.is_some() {
            return document::yaml(&plan.manifests(), &mut io::stdout());
        }
        report(&format!("Installing {} in {}", plan.options.image, cluster.url));
        plan.apply(&cluster, self.timeout, &report).await?;
        let mut out = io::stdout();
        writeln!(out, "\nThe mesh is ready.")?;
        if plan.is_new && plan.options.strict_mtls {
            writeln!(out, "mTLS is STRICT: a pod with a sidecar rejects plaintext.")?;
        } else if plan.is_new {
            writeln!(out, "mTLS is PERMISSIVE. Once all callers have sidecars, apply a STRICT PeerAuthentication.")?;
        }
        if !plan.has_gateway_api {
            writeln!(out, "For Gateways, install the CRDs of the Gateway API, and run this command again.")?;
        }
        if !plan.is_new {
            return Ok(writeln!(
                out,
                "A sidecar keeps its image until its pod is replaced: 'kubectl rollout restart'."
            )?);
        }
        Ok(writeln!(
            out,
            "Next, add a namespace to it:
  kubectl label namespace default meshstore.io/inject=enabled
  kubectl -n default rollout restart deployment
  meshstore mesh status"
        )?)
    }
}

impl UninstallArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let cluster = self.cluster.open().await?;
        report(&format!("Uninstalling from {}", cluster.url));
        let pods = install::uninstall(&cluster, self.purge, &report).await?;
        let mut out = io::stdout();
        writeln!(out, "\nThe mesh is removed. The CRDs and their resources stay.")?;
        if !self.purge {
            writeln!(out, "So does the server's volume: 'meshstore uninstall --purge' deletes it.")?;
        }
        if !pods.is_empty() {
            writeln!(
                out,
                "These pods still run a proxy, whose certificate will expire. Restart them, and delete the Gateways:"
            )?;
            pods.iter().take(PODS_SHOWN).try_for_each(|pod| writeln!(out, "  {pod}"))?;
        }
        if pods.len() > PODS_SHOWN {
            writeln!(out, "  and {} more", pods.len() - PODS_SHOWN)?;
        }
        Ok(())
    }
}

/// Prints a line of progress. A closed output does not stop the work halfway.
fn report(line: &str) {
    let _ = writeln!(io::stdout(), "{}", types::printable(line));
}

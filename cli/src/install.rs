//! `install` and `uninstall`: the mesh in a Kubernetes cluster.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use kubernetes::install::{self, Cluster, Finding, InstallError, Plan, Uninstalled, Values};
use serde_json::json;
use server::bootstrap::MtlsMode;
use types::Namespace;

use super::{
    bool_flags,
    document::{self, MANIFEST_FORMATS, Output},
    duration,
    failure::Failure,
};

/// How many pods `uninstall` names.
const PODS_SHOWN: usize = 50;

/// Installs or upgrades the mesh in a Kubernetes cluster
///
/// It takes the values of the Helm chart. Running it again changes nothing, and a value that is left out stays as it
/// was installed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore install --image registry.example.com/meshstore:1
  meshstore install --context staging --servers 3 --istio-injection --mtls permissive
  meshstore install --namespace mesh -f values.yaml --set sidecar.resources.limits.memory=1Gi
  meshstore install --dry-run > meshstore.yaml")]
pub(crate) struct InstallArgs {
    /// Image of the server, sidecars and gateways; 'make image' builds it [default: meshstore:VERSION]
    #[arg(long)]
    image: Option<String>,
    /// Number of servers; three tolerate the loss of one [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|count| count.parse::<u8>()))]
    servers: Option<u8>,
    /// Whether workloads accept plaintext [default: as installed; at first permissive if pods run outside kube-*, else
    /// strict]
    #[arg(long, value_name = "MODE", value_enum)]
    mtls: Option<MtlsMode>,
    /// Also inject sidecars by Istio's labels: istio-injection, istio.io/rev and sidecar.istio.io/inject [default:
    /// false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = bool_flags::parse)]
    istio_injection: Option<bool>,
    /// Storage class of the server's volume [default: that of the cluster]
    #[arg(long, value_name = "NAME")]
    storage_class: Option<String>,
    /// File with values of the Helm chart; repeatable, and a later one wins
    #[arg(short = 'f', long, value_name = "FILE")]
    values: Vec<PathBuf>,
    /// One value of the chart, in YAML; repeatable, and it wins over the files
    #[arg(long, value_name = "PATH=VALUE", value_parser = Values::from_assignment)]
    set: Vec<Values>,
    /// Install although the mesh ignores settings of Istio that may guard access
    #[arg(long)]
    accept_ignored: bool,
    /// Read the cluster, and print the manifests instead of applying them
    #[arg(long)]
    dry_run: bool,
    /// Format of the manifests; implies --dry-run [default: yaml]
    #[arg(short, long, value_name = "FORMAT", value_parser = Output::one_of(MANIFEST_FORMATS))]
    output: Option<Output>,
    /// How long to wait until the mesh is ready
    #[arg(long, value_name = "TIME", value_parser = duration::parse, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    cluster: KubeconfigFlags,
}

/// Removes the mesh from a Kubernetes cluster
///
/// Applications, the CRDs and their resources stay. So do the servers' volumes and the CA's Secret, with which a later
/// installation continues.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore uninstall
  meshstore uninstall --purge")]
pub(crate) struct UninstallArgs {
    /// Also delete the servers' volumes, the CA, all that 'mesh apply' has stored, and the namespace if it is
    /// meshstore-system
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: KubeconfigFlags,
}

/// Takes the pods of node mode out of the mesh and deletes the node agent, as a hook of the Helm chart
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveNodeAgentArgs {
    /// Namespace of the servers
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Helm uninstalls the mesh next, so delete the injector's webhooks first
    #[arg(long)]
    uninstalling: bool,
}

#[derive(Debug, clap::Args)]
struct KubeconfigFlags {
    /// Kubeconfig file [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: the current one]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
    /// Namespace of the servers [default: that of the installed mesh, else meshstore-system]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<Namespace>,
}

impl KubeconfigFlags {
    async fn open(&self) -> Result<Cluster, InstallError> {
        Cluster::open(self.kubeconfig.as_deref(), self.context.clone()).await
    }

    fn namespace(&self) -> Option<String> {
        self.namespace.as_ref().map(ToString::to_string)
    }
}

impl From<InstallError> for Failure {
    fn from(error: InstallError) -> Self {
        let failure = Self::error(&error);
        match error {
            InstallError::Kubeconfig(_) => failure
                .hint("this command is for Kubernetes: give --kubeconfig. Without a cluster, run 'meshstore server'"),
            InstallError::Timeout(_) => {
                failure.hint("see 'kubectl get events' in the servers' namespace, then run this command again")
            }
            InstallError::Ignored(_) => {
                failure.hint("replace them (docs/migration/istio.md), or give --accept-ignored")
            }
            InstallError::Values(_) => failure.hint("deploy/helm/meshstore/values.yaml describes all values"),
            _ => failure,
        }
    }
}

impl InstallArgs {
    /// The files, then `--set`, then the flags that are short for one value.
    fn given_values(&self) -> Result<Values, Failure> {
        let mut values = Values::default();
        for file in &self.values {
            let in_file = |reason: String| Failure::bad_args(format!("{}: {reason}", file.display()));
            let yaml = fs::read_to_string(file).map_err(|error| in_file(error.to_string()))?;
            values = values.merge(Values::from_yaml(&yaml).map_err(|error| in_file(error.to_string()))?);
        }
        let mut values = self.set.iter().cloned().fold(values, Values::merge);
        values.set("image", self.image.clone());
        values.set("servers", self.servers);
        values.set("mtls", self.mtls.map(|mode| if mode == MtlsMode::Strict { "strict" } else { "permissive" }));
        values.set("istioInjection", self.istio_injection);
        values.set("storageClass", self.storage_class.clone());
        Ok(values)
    }

    pub(super) async fn run(self) -> Result<(), Failure> {
        let values = self.given_values()?;
        let cluster = self.cluster.open().await?;
        for Finding { is_error, message, fix } in cluster.check_platform().await? {
            if is_error {
                return Err(Failure::error(message).hint(fix));
            }
            writeln!(io::stderr(), "Warning: {}\n  fix: {fix}", types::printable(&message))?;
        }
        let plan = Plan::new(&cluster, self.cluster.namespace(), values).await?;
        let mut guarding = plan.precheck.ignored(true);
        let mut ignored = plan.precheck.ignored(false);
        if self.accept_ignored {
            ignored.append(&mut guarding);
        }
        if !ignored.is_empty() {
            writeln!(io::stderr(), "Warning: the mesh ignores these settings of Istio:\n{}", ignored.join("\n"))?;
        }
        if !guarding.is_empty() {
            return Err(InstallError::Ignored(guarding).into());
        }
        if self.output == Some(Output::Json) {
            return document::pretty(&document::ResourceList::new(&plan.manifests), &mut io::stdout());
        }
        if self.dry_run || self.output.is_some() {
            return document::yaml(&plan.manifests, &mut io::stdout());
        }
        let report = reporter(Output::Table);
        report(&format!("Installing in the namespace {} of {}", plan.namespace, cluster.url));
        plan.apply(&cluster, self.timeout, &report).await?;
        let mut out = io::stdout();
        writeln!(out, "\nThe mesh is ready.")?;
        if plan.is_new && plan.precheck.has_istio {
            writeln!(out, "The PeerAuthentications of Istio apply to this mesh, too.")?;
        } else if plan.is_new && plan.values["mtls"] == "strict" {
            writeln!(out, "mTLS is STRICT: a pod with a sidecar rejects plaintext.")?;
        } else if plan.is_new {
            writeln!(out, "mTLS is PERMISSIVE. Once all callers have sidecars, apply a STRICT PeerAuthentication.")?;
        }
        if !plan.precheck.has_gateway_api {
            writeln!(out, "For Gateways, install the CRDs of the Gateway API.")?;
        }
        if !plan.is_new {
            return Ok(writeln!(
                out,
                "A sidecar keeps its image until its pod is replaced: 'kubectl rollout restart'."
            )?);
        }
        if plan.precheck.has_istio {
            return Ok(writeln!(
                out,
                "Istio keeps its namespaces. Before you move one, follow docs/migration/istio-kubernetes.md:
  meshstore doctor          # checks the trust between the meshes
  meshstore mesh analyze    # says what would stop the move of each namespace"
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
        let report = reporter(self.output);
        report(&format!("Uninstalling from {}", cluster.url));
        let Uninstalled { namespace, pods } =
            install::uninstall(&cluster, self.cluster.namespace(), self.purge, &report).await?;
        let mut out = self.output.progress();
        writeln!(out, "\nThe mesh is removed. The CRDs and their resources stay.")?;
        if !self.purge {
            writeln!(
                out,
                "So do the volumes and the CA: 'meshstore uninstall --purge --namespace {namespace}' deletes them."
            )?;
        }
        if !pods.is_empty() {
            writeln!(
                out,
                "These pods still have a container that needs the mesh. Restart them, and delete the Gateways:"
            )?;
            pods.iter().take(PODS_SHOWN).try_for_each(|pod| writeln!(out, "  {pod}"))?;
        }
        if pods.len() > PODS_SHOWN {
            writeln!(out, "  and {} more", pods.len() - PODS_SHOWN)?;
        }
        self.output.print(&json!({"namespace": namespace, "podsToRestart": pods}), &mut io::stdout(), |_| Ok(()))
    }
}

impl RemoveNodeAgentArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        Ok(install::remove_node_agent(&self.namespace, self.uninstalling, &reporter(Output::Table)).await?)
    }
}

/// A function that prints a line of progress. A closed output does not stop the work halfway.
fn reporter(output: Output) -> impl Fn(&str) {
    move |line| drop(writeln!(output.progress(), "{}", types::printable(line)))
}

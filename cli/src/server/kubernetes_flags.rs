//! The flags for Kubernetes.

use std::{
    net::{Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use clap::builder::BoolishValueParser;
use server::{KubernetesSettings, stateful_set::LocalPod};
use types::{ClusterDomain, Namespace, SYSTEM_NAMESPACE};

use super::{JobFlags, variable};
use crate::{credentials::CREDENTIALS, failure::Failure};

/// Flags that make a server the control plane of a Kubernetes cluster.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Kubernetes")]
pub(super) struct KubernetesFlags {
    /// Sync the cluster that this server runs in, or that of KUBECONFIG; 'meshstore install' sets these flags [default:
    /// false]
    #[arg(long, value_name = "BOOL", env = variable("kubernetes"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    kubernetes: Option<bool>,
    /// Image of sidecars and gateways
    #[arg(long, value_name = "IMAGE", env = variable("kubernetes-image"), requires = "kubernetes")]
    kubernetes_image: Option<String>,
    /// Namespace of the servers [default: meshstore-system]
    #[arg(long, value_name = "NAME", env = variable("kubernetes-namespace"), requires = "kubernetes")]
    kubernetes_namespace: Option<Namespace>,
    /// DNS domain of the cluster [default: from /etc/resolv.conf in a pod, else cluster.local]
    #[arg(long, value_name = "DOMAIN", env = variable("kubernetes-domain"), requires = "kubernetes")]
    kubernetes_domain: Option<ClusterDomain>,
    /// Values of the Helm chart for sidecars and gateways, such as their resources
    #[arg(long, value_name = "JSON", env = variable("kubernetes-proxies"), requires = "kubernetes")]
    kubernetes_proxies: Option<kubernetes::ProxyValues>,
    /// Address at which pods reach the control plane port [default: meshstore.NAMESPACE.svc:15012]
    #[arg(long, value_name = "HOST:PORT", env = variable("kubernetes-server"), requires = "kubernetes")]
    kubernetes_server: Option<String>,
    /// Service account token of a pod of 'meshstore install'. With an empty data directory, the server joins the other
    /// pods with it
    #[arg(long, value_name = "FILE", env = variable("kubernetes-token-file"), requires = "kubernetes")]
    kubernetes_token_file: Option<PathBuf>,
    /// Address of the admission webhooks [default: port 15017 of all IPv4 and IPv6 addresses]
    #[arg(long, value_name = "IP:PORT", env = variable("listen-webhook-addr"), requires = "kubernetes")]
    listen_webhook_addr: Option<SocketAddr>,
}

impl KubernetesFlags {
    pub(super) fn is_enabled(&self) -> bool {
        self.kubernetes.unwrap_or_default()
    }

    /// Resolves the flags. `None` without `--kubernetes`.
    pub(super) fn resolve(self, jobs: &JobFlags) -> Result<Option<KubernetesSettings>, Failure> {
        if !self.is_enabled() {
            return Ok(None);
        }
        let image = self.kubernetes_image.ok_or_else(|| {
            Failure::bad_args("--kubernetes needs --kubernetes-image").hint("name the image of sidecars and gateways")
        })?;
        let namespace = self.kubernetes_namespace.as_ref().map_or(SYSTEM_NAMESPACE, Namespace::as_str).to_owned();
        let of_pod = || kubernetes::cluster_domain(&std::fs::read_to_string("/etc/resolv.conf").ok()?);
        let domain = self.kubernetes_domain.or_else(of_pod).unwrap_or_default();
        let proxies = self.kubernetes_proxies.unwrap_or_default();
        let server = self
            .kubernetes_server
            .unwrap_or_else(|| format!("{}:{}", kubernetes::server_host(&namespace), kubernetes::CONTROL_PLANE_PORT));
        Ok(Some(KubernetesSettings {
            controllers: kubernetes::Settings { image, server, namespace: namespace.clone(), domain, proxies },
            pod: self.kubernetes_token_file.map(|token_file| LocalPod {
                namespace,
                token_file,
                credentials_dir: CREDENTIALS.into(),
                restore_from: jobs.restore_from(),
            }),
            listen_webhooks: self
                .listen_webhook_addr
                .unwrap_or((Ipv6Addr::UNSPECIFIED, kubernetes::WEBHOOK_PORT).into()),
        }))
    }
}

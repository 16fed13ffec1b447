//! The Kubernetes cluster of a member.

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use ca::{Issuer, PodAttestor};
use client::Client;
use control::Control;
use kubernetes::{AllProxies, ApiClient, Context, TokenReviewer};
use tasks::TaskGroup;
use tls::Credentials;

use super::{Settings, admin_credentials, bind};

/// The flags of `--kubernetes`.
#[derive(Clone, Debug)]
pub struct KubernetesSettings {
    /// The settings of the syncer and the other controllers.
    pub controllers: kubernetes::Settings,
    /// The address of the admission webhooks.
    pub listen_webhooks: SocketAddr,
    /// Set if this server is a pod of the servers' `StatefulSet`.
    pub pod: Option<LocalPod>,
}

/// The files of a server's pod.
#[derive(Clone, Debug)]
pub struct LocalPod {
    /// Its service account token, for the mesh's audience.
    pub token_file: PathBuf,
    /// The administrator's credentials, for commands that `kubectl exec` runs.
    pub credentials_dir: PathBuf,
}

pub(super) struct KubernetesCluster {
    api: ApiClient,
    webhooks: TcpListener,
    settings: kubernetes::Settings,
    pod: Option<LocalPod>,
}

impl KubernetesCluster {
    /// Reads the kubeconfig, and opens the port of the webhooks. The API server need not be up. `None` without `--kubernetes`.
    pub(super) async fn open(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let Some(KubernetesSettings { controllers, listen_webhooks, pod }) = &settings.kubernetes else {
            return Ok(None);
        };
        let api = ApiClient::try_default().await.context("--kubernetes: this is no pod, and there is no kubeconfig")?;
        let webhooks = bind(*listen_webhooks, "--listen-webhook-addr")?;
        Ok(Some(Self { api, webhooks, settings: controllers.clone(), pod: pod.clone() }))
    }

    pub(super) fn pod_attestor(&self) -> Arc<dyn PodAttestor> {
        Arc::new(TokenReviewer::new(self.api.clone()))
    }

    /// `None` outside the `StatefulSet`, where no pod may join as a member.
    pub(super) fn member_attestor(&self) -> Option<Arc<dyn PodAttestor>> {
        self.pod.is_some().then(|| self.pod_attestor())
    }

    /// Keeps the administrator's credentials valid, if this server is a pod. `own`: the server's credentials.
    pub(super) fn keep_admin_credentials_renewed(
        &self,
        issuer: &Arc<Issuer>,
        ttl: Duration,
        own: &Credentials,
        tasks: &TaskGroup,
    ) {
        if let Some(pod) = &self.pod {
            let keep =
                admin_credentials::keep_renewed(Arc::clone(issuer), ttl, pod.credentials_dir.clone(), own.clone());
            tasks.spawn("admin-credentials", keep);
        }
    }

    pub(super) fn start(
        self,
        store: Client,
        control: &Control,
        proxies: AllProxies,
        credentials: Credentials,
        tasks: &TaskGroup,
    ) {
        let Self { api, webhooks, settings, .. } = self;
        let config_store = control.config_store();
        let configuration = control.connected.configuration();
        let context = Context { api, store, config_store, configuration, proxies, credentials, settings };
        kubernetes::start(context, webhooks, tasks);
    }
}
